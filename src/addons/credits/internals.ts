/** Gives other modules access to a ledger's internals. It imports only types, so they do not load the ledger. */
import type { PostgresClient, PostgresPool } from '../../journals/postgres/connection/pool.ts'
import type { Ledger } from './ledger.ts'
import type { GrantResult, RefundResult, RevokeResult } from './results.ts'
import type { Described } from './rules.ts'
import type { Grant, Operation } from './state.ts'

/** The ledger in one open transaction. The calls validate and throw like those of `Credits`. */
export interface TransactionLedger {
  grant(account: string, amount: number, options: Described & { expiresAt?: Date | undefined }): Promise<GrantResult>
  revoke(account: string, options: Described & { grant: string; amount?: number | undefined }): Promise<RevokeResult>
  refund(account: string, options: Described): Promise<RefundResult>
  /** The grant as it is stored, so without an expiry that no call has applied yet. Takes no lock. */
  findGrant(account: string, operationId: string): Promise<Grant | undefined>
  /** The stored `consume`, holds or `revoke` under this ID, or the refund that has replaced them. Takes no lock. */
  findDebit(account: string, operationId: string): Promise<Operation | undefined>
}

export interface LedgerInternals {
  readonly pool: PostgresPool
  readonly ledger: Ledger
  /** @param client a client like `pg`'s with an open transaction, also if the ledger has an `ormAdapter` */
  within(client: PostgresClient): TransactionLedger
}

/** `Symbol.for`, so that a second copy of this package finds it too. */
const INTERNALS = Symbol.for('billonce.credits')

/** The property is enumerable, so that it survives `{ ...credits }`. It is a function, so that logs omit the pool. */
export function attachLedgerInternals<T extends object>(credits: T, internals: LedgerInternals): T {
  return Object.assign(credits, { [INTERNALS]: () => internals })
}

/** @returns `undefined` unless `createCredits` made the object, or the one that it was copied from */
export function getLedgerInternals(credits: unknown): LedgerInternals | undefined {
  return (credits as { [INTERNALS]?: () => LedgerInternals } | null | undefined)?.[INTERNALS]?.()
}
