/** Lists and counts entries by a filter. Uses an index if one fits, and otherwise scans the table in chunks. */
import { SESSION_FIELD } from '../../../core/model/entry/checkout-try.ts'
import { ENTRY_STATES, isOpenState } from '../../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { MAX_SESSION_BACKOFF_MS, BACKOFF_SHARE_OF_AGE } from '../../../core/model/decisions/session-backoff.ts'
import type { Period } from '../../../core/model/decisions/session-backoff.ts'
import { PAID_STATES } from '../../flagged.ts'
import type { ListFilter, Page, SqlFilter, StateCounts, SuccessFilter } from '../../../core/journal/store.ts'
import type { ResultRow } from '../connection/pool.ts'
import { decodeRowPage, readCursor } from './rows.ts'
import {
  FLAGGED,
  INDEXED_KEY_LENGTH,
  INDEXED_OPERATION_LENGTH,
  INDEXED_SCOPE_LENGTH,
  IS_DELIVERABLE,
  IS_FLAGGED,
  IS_SETTLED,
  IS_UNHANDLED,
  IS_WAITING,
} from './schema.ts'
import type { ListingIndex, TableNames } from './schema.ts'
import { buildAfterCondition, buildPageColumns, STORED_COLUMNS, toNameId, toPlaceId } from './statements.ts'

type RunStatement = (text: string, values: unknown[]) => Promise<readonly ResultRow[]>

interface Paging {
  readonly limit: number
  readonly after: string | undefined
  readonly isNewestFirst: boolean
}

/** A table scan reads this many rows per statement, so that no statement runs for long. */
const SLICE_ROWS = 5000
const MAX_ID = '9223372036854775807'

/**
 * Captures `notes.unpaidAtMs` at the end of an encoded entry (codec.ts). Only other notes may follow it, so that a field
 * of the same name in a provider's response does not match.
 */
const UNPAID_AT_PATTERN = String.raw`"unpaidAtMs":([0-9]{1,15}(?:\.[0-9]+)?)(?:,"[A-Za-z]+":(?:true|\{[^{}]*\}))*\}\}\]$`
/** The pattern gets only the end of the entry, which is faster. */
const MAX_NOTES_LENGTH = 120

/** The SQL that differs between the two orders of a listing. */
const OLDEST_FIRST = { beyond: '>', upTo: '<=', direction: 'ASC', end: 'max' } as const
const NEWEST_FIRST = { beyond: '<', upTo: '>=', direction: 'DESC', end: 'min' } as const

/** The query for one page. Its statements take the ID to start after as `$1`, and the row limit as `$2`. */
interface PageQuery {
  /** The filter as an SQL condition. */
  readonly where: string
  /** The filter's values, from `$3` on. */
  readonly values: readonly unknown[]
  readonly from: string
  readonly limit: number
  readonly isNewestFirst: boolean
}

/** How to read a page from an index. */
interface IndexPlan {
  /** One SQL condition for each index range. If there are none, the table is scanned instead. */
  readonly ranges: readonly string[]
  /** The values of `ranges`, which follow those of the filter. */
  readonly values: readonly string[]
  /** Whether the index is sorted by `place_id` and `id`, and the ranges are within one place. */
  readonly isByScope?: boolean
}

export async function listFiltered(
  runStatement: RunStatement,
  names: TableNames,
  filter: SqlFilter,
  { limit, after, isNewestFirst }: Paging,
): Promise<Page> {
  const { where, values } = buildFilter(filter, 3, names)
  const from = isNewestFirst && after === undefined ? MAX_ID : readCursor(after)
  const query = { where, values, from, limit, isNewestFirst }

  const plan = await chooseIndex(runStatement, names, filter, query)
  const rows =
    plan.ranges.length > 0
      ? await readRanges(runStatement, names, query, plan)
      : await scanTable(runStatement, names, query)
  return decodeRowPage(rows, limit)
}

/** Prefers the operation's index, then an optional listing index, and then the partial indexes of open entries. */
async function chooseIndex(
  runStatement: RunStatement,
  names: TableNames,
  filter: SqlFilter,
  query: PageQuery,
): Promise<IndexPlan> {
  const { endpoint, scope, kind, operationId } = filter
  const parameter = `$${query.values.length + 3}`
  if (scope !== undefined && kind !== undefined && operationId !== undefined)
    return { ranges: [`name_id = ${parameter}`], values: [toNameId({ scope, kind, operationId })] }

  const listingIndex = await findUsableIndex(runStatement, names, listFittingIndexes(filter, parameter))
  if (listingIndex) return listingIndex

  const ranges = listOpenIndexConditions(filter)
  if (ranges.length === 0 || endpoint === undefined || scope === undefined) return { ranges, values: [] }

  const scopeCondition = query.isNewestFirst
    ? `(place_id, id) < (${parameter}::uuid, $1::int8) AND place_id >= ${parameter}::uuid`
    : buildAfterCondition(parameter, '$1')
  return {
    ranges: ranges.map((range) => `${range} AND ${scopeCondition}`),
    values: [toPlaceId({ endpoint, scope })],
    isByScope: true,
  }
}

