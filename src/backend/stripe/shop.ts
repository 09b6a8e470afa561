/** What every shop needs around `payments.checkout`: the ID of the next order, and the text of its return page. */
import { assertKnownOptions, assertObject } from '../../core/client/option-readers.ts'
import { mustBe, UnreachableError } from '../../core/errors.ts'
import type { Journal } from '../../core/journal/journal.ts'
import { readOperationId } from '../../core/model/key.ts'
import type { Answer, EmbeddedCheckoutAnswer } from './answer.ts'
import { findPaid, isClosed } from './order/state.ts'
import { StoredOrder } from './order/store.ts'

/** The options of `payments.nextOrderId`. */
export interface NextOrderOptions {
  /**
   * The IDs of the orders that the customer has used up, from your own table: the packs that `onPaid` has granted, or
   * the sign-ups whose subscription has ended. IDs with another prefix are ignored.
   */
  readonly used: readonly string[]
}

/** What a return page shows for an order. */
export interface AnswerDescription {
  /** One or two sentences for the customer, in English. */
  readonly message: string
  /** When to ask again, because the answer can still change by itself. `undefined` if it cannot. */
  readonly pollAfterMs: number | undefined
}

/** How many canceled orders a restored journal may have lost before the one that is in use. */
const MAX_LOST_CANCELS = 3

/** Of the orders that are neither used nor canceled, returns the paid one, the last that was tried, or the first. */
export async function findNextOrderId(journal: Journal, prefix: string, options: NextOrderOptions): Promise<string> {
  mustBe(typeof prefix === 'string' && prefix !== '', 'prefix', 'a string such as pack:user-7')
  assertObject(options, 'options')
  assertKnownOptions(options, ['used'], '')
  const isList = Array.isArray(options.used) && options.used.every((id) => typeof id === 'string')
  mustBe(isList, 'used', 'an array of order IDs')
  const used = new Set(options.used.map((id) => id.normalize()))
  // Fill gaps instead of continuing after the highest number. After a restore, a gap is an order that may be paid at
  // Stripe, and `checkout` then finds its payment.
  let next: string | undefined
  for (let number = 1, gaps = 0; ; number += 1) {
    const id = `${prefix}:${number}`
    if (used.has(id.normalize())) continue
    const order = new StoredOrder(journal, readOperationId(id))
    await order.load()
    const { revisions } = order
    // Do not skip a paid order that the shop has not used up. Its `onPaid` may still be due, or its subscription alive.
    if (findPaid(revisions)) return id
    if (isClosed(revisions)) continue
    if (next === undefined || revisions.length > 0) next = id
    // Stripe has no record of `cancel`, so after a restore a canceled order looks unused. Look for its successor.
    if (++gaps > MAX_LOST_CANCELS) return next
  }
}

/** Whether `findNextOrderId` offers `id` only once `than` is used up or canceled. */
export function isLaterOrderId(id: string, than: string): boolean {
  const [later, earlier] = [id, than].map((one) => /^(.+):(\d+)$/s.exec(one))
  return later?.[1] === earlier?.[1] && Number(later?.[2]) > Number(earlier?.[2])
}

/**
 * Describes the result of `payments.find` or `payments.checkout` to the customer. It says "not paid" only if that is
 * certain, and asks the customer not to pay again while a payment may be under way.
 *
 * @example
 * const { message, pollAfterMs } = describeAnswer(await payments.find('order-991'))
 */
export function describeAnswer(answer: Answer | EmbeddedCheckoutAnswer | undefined): AnswerDescription {
  if (answer === undefined) return { message: 'This order has not been paid.', pollAfterMs: undefined }
  switch (answer.status) {
    case 'paid': {
      const result = answer.payment.amount === 0 ? 'Your order is complete.' : 'Your payment has been received.'
      return { message: `Thank you! ${result}`, pollAfterMs: undefined }
    }
    case 'requires-action':
      // The customer may finish in another tab.
      return { message: 'The checkout for this order has not been completed yet.', pollAfterMs: 10_000 }
    case 'processing':
      return {
        message: "Your payment is being processed, which can take a few days. Please don't pay again.",
        pollAfterMs: 30_000,
      }
    case 'checking':
      return {
        message: "We're checking your payment. Please don't pay again.",
        pollAfterMs: answer.retryAfterMs ?? 3000,
      }
    case 'declined':
    case 'refused':
      return { message: describeFailure(answer), pollAfterMs: undefined }
    default:
      throw new UnreachableError(answer)
  }
}

function describeFailure({ status, code }: { readonly status: 'declined' | 'refused'; readonly code: string }): string {
  switch (code) {
    case 'canceled':
      return 'This order was canceled.'
    case 'subscription-unpaid':
      return 'The first payment of your subscription has failed. Please contact us.'
    case 'other-payment':
      return 'This order has a payment that does not match it. Please contact us.'
    case 'too-many-tries':
      return 'This order has had too many payment attempts. Please try again tomorrow.'
    case 'price-changed':
      return 'The price has changed, so you were not charged. Please check your order.'
    default:
      return status === 'declined'
        ? 'This order has not been paid. You can try again.'
        : "We can't take a payment for this order. Please contact us."
  }
}
