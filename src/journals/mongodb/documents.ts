/**
 * The stored form of `mongoJournal`. A standalone server has no transactions, so all revisions of an operation share one
 * document, which MongoDB changes atomically.
 */
import { decodeEntry, encodeEntry } from '../../core/journal/codec.ts'
import { hasOwnCause, mayBeSecondPayment } from '../flagged.ts'
import { getRandomOwner } from '../remote.ts'
import { getPrunableFromMs } from '../../core/journal/store.ts'
import { isOpen } from '../../core/model/entry/entry.ts'
import type { EntryState, JournalEntry } from '../../core/model/entry/entry.ts'
import { findSkippableBackoff } from '../../core/model/decisions/session-backoff.ts'
import type { Period } from '../../core/model/decisions/session-backoff.ts'
import { isUnhandled } from '../../core/model/entry/handler-state.ts'

/** The fields that a row repeats, so that queries can read them. */
type Columns = Pick<
  JournalEntry,
  'endpoint' | 'key' | 'version' | 'state' | 'scope' | 'kind' | 'subject' | 'operationId'
>

/** One entry. */
export interface Row extends Columns {
  /** Its place in every listing, by its age. It is unique, and never changes. */
  readonly position: string
  /** The lists that it is in; see `toListId`. */
  readonly lists: readonly string[]
  readonly prunableFromMs: number | null
  /** From `findSkippableBackoff`. It counts only while the row is in the list `resting`, and may be stale otherwise. */
  readonly rest?: Period
  readonly entry: string
}

export interface OperationDocument {
  readonly _id: string
  /** The `toKeyId` of each row. A unique index keeps two operations from sharing a key. */
  readonly keys: readonly string[]
  /** Outside the array, so that an index can sort by its position. `null` if only this row was removed. */
  readonly newest: Row | null
  readonly earlier: readonly Row[]
}

export type ListName =
  | 'all'
  | 'deliverable'
  | 'accepted'
  | 'unknown'
  | 'flagged'
  | 'later-payment'
  | 'unhandled'
  | 'resting'
  /** Prunable entries that still have their body, and those of one kind without it. */
  | 'with-body'
  | `lean:${string}`

export function toDocumentId({ operationId, kind, scope, subject }: Columns): string {
  return JSON.stringify([operationId, kind, scope, subject])
}

export function toKeyId({ key, endpoint }: { readonly key: string; readonly endpoint: string }): string {
  return JSON.stringify([key, endpoint])
}

/** Each list exists for the whole journal and for each scope, so that one index serves all listings. */
export function toListId(name: ListName, scope?: string): string {
  return JSON.stringify(scope === undefined ? [name] : [name, scope])
}

/**
 * `pending` and `sending` share a list, because a scan can miss an entry that moves within an index:
 * https://www.mongodb.com/docs/manual/core/read-isolation-consistency-recency/
 */
export function getOpenList(state: EntryState): ListName {
  return state === 'accepted' || state === 'unknown' ? state : 'deliverable'
}

/** The start of the positions of entries that were created in this millisecond. Strings of digits sort by their value. */
export function toPosition(atMs: number): string {
  return String(Math.floor(Math.min(Math.max(0, atMs), Number.MAX_SAFE_INTEGER))).padStart(16, '0')
}

/** Keeps the entries of one millisecond in the order of their creation. */
let rowsCreated = 0

export function createRow(entry: JournalEntry): Row {
  rowsCreated += 1
  const position = `${toPosition(entry.namedAtMs)} ${rowsCreated.toString(36).padStart(8, '0')} ${getRandomOwner()}`
  return { ...pickColumns(entry), position, ...toChangingFields(entry) }
}

export function toChangingFields(
  entry: JournalEntry,
): Pick<Row, 'version' | 'state' | 'lists' | 'prunableFromMs' | 'rest' | 'entry'> {
  const prunableFromMs = getPrunableFromMs(entry)
  const rest = findSkippableBackoff(entry)

  const names: ListName[] = ['all']
  if (isOpen(entry)) names.push(getOpenList(entry.state))
  if (hasOwnCause(entry)) names.push('flagged')
  if (mayBeSecondPayment(entry)) names.push('later-payment')
  if (isUnhandled(entry)) names.push('unhandled')
  if (rest) names.push('resting')
  if (prunableFromMs !== null) names.push(entry.request.body === null ? `lean:${entry.kind}` : 'with-body')
  const lists = names.flatMap((name) => [toListId(name), toListId(name, entry.scope)])

  return {
    version: entry.version,
    state: entry.state,
    lists,
    prunableFromMs,
    ...(rest && { rest }),
    entry: encodeEntry(entry),
  }
}

export function decodeRow(row: Row): JournalEntry {
  return decodeEntry(row.entry, pickColumns(row))
}

/** Oldest first. */
export function listRows({ earlier, newest }: OperationDocument): readonly Row[] {
  return newest ? [...earlier, newest] : earlier
}

function pickColumns({ endpoint, key, version, state, scope, kind, subject, operationId }: Columns): Columns {
  return { endpoint, key, version, state, scope, kind, subject, operationId }
}

/** Turns the fields of a row into paths of its document, such as `newest.version`. */
export function nest(path: string, fields: object): Record<string, unknown> {
  return Object.fromEntries(Object.entries(fields).map(([name, value]) => [`${path}.${name}`, value]))
}
