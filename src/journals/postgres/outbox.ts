/** `billonce/postgres`: the PostgreSQL journal, `enqueueIn` (a transactional outbox for billing writes), and ORM adapters. */
import type { BillingClient, WriteOptions } from '../../core/client/api.ts'
import { getInternals } from '../../core/client/internals.ts'
import { openEntry, warnIfStopped } from '../../core/feature-api.ts'
import { Journal } from '../../core/journal/journal.ts'
import { ClientClosedError, mustBe, throwInvalid } from '../../core/errors.ts'
import { Events } from '../../core/events.ts'
import { readCall, registerDefinition } from '../../core/client/call-options.ts'
import type {
  ChargeParams,
  ChargeReceipt,
  ChargeVolatile,
  CreditsParams,
  CreditsReceipt,
  CreditsVolatile,
  UsageParams,
  UsageReceipt,
  UsageVolatile,
} from '../../core/model/operation/builtin-writes.ts'
import type { AnyWriteDefinition, WriteDefinition } from '../../core/model/operation/operation.ts'
import { toOutcome, toQueuedOutcome } from '../../core/model/outcome/outcome.ts'
import type { Outcome, Queued } from '../../core/model/outcome/outcome.ts'
import type { Receipt } from '../../core/model/response/classification.ts'
import type { PostgresClient } from './journal.ts'

export { failoverSettings } from './connection/failover-settings.ts'
export { drizzleAdapter, kyselyAdapter, postgresJsAdapter, prismaAdapter } from './transaction/orm-adapters.ts'
export type { DrizzleSql } from './transaction/orm-adapters.ts'
export type { OrmAdapter } from './transaction/orm-transaction.ts'
export { migratePostgresJournal, postgresJournal, postgresJournalSql } from './journal.ts'
export type {
  PostgresClient,
  PostgresJournalLocation,
  PostgresJournalOptions,
  PostgresPool,
  PostgresPoolClient,
} from './journal.ts'

/** Options of `enqueueIn`. It does not wait for delivery, so it takes no signal or deadline. */
export type EnqueueOptions<V extends string = string> = Omit<WriteOptions<V>, 'background' | 'deadlineMs' | 'signal'>

/** The types of the built-in writes, by kind. */
export interface OwnWrites {
  readonly charge: { readonly params: ChargeParams; readonly receipt: ChargeReceipt; readonly volatile: ChargeVolatile }
  readonly usage: { readonly params: UsageParams; readonly receipt: UsageReceipt; readonly volatile: UsageVolatile }
  readonly credits: {
    readonly params: CreditsParams
    readonly receipt: CreditsReceipt
    readonly volatile: CreditsVolatile
  }
}

/**
 * Stores a billing write in your own transaction (the transactional outbox pattern), so that an order and its charge
 * are committed together or not at all. This call sends nothing. After the commit, `start()` or `resume()` on this
 * journal delivers the entry. If the operation is already in the journal, the same deduplication rules apply as in any
 * other call. The transaction stays usable after any error except `JournalUnavailableError`.
 *
 * No caller gets the write's result, so give both this client and the workers an `onSettled` handler.
 *
 * A second transaction for the same operation waits for the first, so keep transactions short. Creating the tables
 * needs a second connection. If a `pg` pool has none free, billonce opens one beside it; migrate beforehand if
 * transactions can exhaust another kind of pool, or PgBouncer's. The first call also needs a pool connection to check
 * that your transaction is in the journal's database. If none is free within half a second, that check is skipped.
 *
 * It does not take the orders of `stripePayments`, whose payments need a response from Stripe.
 *
 * @param billing a client whose journal is a `postgresJournal` in the same database
 * @param transaction the `pg` client on which you ran `BEGIN`, not the pool; or `ormAdapter.wrap(transaction)`
 * @param write `'charge'`, `'usage'`, `'credits'`, or your own definition
 * @returns `queued`, which takes effect when you commit, or the outcome of an existing operation
 * @throws {InvalidInputError} a parameter is invalid, the journal is in another database, or no transaction is open
 * @throws {OperationConflictError} the operation exists with other parameters
 * @throws {RevisionRefusedError} the next revision may not be opened now
 * @throws {JournalUnavailableError} the database failed; roll the transaction back. Or the transaction ended while this
 *   call was running, and nothing was written
 * @throws {ClientClosedError} the client is closed, and nothing was written
 * @example
 * // Add this where you create the pool, or a connection that breaks in a transaction crashes the process.
 * pool.on('connect', (connection) => connection.on('error', console.error))
 *
 * const transaction = await pool.connect()
 * try {
 *   await transaction.query('BEGIN')
 *   await transaction.query('INSERT INTO orders (id) VALUES ($1)', [order.id])
 *   await enqueueIn(billing, transaction, 'charge', price, { operationId: order.id })
 *   await transaction.query('COMMIT')
 * } catch (error) {
 *   transaction.release(true) // closing the connection rolls back
 *   throw error
 * }
 * transaction.release()
 */
export function enqueueIn<Kind extends keyof OwnWrites>(
  billing: BillingClient,
  transaction: PostgresClient,
  write: Kind,
  params: OwnWrites[Kind]['params'],
  options: EnqueueOptions<OwnWrites[Kind]['volatile']>,
): Promise<Outcome<OwnWrites[Kind]['receipt']> | Queued>
export function enqueueIn<P extends object, R extends Receipt, V extends string>(
  billing: BillingClient,
  transaction: PostgresClient,
  write: WriteDefinition<P, R, V>,
  params: NoInfer<P>,
  options: EnqueueOptions<NoInfer<V>>,
): Promise<Outcome<R> | Queued>
export async function enqueueIn(
  billing: BillingClient,
  transaction: PostgresClient,
  write: AnyWriteDefinition | string,
  params: object,
  options: EnqueueOptions,
): Promise<Outcome | Queued> {
  const { journal, billingApi, settings } = getInternals(billing)
  const { clock, store } = journal
  if (journal.closing.aborted)
    throw new ClientClosedError('The client was closed. Nothing was written and nothing was sent by this call.')

  if (typeof write === 'object') registerDefinition({ settings, billingApi }, write)
  const definition = typeof write === 'object' ? write : billingApi.definitions.get(write)
  mustBe(definition, 'write', "'charge', 'usage', 'credits' or a definition")
  const { call } = readCall({ settings, journal }, definition, params, options)
  for (const name of ['background', 'deadlineMs', 'signal'])
    if (Reflect.get(options, name) !== undefined) throwInvalid(name, 'cannot be used with enqueueIn: it does not wait')
  if (!store.within) throwInvalid('billing', 'must be a client with a postgresJournal')

  // The limit on unsent entries is not checked here, so that a full backlog cannot fail the caller's transaction. Emit
  // only failure and warning events, because the entry is not committed yet and may be rolled back.
  const events = new Events()
  events.subscribe((event) => {
    if (['conflict', 'hidden-characters', 'revision-refused', 'storage-fault', 'suspicious-id'].includes(event.type))
      journal.events.emit(event)
  })

  const within = new Journal(await store.within(transaction), events, journal.settings)
  const context = { journal: within, billingApi }
  const { kind, entry } = await openEntry(context, { ...call, background: true }, { isInUserTransaction: true })
  warnIfStopped(entry, { hasCall: false })

  const outcomeContext = { nowMs: clock.nowMs(), source: 'journal', durable: store.durable } as const
  return kind === 'nothing-to-send' ? toOutcome(entry, outcomeContext) : toQueuedOutcome(entry, outcomeContext)
}
