/** Makes the commits to a local SQLite file survive a power failure. */

const PRAGMAS = [
  // Outside WAL mode, SQLite commits by deleting its rollback journal, and only `EXTRA` flushes that deletion. Otherwise
  // the file can reappear after a power failure, and undo the commit: https://sqlite.org/pragma.html#pragma_synchronous
  'PRAGMA synchronous = EXTRA',
  // On iOS and macOS, a plain flush can stop in the drive's cache: https://sqlite.org/pragma.html#pragma_fullfsync
  'PRAGMA fullfsync = ON',
]

/** SQLite's error for setting `synchronous` inside a transaction. */
export const IN_TRANSACTION: RegExp = /Safety level may not be changed/

/**
 * Call this before every write: the settings belong to the connection, which the application may have reopened.
 *
 * @returns `false` if a pragma failed for a reason that we do not know. The write should still run: a plugin can report
 *   a false error (https://github.com/capacitor-community/sqlite/issues/317), and the app would then bill nothing
 * @throws if the file is locked, so that the pragmas are retried with the write. On a new connection they read the
 *   schema. Also if the connection is in a transaction, whose rollback would undo the write
 */
export async function trySetSynchronous(execute: (pragma: string) => Promise<unknown>): Promise<boolean> {
  try {
    for (const pragma of PRAGMAS) await execute(pragma)
    return true
  } catch (error) {
    // Some plugins reject with a plain `{ code, message }`.
    const message = String(Object(error).message ?? error)
    if (isBusy(error) || IN_TRANSACTION.test(message)) throw error
    return false
  }
}

export function isBusy(error: unknown): boolean {
  return /SQLITE_BUSY|database is locked/.test(String(error))
}
