/** The PostgreSQL journal, for workers that share a journal or have no persistent disk. It runs on the user's pool. */
import { InvalidInputError } from '../../core/errors.ts'
import type { JournalStore, SharedJournal } from '../../core/journal/store.ts'
import { getLeaseOwner, isLeaseOwnerGone, Leases } from './leases.ts'
import type { RunQueries } from './leases.ts'
import { isMarkedAsCallback } from './transaction/callback-transaction.ts'
import { Database } from './database.ts'
import type { DatabaseSettings } from './database.ts'
import { buildFailingQuery, findInboxTables, toFailingWebhook } from './failing-webhooks.ts'
import { createBatchHandlers } from './batch-handlers.ts'
import { createPrimaryReads, createStoreMethods, listPrunable } from './store-methods.ts'
import { buildJournalMigration } from './sql/procedures.ts'
import { buildMigrationScript, inspectDatabase, qualifyName, readTableNames, runMigration } from './sql/schema.ts'
import type { PostgresJournalLocation } from './sql/schema.ts'
import { rejectStaleReads } from './connection/stale-reads.ts'
import { buildStatements } from './sql/statements.ts'
import { revokeOnFailure } from './transaction/revocable-transaction.ts'
import { guardTransaction } from './transaction/transaction-guard.ts'
import { bindJournal, createTransactionJournal } from './transaction-journal.ts'
import { createTransactionQuery } from './transaction/transaction-query.ts'
import { Poller } from './poller.ts'
import { QueryScheduler } from './connection/query-scheduler.ts'
import type { PostgresPool } from './connection/pool.ts'

export type { PostgresJournalLocation } from './sql/schema.ts'
export type { PostgresClient, PostgresPool, PostgresPoolClient } from './connection/pool.ts'

/** The timeout of {@link migratePostgresJournal}, which may have to wait for another process's migration. */
const MIGRATION_TIMEOUT_MS = 60_000

export interface PostgresJournalOptions extends PostgresJournalLocation {
  /** Your pool: a `Pool` of `pg`, or an object with the same methods. `close()` does not end it. */
  readonly pool: PostgresPool
  /**
   * Whether the first call creates missing tables. If your role may not create tables, set it to `false` and create
   * them beforehand with {@link migratePostgresJournal} or {@link postgresJournalSql}.
   * @default `true`
   */
  readonly migrate?: boolean | undefined
  /** The maximum number of pool connections to use at once. Extra calls are queued and batched. @default 4 */
  readonly connections?: number | undefined
  /**
   * The timeout of a call in milliseconds, including the wait for a connection. A call that takes longer fails with
   * fault `timeout`.
   * @default 30,000
   */
  readonly timeoutMs?: number | undefined
  /** How often background delivery polls for entries from other processes, in milliseconds. @default 1,000 */
  readonly pollMs?: number | undefined
  /**
   * Allows a server with `fsync` off, for tests. Outcomes then have `durable: false`. Without this option, the journal
   * rejects a server with `fsync` off, except Neon, which keeps commits in its own storage.
   * @default `false`
   */
  readonly allowFsyncOff?: boolean | undefined
}

/**
 * Creates a journal in PostgreSQL 12 or newer. It connects and checks the tables on first use.
 *
 * **Do not set the pool's `query_timeout`.** It can leave a transaction open, and the journal's later writes on that
 * connection are then lost.
 *
 * A write resolves once it is committed and flushed to the server's disk, even if the session has a lower
 * `synchronous_commit`. Concurrent calls are batched into one statement. The journal keeps no session state, so it
 * works behind PgBouncer in transaction mode. The expiry of leases and idempotency keys is measured with the database
 * server's clock.
 *
 * If the database is unreachable, a call rejects with `JournalUnavailableError` and nothing is sent. If only the
 * response to a commit was lost, the journal checks whether the commit happened.
 *
 * After a connection error, a call tries the pool's idle connections, and then up to four times within about half a
 * second. Errors keep the SQLSTATE in `cause.code`, but not the server's message, which may contain values. While open,
 * the journal listens for `error` events on the pool and its new connections, because an unhandled one would crash the
 * process.
 *
 * Each entry is leased to one worker for the attempt timeout plus a minute. If that worker dies, another takes over
 * when the lease expires, or immediately if both run on the same Linux machine. A caller that is waiting for a leased
 * entry resends it after three seconds, with the same idempotency key. Workers skip kinds that they do not know, so you
 * can roll out a new `defineWrite` gradually.
 *
 * Pruned request bodies stay in the table's files until PostgreSQL reuses the space, and in archived WAL and backups.
 * Running `VACUUM FULL` on the table removes them from the files, but blocks the journal meanwhile. On PostgreSQL
 * 13 and newer, `log_parameter_max_length = 0` keeps bodies out of statement logs.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * import { Pool } from 'pg'
 *
 * const pool = new Pool({ connectionString: process.env['DATABASE_URL'], ...failoverSettings })
 * const billing = createBillingClient({ ...options, journal: postgresJournal({ pool }) })
 */
