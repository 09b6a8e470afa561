/** The interface between `sqlJournal` and a database, and its adapters. They import no driver, not even its types. */
import { JournalUnavailableError, mustBe, throwInvalid } from '../../errors.ts'

/** A value for a `?` in a statement. */
export type SqlValue = string | number | null

/**
 * An SQLite database, version 3.38 or newer. Each call runs one statement in a transaction of its own, and sees every
 * write that has resolved in any process. A read replica that lags does not qualify.
 */
export interface SqlDriver {
  /** Runs a `SELECT`, and returns its rows as objects keyed by column name. */
  all(sql: string, values: SqlValue[]): Promise<readonly unknown[]>
  /** Runs a write, and returns the number of rows that it changed. Resolves only once the write is durable. */
  run(sql: string, values: SqlValue[]): Promise<number>
}

/**
 * Adapts a Cloudflare D1 binding, such as `env.DB`.
 *
 * @throws {InvalidInputError} it is not a binding, or is a session, which may read from a replica
 */
export function d1Driver(database: {
  prepare(sql: string): {
    bind(...values: SqlValue[]): { all(): Promise<{ results: unknown[]; meta: { changes: number } }> }
  }
}): SqlDriver {
  mustBe(typeof database?.prepare === 'function', 'database', 'a D1 binding, such as env.DB')
  // https://developers.cloudflare.com/d1/best-practices/read-replication/
  if ('getBookmark' in database) throwInvalid('database', 'is a D1 session, whose reads may lag. Pass the binding')
  const execute = (sql: string, values: SqlValue[]) =>
    database
      .prepare(sql)
      .bind(...values)
      .all()
  return {
    all: async (sql, values) => (await execute(sql, values)).results,
    run: async (sql, values) => (await execute(sql, values)).meta.changes,
  }
}

/** Adapts the `ctx.storage` of a Durable Object that is backed by SQLite. */
export function durableObjectDriver(storage: {
  readonly sql: { exec(sql: string, ...values: SqlValue[]): { toArray(): unknown[] } }
  sync(): Promise<void>
}): SqlDriver {
  mustBe(typeof storage?.sync === 'function', 'storage', 'the ctx.storage of a Durable Object')
  // Reads also wait for `sync()`, because they can see writes that are not durable yet:
  // https://developers.cloudflare.com/durable-objects/api/sqlite-storage-api/#sync
  const all: SqlDriver['all'] = async (sql, values) => {
    const rows = storage.sql.exec(sql, ...values).toArray()
    await storage.sync()
    return rows
  }
  return {
    all,
    async run(sql, values) {
      // Count with `changes()`. The cursor's `rowsWritten` is a billing metric that also counts index entries.
      storage.sql.exec(sql, ...values).toArray()
      const [row] = await all('SELECT changes() AS changes', [])
      return (row as { changes: number }).changes
    },
  }
}

/** Adapts a client of `@libsql/client`, for Turso or a local file. With an embedded replica, every call rejects. */
export function libsqlDriver(client: {
  readonly protocol: string
  execute(statement: { sql: string; args: SqlValue[] }): Promise<{ rows: unknown[]; rowsAffected: number }>
  sync(): Promise<unknown>
}): SqlDriver {
  mustBe(typeof client?.execute === 'function', 'client', 'a client of @libsql/client')
  let mayBeReplica = client.protocol === 'file'
  const execute = async (sql: string, args: SqlValue[]) => {
    // Detect an embedded replica by calling `sync()`, which only replicas support. The client hides its `syncUrl`.
    mayBeReplica &&= await client.sync().then(
      () => true,
      (error: unknown) => !/sync.*not.?supported|CLIENT_CLOSED/i.test(String(error)),
    )
    if (!mayBeReplica) return await client.execute({ sql, args })
    throw new JournalUnavailableError(
      "An embedded replica sees other processes' writes late, so it could report a paid order as unpaid. Give the journal a client without syncUrl.",
      { fault: 'unavailable' },
    )
  }
  return {
    all: async (sql, values) => (await execute(sql, values)).rows,
    run: async (sql, values) => (await execute(sql, values)).rowsAffected,
  }
}

/**
 * Adapts a database of `expo-sqlite`. Give the journal its own file: `withTransactionAsync` captures every statement on
 * its connection, so your rollback would undo journal writes. This adapter has never run on a device.
 */
export function expoDriver(database: {
  getAllAsync(sql: string, values: SqlValue[]): Promise<unknown[]>
  runAsync(sql: string, values: SqlValue[]): Promise<{ changes: number }>
}): SqlDriver {
  mustBe(typeof database?.runAsync === 'function', 'database', 'an open database of expo-sqlite')
  return {
    all: (sql, values) => database.getAllAsync(sql, values),
    run: async (sql, values) => (await database.runAsync(sql, values)).changes,
  }
}

/**
 * Adapts an open connection of `@capacitor-community/sqlite`, on iOS and Android. Give the journal its own file, so
 * that its writes are never part of your transactions. This adapter has never run on a device.
 *
 * @throws {InvalidInputError} on the web, where the plugin keeps writes in memory until `saveToStore()`
 */
export function capacitorDriver(connection: {
  query(sql: string, values: SqlValue[]): Promise<{ values?: unknown[] | undefined }>
  run(sql: string, values: SqlValue[]): Promise<{ changes?: { changes?: number | undefined } | undefined }>
}): SqlDriver {
  mustBe(typeof connection?.query === 'function', 'connection', 'an open connection of @capacitor-community/sqlite')
  const { Capacitor } = globalThis as { Capacitor?: { getPlatform(): string } }
  if (Capacitor?.getPlatform() === 'web')
    throwInvalid('connection', 'is not durable on the web. Omit the journal option there, to use IndexedDB')
  return {
    // Pass a missing result on as `undefined`, so that the journal throws instead of assuming "no rows" or "no
    // changes".
    all: async (sql, values) => (await connection.query(sql, values)).values as unknown[],
    run: async (sql, values) => (await connection.run(sql, values)).changes?.changes as number,
  }
}