/** Merges the ranges in one statement. It reads one row more than the limit, which shows that a next page exists. */
async function readRanges(
  runStatement: RunStatement,
  { entries }: TableNames,
  { where, values, from, limit, isNewestFirst }: PageQuery,
  plan: IndexPlan,
): Promise<readonly ResultRow[]> {
  const { beyond, direction } = isNewestFirst ? NEWEST_FIRST : OLDEST_FIRST
  const stored = STORED_COLUMNS.join(', ')
  // `id + 0` keeps the planner from choosing the primary key and reading the whole table.
  const order = plan.isByScope ? `place_id ${direction}, id ${direction}` : `id + 0 ${direction}`

  const parts = plan.ranges.map(
    (range) =>
      `(SELECT id, ${stored} FROM ${entries} WHERE id + 0 ${beyond} $1 AND ${range} AND ${where} ORDER BY ${order} LIMIT $2)`,
  )
  const text = `SELECT e.id::text AS at, ${buildPageColumns(`e.id ${direction}`)} FROM (${parts.join(' UNION ALL ')}) AS e ORDER BY e.id ${direction} LIMIT $2`
  return await runStatement(text, [from, limit + 1, ...values, ...plan.values])
}

/** Reads one slice of the table after another, until it has more rows than the limit, or the table ends. */
async function scanTable(
  runStatement: RunStatement,
  { entries }: TableNames,
  { where, values, from, limit, isNewestFirst }: PageQuery,
): Promise<readonly ResultRow[]> {
  const { beyond, upTo, direction, end } = isNewestFirst ? NEWEST_FIRST : OLDEST_FIRST
  const stored = STORED_COLUMNS.join(', ')
  const text = `WITH slice AS MATERIALIZED (SELECT id FROM ${entries} WHERE id ${beyond} $1 ORDER BY id ${direction} LIMIT ${SLICE_ROWS})
    SELECT s.last::text AS last, m.id::text AS at, ${buildPageColumns(`m.id ${direction}`)} FROM (SELECT ${end}(id) AS last FROM slice) s LEFT JOIN LATERAL (
      SELECT id, ${stored} FROM ${entries} WHERE id ${beyond} $1 AND id ${upTo} s.last AND ${where} ORDER BY id ${direction} LIMIT $2) m ON true
    ORDER BY m.id ${direction}`

  const rows: ResultRow[] = []
  let cursor = from
  for (;;) {
    const sliceRows = await runStatement(text, [cursor, limit + 1, ...values])
    rows.push(...sliceRows.filter((row) => row['at'] !== null))

    const last = sliceRows[0]?.['last']
    if (rows.length > limit || rows.at(-1)?.['entry'] === null || typeof last !== 'string') return rows
    cursor = last
  }
}

/** Reads one range of the index of prunable entries. A contradicted entry is never prunable, so that index lacks it. */
export async function listSuccesses(
  runStatement: RunStatement,
  { entries }: TableNames,
  filter: SuccessFilter,
  limit: number,
): Promise<readonly JournalEntry[]> {
  const { beyond, direction } = filter.side === 'later' ? OLDEST_FIRST : NEWEST_FIRST
  const order = `prunable_from_ms ${direction}, id ${direction}`

  // If stale statistics promise few successes, the planner reads and sorts all of them. With `state = 'succeeded'`, it
  // would find them in `entries_settled`. `NOT IN` means the same, because only final entries are prunable. The limit is
  // a subquery, because the planner expects an unknown limit to cut off most rows, and then prefers the index's order.
  const nearest = `SELECT id, prunable_from_ms, ${STORED_COLUMNS.join(', ')} FROM ${entries}
    WHERE place_id = $1 AND kind = $2 AND NOT is_lean AND prunable_from_ms ${beyond}= $3
      AND state || '' NOT IN ('rejected', 'canceled')
    ORDER BY ${order} LIMIT (SELECT $4::int8)`
  const text = `SELECT ${buildPageColumns(order)} FROM (${nearest}) e ORDER BY ${order}`
  return decodeRowPage(await runStatement(text, [toPlaceId(filter), filter.kind, filter.atMs, limit])).entries
}

