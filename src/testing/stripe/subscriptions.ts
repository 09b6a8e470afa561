/**
 * Subscriptions and their invoices. An invoice follows the status of its intent. Time does
 * not renew a subscription: the test does.
 */
import type { Card } from './cards.ts'
import { ApiError, invalid, malformed } from './errors.ts'
import { readChoice, readInteger, readMetadata, readObject, readString, requireFields, requireString } from './form.ts'
import type { Params } from './form.ts'
import type { Intent } from './intents.ts'
import { DEFAULT_ACCOUNT, type Caller, type Payments } from './payments.ts'
import { calculateTotals, toRenewal, type Cart } from './pricing.ts'
import { withRequiredFields } from './required-fields.ts'
import { paginate, search } from './search.ts'
import type { SubscriptionTerms } from './session-params.ts'
import { buildItems, buildLines, getPeriodEnd } from './subscription-items.ts'
import type { InvoiceLine, List, Period, SubscriptionItem } from './subscription-items.ts'

const STATUSES = [
  'active',
  'canceled',
  'incomplete',
  'incomplete_expired',
  'past_due',
  'paused',
  'trialing',
  'unpaid',
] as const

/** A subscription as Stripe sends it. Times are Unix seconds. */
export interface Subscription {
  readonly id: string
  readonly object: 'subscription'
  readonly billing_cycle_anchor: number
  readonly canceled_at: number | null
  readonly created: number
  readonly currency: string
  readonly customer: string
  readonly ended_at: number | null
  /** One item for each recurring price. The items have the current period. */
  readonly items: List<SubscriptionItem>
  /** `null` until the first renewal, after `addSubscription` or a billing anchor without proration. */
  readonly latest_invoice: string | null
  readonly metadata: Readonly<Record<string, string>>
  readonly start_date: number
  /** Only `addSubscription` gives `incomplete`, `incomplete_expired`, `paused` or `unpaid`. */
  readonly status: (typeof STATUSES)[number]
  readonly trial_end: number | null
  readonly trial_start: number | null
}

/** An invoice as Stripe sends it. Times are Unix seconds, and amounts are in the smallest unit of the currency. */
export interface Invoice {
  readonly id: string
  readonly object: 'invoice'
  readonly amount_due: number
  readonly amount_paid: number
  readonly amount_remaining: number
  /** Whether Stripe still collects the invoice. Canceling the subscription stops that. */
  readonly auto_advance: boolean
  readonly billing_reason: 'subscription_create' | 'subscription_cycle'
  readonly created: number
  readonly currency: string
  readonly customer: string
  /** The period that the invoice pays for is in its lines, not in `period_start` and `period_end`. */
  readonly lines: List<InvoiceLine>
  readonly parent: {
    readonly type: 'subscription_details'
    readonly quote_details: null
    readonly subscription_details: { readonly subscription: string; readonly metadata: Subscription['metadata'] }
  }
  readonly period_end: number
  readonly period_start: number
  readonly status: 'open' | 'paid' | 'uncollectible' | 'void'
  readonly status_transitions: Readonly<
    Record<'finalized_at' | 'marked_uncollectible_at' | 'paid_at' | 'voided_at', number | null>
  >
  readonly subtotal: number
  readonly total: number
}

/** Behavior of subscriptions that Stripe does not document for Checkout. Test with every setting. */
export interface SubscriptionOptions {
  /**
   * The status of a subscription after the debit for its first invoice has failed.
   * @default `active`
   */
  readonly afterFailedFirstDebit?: 'active' | 'canceled' | 'past_due'
  /**
   * The status of the first invoice after its debit has failed. If it stays `open`, only its intent shows the failure.
   * Stripe documents `void` (https://docs.stripe.com/billing/subscriptions/overview), but not for Checkout.
   * @default `open` if the subscription becomes `past_due`, and otherwise `void`
   */
  readonly invoiceAfterFailedFirstDebit?: 'open' | 'void'
}

