/** The adapters between `sqlJournal` and a database. They import no driver, not even its types. */
import { mustBe, throwInvalid } from '../../core/errors.ts'
import type { SqlDriver, SqlValue } from './database.ts'
import { createLibsqlFileDriver } from './libsql-file.ts'
import { trySetSynchronous } from './synchronous.ts'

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

/**
 * Adapts a client of `@libsql/client`, for Turso or a local file. With an embedded replica, every call rejects.
 *
 * On a `file:`, it raises the `busy_timeout` of the client's connections, because libSQL loses writes after
 * `SQLITE_BUSY`. If that error occurs anyway, it calls `reconnect()`, which fails the client's open transactions.
 *
 * It also sets the pragmas `synchronous = EXTRA` and `fullfsync = ON` before each write to a file. Give the journal its
 * own client, or use WAL mode: in a shared client's pool, the write can get another connection, and a power failure can
 * then undo it.
 *
 * @throws {InvalidInputError} it is not a client
 */
export function libsqlDriver(client: {
  readonly protocol: string
  execute(statement: { sql: string; args: SqlValue[] }): Promise<{ rows: unknown[]; rowsAffected: number }>
  sync(): Promise<unknown>
}): SqlDriver {
  mustBe(typeof client?.execute === 'function', 'client', 'a client of @libsql/client')
  if (client.protocol === 'file') return serialize(client, createLibsqlFileDriver(client))
  return {
    all: async (sql, args) => (await client.execute({ sql, args })).rows,
    run: async (sql, args) => (await client.execute({ sql, args })).rowsAffected,
  }
}

/**
 * Adapts a database of `expo-sqlite`. Give the journal its own file: `withTransactionAsync` captures every statement on
 * its connection, so the journal cannot write during your transaction. This adapter has never run on a device.
 *
 * It sets the pragmas `synchronous = EXTRA` and `fullfsync = ON` on the connection before each write.
 *
 * @throws {InvalidInputError} it is not an open database
 */
export function expoDriver(database: {
  getAllAsync(sql: string, values: SqlValue[]): Promise<unknown[]>
  runAsync(sql: string, values: SqlValue[]): Promise<{ changes: number }>
}): SqlDriver {
  mustBe(typeof database?.runAsync === 'function', 'database', 'an open database of expo-sqlite')

  // Versions of expo-sqlite that have `libSQLOptions` can send their statements to Turso instead of a file.
  const { options } = database as { options?: { libSQLOptions?: { remoteOnly?: boolean } } }
  const isRemote = options?.libSQLOptions?.remoteOnly === true

  return serialize(database, {
    all: (sql, values) => database.getAllAsync(sql, values),
    async run(sql, values) {
      if (!isRemote) await trySetSynchronous((pragma) => database.runAsync(pragma, []))

      // expo-sqlite runs statements on several threads, and `changes` is the count of the connection's latest write,
      // which may be another one (https://sqlite.org/c3ref/changes.html). The rows of RETURNING are our statement's.
      return /^\s*(INSERT|UPDATE|DELETE)\b/i.test(sql)
        ? (await database.getAllAsync(`${sql.replace(/;\s*$/, '')} RETURNING 1`, values)).length
        : (await database.runAsync(sql, values)).changes
    },
  })
}

/**
 * Adapts an open connection of `@capacitor-community/sqlite`, on iOS and Android. Give the journal its own file, so
 * that its writes are never part of your transactions. This adapter has never run on a device.
 *
 * It sets the pragmas `synchronous = EXTRA` and `fullfsync = ON` on the connection before each write.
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
  return serialize(connection, {
    // Pass a missing result on as `undefined`, so that the journal throws instead of assuming "no rows" or "no
    // changes".
    all: async (sql, values) => (await connection.query(sql, values)).values as unknown[],
    async run(sql, values) {
      // The plugin wraps `run` in a transaction, where SQLite rejects the pragma. It does not wrap `query`.
      await trySetSynchronous((pragma) => connection.query(pragma, []))

      return (await connection.run(sql, values)).changes?.changes as number
    },
  })
}

/** The last queued statement of each connection. Journals that share a connection share its queue. */
const queues = new WeakMap<object, Promise<unknown>>()

/**
 * Runs one statement at a time. On one connection, a statement sees the uncommitted rows of those that overlap it, and
 * is not committed until all of them have finished (https://sqlite.org/lang_transaction.html).
 */
function serialize(connection: object, driver: SqlDriver): SqlDriver {
  const enqueue = <T>(execute: () => Promise<T>): Promise<T> => {
    const result = (queues.get(connection) ?? Promise.resolve()).then(execute)
    queues.set(
      connection,
      result.catch(() => {}),
    )
    return result
  }
  return {
    all: (sql, values) => enqueue(() => driver.all(sql, values)),
    run: (sql, values) => enqueue(() => driver.run(sql, values)),
  }
}
