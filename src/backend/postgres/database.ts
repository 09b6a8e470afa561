/** The journal's database access: checks or creates the tables on first use, and runs statements on the pool. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { ServerClock } from './clock.ts'
import { Connections } from './pool.ts'
import { createJournalTables, findProcedureCalls } from './procedures.ts'
import { inspectDatabase, postgresJournalError } from './schema.ts'
import type { TableNames } from './schema.ts'
import { QueryScheduler } from './query-scheduler.ts'
import type { PostgresPool, PostgresPoolClient, Query } from './pool.ts'
import type { BatchHandler } from './query-scheduler.ts'
import { buildStatements } from './statements.ts'
import type { Statements } from './statements.ts'

export interface DatabaseSettings {
  readonly names: TableNames
  readonly pool: PostgresPool
  readonly migrate: boolean
  readonly connections: number
  readonly timeoutMs: number
  readonly pollMs: number
  readonly allowFsyncOff: boolean
}

export class Database {
  readonly clock: ServerClock = new ServerClock(async (clock) => {
    this.assertOpen()
    await this.#scheduler.run((query) => clock.sync(query))
  })
  readonly #settings: DatabaseSettings
  readonly #scheduler: QueryScheduler
  readonly #connections: Connections<void>
  #isClosed = false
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
    return (this.#transactionStatements ??= buildStatements(this.names, false))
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

  /** Runs a call, batched into one statement with concurrent calls of the same kind. */
  async runBatched<Input, T>(handler: BatchHandler<Input, T>, input: Input): Promise<T> {
    await this.open()
    await this.clock.look()
    return await this.#scheduler.runBatched(handler, input)
  }

  /** Runs statements outside a batch. They may be retried, so they must be idempotent. */
  async run<T>(run: (query: Query) => Promise<T>): Promise<T> {
    await this.open()
    // Sync the clock first, because the caller compares the entry's times with the server's.
    await this.clock.look()
    return await this.#scheduler.run(run)
  }

  /** Runs `work` in a transaction on a pooled connection, and commits when it resolves. */
  async transaction<T>(work: (client: PostgresPoolClient) => Promise<T>): Promise<T> {
    await this.open()
    return await this.#connections.transaction(async (client) => {
      await client.query('BEGIN')
      const result = await work(client)
      // In an aborted transaction, COMMIT rolls back without an error. Run SELECT 1 first, because it does throw.
      await client.query('SELECT 1; COMMIT')
      return result
    })
  }

  async close(): Promise<void> {
    this.#isClosed = true
    await this.#scheduler.drain()
    this.#connections.close()
  }

  async #prepare(): Promise<void> {
    const { names, migrate, allowFsyncOff } = this.#settings
    const inspect = (): Promise<number | undefined> =>
      this.#scheduler.run((query) => inspectDatabase(query, names, allowFsyncOff))
    this.bornAtMs = await inspect()
    if (this.bornAtMs === undefined && migrate) {
      await this.#scheduler.run((query) => createJournalTables(query, names))
      this.bornAtMs = await inspect()
    }
    if (this.bornAtMs !== undefined) {
      this.calls = await this.#scheduler.run((query) => findProcedureCalls(query, names))
      return
    }
    throw postgresJournalError(
      `The tables of the journal (${names.entries}) do not exist, and migrate is false. Run migratePostgresJournal(pool) or the text of postgresJournalSql() with a role that may create tables.`,
      'unavailable',
    )
  }
}
