/** Makes the commits to a local SQLite file survive a power failure. */

/**
 * Outside WAL mode, SQLite commits by deleting its rollback journal, and only `EXTRA` flushes that deletion. Otherwise
 * the file can reappear after a power failure, and undo the commit: https://sqlite.org/pragma.html#pragma_synchronous
 */
const PRAGMA = 'PRAGMA synchronous = EXTRA'

/**
 * Call this before every write: the setting belongs to the connection, which the application may have reopened.
 *
 * @returns `false` if the pragma was rejected, as it is inside a transaction. The write should still run, because a
 *   wrapper that always rejects it could otherwise bill nothing
 * @throws if the file is locked, so that the pragma is retried with the write. On a new connection it reads the schema
 */
export async function trySetSynchronous(execute: (pragma: string) => Promise<unknown>): Promise<boolean> {
  try {
    await execute(PRAGMA)
    return true
  } catch (error) {
    if (isBusy(error)) throw error
    return false
  }
}

export function isBusy(error: unknown): boolean {
  return /SQLITE_BUSY|database is locked/.test(String(error))
}