/** A subscription that was not started through Checkout, such as one from before the shop used billonce. */
export interface ExistingSubscription {
  readonly customer: string
  /** The ID of one of the fake's recurring `prices`. */
  readonly price: string
  /** @default `active` */
  readonly status?: Subscription['status'] | undefined
  /** @default none */
  readonly metadata?: Subscription['metadata'] | undefined
  /** The connected account. @default the platform's own account */
  readonly account?: string | undefined
}

/** What a completed Checkout Session passes on to its subscription. */
export interface SignUp {
  readonly account: string
  readonly customer: string
  readonly cart: Cart
  readonly terms: SubscriptionTerms
  readonly card: Card
  /** The intent that pays the first invoice; `undefined` if there is nothing to pay. */
  readonly intent: Intent | undefined
}

interface SubscriptionRecord extends Pick<SignUp, 'account' | 'cart' | 'card'> {
  subscription: Subscription
  period: Period
}

interface InvoiceRecord {
  readonly owner: SubscriptionRecord
  readonly intentId: string | undefined
  invoice: Invoice
}

const ENDED: readonly string[] = ['canceled', 'incomplete_expired']
const CLOSED_AT = { paid: 'paid_at', uncollectible: 'marked_uncollectible_at', void: 'voided_at' } as const
const CLOSED_EVENTS = {
  paid: ['paid', 'payment_succeeded'],
  uncollectible: ['marked_uncollectible'],
  void: ['voided'],
} as const

export class Subscriptions {
  private readonly subscriptions = new Map<string, SubscriptionRecord>()
  private readonly invoices = new Map<string, InvoiceRecord>()
  private readonly invoicesByIntent = new Map<string, InvoiceRecord>()
  private readonly payments: Payments
  private readonly options: SubscriptionOptions

  constructor(payments: Payments, options: SubscriptionOptions) {
    this.payments = payments
    this.options = options
  }

  /** Creates the subscription and its first invoice. Checkout does that only once the customer has paid. */
  start(signUp: SignUp): Subscription {
    const { cart, terms, intent } = signUp
    const record = this.insert(signUp, terms)
    if (intent || !terms.isDeferred) this.createInvoice(record, 'subscription_create', cart, intent?.id)
    this.update(record, {}, 'created')
    if (intent) this.follow(intent)
    return record.subscription
  }

  /**
   * Creates a subscription through the API. The fake supports only a trial, which needs no payment.
   *
   * @see https://docs.stripe.com/api/subscriptions/create
   */
  create(params: Params, cart: Cart, caller: Caller): Subscription {
    const [customer, trialDays = 0] = [requireString(params, 'customer'), readInteger(params, 'trial_period_days')]
    if (trialDays < 1 || toRenewal(cart).items.length < cart.items.length) {
      throw malformed('The fake Stripe creates only trials of recurring prices. Use Checkout, or its addSubscription.')
    }
    const terms = { metadata: readMetadata(params), trialDays }
    const record = this.insert({ account: caller.account, customer, cart, card: {} }, terms)
    this.createInvoice(record, 'subscription_create', { ...cart, recurringShare: 0 }, undefined)
    this.update(record, {}, 'created', caller)
    return record.subscription
  }

  /** Adds a subscription without an invoice or an event. */
  add(existing: ExistingSubscription, cart: Cart): Subscription {
    const { account = DEFAULT_ACCOUNT, customer, metadata = {}, status = 'active' } = existing
    if (toRenewal(cart).items.length === 0) throw invalid(`The price ${existing.price} needs an \`interval\`.`)
    const trialDays = status === 'trialing' ? 14 : undefined
    const record = this.insert({ account, customer, cart, card: {} }, { metadata, trialDays })
    const nowS = this.payments.nowS()
    record.subscription = {
      ...record.subscription,
      canceled_at: status === 'canceled' ? nowS : null,
      ended_at: ENDED.includes(status) ? nowS : null,
      status,
    }
    return record.subscription
  }

