/** The worker's write statements. group-commit.ts decides when they are committed. */
import { COLUMNS, STORED_COLUMNS } from '../sqlite-columns.ts'
import { confirmBackupFile } from './backup.ts'
import type { JournalFile, SqliteRow } from './file.ts'
import type { Row, StoredRow, Tasks, WriteTask } from './protocol.ts'

const SAME_OPERATION = 'operation_id = ? AND kind = ? AND scope = ? AND subject IS ?'
const OPERATION_EXISTS = `SELECT 1 FROM entries WHERE ${SAME_OPERATION}`

/** Runs a write in the open transaction. */
export function runWrite(file: JournalFile, task: WriteTask): unknown {
  switch (task.task) {
    case 'insert':
      return insert(file, task)
    case 'replace':
      return replace(file, task)
    case 'remove':
      return remove(file, task)
    case 'confirm':
      return confirmBackupFile(file)
  }
}

function insert(file: JournalFile, { row, seen }: Tasks['insert']['input']): readonly StoredRow[] | null {
  const [endpoint, key, _version, _state, _prunableFromMs, _isLean, _text, scope, kind, subject, operationId] = row
  const name = [operationId, kind, scope, subject]
  const isNew = seen.length === 0 && !file.statement(OPERATION_EXISTS).get(...name)
  // A separate SELECT and INSERT are faster than INSERT … SELECT, for which SQLite fills a temporary table.
  if (isNew && insertRow(file, row)) return null

  const found = file.all(
    `SELECT ${COLUMNS} FROM entries WHERE (${SAME_OPERATION}) OR (key = ? AND endpoint = ?) ORDER BY id`,
    [...name, key, endpoint],
  )
  const isSeen = (candidate: SqliteRow): boolean =>
    seen.some(
      ([seenEndpoint, seenKey, seenVersion]) =>
        candidate['endpoint'] === seenEndpoint && candidate['key'] === seenKey && candidate['version'] === seenVersion,
    )

  // Never overwrite an existing entry, even if it is listed in `seen`.
  return found.length === seen.length && found.every(isSeen) && insertRow(file, row) ? null : found.map(toStored)
}

/** @returns `false` if an entry with this key exists */
function insertRow(file: JournalFile, row: Row): boolean {
  const sql = `INSERT INTO entries
    (endpoint, key, version, state, prunable_from_ms, is_lean, entry, scope, kind, subject, operation_id)
    VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?) ON CONFLICT (key, endpoint) DO NOTHING`
  return file.run(sql, row) === 1
}

function replace(file: JournalFile, { row }: Tasks['replace']['input']): boolean {
  const [endpoint, key, version, state, prunableFromMs, isLean, text] = row
  const sql = `UPDATE entries SET version = ?, state = ?, prunable_from_ms = ?, is_lean = ?, entry = ?
    WHERE key = ? AND endpoint = ? AND version = ?`
  return file.run(sql, [version, state, prunableFromMs, isLean, text, key, endpoint, version - 1]) === 1
}

/**
 * Checks all versions before deleting anything. The transaction is shared with other writes, so it cannot be rolled
 * back after a mismatch.
 */
function remove(file: JournalFile, { gone }: Tasks['remove']['input']): boolean {
  for (const [endpoint, key, version] of gone) {
    const sql = 'SELECT 1 FROM entries WHERE key = ? AND endpoint = ? AND version = ?'
    if (file.all(sql, [key, endpoint, version]).length === 0) return false
  }
  for (const [endpoint, key, _version, kind, namedAtMs] of gone) {
    file.run('DELETE FROM entries WHERE key = ? AND endpoint = ?', [key, endpoint])
    const sql = `INSERT INTO forgotten VALUES (?, ?)
      ON CONFLICT (kind) DO UPDATE SET named_at_ms = max(named_at_ms, excluded.named_at_ms)`
    file.run(sql, [kind, namedAtMs])
  }
  return true
}

export function toStored(row: SqliteRow): StoredRow {
  // The STRICT table guarantees the column types.
  return STORED_COLUMNS.map((column) => row[column]) as unknown as StoredRow
}
