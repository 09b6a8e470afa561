/** Refunds and disputes of paid intents. */
import { paginate } from '../search.ts'
import { readChoice, readInteger, readMetadata, readString, type Params } from '../form.ts'
import type { Caller, Charge, Payments } from './payments.ts'
import { invalid, malformed, notFound } from '../errors.ts'
import { withRequiredFields } from '../required-fields.ts'

/** The fields that refunds and disputes share. */
interface ChargeChild {
  readonly id: string
  /** In the smallest unit of the currency. */
  readonly amount: number
  readonly charge: string
  /** Unix seconds. */
  readonly created: number
  readonly currency: string
  readonly metadata: Readonly<Record<string, string>>
  readonly payment_intent: string
  readonly reason: string | null
}

/** A refund as Stripe sends it. */
export interface Refund extends ChargeChild {
  readonly object: 'refund'
  readonly failure_reason?: string
  readonly status: 'pending' | 'requires_action' | 'succeeded' | 'failed' | 'canceled'
}

/** A dispute as Stripe sends it. */
export interface Dispute extends ChargeChild {
  readonly object: 'dispute'
  readonly status: 'needs_response' | 'won' | 'lost'
}

/** A dispute that has not withdrawn any money: https://docs.stripe.com/disputes/how-disputes-work#inquiries */
export interface Inquiry extends Omit<Dispute, 'status'> {
  readonly status: 'warning_needs_response' | 'warning_closed'
}

const REASONS = ['duplicate', 'fraudulent', 'requested_by_customer']

export class Refunds {
  /** All refunds, oldest first, each in its current state. */
  readonly refunds: Refund[] = []
  readonly disputes: (Dispute | Inquiry)[] = []
  private readonly payments: Payments
  private readonly charges: readonly Charge[]
  private readonly firstStatus: Refund['status']

  constructor(payments: Payments, charges: readonly Charge[], firstStatus: Refund['status']) {
    this.payments = payments
    this.charges = charges
    this.firstStatus = firstStatus
  }

  /**
   * @param caller absent for a refund from the Dashboard
   * @see https://docs.stripe.com/api/refunds/create
   */
  create(params: Params, caller?: Caller): Refund {
    const asked = readInteger(params, 'amount')
    if (asked !== undefined && asked < 1)
      throw malformed('Invalid positive integer', { code: 'parameter_invalid_integer', param: 'amount' })
    const more = { metadata: readMetadata(params), reason: readChoice(params, 'reason', REASONS) ?? null }

    const charge = this.findCharge(params, caller?.account)
    if (this.disputes.some((item) => item.charge === charge.id && ['needs_response', 'lost'].includes(item.status)))
      throw invalid(`Charge ${charge.id} is disputed and cannot be refunded.`, { code: 'charge_disputed' })

    const left = this.refunds
      .filter((item) => item.charge === charge.id && item.status !== 'failed' && item.status !== 'canceled')
      .reduce((rest, item) => rest - item.amount, charge.amount)
    if (left === 0) throw invalid(`Charge ${charge.id} has already been refunded.`, { code: 'charge_already_refunded' })
    const amount = asked ?? left
    if (amount > left) throw invalid(`Only ${left} of the charge can still be refunded.`, { param: 'amount' })

    const refund: Refund = {
      ...this.buildCommonFields('re', charge),
      ...more,
      object: 'refund',
      amount,
      status: this.firstStatus,
    }
    return this.store(this.refunds, withRequiredFields(refund), ['refund.created'], caller)
  }

  settle(id: string, status: Refund['status'], reason: string = 'unknown'): Refund {
    const isFailed = status === 'failed'
    const refund = { ...this.find(this.refunds, id), status, ...(isFailed && { failure_reason: reason }) }
    return this.store(this.refunds, refund, isFailed ? ['refund.updated', 'refund.failed'] : ['refund.updated'])
  }

  dispute(intent: string, reason: string = 'fraudulent'): Dispute {
    const inquiry = this.disputes.find(
      (item) => item.payment_intent === intent && item.status === 'warning_needs_response',
    )
    if (inquiry) {
      const escalated: Dispute = { ...inquiry, status: 'needs_response' }
      return this.store(this.disputes, escalated, ['charge.dispute.updated', 'charge.dispute.funds_withdrawn'])
    }
    const part = this.buildCommonFields('du', this.findCharge({ payment_intent: intent }))
    const dispute: Dispute = { ...part, object: 'dispute', reason, status: 'needs_response' }
    return this.store(this.disputes, withRequiredFields(dispute), ['charge.dispute.created'])
  }

  closeDispute(id: string, status: 'won' | 'lost'): Dispute {
    return this.store(this.disputes, { ...this.find(this.disputes, id), status }, ['charge.dispute.closed'])
  }

  openInquiry(intent: string): Inquiry {
    const part = this.buildCommonFields('du', this.findCharge({ payment_intent: intent }))
    const inquiry: Inquiry = { ...part, object: 'dispute', reason: 'fraudulent', status: 'warning_needs_response' }
    return this.store(this.disputes, withRequiredFields(inquiry), ['charge.dispute.created'])
  }

  closeInquiry(id: string): Inquiry {
    const inquiry = this.find(this.disputes, id)
    if (inquiry.status !== 'warning_needs_response') throw invalid(`The dispute ${id} is not an open inquiry.`)
    return this.store(this.disputes, { ...inquiry, status: 'warning_closed' }, ['charge.dispute.closed'])
  }

  /** @throws {ApiError} 404 `resource_missing` */
  find<T extends ChargeChild>(all: readonly T[], id: string, account?: string): T {
    const found = all.find((item) => item.id === id)
    if (found && (account === undefined || account === this.findCharge({ charge: found.charge }).account)) return found
    throw notFound('object', id)
  }

  list(kind: 'refunds' | 'disputes', params: Params, { account }: Caller): object {
    const isForOneCharge = 'charge' in params || 'payment_intent' in params
    const charges = isForOneCharge
      ? [this.findCharge(params, account)]
      : this.charges.filter((item) => item.account === account)
    const ids = new Set(charges.map(({ id }) => id))
    const matching = this[kind].filter((item) => ids.has(item.charge))
    return paginate(`/v1/${kind}`, matching.toReversed(), params)
  }

  private findCharge(params: Params, account?: string): Charge {
    const param = 'charge' in params ? 'charge' : 'payment_intent'
    const id = readString(params, param)
    if (id === undefined) throw malformed('Give payment_intent or charge.', { code: 'parameter_missing' })
    const charge = this.charges.find((item) => id === (param === 'charge' ? item.id : item.intent))
    if (charge && (account === undefined || account === charge.account)) return charge
    throw invalid(`No such paid ${param}: '${id}'`, { code: 'resource_missing', param })
  }

  private buildCommonFields(
    prefix: string,
    { id: charge, intent, amount, currency }: Charge,
  ): Omit<ChargeChild, 'reason'> {
    const [id, created] = [this.payments.newId(prefix), this.payments.nowS()]
    return { id, amount, charge, created, currency, metadata: {}, payment_intent: intent }
  }

  private store<T extends ChargeChild>(all: ChargeChild[], item: T, events: readonly string[], caller?: Caller): T {
    const place = all.findIndex(({ id }) => id === item.id)
    all[place < 0 ? all.length : place] = item
    for (const type of events) this.payments.emit(type, item.payment_intent, caller, item)
    return item
  }
}
