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
 * The field of `expected` in which a pruned entry keeps its amounts. They are nested, because every version takes
 * top-level fields for the complete terms of an order, and would find that the customer differs.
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

/** Reads the JSON body, or else the fields that are expected in the receipt. Adds no Stripe code to a browser bundle. */
export function readRequestedAmounts(entry: JournalEntry): Amounts {
  const read = createFieldReader(entry)
  return { amount: read('amount'), currency: read('currency')?.toString() ?? null, quantity: read('quantity') }
}

/** @internal For the command line. Pruning removes the customer. */
export function readCustomer(entry: JournalEntry): string | null {
  return createFieldReader(entry)('customer')?.toString() ?? null
}

function createFieldReader({ expected, request }: JournalEntry): (name: string) => number | string | null {
  const sources = [parseReceived(request.body ?? '{}'), expected, expected[PRUNED]].filter(isJsonObject)
  return (name) =>
    sources.map((source) => source[name]).find((value) => typeof value === 'number' || typeof value === 'string') ??
    null
}

/** @internal For the command line. Whether the entry was pruned by a version that kept no amounts. */
export function hasLostAmounts(entry: JournalEntry): boolean {
  if (entry.request.body !== null || !('amount' in entry.fingerprint || 'quantity' in entry.fingerprint)) return false
  const { amount, quantity } = readAmounts(entry)
  return amount === null && quantity === null
}

/** The `expected` of an entry after pruning. */
export function keepAmounts(entry: JournalEntry): JsonObject {
  const kept = Object.entries(readAmounts(entry)).filter(([, value]) => value !== null)
  // Version 0.2.0 recognizes a closed order by its empty `expected`.
  return kept.length === 0 ? {} : { [PRUNED]: Object.fromEntries(kept) }
}