  private insert(
    { account, customer, cart, card }: Omit<SignUp, 'terms' | 'intent'>,
    terms: Pick<SubscriptionTerms, 'metadata'> & Partial<SubscriptionTerms>,
  ): SubscriptionRecord {
    const [id, created] = [this.payments.newId('sub'), this.payments.nowS()]
    const trialEnd = terms.trialDays === undefined ? (terms.trialEndS ?? null) : created + terms.trialDays * 86_400
    const anchor = terms.anchorS ?? trialEnd ?? created
    const period = { start: created, end: getPeriodEnd(cart, anchor, created) }
    const subscription = withRequiredFields<Subscription>({
      id,
      object: 'subscription',
      billing_cycle_anchor: anchor,
      canceled_at: null,
      created,
      currency: cart.currency,
      customer,
      ended_at: null,
      items: buildItems({ id, created }, cart, period),
      latest_invoice: null,
      metadata: terms.metadata,
      start_date: created,
      status: trialEnd === null ? 'active' : 'trialing',
      trial_end: trialEnd,
      trial_start: trialEnd === null ? null : created,
    })
    const record = { account, cart, card, period, subscription }
    this.subscriptions.set(id, record)
    return record
  }

  renew(id: string, card?: string | Card): Invoice {
    const record = this.getSubscription(id)
    const { billing_cycle_anchor: anchor, customer, currency, status } = record.subscription
    if (ENDED.includes(status)) throw invalid(`The subscription ${id} is ${status}, so it cannot be renewed.`)
    const cart = toRenewal(record.cart)
    record.period = { start: record.period.end, end: getPeriodEnd(cart, anchor, record.period.end) }
    record.subscription = { ...record.subscription, items: buildItems(record.subscription, record.cart, record.period) }
    const { total } = calculateTotals(cart)
    const params = { amount: String(total), currency, customer }
    const intent =
      total === 0 ? undefined : this.payments.createForCheckout(params, record.account, (now) => this.follow(now))
    const invoiceId = this.createInvoice(record, 'subscription_cycle', cart, intent?.id)
    this.update(record, { status: status === 'trialing' ? 'active' : status }, 'updated')
    return intent ? this.payInvoice(invoiceId, card ?? record.card) : this.findInvoice(invoiceId)
  }

  /** Charges an open invoice off-session, so without 3-D Secure. */
  payInvoice(id: string, card: string | Card): Invoice {
    const { invoice, intentId } = this.getInvoice(id)
    if (invoice.status !== 'open' || intentId === undefined) throw invalid(`The invoice ${id} is not open.`)
    const { amount, currency, status } = this.payments.find(intentId)
    if (status !== 'requires_payment_method') throw invalid(`The payment of the invoice ${id} is ${status}.`)
    const method = { ...this.payments.resolveCard(card), needsCheck: false }
    this.payments.confirmForCheckout(intentId, method, { amount, currency, returnUrl: 'https://invoice.stripe.com' })
    return this.findInvoice(id)
  }

  /** @throws {ApiError} 400 unless the invoice is open */
  closeInvoice(id: string, status: keyof typeof CLOSED_AT): Invoice {
    const record = this.getInvoice(id)
    const { invoice, owner } = record
    if (invoice.status !== 'open') throw invalid(`The invoice ${id} is not open.`)
    record.invoice = {
      ...invoice,
      ...(status === 'paid' && { amount_paid: invoice.amount_due, amount_remaining: 0 }),
      auto_advance: false,
      status,
      status_transitions: { ...invoice.status_transitions, [CLOSED_AT[status]]: this.payments.nowS() },
    }
    for (const type of CLOSED_EVENTS[status]) this.payments.publish(`invoice.${type}`, owner.account, record.invoice)
    return record.invoice
  }

  /** Updates an invoice and its subscription after its intent has changed. Other intents are ignored. */
  follow({ id, status }: Intent): void {
    const record = this.invoicesByIntent.get(id)
    if (record?.invoice.status !== 'open') return
    const { invoice, owner } = record
    if (status === 'succeeded') {
      this.closeInvoice(invoice.id, 'paid')
      for (const paid of listPayments(record)) this.payments.publish('invoice_payment.paid', owner.account, paid)
      if (owner.subscription.status === 'past_due') this.update(owner, { status: 'active' }, 'updated')
    } else if (status === 'requires_payment_method' || status === 'canceled') {
      this.payments.publish('invoice.payment_failed', owner.account, invoice)
      const isFirst = invoice.billing_reason === 'subscription_create'
      const next = isFirst ? (this.options.afterFailedFirstDebit ?? 'active') : 'past_due'
      const chosen = isFirst ? this.options.invoiceAfterFailedFirstDebit : undefined
      if (chosen ? chosen === 'void' : next !== 'past_due') this.closeInvoice(invoice.id, 'void')
      if (next === 'active' || owner.subscription.status === 'canceled') return
      if (next === 'canceled') this.cancel(owner.subscription.id)
      else this.update(owner, { status: next }, 'updated')
    }
  }

