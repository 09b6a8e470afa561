/** Reads what an entry bills, for lists and exports. */
import { decodeRevision, findPaid, isOrderEntry } from '../backend/stripe/order/state.ts'
import type { JournalEntry } from '../core/model/entry.ts'
import { isJsonObject } from '../core/model/json.ts'
import type { JsonObject } from '../core/model/json.ts'
import { parseReceived } from '../core/model/parse-json.ts'

/** What an operation bills. A field is `null` if the write has no such parameter. */
export interface Amounts {
  /** In minor units, or in credits. */
  readonly amount: number | string | null
  readonly currency: string | null
  /** A decimal quantity is a string, such as `'0.25'`. */
  readonly quantity: number | string | null
}

/**
 * The property of `entry.expected` under which a pruned entry keeps its amounts. They are nested, because all billonce
 * versions read the top-level properties as the complete terms of an order. With amounts there but no customer, a
 * repeated call would seem to be for a different customer.
 */
const PRUNED = 'billoncePruned'

/**
 * @internal For the command line. Like `readRequestedAmounts`, but for a paid order it gives what Stripe charged, which
 * a discount may have changed.
 */
export function readAmounts(entry: JournalEntry): Amounts {
  const requested = readRequestedAmounts(entry)
  const payment = isOrderEntry(entry) ? findPaid([decodeRevision(entry)])?.payment : undefined
  return {
    ...requested,
    amount: payment?.amount ?? requested.amount,
    currency: payment?.currency ?? requested.currency,
  }
}

/**
 * Reads the amounts from the values that the receipt is expected to have, or else from the request body. Unlike
 * `readAmounts`, it pulls no Stripe code into a browser bundle.
 */
export function readRequestedAmounts(entry: JournalEntry): Amounts {
  const read = createFieldReader(entry)
  return { amount: read('amount'), currency: read('currency')?.toString() ?? null, quantity: read('quantity') }
}

/** @internal For the command line. Reads the entry's customer, which is `null` once the entry has been pruned. */
export function readCustomer(entry: JournalEntry): string | null {
  return createFieldReader(entry)('customer')?.toString() ?? null
}

function createFieldReader({ expected, request }: JournalEntry): (name: string) => number | string | null {
  // The call's own values come first, because a dialect may put the amount into the body in another unit.
  const sources = [expected, parseReceived(request.body ?? '{}'), expected[PRUNED]].filter(isJsonObject)
  return (name) =>
    sources.map((source) => source[name]).find((value) => typeof value === 'number' || typeof value === 'string') ??
    null
}

/** @internal For the command line. Whether the entry was pruned by an older billonce that did not keep amounts. */
export function hasLostAmounts(entry: JournalEntry): boolean {
  if (entry.request.body !== null || !('amount' in entry.fingerprint || 'quantity' in entry.fingerprint)) return false
  const { amount, quantity } = readAmounts(entry)
  return amount === null && quantity === null
}

/** Builds the value of `entry.expected` for a pruned entry, which keeps only amount, currency and quantity. */
export function keepAmounts(entry: JournalEntry): JsonObject {
  const kept = Object.entries(readAmounts(entry)).filter(([, value]) => value !== null)
  // With no amounts to keep, return `{}`, because billonce 0.2.0 recognizes a closed order by its empty `expected`.
  return kept.length === 0 ? {} : { [PRUNED]: Object.fromEntries(kept) }
}