export function postgresJournal(options: PostgresJournalOptions): JournalStore & SharedJournal {
  const settings = readSettings(options)
  const database = new Database(settings)
  const sql = buildStatements(settings.names, { ownsTransaction: true })
  const batchHandlers = createBatchHandlers(sql, database)
  const poller = new Poller((run) => database.run(run), sql, settings.pollMs)
  const runRead: RunQueries = (run) =>
    database.run(run).catch((error: unknown) => {
      poller.recordFailedRead(error)
      throw error
    })
  const leases = new Leases(runRead, sql)

  const methods = createStoreMethods(settings.names, sql, {
    insert: (input) => database.runBatched(batchHandlers.insert, input),
    replace: (row) => database.runBatched(batchHandlers.replace, row),
    remove: (entries) => database.runBatched(batchHandlers.remove, entries),
    get: (id) => database.runBatched(batchHandlers.get, id),
    history: (id) => database.runBatched(batchHandlers.history, id),
    knowsSince: (id) => database.runBatched(batchHandlers.knowsSince, id),
    runQueries: runRead,
  })

  return {
    ...methods,
    ...rejectStaleReads(
      methods,
      createPrimaryReads((run) => database.run(run), sql),
    ),
    durable: !settings.allowFsyncOff,
    clock: database.clock,
    listDeliverable: (endpointScope, limit, after, taking) =>
      taking ? leases.take(endpointScope, limit, after, taking) : methods.listDeliverable(endpointScope, limit, after),
    listPrunable: (endpointScope, due, limit, after) =>
      listPrunable((run) => database.run(run), sql, endpointScope, due, limit, after),
    async listPrunableScopes(endpoint) {
      const rows = await database.run((query) => query(sql.prunableScopes, [endpoint]))
      return rows.map(({ scope }) => String(scope))
    },
    async findInbox() {
      const names = await database.run((query) => findInboxTables(query, settings.names))
      if (!names) return undefined

      const failing = buildFailingQuery(qualifyName(names, 'events'))
      return {
        options: { pool: settings.pool, schema: names.schema, prefix: names.prefix },
        listFailing: async () => (await database.run((query) => query(failing))).map(toFailingWebhook),
      }
    },
    watchDeliverable: ({ endpoint, scope }, kinds, onDeliverable) =>
      poller.watch({ endpoint, scope, kinds, onDeliverable }),
    watchScopes: (endpoint, kinds, onDeliverable) => poller.watch({ endpoint, kinds, onDeliverable }),
    // oxlint-disable-next-line typescript/require-await -- async turns a throw into a rejection
    async within(transaction) {
      database.assertOpen()
      return createTransactionJournal(transaction, database)
    },
    transaction: (work) =>
      database.transaction((client) => {
        const within = bindJournal(createTransactionQuery(client), database, { client: 'ours' })
        return revokeOnFailure(guardTransaction(client, 'savepoint'), (db) => work(db, within))
      }, isMarkedAsCallback(work)),
    // oxlint-disable-next-line typescript/require-await -- async turns a throw into a rejection
    async isGone(owner) {
      database.assertOpen()
      return isLeaseOwnerGone(owner)
    },
    async close() {
      poller.stop()
      await database.close()
    },
    get owner() {
      return getLeaseOwner()
    },
  }
}

/**
 * Creates the tables if they do not exist, and two procedures that speed up single calls. It is idempotent and safe to
 * run concurrently. Call it in a deployment step, with a role that may create tables.
 *
 * @throws {JournalUnavailableError} the migration failed, and nothing was changed
 */
export async function migratePostgresJournal(
  pool: PostgresPool,
  location: PostgresJournalLocation = {},
): Promise<void> {
  const names = readTableNames(location)
  const work = new QueryScheduler({ pool: readPool(pool), connections: 1, timeoutMs: MIGRATION_TIMEOUT_MS })
  await work.run((query) => runMigration(query, pool, names, buildJournalMigration(names)))
  await work.run((query) => inspectDatabase(query, names, { allowFsyncOff: true }))
}

/**
 * Returns the SQL of {@link migratePostgresJournal}, for your own migration tool. Run it in one transaction. It is
 * idempotent and safe to run concurrently.
 *
 * The procedures are `billonce_insert_one` and `billonce_replace_one`. They keep the `search_path` of the session that
 * ran the migration, which also applies to any trigger that you add to billonce's tables. If that path is empty, as
 * after a baseline migration from `pg_dump`, they get the role's default.
 */
export function postgresJournalSql(location: PostgresJournalLocation = {}): string {
  const names = readTableNames(location)
  return `${buildMigrationScript(names, buildJournalMigration(names)).trim().replaceAll(/^ {4}/gm, '')}\n`
}

function readSettings(options: PostgresJournalOptions): DatabaseSettings {
  if (typeof options !== 'object' || (options as unknown) === null)
    throw new InvalidInputError(
      'options',
      'postgresJournal needs options with a pool, such as postgresJournal({ pool }).',
    )

  const { pool, migrate = true, connections = 4, timeoutMs = 30_000, pollMs = 1000, allowFsyncOff = false } = options
  const readInteger = (value: number, field: string, min: number, max: number): number => {
    if (!Number.isSafeInteger(value) || value < min || value > max)
      throw new InvalidInputError(field, `${field} must be a whole number from ${min} to ${max}.`)
    return value
  }

  return {
    names: readTableNames(options, ['pool', 'allowFsyncOff', 'connections', 'migrate', 'pollMs', 'timeoutMs']),
    pool: readPool(pool),
    migrate: migrate !== false,
    connections: readInteger(connections, 'connections', 1, 1000),
    timeoutMs: readInteger(timeoutMs, 'timeoutMs', 1, 2 ** 31 - 1),
    pollMs: readInteger(pollMs, 'pollMs', 10, 2 ** 31 - 1),
    allowFsyncOff: allowFsyncOff === true,
  }
}

function readPool(pool: unknown): PostgresPool {
  if (typeof (pool as Partial<PostgresPool> | null | undefined)?.connect !== 'function')
    throw new InvalidInputError('pool', 'pool must be a Pool of pg, or an object with the same methods.')
  return pool as PostgresPool
}