  /**
   * @param caller absent for a cancellation in the Dashboard
   * @see https://docs.stripe.com/api/subscriptions/cancel
   */
  cancel(id: string, caller?: Caller): Subscription {
    const record = this.getSubscription(id, caller?.account)
    const { status } = record.subscription
    if (ENDED.includes(status)) throw invalid(`The subscription ${id} is already ${status}.`)
    for (const other of this.invoices.values()) {
      if (other.invoice.customer === record.subscription.customer)
        other.invoice = { ...other.invoice, auto_advance: false }
    }
    const nowS = this.payments.nowS()
    this.update(record, { canceled_at: nowS, ended_at: nowS, status: 'canceled' }, 'deleted', caller)
    return record.subscription
  }

  find(id: string, account?: string): Subscription {
    return this.getSubscription(id, account).subscription
  }

  findInvoice(id: string, account?: string): Invoice {
    return this.getInvoice(id, account).invoice
  }

  findInvoiceIntent(id: string): Intent | undefined {
    const { intentId } = this.getInvoice(id)
    return intentId === undefined ? undefined : this.payments.find(intentId)
  }

  /** Oldest first. */
  listAll(account?: string): Subscription[] {
    return [...this.subscriptions.values()]
      .filter((record) => account === undefined || account === record.account)
      .map(({ subscription }) => subscription)
  }

  /** The subscriptions of a customer that have not ended, each with the cart of its renewals. */
  listPlans(account: string, customer: string): { subscription: Subscription; cart: Cart }[] {
    return this.listAll(account)
      .filter((subscription) => subscription.customer === customer && !ENDED.includes(subscription.status))
      .map((subscription) => ({ subscription, cart: toRenewal(this.getSubscription(subscription.id).cart) }))
  }

  /** Oldest first. */
  listAllInvoices(account?: string): Invoice[] {
    return [...this.invoices.values()]
      .filter(({ owner }) => account === undefined || account === owner.account)
      .map(({ invoice }) => invoice)
  }

  /** Without `status`, canceled subscriptions are left out: https://docs.stripe.com/api/subscriptions/list */
  list(params: Params, { account }: Caller): object {
    const wanted = readChoice(params, 'status', [...STATUSES, 'all', 'ended'])
    const matching = this.listAll(account).filter(({ customer, status }) => {
      if (!matches(params, { customer })) return false
      if (wanted === undefined) return status !== 'canceled'
      return wanted === 'ended' ? ENDED.includes(status) : wanted === 'all' || wanted === status
    })
    return paginate('/v1/subscriptions', matching.reverse(), params)
  }

  /** @see https://docs.stripe.com/search#query-fields-for-subscriptions */
  search(params: Params, { account }: Caller): object {
    const untilMs = this.payments.getIndexedUntilMs()
    const indexed = this.listAll(account).filter(({ created }) => created * 1000 <= untilMs)
    return search('/v1/subscriptions/search', indexed.reverse(), ['status'], params)
  }

  /** @see https://docs.stripe.com/api/invoices/list */
  listInvoices(params: Params, { account }: Caller): object {
    const matching = this.listAllInvoices(account).filter(({ customer, parent, status }) =>
      matches(params, { customer, status, subscription: parent.subscription_details.subscription }),
    )
    return paginate('/v1/invoices', matching.reverse(), params)
  }

