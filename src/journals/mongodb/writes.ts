/** The writes of `mongoJournal`. Each command changes one document, and carries its precondition. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { listLatestByKind } from '../remote.ts'
import { isUnchangedSinceRead } from '../../core/journal/store.ts'
import type { InsertResult, Seen } from '../../core/journal/store.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { TOO_LARGE } from './collection.ts'
import { createRow, decodeRow, listRows, nest, toChangingFields, toDocumentId, toKeyId } from './documents.ts'
import type { OperationDocument, Row } from './documents.ts'
import { findOperations, raiseKnownSince } from './schema.ts'
import type { OpenCollection } from './schema.ts'

/**
 * A document holds 16 MiB (https://www.mongodb.com/docs/manual/reference/limits/). Half of that stays free, so that the
 * response to a request that was sent can still be stored.
 */
const MAX_INSERTED_BYTES = 8 * 2 ** 20
/** How often a write may find that the document has changed since it was read. */
const MAX_TRIES = 5

export async function insertEntry(
  open: OpenCollection,
  entry: JournalEntry,
  seen: readonly Seen[],
): Promise<InsertResult> {
  const { collection } = open
  const [_id, keyId, row] = [toDocumentId(entry), toKeyId(entry), createRow(entry)]

  for (let tries = 1; tries <= MAX_TRIES; tries++) {
    // A first revision needs no read: the unique indexes are its precondition.
    const documents = tries === 1 && seen.length === 0 ? [] : await findOperations(open, [{ _id }, { keys: keyId }])
    const rows = documents.flatMap(listRows).filter((one) => toDocumentId(one) === _id || toKeyId(one) === keyId)
    // Only this call has this position, so its write was applied, and the response was lost.
    if (rows.some(({ position }) => position === row.position)) return { inserted: true }

    const found = rows.map(decodeRow)
    if (rows.some((one) => toKeyId(one) === keyId) || !isUnchangedSinceRead(found, seen))
      return { inserted: false, found }

    assertFits([...rows, row])
    const [stored] = documents
    const fields = { keys: [...rows, row].map(toKeyId), newest: row, earlier: rows }
    const { isApplied } = await (stored
      ? collection.update(matchUnchanged(stored), { $set: fields })
      : collection.insert({ _id, ...fields }))
    if (isApplied) return { inserted: true }
  }

  throw new JournalUnavailableError('MongoDB has a conflicting write that it has not confirmed yet. Call again.', {
    fault: 'timeout',
  })
}

export async function replaceEntry(open: OpenCollection, entry: JournalEntry): Promise<boolean> {
  const { collection } = open
  const _id = toDocumentId(entry)
  const before = { key: entry.key, endpoint: entry.endpoint, version: entry.version - 1 }
  const fields = toChangingFields(entry)
  // A row only ever moves from `newest` to `earlier`, so in this order one of the two commands finds it.
  const first = await collection.update({ _id, ...nest('newest', before) }, { $set: nest('newest', fields) })
  if (first.isApplied) return true
  const second = await collection.update({ _id, earlier: { $elemMatch: before } }, { $set: nest('earlier.$', fields) })
  if (second.isApplied || !(first.isInDoubt || second.isInDoubt)) return second.isApplied
  return (await findOperations(open, [{ _id }])).flatMap(listRows).some((row) => row.entry === fields.entry)
}

/**
 * Advances the `knowsSinceMs` cutoff, and then deletes the entries, one operation at a time. After a crash in between,
 * the journal only claims a shorter history than it has.
 */
export async function removeEntries(open: OpenCollection, entries: readonly JournalEntry[]): Promise<boolean> {
  const documents = await findOperations(open, [{ _id: { $in: entries.map(toDocumentId) } }])
  if (!containsAll(documents.flatMap(listRows), entries)) return false
  for (const [kind, atMs] of listLatestByKind(entries)) await raiseKnownSince(open, kind, atMs)
  for (const document of documents) {
    const own = entries.filter((entry) => toDocumentId(entry) === document._id)
    if (!(await removeRows(open, document, own))) return false
  }
  return true
}

/** The document stays if it has other rows: those of another endpoint, or a revision that was added meanwhile. */
async function removeRows(open: OpenCollection, read: OperationDocument, entries: readonly Seen[]): Promise<boolean> {
  const { collection } = open
  const isKept = (row: Row): boolean => !entries.some((entry) => toKeyId(entry) === toKeyId(row))

  for (let document = read, tries = 1; tries <= MAX_TRIES; tries++) {
    const keys = listRows(document).filter(isKept).map(toKeyId)
    const newest = document.newest && isKept(document.newest) ? document.newest : null
    const { isApplied, isInDoubt } = await (keys.length === 0
      ? collection.delete(matchUnchanged(document))
      : collection.update(matchUnchanged(document), {
          $set: { keys, newest, earlier: document.earlier.filter(isKept) },
        }))
    if (isApplied) return true

    const [current] = await findOperations(open, [{ _id: document._id }])
    const rows = current ? listRows(current) : []
    if (!current || !containsAll(rows, entries)) return isInDoubt && rows.every(isKept)
    document = current
  }
  return false
}

/** Matches the document as long as it has the same rows in the same versions. */
function matchUnchanged({ _id, keys, newest, earlier }: OperationDocument): object {
  const versions = Object.fromEntries(earlier.map(({ version }, index) => [`earlier.${index}.version`, version]))
  return { _id, keys, ...versions, ...(newest && { 'newest.version': newest.version }) }
}

function containsAll(rows: readonly Row[], entries: readonly Seen[]): boolean {
  return entries.every((entry) => rows.some((row) => toKeyId(row) === toKeyId(entry) && row.version === entry.version))
}

function assertFits(rows: readonly Row[]): void {
  const bytes = rows.reduce((sum, { entry }) => sum + new TextEncoder().encode(entry).length, 0)
  if (bytes > MAX_INSERTED_BYTES) throw new JournalUnavailableError(TOO_LARGE, { fault: 'unavailable' })
}
