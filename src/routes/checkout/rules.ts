/** What an order's revisions mean for the page and for a new try, as pure functions. */
import { readRequestedAmounts } from '../../core/model/entry/amounts.ts'
import { awaitsDecision, isPaymentSession, isUnprocessedTry, TRY_FIELD } from '../../core/model/entry/checkout-try.ts'
import { isStoppedWithoutResult } from '../../core/model/entry/entry.ts'
import type { JournalEntry, RejectedEntry, SucceededEntry } from '../../core/model/entry/entry.ts'
import { DECLINE_CODES } from '../../core/billing-api/dialects/backend-error.ts'
import type { PageAnswer, Received } from '../page/responses.ts'

/**
 * Against card testing. Tries that the provider did not process do not count, so that an outage locks no
 * order. Nor do payment sessions, in which the provider limits the cards.
 */
const MAX_PROCESSED_TRIES = 10
/** Every request reads all revisions of its order. */
const MAX_TRIES = 50

/** The page formats amounts in Stripe's minor units (`formatAmount`). For these currencies, those of ISO 4217 differ. */
const OTHER_UNIT = /^(clf|iqd|isk|lyd|mga|ugx|uyi|uyw)$/i

export const CHECKING: PageAnswer = { status: 'checking' }
export const NOT_POSSIBLE: PageAnswer = { status: 'refused', code: 'not-possible' }
export const PRICE_CHANGED: PageAnswer = { status: 'refused', code: 'price-changed' }
export const TOO_MANY_TRIES: PageAnswer = { status: 'refused', code: 'too-many-tries' }

/** The page shows this as "unpaid", and not as a decline. */
export const NOT_PAID: PageAnswer = { status: 'declined', code: 'not-paid' }

export interface Price {
  readonly amount: number
  readonly currency: string
}

export type OrderState =
  | { readonly kind: 'paid'; readonly entry: SucceededEntry }
  /** A payment may be running, or its results contradict each other. */
  | { readonly kind: 'open'; readonly entry: JournalEntry }
  /**
   * Each revision is rejected, or is an open payment session. Only in this state may a page hear "no", or a new try be
   * sent, and only if `answerSessions` has no other answer.
   */
  | { readonly kind: 'unpaid' }

/** @param revisions oldest first */
export function decideOrderState(revisions: readonly JournalEntry[]): OrderState {
  const contradicted = revisions.find(({ contradiction }) => contradiction)
  if (contradicted) return { kind: 'open', entry: contradicted }

  // If two payment sessions were paid, the handler has got the earlier payment first. But `invoices` may have held it.
  const payments = revisions
    .filter((entry) => entry.state === 'succeeded')
    .sort((a, b) => a.settledAtMs - b.settledAtMs)
  const paid = payments.find(({ notes }) => !notes?.isNotOwed) ?? payments[0]
  if (paid) return { kind: 'paid', entry: paid }

  const open = revisions.find(
    (entry) => entry.state !== 'rejected' && !(entry.state === 'accepted' && isPaymentSession(entry)),
  )
  return open ? { kind: 'open', entry: open } : { kind: 'unpaid' }
}

/**
 * The response to a try that cannot be sent, because the order has a try at another provider or an earlier `baseUrl`.
 * This client cannot look that one up, so the page gets a "no" only if no money moves without the customer.
 *
 * @param revisions those of all endpoints
 */
export function answerOtherEndpoint(revisions: readonly JournalEntry[], digest: string): PageAnswer {
  const state = decideOrderState(revisions)
  if (state.kind === 'paid') return answerPaid(state.entry)
  if (state.kind === 'unpaid') return NOT_POSSIBLE

  // After `baseUrl` has changed, the open try may be this very click, which the customer can still complete.
  const { entry } = state
  const waitsForCustomer = entry.state === 'accepted' && entry.progress === 'requires_action' && !entry.contradiction
  return waitsForCustomer && !isRevisionForTry(entry, digest) ? NOT_POSSIBLE : CHECKING
}

