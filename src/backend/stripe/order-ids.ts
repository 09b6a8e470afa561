/** Numbers the orders of a customer who buys the same thing again: `pack:user-7:1`, `pack:user-7:2`, and so on. */
import { assertKnownOptions, assertObject } from '../../core/client/option-readers.ts'
import { mustBe } from '../../core/errors.ts'
import type { Journal } from '../../core/journal/journal.ts'
import { readOperationId } from '../../core/model/key.ts'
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
