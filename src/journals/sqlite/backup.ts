/**
 * Creates and confirms backups. A backup has a special format version, and file.ts refuses to open it until the user
 * runs `billonce confirm-backup`.
 */
import { closeSync, existsSync, openSync } from 'node:fs'
import { dirname } from 'node:path'
import { linkOrCopy, removeDraft, syncFile, syncFolder } from './create-file.ts'
import { isBusy, threadError, toFault } from './errors.ts'
import type { ThreadError } from './errors.ts'
import type { JournalFile } from './file.ts'
import { BACKUP_FORMAT, FILE_FORMAT } from './schema.ts'

/**
 * Copies the journal while other processes keep writing. The copy only appears at `target` once it is marked as a
 * backup and synced to disk.
 *
 * @param target an absolute path
 * @returns the number of entries in the copy
 */
export function backUp(file: JournalFile, target: string): number {
  // If the source is itself a backup, keep its backup time, because the copy has no newer data.
  const atMs = file.format === BACKUP_FORMAT ? file.bornAtMs : file.applicationNowMs

  // Also refuse a leftover WAL or rollback journal at the target, because SQLite would apply it to the copy.
  const existing = ['', '-wal', '-journal'].map((end) => target + end).find((candidate) => existsSync(candidate))
  if (existing !== undefined)
    throw threadError('unavailable', `${existing} exists and is never overwritten. Pass a new path.`)

  const draft = `${target}.${Math.random().toString(36).slice(2)}.unfinished`
  try {
    closeSync(openSync(draft, 'wx', 0o600))
    // Writes a consistent snapshot, and accepts an empty file (https://www.sqlite.org/draft/lang_vacuum.html).
    file.run('VACUUM INTO ?', [draft])
    const count = markAsBackup(draft, atMs)

    syncFile(draft)
    linkOrCopy(draft, target)
    syncFolder(dirname(target))
    return count
  } catch (error) {
    const { errcode, code, message } = error as ThreadError
    const fault = toFault(errcode, code)
    // Rethrow these errors unchanged: they are about the source journal, not the backup file.
    if (fault === 'damaged' || isBusy(error)) throw error

    const next =
      fault === 'full'
        ? 'Free some space there, or use another disk'
        : 'Pass a new path in an existing, writable folder'
    throw threadError(
      fault,
      `The backup ${target} could not be written (${errcode === undefined ? code : message}). The journal is unchanged. ${next}.`,
    )
  } finally {
    removeDraft(draft)
  }
}

/** @returns the number of entries */
function markAsBackup(draft: string, atMs: number): number {
  const { DatabaseSync } = process.getBuiltinModule('node:sqlite')
  const db = new DatabaseSync(draft)
  try {
    db.exec(`
      PRAGMA fullfsync = ON;
      BEGIN;
      PRAGMA user_version = ${BACKUP_FORMAT};
      UPDATE journal SET born_at_ms = ${Math.floor(atMs)};
      COMMIT;`)
    return Number(db.prepare('SELECT count(*) AS count FROM entries').get()?.['count'])
  } finally {
    db.close()
  }
}

/**
 * Removes the backup mark, within the open transaction. Operations since the backup are missing from the file, so
 * `knowsSinceMs` moves to now.
 *
 * @returns whether the file was an unconfirmed backup
 */
export function confirmBackupFile(file: JournalFile): boolean {
  if (file.format !== BACKUP_FORMAT) return false
  file.run('UPDATE journal SET born_at_ms = max(born_at_ms, ?)', [Math.floor(file.applicationNowMs)])
  file.run(`PRAGMA user_version = ${FILE_FORMAT}`, [])
  return true
}
