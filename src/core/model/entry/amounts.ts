/** Reads what an entry's call asked to bill, also after pruning. */
import type { JournalEntry } from './entry.ts'
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject } from '../../util/json.ts'
import { parseReceived } from '../../util/parse-json.ts'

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
export const PRUNED = 'billoncePruned'

/** Reads the amounts from the values that the receipt is expected to have, or else from the request body. */
export function readRequestedAmounts(entry: JournalEntry): Amounts {
  const read = createFieldReader(entry)
  return { amount: read('amount'), currency: read('currency')?.toString() ?? null, quantity: read('quantity') }
}

/** @inline */
export interface Price {
  /** In minor units. */
  readonly amount: number
  /** As you passed it. */
  readonly currency: string
}

/** What a charge asks for. Returns `undefined` for another kind of write, or if its dialect stores no price. */
export function readPrice(entry: JournalEntry): Price | undefined {
  if (entry.kind !== 'charge') return undefined

  const [amount = null, currency = null] = ['amount', 'currency'].map(createFieldReader(entry))
  return amount === null || currency === null ? undefined : { amount: Number(amount), currency: String(currency) }
}

export function createFieldReader({ expected, request }: JournalEntry): (name: string) => number | string | null {
  let others: JsonObject[] | undefined

  return (name) => {
    // The call's own values come first, because a dialect may put the amount into the body in another unit.
    if (isScalar(expected[name])) return expected[name]

    others ??= [parseReceived(request.body ?? '{}'), expected[PRUNED]].filter(isJsonObject)
    return others.map((source) => source[name]).find(isScalar) ?? null
  }
}

function isScalar(value: unknown): value is number | string {
  return typeof value === 'number' || typeof value === 'string'
}
