/** Runs the user's callback in a transaction that the user's ORM opens, so that the callback can use that ORM. */
import { raceTimeout } from '../../../core/async.ts'
import { JournalUnavailableError, mustBe } from '../../../core/errors.ts'
import { retryUntilDone } from '../../../core/retry.ts'
import { classifyDriverError } from '../connection/errors.ts'
import type { PostgresClient, Query } from '../connection/pool.ts'
import { findRevocable } from './revocable-transaction.ts'
import { createTransactionQuery, findSqlState } from './transaction-query.ts'

/**
 * Connects billonce to an ORM. Use `drizzleAdapter`, `prismaAdapter`, `kyselyAdapter` or `postgresJsAdapter`, or write
 * these two functions for another ORM.
 */
export interface OrmAdapter<Tx> {
  /** Runs `work` in a new transaction. It must commit if `work` resolves, and roll back and reject if `work` rejects. */
  readonly transaction: (work: (transaction: Tx) => Promise<void>) => PromiseLike<unknown>
  /** Turns a transaction into a client for `enqueueIn`. Its `query` gets one statement, with parameters `$1` to `$n`. */
  readonly wrap: (transaction: Tx) => PostgresClient
  /**
   * Whether the ORM rejects queries on a transaction that has ended. If `false`, billonce closes the database
   * connection when a callback times out. Otherwise the callback's later writes would autocommit outside the
   * transaction, and the retry of the callback would repeat them.
   *
   * @default false
   */
  readonly rejectsLateQueries?: boolean | undefined
}

/**
 * The ORM adapter's transaction type `Tx`, or `Default` if no adapter was passed. A default type argument
 * (`Tx = Default`) would not work, because `Parameters<typeof stripePayments>` and `ReturnType<typeof createInbox>`
 * ignore such defaults.
 */
export type TransactionOr<Tx, Default> = 0 extends 1 & Tx ? NoInfer<Tx> : unknown extends Tx ? Default : NoInfer<Tx>

/** The time limit of a callback's transaction, including the wait for a connection. */
export const MAX_TRANSACTION_MS = 60_000

/** @throws {InvalidInputError} the option is set, and is not an adapter */
export function readOrmAdapter<Tx>(adapter: OrmAdapter<Tx> | undefined): OrmAdapter<unknown> | undefined {
  mustBe(
    adapter === undefined || (typeof adapter?.transaction === 'function' && typeof adapter.wrap === 'function'),
    'ormAdapter',
    'the result of drizzleAdapter, prismaAdapter, kyselyAdapter or postgresJsAdapter from billonce/postgres',
  )
  return adapter as OrmAdapter<unknown> | undefined
}

/** @param assertInTime call it before the user's callback, which must not start in a transaction that we have given up */
export type OrmWork<T> = (transaction: unknown, client: PostgresClient, assertInTime: () => void) => Promise<T>

/**
 * Runs `work` in a transaction of the ORM, and resolves once that is committed.
 *
 * @throws any error from `work` or the ORM. The transaction was rolled back, unless the response to its `COMMIT` was lost
 *   or late.
 */
export async function runOrmTransaction<T>(adapter: OrmAdapter<unknown>, work: OrmWork<T>): Promise<T> {
  let finished: { readonly result: T } | undefined
  let isLate = false
  let onLate: (() => void) | undefined

  const assertInTime = (): void => {
    if (isLate) throw createTimeoutError()
  }

  const run = async (transaction: unknown): Promise<void> => {
    assertInTime()
    const revocable = findRevocable(transaction)
    const client = adapter.wrap(revocable?.original ?? transaction)
    const query = createTransactionQuery(client)

    const late = new Promise<undefined>((resolve) => (onLate = () => resolve(undefined)))
    const running = work(transaction, client, assertInTime).then((result) => ({ result }))

    try {
      const inTime = await Promise.race([running, late])
      if (!inTime) {
        if (!adapter.rejectsLateQueries && !(await endConnection(query))) await running
        throw createTimeoutError()
      }

      // If the callback has swallowed an SQL error, COMMIT rolls back without an error. Run SELECT 1 first, because it
      // does throw.
      await query('SELECT 1 AS ok')
      finished = inTime
    } catch (error) {
      // At once, or a slow query could get between the check below and the ROLLBACK.
      revocable?.revoke()

      // A statement may still be running, unless the error is the server's. If the ORM's ROLLBACK timed out behind it,
      // the pool would get an open transaction, and later writes on that connection would be lost.
      if (findSqlState(error) === undefined) await queryDespiteTimeout(query, 'SELECT 1 AS ok').catch(() => {})
      throw error
    }
  }

  const hasEnded = await raceTimeout(
    Promise.resolve(adapter.transaction(run)).then(() => true),
    MAX_TRANSACTION_MS,
  )
  if (!hasEnded) {
    isLate = true
    onLate?.()
    throw createTimeoutError()
  }

  // If the callback calls `trx.rollback()`, Knex resolves instead of rejecting. Do not report that as a commit.
  if (!finished) throw new Error('The ORM ended the transaction before its callback had finished.')
  return finished.result
}

function createTimeoutError(): JournalUnavailableError {
  return new JournalUnavailableError("The ORM's transaction did not get a connection and finish in 60 seconds.", {
    fault: 'timeout',
  })
}

/**
 * Ends the connection of a callback that is still running.
 *
 * @returns `false` if the server refused to end the connection. The transaction must then stay open until the callback
 *   ends
 */
async function endConnection(query: Query): Promise<boolean> {
  try {
    await queryDespiteTimeout(query, 'SELECT pg_terminate_backend(pg_backend_pid())')
    return true
  } catch (error) {
    return classifyDriverError({ code: findSqlState(error) }).isConnectionLost
  }
}

/**
 * Repeats a statement until the server responds or the connection breaks. With `query_timeout`, `pg` drops a statement
 * that waits behind another one (`query` in https://github.com/brianc/node-postgres/blob/master/packages/pg/lib/client.js).
 */
async function queryDespiteTimeout(query: Query, statement: string): Promise<void> {
  // Even with a timeout of a second, this outlasts the 16 minutes after which TCP gives up.
  const MAX_RETRIES = 1000

  const attempt = async (): Promise<{ kind: 'done' } | { kind: 'timed-out' }> => {
    try {
      await query(statement)
      return { kind: 'done' }
    } catch (error) {
      if (String(classifyDriverError(error).cause).includes('Query read timeout')) return { kind: 'timed-out' }
      throw error
    }
  }
  await retryUntilDone(attempt, { retries: MAX_RETRIES, wait: () => undefined })
}
