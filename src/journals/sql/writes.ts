/**
 * The writes of `sqlJournal`. D1 has no interactive transactions, so each statement checks its own precondition. That
 * also makes it safe to repeat after a lost response.
 */
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { encodeEntry } from '../../core/journal/codec.ts'
import { hasOwnCause, mayBeSecondPayment } from '../flagged.ts'
import { listLatestByKind } from '../remote.ts'
import { getPrunableFromMs, isUnchangedSinceRead } from '../../core/journal/store.ts'
import type { InsertResult, Seen } from '../../core/journal/store.ts'
import type { Database, SqlValue } from './database.ts'
import { decodeRow, selectRows } from './reads.ts'

const SAME_OPERATION = 'operation_id = ? AND kind = ? AND scope = ? AND subject IS ?'
const SAME_KEY = 'key = ? AND endpoint = ?'
/** Takes the list as one JSON value, because D1 allows only 100 parameters. */
const IS_LISTED = '(key, endpoint, version) IN (SELECT value ->> 0, value ->> 1, value ->> 2 FROM json_each(?))'
const ALL_EXIST = `(SELECT count(*) FROM billonce_entries WHERE ${IS_LISTED}) = ?`

const INSERT = `INSERT INTO billonce_entries
  (version, state, prunable_from_ms, is_lean, is_flagged, entry, key, endpoint, operation_id, kind, scope, subject)
  SELECT ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?
  WHERE (SELECT count(*) = ? AND count(*) = total(${IS_LISTED}) FROM billonce_entries WHERE ${SAME_OPERATION})
  ON CONFLICT (key, endpoint) DO NOTHING`
const REPLACE = `UPDATE billonce_entries
  SET version = ?, state = ?, prunable_from_ms = ?, is_lean = ?, is_flagged = ?, entry = ?
  WHERE ${SAME_KEY} AND version = ?`
const MARK_FORGOTTEN = `INSERT INTO billonce_forgotten SELECT ?, ? WHERE ${ALL_EXIST}
  ON CONFLICT (kind) DO UPDATE SET named_at_ms = max(named_at_ms, excluded.named_at_ms)`
const REMOVE = `DELETE FROM billonce_entries WHERE ${IS_LISTED} AND ${ALL_EXIST}`

const MAX_INSERT_TRIES = 3

export async function insertEntry(
  database: Database,
  entry: JournalEntry,
  seen: readonly Seen[],
): Promise<InsertResult> {
  const text = encodeEntry(entry)
  const name = [entry.operationId, entry.kind, entry.scope, entry.subject]
  const key = [entry.key, entry.endpoint]
  const values = [...listChangingValues(entry, text), ...key, ...name, seen.length, encodeVersions(seen), ...name]

  for (let tries = 1; ; tries++) {
    const { changes, isInDoubt } = await database.write(INSERT, values)
    if (changes > 0) return { inserted: true }

    const rows = await selectRows(database, `(${SAME_OPERATION}) OR (${SAME_KEY})`, [...name, ...key])
    // If the stored entry is exactly ours, an earlier INSERT was committed and only its response was lost.
    if (isInDoubt && rows.some((row) => row['entry'] === text)) return { inserted: true }

    const found = rows.map(decodeRow)
    const isKeyTaken = found.some((other) => other.key === entry.key && other.endpoint === entry.endpoint)
    // If no stored entry conflicts, the one that blocked the INSERT was pruned before the SELECT, so try again.
    const isConflict = isKeyTaken || !isUnchangedSinceRead(found, seen)
    if (isConflict || tries === MAX_INSERT_TRIES) return { inserted: false, found }
  }
}

export async function replaceEntry(database: Database, entry: JournalEntry): Promise<boolean> {
  const text = encodeEntry(entry)
  const key = [entry.key, entry.endpoint]
  const values = [...listChangingValues(entry, text), ...key, entry.version - 1]

  const { changes, isInDoubt } = await database.write(REPLACE, values)
  if (changes > 0) return true
  if (!isInDoubt) return false

  // If the stored entry is exactly ours, an earlier UPDATE was committed and only its response was lost.
  const [row] = await selectRows(database, SAME_KEY, key)
  return row?.['entry'] === text
}

/**
 * Advances the `knowsSinceMs` cutoff, and then deletes the entries. A crash between the two steps is safe in this
 * order: the journal only claims a shorter history than it has.
 */
export async function removeEntries(database: Database, entries: readonly JournalEntry[]): Promise<boolean> {
  if (entries.length === 0) return true

  const versions = encodeVersions(entries)
  for (const mark of listLatestByKind(entries)) {
    const marked = await database.write(MARK_FORGOTTEN, [...mark, versions, entries.length])
    if (marked.changes === 0) return false
  }

  const { changes, isInDoubt } = await database.write(REMOVE, [versions, versions, entries.length])
  if (changes > 0) return true
  if (!isInDoubt) return false

  // An earlier DELETE got no response. It counts as committed if the entries are gone.
  const hasListedKey = '(key, endpoint) IN (SELECT value ->> 0, value ->> 1 FROM json_each(?))'
  return (await selectRows(database, hasListedKey, [versions])).length === 0
}

function listChangingValues(entry: JournalEntry, text: string): SqlValue[] {
  const isLean = entry.request.body === null
  const isFlagged = hasOwnCause(entry) || mayBeSecondPayment(entry)
  return [entry.version, entry.state, getPrunableFromMs(entry), Number(isLean), Number(isFlagged), text]
}

function encodeVersions(entries: readonly Seen[]): string {
  return JSON.stringify(entries.map(({ key, endpoint, version }) => [key, endpoint, version]))
}
