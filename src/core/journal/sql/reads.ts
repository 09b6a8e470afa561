/**
 * The queries of `sqlJournal`. D1 bills every row that a query scans, so there are indexes for open entries and for
 * entries that may raise an alert.
 */
import { isOpenState } from '../../model/entry.ts'
import type { JournalEntry } from '../../model/entry.ts'
import { decodeEntry } from '../codec.ts'
import { decodeRows, readRowId } from '../rows.ts'
import { COLUMNS, IS_OPEN } from '../sqlite-columns.ts'
import type { Cursor, ListFilter, NewestFilter, Page, Prunable, StateCounts } from '../store.ts'
import type { Database, Row } from './database.ts'
import type { SqlValue } from './drivers.ts'
import { IS_FLAGGED } from './schema.ts'

/** The part of a query from `FROM` to the end of `WHERE`. */
interface Selection {
  readonly sql: string
  readonly values: SqlValue[]
}

export async function selectRows(database: Database, where: string, values: SqlValue[]): Promise<readonly Row[]> {
  return await database.read(`SELECT ${COLUMNS} FROM billonce_entries WHERE ${where} ORDER BY id`, values)
}

export function decodeRow(row: Row): JournalEntry {
  const { entry, endpoint, key, version, state, scope, kind, subject, operation_id: operationId } = row
  // A driver may return integers as bigints or strings.
  const columns = { endpoint, key, version: Number(version), state, scope, kind, subject, operationId }
  return decodeEntry(String(entry), columns)
}

export async function selectPage(
  database: Database,
  { sql, values }: Selection,
  limit: number,
  after: Cursor | undefined,
  order: 'ASC' | 'DESC' = 'ASC',
): Promise<Page> {
  const [beyond, from] = order === 'ASC' ? ['>', readRowId(after)] : ['<', readRowId(after) || Number.MAX_SAFE_INTEGER]
  const query = `SELECT id, ${COLUMNS} ${sql} AND id ${beyond} ? ORDER BY id ${order} LIMIT ?`
  const rows = await database.read(query, [...values, from, limit + 1])
  const page = decodeRows(rows.slice(0, limit), decodeRow)
  return rows.length > limit ? { ...page, next: String(Number(rows[limit - 1]?.['id'])) } : page
}

export async function countByState(database: Database, { sql, values }: Selection): Promise<StateCounts> {
  const rows = await database.read(`SELECT state, count(*) AS count ${sql} GROUP BY state`, values)
  return Object.fromEntries(rows.map(({ state, count }) => [state, Number(count)])) as StateCounts
}

export function buildSelection(filter: NewestFilter): Selection {
  const { endpoint, scope, kind, operationId, states, keyPrefix, contradicted, flagged } = filter
  const conditions = ['1']
  const values: SqlValue[] = []
  const add = (condition: string, ...more: readonly SqlValue[]): void => {
    conditions.push(condition)
    values.push(...more)
  }
  for (const [column, value] of Object.entries({ endpoint, scope, kind, operation_id: operationId }))
    if (value !== undefined) add(`${column} = ?`, value)
  if (states) add(`state IN (${states.map(() => '?').join()})`, ...states)
  // U+10FFFF works as an upper bound, because no key contains it.
  if (keyPrefix) add('key >= ? AND key < ?', keyPrefix, `${keyPrefix}\u{10ffff}`)
  const isOpen = states?.length && states.every(isOpenState) && operationId === undefined && !keyPrefix
  let index = isOpen ? `INDEXED BY billonce_open WHERE ${IS_OPEN} AND` : 'WHERE'
  if (flagged || contradicted) index = `INDEXED BY billonce_flagged WHERE ${IS_FLAGGED} AND`
  return { sql: `FROM billonce_entries ${index} ${conditions.join(' AND ')}`, values }
}

export function buildPruneSelection(place: Pick<ListFilter, 'endpoint' | 'scope'>, due: Prunable): Selection {
  const { sql, values } = buildSelection({ endpoint: place.endpoint, scope: place.scope })
  const isBodyDue = 'is_lean = 0 AND prunable_from_ms <= ?'
  const isNameDue = 'prunable_from_ms <= (SELECT cutoff.value FROM json_each(?) cutoff WHERE cutoff.key = kind)'
  // Drivers that pass values as JSON would turn an infinite cutoff into null.
  const bodiesAtMs = Math.max(due.bodiesAtMs, -Number.MAX_SAFE_INTEGER)
  return {
    sql: `${sql} AND (${isBodyDue} OR ${isNameDue})`,
    values: [...values, bodiesAtMs, JSON.stringify(due.namesAtMs)],
  }
}
