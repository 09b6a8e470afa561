/** The journal's database access: checks or creates the tables on first use, and runs statements on the pool. */
import { raceTimeout } from '../../core/async.ts'
import { JournalUnavailableError } from '../../core/errors.ts'
import { MAX_CALLBACK_TRANSACTION_MS, SET_SERVER_LIMITS } from './transaction/callback-transaction.ts'
import { ServerClock } from './clock.ts'
import { staleReadError, UNLESS_TABLES_EXISTED } from './connection/errors.ts'
import { Connections, isExhausted, openSparePool } from './connection/pool.ts'
import { buildJournalMigration, defineJournalProcedures, findProcedureCalls } from './sql/procedures.ts'
import { inspectDatabase, migrateInTransaction, postgresJournalError, runMigration } from './sql/schema.ts'
import type { TableNames } from './sql/schema.ts'
import { QueryScheduler } from './connection/query-scheduler.ts'
import type { PostgresPool, PostgresPoolClient, Query } from './connection/pool.ts'
import type { BatchHandler } from './connection/query-scheduler.ts'
import { buildStatements } from './sql/statements.ts'
import type { Statements } from './sql/statements.ts'

export interface DatabaseSettings {
  readonly names: TableNames
  readonly pool: PostgresPool
  readonly migrate: boolean
  readonly connections: number
  readonly timeoutMs: number
  readonly pollMs: number
  readonly allowFsyncOff: boolean
}

/** How long a caller's transaction waits for a pool connection. It is short, because it may hold the last one itself. */
export const POOL_WAIT_MS = 500

/** Concurrent calls share one query. With one each, a script that starts with thousands of calls would time out. */
const SYNC_CLOCK: BatchHandler<ServerClock, undefined> = {
  kind: 'clock',
  isRead: true,
  getRowIds: () => [],
  sizeOf: () => 0,
  async run(query, jobs) {
    await jobs[0]?.input.sync(query)
    return jobs.map(() => undefined)
  },
}

export class Database {
  readonly clock: ServerClock = new ServerClock(async (clock) => {
    this.assertOpen()
    await this.#scheduler.runBatched(SYNC_CLOCK, clock)
  })
  readonly #settings: DatabaseSettings
  readonly #scheduler: QueryScheduler
  /** The calls that have begun, including those that have not reached the scheduler yet. */
  readonly #running = new Set<Promise<unknown>>()
  readonly #connections: Connections<void>
  #isClosed = false
  #openingOnSpare: Promise<void> | undefined
  #transactionStatements: Statements | undefined
  /** When the journal was created. Set by `open`. */
  bornAtMs: number | undefined
  /** Maps an SQL statement to the `CALL` of a stored procedure that does the same work faster. Set by `open`. */
  calls: Map<string, string> = new Map()

  constructor(settings: DatabaseSettings) {
    this.#settings = settings
    this.#scheduler = new QueryScheduler(settings)
    this.#connections = new Connections(settings.pool, () => this.#prepare())
  }

  /** The statements to use inside an already open transaction, such as the one passed to `enqueueIn`. */
  get transactionStatements(): Statements {
    this.#transactionStatements ??= buildStatements(this.names, { ownsTransaction: false })
    return this.#transactionStatements
  }

  get names(): TableNames {
    return this.#settings.names
  }

  assertOpen(): void {
    if (this.#isClosed) throw new JournalUnavailableError('The journal was closed.', { fault: 'closed' })
  }

  /** Checks or creates the tables once. After an error, the next call tries again. */
  open(): Promise<void> {
    this.assertOpen()
    return this.#connections.open()
  }

  /**
   * Like `open`, for a caller that holds a connection of the pool. If such callers hold all of them, the tables are
   * created on a connection outside the pool. The caller's own transaction is the last resort: it may roll back, or be
   * in another database.
   */
  async openBesideTransaction(transaction: Query): Promise<void> {
    const { names, pool, migrate } = this.#settings
    const opening = this.open().then(() => true)
    while (!(await raceTimeout(opening, POOL_WAIT_MS))) {
      const spare = this.#openingOnSpare ? undefined : openSparePool(pool)
      if (spare) {
        this.#openingOnSpare = this.#openTables(new QueryScheduler({ ...this.#settings, pool: spare })).finally(() => {
          this.#openingOnSpare = undefined
          spare.end().catch(() => {})
        })
      }
      if (!this.#openingOnSpare && migrate && isExhausted(pool))
        return await migrateInTransaction(transaction, names, buildJournalMigration(names))
      await this.#openingOnSpare
      if (this.bornAtMs !== undefined) return
    }
  }