export function hasPrice(entry: JournalEntry, price: Price): boolean {
  return isSamePrice(readRequestedAmounts(entry), price)
}

export function isSamePrice(one: { readonly amount: unknown; readonly currency: unknown }, other: Price): boolean {
  return one.amount === other.amount && String(one.currency).toLowerCase() === String(other.currency).toLowerCase()
}

/**
 * Whether another price was paid, and the shop's own data says that the order is unpaid. Such a payment ships nothing.
 * If that data does not say, only a free order that has got a price counts as unpaid.
 */
export function isOtherPayment(answer: PageAnswer | undefined, order: Price & { readonly paid?: unknown }): boolean {
  if (answer?.status !== 'paid') return false
  const { amount, currency } = answer.payment
  const isUnpaid = order.paid === false || (order.paid === undefined && amount === 0)
  return isUnpaid && amount !== undefined && !isSamePrice({ amount, currency }, order)
}

/**
 * Whether `invoices` has held this payment, and the order has since been reopened or got its price back. The price then
 * matches, but the payment still ships nothing.
 */
export function isHeldAtSamePrice(entry: SucceededEntry, order: Price & { readonly paid?: unknown }): boolean {
  return entry.notes?.isNotOwed === true && order.paid === false && hasPrice(entry, order)
}

export function answerOtherPayment({ amount, currency }: Partial<Received>): PageAnswer {
  return { status: 'refused', code: 'other-payment', received: { amount, currency } }
}

/** Whether the revision was opened for the try with this digest. */
export function isRevisionForTry(entry: JournalEntry, digest: string | undefined): boolean {
  return digest !== undefined && entry.fingerprint[TRY_FIELD] === digest
}

/** After a key conflict, the revision's result is that of a lost journal's try. The card in its body was never tried. */
export function hasKeyConflict({ attempts }: JournalEntry): boolean {
  return attempts.some(({ result }) => result === 'conflict')
}

/** Whether the provider has reported a payment of another amount or currency. Asking again would change nothing. */
export function hasOtherReceipt(entry: JournalEntry): boolean {
  return (
    entry.state === 'unknown' &&
    entry.reason === 'receipt-differs' &&
    (awaitsDecision(entry) || !isStoppedWithoutResult(entry))
  )
}

export function isAtCap(revisions: readonly JournalEntry[]): boolean {
  const processed = revisions.filter((entry) => !isUnprocessedTry(entry) && !isPaymentSession(entry))
  return processed.length >= MAX_PROCESSED_TRIES || revisions.length >= MAX_TRIES
}

/** A provider's own code stays in the journal: it may reveal a fraud rule, and the page would not take `2001` for a decline. */
export function answerRejected(entry: RejectedEntry): PageAnswer {
  if (isUnprocessedTry(entry)) return NOT_POSSIBLE
  if (entry.rejection.code === 'abandoned') return NOT_PAID
  const [code = 'declined'] = [...DECLINE_CODES].find((names) => names.includes(entry.rejection.code ?? '')) ?? []
  return { status: 'declined', code }
}

/** Reports what was paid, which is not the order's price if the cart has changed since. */
export function answerPaid(entry: SucceededEntry): PageAnswer {
  const { amount, currency } = readRequestedAmounts(entry)
  return toPaidAnswer(entry.receipt.id, amount, currency)
}

export function toPaidAnswer(id: string, amount: unknown, currency: unknown): PageAnswer {
  if (typeof amount !== 'number' || typeof currency !== 'string') return { status: 'paid', payment: { id } }
  return { status: 'paid', payment: { id, amount, currency } }
}

/** Leaves out an amount that the page would format wrongly. Call it last, because `isOtherPayment` needs the amount. */
export function omitAmountIfOtherUnit<T extends Partial<Received>>(payment: T): T {
  return OTHER_UNIT.test(payment.currency ?? '') ? { ...payment, amount: undefined } : payment
}