  /** @see https://docs.stripe.com/api/invoice-payment/list */
  listInvoicePayments(params: Params, { account }: Pick<Caller, 'account'>): object {
    if ('payment' in params) requireFields(params, 'payment', 'type')
    const matching = [...this.invoicesByIntent.values()]
      .filter(({ owner }) => owner.account === account)
      .flatMap(listPayments)
      .filter(
        ({ invoice, payment, status }) =>
          matches(params, { invoice, status }) && matches(readObject(params, 'payment'), payment),
      )
    return paginate('/v1/invoice_payments', matching.reverse(), params)
  }

  /** @returns the invoice's ID. An invoice without an intent has nothing to pay, so it is paid at once */
  private createInvoice(
    owner: SubscriptionRecord,
    reason: Invoice['billing_reason'],
    cart: Cart,
    intentId: string | undefined,
  ): string {
    const { id: subscription, currency, customer, metadata } = owner.subscription
    const { subtotal, total } = calculateTotals(cart)
    const [id, created] = [this.payments.newId('in'), this.payments.nowS()]
    const invoice = withRequiredFields<Invoice>({
      id,
      object: 'invoice',
      amount_due: total,
      amount_paid: 0,
      amount_remaining: total,
      auto_advance: true,
      billing_reason: reason,
      created,
      currency,
      customer,
      lines: buildLines({ id, created }, owner.subscription, cart),
      parent: { type: 'subscription_details', quote_details: null, subscription_details: { subscription, metadata } },
      period_end: created,
      period_start: created,
      status: 'open',
      status_transitions: { finalized_at: created, marked_uncollectible_at: null, paid_at: null, voided_at: null },
      subtotal,
      total,
    })
    const record = { owner, intentId, invoice }
    this.invoices.set(invoice.id, record)
    if (intentId !== undefined) this.invoicesByIntent.set(intentId, record)
    owner.subscription = { ...owner.subscription, latest_invoice: invoice.id }
    for (const type of ['created', 'finalized']) this.payments.publish(`invoice.${type}`, owner.account, invoice)
    if (intentId === undefined) this.closeInvoice(invoice.id, 'paid')
    return invoice.id
  }

  private update(record: SubscriptionRecord, changes: Partial<Subscription>, event: string, caller?: Caller): void {
    record.subscription = { ...record.subscription, ...changes }
    this.payments.publish(`customer.subscription.${event}`, record.account, record.subscription, caller)
  }

  private getSubscription(id: string, account?: string): SubscriptionRecord {
    const record = this.subscriptions.get(id)
    if (record && (account === undefined || account === record.account)) return record
    throw notFound('subscription', id)
  }

  private getInvoice(id: string, account?: string): InvoiceRecord {
    const record = this.invoices.get(id)
    if (record && (account === undefined || account === record.owner.account)) return record
    throw notFound('invoice', id)
  }
}

/** The link between an invoice and its intent: https://docs.stripe.com/api/invoice-payment/object */
interface InvoicePayment {
  readonly id: string
  readonly created: number
  readonly invoice: string
  readonly payment: { readonly type: 'payment_intent'; readonly payment_intent: string }
  readonly status: string
  readonly [more: string]: unknown
}

function listPayments({ invoice, intentId }: InvoiceRecord): InvoicePayment[] {
  if (intentId === undefined) return []
  const { id, amount_due, amount_paid, created, currency, status, status_transitions: times } = invoice
  return [
    {
      id: id.replace('in_', 'inpay_'),
      object: 'invoice_payment',
      amount_paid: status === 'paid' ? amount_paid : null,
      amount_requested: amount_due,
      created,
      currency,
      invoice: id,
      is_default: true,
      livemode: false,
      payment: { type: 'payment_intent', payment_intent: intentId },
      status: status === 'paid' ? 'paid' : status === 'void' ? 'canceled' : 'open',
      status_transitions: { canceled_at: times.voided_at, paid_at: times.paid_at },
    },
  ]
}

/** Whether each of the fields equals the filter of the same name, if the request has one. */
function matches(filters: Params, fields: Readonly<Record<string, string>>): boolean {
  return Object.entries(fields).every(([name, value]) => (readString(filters, name) ?? value) === value)
}

function notFound(type: string, id: string): ApiError {
  const message = `No such ${type}: '${id}'`
  return new ApiError(404, { type: 'invalid_request_error', code: 'resource_missing', message, param: 'id' })
}
