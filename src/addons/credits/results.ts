/** What the calls of `billonce/credits` return. */

/** What every call returns that has changed an account. */
export interface CreditChange {
  /** By how many credits the call changed the balance. Never negative. */
  readonly amount: number
  /** The available credits right after the change. */
  readonly balance: number
  /** `true` if an earlier call made the change. This call changed nothing, and returns that call's result. */
  readonly isRepeat: boolean
}

/** The account has too few credits. Nothing was stored, so the same operation ID works after a top-up. */
export interface Insufficient {
  readonly status: 'insufficient'
  /** The available credits. */
  readonly balance: number
}

/** The operation ID was refunded, which is final. This call changed nothing. */
export interface Refunded {
  readonly status: 'refunded'
}

/** `expired`: `expiresAt` had passed, so nothing was added. */
export interface GrantResult extends CreditChange {
  readonly status: 'granted' | 'expired'
}

/** Do the paid work only for `consumed`, and remember that a repeat has not paid again. */
export type ConsumeResult = (CreditChange & { readonly status: 'consumed' }) | Insufficient | Refunded

/** `amount` leaves out credits that had expired unspent, because they were no longer in the balance. */
export type RevokeResult = (CreditChange & { readonly status: 'revoked' }) | Refunded

/** `amount` includes credits that came back to an expired grant, and so expired at once. */
export interface RefundResult extends CreditChange {
  readonly status: 'refunded'
  /** `true` if the ledger had not seen the operation ID. A deduction that still arrives under it charges nothing. */
  readonly wasUnknown: boolean
}

/** Why a call of `hold` does not permit the work. */
export type NotHeld =
  | Insufficient
  | Refunded
  /** Another hold of this operation is open. It times out in `retryAfterMs`, unless it reports a cost before that. */
  | { readonly status: 'in-progress'; readonly retryAfterMs: number }
  /** The work was done before, and cost this much. */
  | { readonly status: 'settled'; readonly cost: number }

/** How a hold has ended. Once any hold of the operation is settled, every call returns that settlement. */
export type HoldEnd =
  | (Omit<CreditChange, 'amount'> & { readonly status: 'settled' | 'released' | 'closed'; readonly cost: number })
  | Refunded

/** An account's credits at this moment. */
export interface Balance {
  /** What can be spent. Negative after a revoke or a cost that the account could not cover. */
  readonly available: number
  /** What open holds have taken. It is not part of `available`. */
  readonly held: number
  /** The available credits that expire next, if any. */
  readonly nextExpiry: { readonly amount: number; readonly at: Date } | undefined
}

/** One change of an account. */
export interface CreditEntry {
  /** The entries of an account are numbered from 1. */
  readonly id: number
  /** The call that made the entry, or `timeout` for a hold and `expire` for a grant that ran out. */
  readonly kind:
    | 'grant'
    | 'consume'
    | 'hold'
    | 'settle'
    | 'release'
    | 'close'
    | 'timeout'
    | 'refund'
    | 'revoke'
    | 'expire'
  /** The change of the available credits. A hold of 8 that costs 5 has two entries: -8 and 3. */
  readonly amount: number
  /** The available credits after this entry. */
  readonly balance: number
  /** For `expire`, the grant's. */
  readonly operationId: string
  /** For the end of a hold, the hold's. */
  readonly description: string | undefined
  readonly at: Date
}

/** A page of an account's history. */
export interface HistoryPage {
  /** Newest first. */
  readonly entries: readonly CreditEntry[]
  /** Pass it as `before` to get the next page. `undefined` on the last page. */
  readonly next: number | undefined
}

/** One row of an account's activity. Its `id`, `description` and `at` are those of its first entry in the history. */
export interface ActivityRow extends Pick<CreditEntry, 'id' | 'operationId' | 'description' | 'at'> {
  /** A `job` is a `consume`, or all holds under one operation ID. */
  readonly kind: 'job' | 'grant' | 'refund' | 'revoke' | 'expire'
  /** The change of the available credits: -58 for a job that cost 58. For an `open` job, it includes the whole hold. */
  readonly amount: number
  /** Only a job has one. A `consume` is `settled`. A `refunded` job keeps its cost, and the refund has its own row. */
  readonly status: 'open' | 'settled' | 'released' | 'closed' | 'timed-out' | 'refunded' | undefined
}

/** A page of an account's activity. */
export interface ActivityPage {
  /** Newest first. */
  readonly rows: readonly ActivityRow[]
  /** Pass it as `before` to get the next page. `undefined` on the last page. */
  readonly next: number | undefined
}

/** A page of a ledger's accounts. */
export interface AccountsPage {
  /** Sorted by the bytes of `account`. */
  readonly accounts: readonly (Balance & { readonly account: string })[]
  /** Pass it as `after` to get the next page. `undefined` on the last page. */
  readonly next: string | undefined
}
