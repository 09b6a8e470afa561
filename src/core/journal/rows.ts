/** Row and cursor helpers shared by the journals that store entries in a database. */
import { InvalidInputError, JournalUnavailableError } from '../errors.ts'
import type { JournalEntry } from '../model/entry/entry.ts'
import type { Cursor, Page } from './store.ts'

/** Decodes the rows of a page. Unreadable rows are counted and skipped. */
export function decodeRows<Row>(rows: readonly Row[], decode: (row: Row) => JournalEntry): Page {
  const entries: JournalEntry[] = []
  let unreadable = 0
  for (const row of rows) {
    try {
      entries.push(decode(row))
    } catch (error) {
      if (!(error instanceof JournalUnavailableError)) throw error
      unreadable++
    }
  }
  return { entries, unreadable }
}

/** Reads a cursor that is the ID of a row. Without a cursor, returns 0. */
export function readRowId(after: Cursor | undefined): number {
  const id = after === undefined ? 0 : Number(after)
  if (!Number.isSafeInteger(id)) throw new InvalidInputError('after', 'after must be a cursor from this journal.')
  return id
}