/** Counts with the partial indexes if they fit the filter, and otherwise scans the table in chunks. */
export async function countByState(
  runStatement: RunStatement,
  names: TableNames,
  filter: ListFilter,
): Promise<StateCounts> {
  const { entries } = names
  const { endpoint, scope } = filter
  const { where, values } = buildFilter(filter, 1, names)
  const counted = `state, count(*) FILTER (WHERE ${where}) AS count`

  let ranges = listOpenIndexConditions(filter)
  if (ranges.length > 0 && endpoint !== undefined && scope !== undefined) {
    const scopeCondition = buildAfterCondition(`$${values.push(toPlaceId({ endpoint, scope }))}`, '0')
    ranges = ranges.map((range) => `${range} AND ${scopeCondition}`)
  } else if (ranges.length === 0 && hasOnlyStates(filter)) {
    const all = { name: 'entries_settled', ranges: [IS_DELIVERABLE, IS_WAITING, IS_SETTLED], values: [] } as const
    ranges = (await findUsableIndex(runStatement, names, [all]))?.ranges ?? []
  }

  const rows: ResultRow[] = []
  for (const range of ranges)
    rows.push(...(await runStatement(`SELECT ${counted} FROM ${entries} WHERE ${range} GROUP BY state`, values)))

  const sliced = `SELECT ${counted}, (max(max(id)) OVER ())::text AS last
    FROM (SELECT * FROM ${entries} WHERE id > $${values.length + 1} ORDER BY id LIMIT ${SLICE_ROWS}) slice GROUP BY state`
  let from: unknown = ranges.length === 0 ? '0' : undefined
  while (from !== undefined) {
    const sliceRows = await runStatement(sliced, [...values, from])
    rows.push(...sliceRows)
    from = sliceRows[0]?.['last']
  }

  const counts: Record<string, number> = {}
  for (const { state, count } of rows) counts[String(state)] = (counts[String(state)] ?? 0) + Number(count)
  return counts
}

/** @param first the `n` of the first `$n` placeholder that the filter may use */
function buildFilter(
  filter: SqlFilter,
  first: number,
  { entries }: TableNames,
): { readonly where: string; readonly values: unknown[] } {
  const { endpoint, scope, kind, operationId, states, keyPrefix, contradicted, flagged, unhandled } = filter
  const values: unknown[] = []
  const conditions = ['true']
  const parameter = (value: unknown): string => `$${first + values.push(value) - 1}`

  for (const [column, value] of Object.entries({ endpoint, scope, kind, operation_id: operationId }))
    if (value !== undefined) conditions.push(`${column} = ${parameter(value)}`)
  if (states !== undefined) conditions.push(`state = ANY(${parameter(states)}::text[])`)
  if (keyPrefix !== undefined) conditions.push(`starts_with(key, ${parameter(keyPrefix)})`)
  if (contradicted) conditions.push(FLAGGED.isContradicted)
  if (unhandled) conditions.push(IS_UNHANDLED)
  if (filter.skipInBackoff) conditions.push(buildNoBackoffCondition(filter.skipInBackoff, parameter))
  if (flagged) {
    // Drop a flagged payment if it is the only one of its operation. OFFSET 0 forces an index lookup for each.
    const hasOtherPayment = `EXISTS (SELECT FROM ${entries} other WHERE other.name_id = ${entries}.name_id
      AND other.subject_id = ${entries}.subject_id AND other.id <> ${entries}.id AND other.state || '' IN ${PAID_STATES} OFFSET 0)`
    conditions.push(IS_FLAGGED, `(${FLAGGED.hasOwnCause} OR ${hasOtherPayment})`)
  }

  return { where: conditions.join(' AND '), values }
}

/**
 * `findSkippableBackoff` in SQL. It searches the entry's JSON, because older versions would not keep a new column up to
 * date, and a cast to `json` would fail the whole listing for one damaged row. A row that it cannot interpret is listed.
 */
