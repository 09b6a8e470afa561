/** Converts between entries and IndexedDB rows. */
import { isDeliverable, isOpen } from '../../core/model/entry/entry.ts'
import type { EntryState, JournalEntry } from '../../core/model/entry/entry.ts'
import { decodeEntry, encodeEntry } from '../../core/journal/codec.ts'

/**
 * A stored row. `text` is the encoded entry, and the other fields exist for the indexes. Final entries omit
 * `deliverable` and `open`, which keeps them out of those two indexes.
 */
export type Row = Pick<JournalEntry, 'endpoint' | 'scope' | 'kind' | 'operationId' | 'namedAtMs' | 'key'> & {
  readonly text: string
  readonly deliverable?: 1
  readonly open?: EntryState
}

/** The primary key. It starts with `[`, so it cannot collide with the keys of the metadata records. */
export function toRowId({ endpoint, key }: Pick<Row, 'endpoint'> & { readonly key: string }): string {
  return JSON.stringify([endpoint, key])
}

/** The row's key in the `order` index. */
export function toSortKey(row: Row): IDBValidKey[] {
  return [row.endpoint, row.scope, row.namedAtMs, row.key]
}

export function isAfterKey(row: Row, position: IDBValidKey[]): boolean {
  return indexedDB.cmp(toSortKey(row), position) > 0
}

/**
 * Returns one ID for the row and one for its operation, which the write queue uses to detect overlapping writes. They
 * are JSON arrays of different lengths, so they cannot collide.
 */
export function listTouchedIds(row: Pick<Row, 'endpoint' | 'key' | 'scope' | 'kind' | 'operationId'>): string[] {
  return [toRowId(row), JSON.stringify([row.scope, row.kind, row.operationId])]
}

export function toIndexedRow(entry: JournalEntry): Row {
  const { endpoint, scope, kind, operationId, namedAtMs, key } = entry
  const text = encodeEntry(entry)
  return {
    text,
    endpoint,
    scope,
    kind,
    operationId,
    namedAtMs,
    key,
    ...(isDeliverable(entry) ? { deliverable: 1 } : {}),
    ...(isOpen(entry) ? { open: entry.state } : {}),
  }
}

/** @throws {JournalUnavailableError} the row is damaged or has a newer format */
export function decodeIndexedRow({
  text,
  endpoint,
  scope,
  kind,
  operationId,
  namedAtMs,
  key,
  open,
}: Row): JournalEntry {
  const columns = { endpoint, scope, kind, operationId, namedAtMs, key }
  return decodeEntry(text, open ? { ...columns, state: open } : columns)
}

/** Returns `undefined` for an unreadable row, so that a listing can count it and continue. */
export function tryDecodeRow(row: Row): JournalEntry | undefined {
  try {
    return decodeIndexedRow(row)
  } catch {
    return undefined
  }
}
