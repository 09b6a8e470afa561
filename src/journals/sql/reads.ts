/**
 * The queries of `sqlJournal`. D1 bills every row that a query scans, so each page is a range of an index. Queries name
 * their index, because the planner has no statistics, and would often prefer the order of the table.
 */
import { InvalidInputError } from '../../core/errors.ts'
import { isOpenState } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { decodeEntry } from '../../core/journal/codec.ts'
import { decodeRows, readFittingRows, readRowId } from '../rows.ts'
import {
  buildMayAlertCondition,
  buildNearestSuccesses,
  buildPrunableScopes,
  COLUMNS,
  FLAGGED,
  IS_OPEN,
} from '../sqlite-columns.ts'
import type { Cursor, Page, Prunable, SqlFilter, StateCounts, SuccessFilter } from '../../core/journal/store.ts'
import type { Database, Row, SqlValue } from './database.ts'
import { ADDED_INDEXES, IS_FLAGGED, PRUNE_GROUP } from './schema.ts'

/** The part of a query from `FROM` to the end of `WHERE`. */
interface Selection {
  readonly sql: string
  readonly values: SqlValue[]
}

/** The columns that `readFittingRows` needs. The parameter is the length above which an entry is left out. */
const SIZED_COLUMNS = /* @__PURE__ */ COLUMNS.replace(
  'entry,',
  'CASE WHEN length(entry) <= ? THEN entry END AS entry, length(entry) AS size,',
)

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
  maxRows: number,
  after: Cursor | undefined,
  order: 'ASC' | 'DESC' = 'ASC',
): Promise<Page> {
  const [beyond, from] = order === 'ASC' ? ['>', readRowId(after)] : ['<', readRowId(after) || Number.MAX_SAFE_INTEGER]
  const query = `SELECT id, ${SIZED_COLUMNS} ${sql} AND id ${beyond} ? ORDER BY id ${order} LIMIT ?`
  const { rows, limit } = await readFittingRows(maxRows, (count, maxLength) =>
    readWithIndex(database, query, [maxLength, ...values, from, count + 1]),
  )

  const page = decodeRows(rows.slice(0, limit), decodeRow)
  return rows.length > limit ? { ...page, next: String(Number(rows[limit - 1]?.['id'])) } : page
}

export async function countByState(database: Database, { sql, values }: Selection): Promise<StateCounts> {
  const rows = await readWithIndex(database, `SELECT state, count(*) AS count ${sql} GROUP BY state`, values)
  return Object.fromEntries(rows.map(({ state, count }) => [state, Number(count)])) as StateCounts
}

export function buildSelection(filter: SqlFilter): Selection {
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
  if (contradicted) add(FLAGGED.isContradicted)
  if (flagged) add(buildMayAlertCondition('billonce_entries'))
  return { sql: `FROM billonce_entries ${chooseIndex(filter)} ${conditions.join(' AND ')}`, values }
}

/** Returns the part of a query between the table's name and the filter's conditions. */
function chooseIndex(filter: SqlFilter): string {
  const { endpoint, scope, operationId, states, keyPrefix, contradicted, flagged, unhandled } = filter
  if (unhandled) return `INDEXED BY billonce_unhandled WHERE ${FLAGGED.isUnhandled} AND`
  if (operationId !== undefined) return 'INDEXED BY billonce_by_name WHERE'
  // SQLite names the index of a UNIQUE constraint like this: https://sqlite.org/schematab.html
  if (keyPrefix) return 'INDEXED BY sqlite_autoindex_billonce_entries_1 WHERE'
  if (flagged || contradicted) return `INDEXED BY billonce_flagged WHERE ${IS_FLAGGED} AND`
  if (states?.length && states.every(isOpenState)) {
    const index = endpoint === undefined || scope === undefined ? 'billonce_open_by_state' : 'billonce_open'
    return `INDEXED BY ${index} WHERE ${IS_OPEN} AND`
  }
  return scope === undefined ? 'WHERE' : 'INDEXED BY billonce_by_scope WHERE'
}

/**
 * All entries with a body share one `PRUNE_GROUP`, so this also visits the scope's final entries of other kinds that were
 * settled between `atMs` and the last success that it returns. If it finds fewer than `maxRows`, it visits all on that side.
 */
export async function selectSuccesses(
  database: Database,
  { endpoint, scope, kind, atMs, side }: SuccessFilter,
  maxRows: number,
): Promise<readonly JournalEntry[]> {
  const sql = `SELECT ${SIZED_COLUMNS} FROM billonce_entries INDEXED BY billonce_prunable
    WHERE endpoint = ? AND scope = ? AND ${PRUNE_GROUP} = '' AND kind = ? AND ${buildNearestSuccesses(side)}`
  const { rows } = await readFittingRows(maxRows, (count, maxLength) =>
    readWithIndex(database, sql, [maxLength, endpoint, scope, kind, atMs, count]),
  )
  return decodeRows(rows, decodeRow).entries
}

/** The sort key of the previous page's last row. */
type PruneCursor = readonly [group: string, fromMs: number, id: number]

