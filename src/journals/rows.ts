/** Row and cursor helpers shared by the journals that store entries in a database. */
import { InvalidInputError, JournalUnavailableError } from '../core/errors.ts'
import type { JournalEntry } from '../core/model/entry/entry.ts'
import { MAX_PAGE_LENGTH } from '../core/journal/store.ts'
import type { Cursor, Page } from '../core/journal/store.ts'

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

/** A row whose `entry` is `null` if the query has left it out. `size` is the length of that entry. */
interface SizedRow {
  readonly entry?: unknown
  readonly size?: unknown
}

/**
 * Reads the rows of a page from a database that returns a whole result at once. The first query leaves long entries out.
 * If it meets any, a second one reads as many rows as fit into a page.
 *
 * @param read returns up to `limit + 1` rows, without the entries that are longer than `maxLength`
 * @returns the rows, and the limit with which they were read
 */
export async function readFittingRows<Row extends SizedRow>(
  limit: number,
  read: (limit: number, maxLength: number) => Promise<readonly Row[]>,
): Promise<{ readonly rows: readonly Row[]; readonly limit: number }> {
  const rows = await read(limit, Math.ceil(MAX_PAGE_LENGTH / limit))
  if (rows.slice(0, limit).every(({ entry }) => entry !== null)) return { rows, limit }

  let length = 0
  const lastIndex = rows.findIndex(({ size }) => (length += Number(size)) >= MAX_PAGE_LENGTH)
  const fitting = lastIndex < 0 ? limit : Math.min(limit, lastIndex + 1)
  return { rows: await read(fitting, Number.MAX_SAFE_INTEGER), limit: fitting }
}

/** Reads a cursor that is the ID of a row. Without a cursor, returns 0. */
export function readRowId(after: Cursor | undefined): number {
  const id = after === undefined ? 0 : Number(after)
  if (!Number.isSafeInteger(id)) throw new InvalidInputError('after', 'after must be a cursor from this journal.')
  return id
}