function buildNoBackoffCondition({ fromMs, untilMs }: Period, parameter: (value: unknown) => string): string {
  const isOpenSession = `state = 'accepted' AND starts_with(entry, '[1,') AND strpos(entry, '"${SESSION_FIELD}":') > 0`
  const mayAlert = `strpos(entry, '},"processing",') > 0 OR strpos(entry, '"word":') > 0`
  const unpaidAtMs = `substring(right(entry, ${MAX_NOTES_LENGTH}), ${parameter(UNPAID_AT_PATTERN)}::text)::float8`
  const backoffMs = `least((at_ms - named_at_ms) * ${BACKOFF_SHARE_OF_AGE}, ${MAX_SESSION_BACKOFF_MS})`

  // OFFSET 0 keeps the planner from running the pattern once for each use of its result.
  const isInBackoff = `EXISTS (SELECT FROM (SELECT ${unpaidAtMs} AS at_ms OFFSET 0) unpaid
    WHERE at_ms <= ${parameter(fromMs)}::float8 AND at_ms + ${backoffMs} > ${parameter(untilMs)}::float8)`
  return `CASE WHEN ${isOpenSession} THEN ${mayAlert} OR NOT ${isInBackoff} ELSE true END`
}

/** The SQL conditions that let a query use one of the optional `LISTING_INDEXES` (schema.ts). */
interface IndexRanges {
  readonly name: ListingIndex
  readonly ranges: readonly string[]
  readonly values: readonly string[]
}

/**
 * Lists the optional indexes that fit the filter, best first.
 *
 * @param parameter the SQL placeholder, such as `$4`, to which the caller binds the item in `values`
 */
function listFittingIndexes(filter: SqlFilter, parameter: string): IndexRanges[] {
  const { endpoint, scope, operationId, keyPrefix, contradicted, flagged, unhandled, states } = filter
  const buildPrefixCondition = (column: string, length: number): string =>
    `left(${column}, ${length}) = left(${parameter}::text, ${length})`

  if (operationId !== undefined) {
    const range = buildPrefixCondition('operation_id', INDEXED_OPERATION_LENGTH)
    return [{ name: 'entries_by_operation', ranges: [range], values: [operationId] }]
  }

  if (keyPrefix !== undefined) {
    // U+10FFFF works as an upper bound, because no key contains it.
    const start = `left(${parameter}::text, ${INDEXED_KEY_LENGTH})`
    const range = `left(key, ${INDEXED_KEY_LENGTH}) BETWEEN ${start} AND ${start} || chr(1114111)`
    return [{ name: 'entries_by_prefix', ranges: [range], values: [keyPrefix] }]
  }

  if (contradicted || flagged || unhandled) {
    return [
      ...(unhandled ? [{ name: 'entries_unhandled', ranges: [IS_UNHANDLED], values: [] } as const] : []),
      { name: 'entries_alerting', ranges: [IS_FLAGGED], values: [] },
    ]
  }

  const ranges = ENTRY_STATES.filter((state) => states?.includes(state)).map((state) => `state = '${state}'`)
  if (states?.every(isOpenState)) {
    const hasPlace = endpoint !== undefined && scope !== undefined
    return hasPlace || ranges.length === 0 ? [] : [{ name: 'entries_open', ranges, values: [] }]
  }

  if (scope !== undefined)
    return [
      { name: 'entries_by_scope', ranges: [buildPrefixCondition('scope', INDEXED_SCOPE_LENGTH)], values: [scope] },
    ]

  // Use the index of final states only if the filter has nothing but final states. With a further condition, one
  // statement might read every entry in a state to find a few matches.
  if (!hasOnlyStates(filter) || !states || states.some(isOpenState)) return []
  return [{ name: 'entries_settled', ranges, values: [] }]
}

function hasOnlyStates({ endpoint, scope, kind, operationId }: ListFilter): boolean {
  return [endpoint, scope, kind, operationId].every((value) => value === undefined)
}

/** Returns the first of the indexes that exists and is valid. */
async function findUsableIndex(
  runStatement: RunStatement,
  { schema, prefix }: TableNames,
  indexes: readonly IndexRanges[],
): Promise<IndexRanges | undefined> {
  for (const index of indexes) {
    const text = 'SELECT 1 FROM pg_catalog.pg_index WHERE indisvalid AND indexrelid = to_regclass($1)'
    if ((await runStatement(text, [`"${schema}"."${prefix}${index.name}"`])).length > 0) return index
  }
  return undefined
}

/**
 * Returns the `WHERE` conditions of the partial indexes that contain the filter's states. Those indexes have only open
 * entries, so the result is empty if the filter can match a final state.
 */
function listOpenIndexConditions({ states }: ListFilter): readonly string[] {
  if (!states?.every(isOpenState)) return []
  if (states.length === 0) return ['false']
  return [...new Set(states.map((state) => (state === 'pending' || state === 'sending' ? IS_DELIVERABLE : IS_WAITING)))]
}