  /** Runs a call, batched into one statement with concurrent calls of the same kind. */
  runBatched<Input, T>(handler: BatchHandler<Input, T>, input: Input): Promise<T> {
    return this.#schedule(() => this.#scheduler.runBatched(handler, input))
  }

  /** Runs statements outside a batch. They may be retried, so they must be idempotent. */
  run<T>(run: (query: Query) => Promise<T>): Promise<T> {
    return this.#schedule(() => this.#scheduler.run(run))
  }

  /**
   * `close()` waits for a call from its first step. Otherwise the call could ask for a connection just as the application
   * ends its pool. `pg` never serves that request, and the call's timeouts would keep the process alive for a minute.
   */
  async #schedule<T>(enqueue: () => Promise<T>): Promise<T> {
    const prepareAndRun = async (): Promise<T> => {
      await this.open()
      // Sync the clock first, because the caller compares the entry's times with the server's.
      await this.clock.look()
      return await enqueue()
    }

    const call = prepareAndRun()
    this.#running.add(call)
    try {
      return await call
    } finally {
      this.#running.delete(call)
    }
  }

  /**
   * Runs `work` in a transaction on a pooled connection, and commits when it resolves.
   *
   * @param isCallback limits its time. A user's own transaction may take long, or begin with `SET TRANSACTION`
   */
  async transaction<T>(work: (client: PostgresPoolClient) => Promise<T>, isCallback: boolean): Promise<T> {
    const run = async (client: PostgresPoolClient): Promise<T> => {
      const result = await work(client)
      // In an aborted transaction, COMMIT rolls back without an error. Run a SELECT first, because it does throw.
      await client.query('SELECT now(); COMMIT')
      return result
    }

    const opening = isCallback ? `BEGIN; ${SET_SERVER_LIMITS}` : 'BEGIN'
    const limitMs = isCallback ? MAX_CALLBACK_TRANSACTION_MS : Infinity

    await this.open()
    return await this.#connections.transaction(opening, run, { limitMs, afterError: 'close' })
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await Promise.allSettled(this.#running)
    await this.#scheduler.drain()
    this.#connections.close()
  }

  async #prepare(): Promise<void> {
    await this.#openTables(this.#scheduler)
    this.calls = await this.#scheduler.run((query) =>
      findProcedureCalls(query, this.names.entries, defineJournalProcedures(this.names)),
    )
  }

  async #openTables(scheduler: QueryScheduler): Promise<void> {
    const { names, pool, migrate, allowFsyncOff } = this.#settings
    const inspect = (): Promise<number | undefined> =>
      scheduler.run((query) => inspectDatabase(query, names, { allowFsyncOff }))
    this.bornAtMs = await inspect()
    if (this.bornAtMs === undefined && migrate) {
      await scheduler.run((query) => runMigration(query, pool, names, buildJournalMigration(names)))
      this.bornAtMs = await inspect()
      if (this.bornAtMs === undefined) throw staleReadError()
    }
    if (this.bornAtMs !== undefined) return
    throw postgresJournalError(
      `The tables of the journal (${names.entries}) do not exist, and migrate is false. If they are in another schema, set the schema option. Otherwise run migratePostgresJournal() or the SQL of postgresJournalSql() with a role that may create tables. ${UNLESS_TABLES_EXISTED}`,
      'unavailable',
    )
  }
}