/** Reads one page of the entries that are due for pruning: one index range for each `PRUNE_GROUP`, oldest first. */
export async function selectPrunable(
  database: Database,
  { endpoint, scope }: { readonly endpoint: string; readonly scope: string },
  due: Prunable,
  maxRows: number,
  after: Cursor | undefined,
): Promise<Page> {
  const [fromGroup, ...from] = readPruneCursor(after)

  const isDue = `(is_lean = 0 AND prunable_from_ms <= ?
    OR prunable_from_ms <= (SELECT cutoff.value FROM json_each(?) cutoff WHERE cutoff.key = kind))`
  const range = `SELECT id, ${PRUNE_GROUP} AS prune_group, prunable_from_ms, ${SIZED_COLUMNS}
    FROM billonce_entries INDEXED BY billonce_prunable WHERE endpoint = ? AND scope = ? AND ${PRUNE_GROUP} = ? AND ${isDue}`
  // Two ranges, because SQLite cannot seek to a row value that ends in the row ID.
  const sql = `${range} AND prunable_from_ms = ? AND id > ?
    UNION ALL ${range} AND prunable_from_ms > ? AND prunable_from_ms <= ? ORDER BY prunable_from_ms, id LIMIT ?`

  const cutoffs = [Math.max(due.bodiesAtMs, EARLIEST_MS), JSON.stringify(due.entriesAtMs)]
  const { rows, limit } = await readFittingRows(maxRows, async (count, maxLength) => {
    const found: Row[] = []
    for (const [group, untilMs] of listPruneGroups(due)) {
      if (group < fromGroup || found.length > count) continue
      const [fromMs, fromId] = group === fromGroup ? from : [EARLIEST_MS, 0]
      const inRange = [maxLength, endpoint, scope, group, ...cutoffs]
      const values = [...inRange, fromMs, fromId, ...inRange, fromMs, untilMs, count + 1 - found.length]
      found.push(...(await readWithIndex(database, sql, values)))
    }
    return found
  })

  const page = decodeRows(rows.slice(0, limit), decodeRow)
  const last = rows.length > limit ? rows[limit - 1] : undefined
  if (!last) return page
  return { ...page, next: JSON.stringify([last['prune_group'], Number(last['prunable_from_ms']), Number(last['id'])]) }
}

/** Omits the scopes that have nothing due, because D1 limits the number of statements in one invocation. */
export async function selectPrunableScopes(database: Database, endpoint: string, due: Prunable): Promise<string[]> {
  const hasDue = `EXISTS (SELECT 1 FROM billonce_entries INDEXED BY billonce_prunable WHERE endpoint = place
    AND scope = name AND ${PRUNE_GROUP} = cutoff.value ->> 0 AND prunable_from_ms <= cutoff.value ->> 1)`
  const sql = `${buildPrunableScopes('billonce_entries', 'billonce_prunable')}
    SELECT name FROM scopes WHERE EXISTS (SELECT 1 FROM json_each(?) cutoff WHERE ${hasDue})`
  const rows = await readWithIndex(database, sql, [endpoint, JSON.stringify(listPruneGroups(due))])
  return rows.map(({ name }) => String(name))
}

/** Replaces an infinite cutoff, which drivers that pass values as JSON would turn into null. */
const EARLIEST_MS = -Number.MAX_SAFE_INTEGER

/** Lists each `PRUNE_GROUP` that can be due, in order, with the latest time up to which it can be. */
function listPruneGroups({ bodiesAtMs, entriesAtMs }: Prunable): (readonly [group: string, untilMs: number])[] {
  const kinds = Object.entries(entriesAtMs).filter(([kind, atMs]) => kind !== '' && atMs > EARLIEST_MS)
  const latestMs = Math.max(EARLIEST_MS, bodiesAtMs, ...kinds.map(([, atMs]) => atMs))
  return [['', latestMs], ...kinds.sort(([a], [b]) => (a < b ? -1 : 1))]
}

function readPruneCursor(after: Cursor | undefined): PruneCursor {
  try {
    const [group, fromMs, id] = (after === undefined ? ['', EARLIEST_MS, 0] : JSON.parse(after)) as PruneCursor
    if (typeof group === 'string' && typeof fromMs === 'number' && typeof id === 'number') return [group, fromMs, id]
  } catch {
    // A malformed cursor gets the error below.
  }
  throw new InvalidInputError('after', 'after must be a cursor from this journal.')
}

/** Databases in which an index could not be created, for example because the credentials only allow reading. */
const unindexed = new WeakSet<Database>()

/** Runs a query that may name one of the `ADDED_INDEXES`. Creates that index if it is missing, or does without it. */
async function readWithIndex(database: Database, sql: string, values: SqlValue[]): Promise<readonly Row[]> {
  try {
    return await database.read(sql, values)
  } catch (error) {
    const [, name = ''] = /no such index: (\w+)/.exec(String((error as Error).cause)) ?? []
    const creation = ADDED_INDEXES.get(name)
    if (creation === undefined) throw error
    if (!unindexed.has(database)) await database.write(creation).catch(() => unindexed.add(database))
    return await database.read(unindexed.has(database) ? sql.replaceAll(`INDEXED BY ${name}`, '') : sql, values)
  }
}
