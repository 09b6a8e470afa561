/**
 * The driver for libSQL on a local file.
 *
 * libSQL does not reset a statement that failed with `SQLITE_BUSY`. Later writes on that connection report success, but
 * are not committed: https://github.com/tursodatabase/libsql-client-ts/issues/352. The failed statement may also be one
 * of the application's. So every statement gets an explicit COMMIT, which fails on such a connection.
 */
import { JournalUnavailableError } from '../../core/errors.ts'
import type { SqlDriver, SqlValue } from './database.ts'
import { isBusy, trySetSynchronous } from './synchronous.ts'

interface Statement {
  sql: string
  args: SqlValue[]
}

interface Result {
  rows: unknown[]
  rowsAffected: number
}

/** The part of `@libsql/client` that billonce uses. A wrapper or an old client may lack the optional methods. */
interface LibsqlClient {
  execute(statement: Statement): Promise<Result>
  sync(): Promise<unknown>
  batch?(statements: Statement[], mode: 'deferred'): Promise<Result[]>
  executeMultiple?(sql: string): Promise<void>
  reconnect?(): unknown
}

/**
 * How long one try waits for a lock, unless the client's own `timeout` is longer. The wait blocks the event loop, and
 * the lock may belong to a transaction of this very process, so it is short and the caller retries.
 */
const LOCK_WAIT_MS = 500
/** How long a statement waits if another process takes the lock right after our wait for it has ended. */
const STATEMENT_WAIT_MS = 5000

/** Each client's own `busy_timeout`, from before we raised it. */
const ownTimeoutsMs = new WeakMap<LibsqlClient, number>()

/** The caller has to run one statement at a time, because `reconnect()` would fail the others. */
export function createLibsqlFileDriver(client: LibsqlClient): SqlDriver {
  let mayBeReplica = true
  const execute = async (statement: Statement, access: 'read' | 'write'): Promise<Result> => {
    // Detect an embedded replica by calling `sync()`, which only replicas support. The client hides its `syncUrl`.
    mayBeReplica &&= await client.sync().then(
      () => true,
      (error: unknown) => !/sync.*not.?supported|CLIENT_CLOSED/i.test(String(error)),
    )
    if (mayBeReplica) {
      throw new JournalUnavailableError(
        "An embedded replica sees other processes' writes late, so it could report a paid order as unpaid. Give the journal a client without syncUrl.",
        { fault: 'unavailable' },
      )
    }
    return await executeAndCommit(client, statement, access)
  }
  return {
    all: async (sql, args) => (await execute({ sql, args }, 'read')).rows,
    run: async (sql, args) => (await execute({ sql, args }, 'write')).rowsAffected,
  }
}

async function executeAndCommit(client: LibsqlClient, statement: Statement, access: 'read' | 'write'): Promise<Result> {
  if (!client.batch || !client.executeMultiple) return await executeWithoutBatch(client, statement, access)

  const executeMultiple = client.executeMultiple.bind(client)
  const ownTimeoutMs = ownTimeoutsMs.get(client) ?? (await readBusyTimeoutMs(client))
  ownTimeoutsMs.set(client, ownTimeoutMs)
  const setTimeoutTo = (ms: number): string => `PRAGMA busy_timeout = ${Math.max(ms, ownTimeoutMs)}`
  let mayBeStuck = false
  try {
    // Wait for the lock in `executeMultiple`, which does reset its statements. The empty transaction detects a stuck
    // connection before it takes a lock, which it would keep until garbage collection.
    const lock = access === 'write' ? 'BEGIN EXCLUSIVE; ROLLBACK' : 'PRAGMA schema_version'
    const waitForLock = (...pragmas: string[]): Promise<void> =>
      executeMultiple(['BEGIN; COMMIT', setTimeoutTo(LOCK_WAIT_MS), ...pragmas, lock].join('; '))

    // `synchronous` cannot be set in the batch, which is a transaction. The pool gives the batch the same connection,
    // unless the application borrows it in between. `transaction()` would pin one, but while it holds a client's only
    // connection, the application's queries fail.
    const hasWaited = access === 'write' && (await trySetSynchronous(waitForLock))
    if (!hasWaited) await waitForLock()

    mayBeStuck = true
    const [, result] = await client.batch([{ sql: setTimeoutTo(STATEMENT_WAIT_MS), args: [] }, statement], 'deferred')
    if (!result) throw new Error('batch() returned no result.')
    return result
  } catch (error) {
    if (!isBusy(error)) throw error
    if (mayBeStuck || String(error).includes('statements in progress')) await client.reconnect?.()
    // Yield to the event loop, so that a transaction of this process can release the lock. Otherwise every queued
    // statement would block for its whole wait first.
    await new Promise((resolve) => setTimeout(resolve, 0))
    throw error
  }
}

/** Clients without `batch` that have had `SQLITE_BUSY`. */
const stuckClients = new WeakSet<LibsqlClient>()

/** A wrapper that has only `execute` cannot commit explicitly, so it is trusted only until its first `SQLITE_BUSY`. */
async function executeWithoutBatch(
  client: LibsqlClient,
  statement: Statement,
  access: 'read' | 'write',
): Promise<Result> {
  try {
    if (!stuckClients.has(client)) {
      if (access === 'write') await trySetSynchronous((sql) => client.execute({ sql, args: [] }))
      return await client.execute(statement)
    }
  } catch (error) {
    if (!isBusy(error)) throw error
    stuckClients.add(client)
  }
  throw new JournalUnavailableError(
    'The libSQL file was locked, and after that libSQL may report writes that it never commits. Pass libsqlDriver the result of createClient() itself instead of a wrapper, and restart.',
    { fault: 'unavailable' },
  )
}

async function readBusyTimeoutMs(client: LibsqlClient): Promise<number> {
  const { rows } = await client.execute({ sql: 'PRAGMA busy_timeout', args: [] })
  return Number((rows[0] as { timeout?: unknown } | undefined)?.timeout ?? 0)
}
