/** Decodes result rows and pagination cursors. */
import { InvalidInputError } from '../../../core/errors.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { decodeEntry } from '../../../core/journal/codec.ts'
import { decodeRows } from '../../rows.ts'
import type { Page } from '../../../core/journal/store.ts'
import type { ResultRow } from '../connection/pool.ts'

export function decodeRow({
  entry,
  endpoint,
  key,
  version,
  state,
  scope,
  kind,
  subject,
  operation_id,
}: ResultRow): JournalEntry {
  const columns = { endpoint, key, version: Number(version), state, scope, kind, subject, operationId: operation_id }
  return decodeEntry(String(entry), columns)
}

/** Decodes a page, which ends before the first row without its entry. Unreadable rows are counted and skipped. */
export function decodeRowPage(rows: readonly ResultRow[], maxRows: number = Infinity): Page {
  const limit = Math.min(maxRows, rows.filter(({ entry }) => entry !== null).length)
  const page = decodeRows(rows.slice(0, limit), decodeRow)
  return rows.length > limit ? { ...page, next: String(rows[limit - 1]?.['at']) } : page
}

/** Validates a cursor, which is a row ID. It stays a string, because a 64-bit ID may not fit in a number. */
export function readCursor(after: string | undefined): string {
  if (after !== undefined && !/^\d{1,19}$/.test(after))
    throw new InvalidInputError('after', 'after must be a cursor from this journal.')
  return after ?? '0'
}

/** The sort key of the previous page's last row. `isLean` means that its request body was already pruned. */
type PruneCursor = readonly [kind: string, isLean: boolean, fromMs: number, id: string]
const FIRST_PRUNABLE: PruneCursor = ['', false, -Number.MAX_VALUE, '0']

export function readPruneCursor(after: string | undefined): PruneCursor {
  if (after === undefined) return FIRST_PRUNABLE
  try {
    const [kind, isLean, fromMs, id] = JSON.parse(after) as PruneCursor
    if (typeof kind === 'string' && typeof isLean === 'boolean' && typeof fromMs === 'number')
      return [kind, isLean, fromMs, readCursor(id)]
  } catch {
    // A malformed cursor gets the error below.
  }
  throw new InvalidInputError('after', 'after must be a cursor from this journal.')
}
