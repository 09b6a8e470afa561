/** The worker's read queries. A listing or count may also write, to add a missing index: see `ensureIndex`. */
import type { SQLInputValue } from 'node:sqlite'
import { isOpenState } from '../../core/model/entry/entry.ts'
import {
  buildMayAlertCondition,
  buildNearestSuccesses,
  buildPrunableScopes,
  COLUMNS,
  FLAGGED,
  IS_OPEN,
} from '../sqlite-columns.ts'
import { MAX_PAGE_LENGTH } from '../../core/journal/store.ts'
import { backUp } from './backup.ts'
import type { JournalFile, SqliteRow } from './file.ts'
import type { Conditions, PrunableTask, RawPage, ReadTask, StoredRow, Tasks } from './protocol.ts'
import { ADDED_INDEXES, BACKUP_FORMAT, FILE_FORMAT } from './schema.ts'
import { toStored } from './writes.ts'

/** A table scan covers this many IDs at a time, and then lets queued writes run. */
const SLICE_ROWS = 4096
/** A file with more IDs than this does not get a missing index, because building it would block writes for too long. */
const MAX_ROWS_TO_INDEX = 250_000
const BEFORE_ALL_ENTRIES_MS = -1e300

export interface PendingRead {
  readonly task: ReadTask
  /** The deadline for retrying while the file is locked, as a `performance.now()` time. */
  readonly untilMs: number
  /** The last ID that a table scan has covered, or 0 if no scan has begun. */
  from: number
  /** What a count has found so far. */
  readonly rows: SqliteRow[]
  /** What a listing has found so far. */
  page?: PageRows
}

/** @returns `undefined` if the read has more slices to scan, so call it again */
export function runRead(file: JournalFile, reading: PendingRead): unknown {
  const { task } = reading
  switch (task.task) {
    case 'get':
      return selectEntries(file, 'key = ? AND endpoint = ?', [task.key, task.endpoint])
    case 'getByKey':
      return selectEntries(file, 'key = ?', [task.key])
    case 'history':
      return selectEntries(file, 'operation_id = ? AND kind = ? AND scope = ?', [
        task.operationId,
        task.kind,
        task.scope,
      ])
    case 'deliverable':
      return selectDeliverable(file, task)
    case 'count':
      return file.all(
        `SELECT endpoint, scope, state, count(*) AS count FROM entries WHERE ${IS_OPEN} GROUP BY endpoint, scope, state`,
      )
    case 'list':
      return selectPage(file, reading, task)
    case 'countByState':
      return countByState(file, reading, task.conditions)
    case 'successes':
      return selectSuccesses(file, task)
    case 'prunable':
      return selectPrunable(file, task)
    case 'prunableScopes': {
      const sql = `${buildPrunableScopes('entries', 'entries_prunable')} SELECT name FROM scopes WHERE name <> ''`
      return file.all(sql, [task.endpoint]).map(({ name }) => name)
    }
    case 'backUp':
      return backUp(file, task.target)
    case 'backedUpAt':
      return file.format === BACKUP_FORMAT ? file.bornAtMs : null
    case 'knowsSince': {
      const [row] = file.all('SELECT named_at_ms FROM forgotten WHERE kind = ?', [task.kind])
      return Math.max(file.bornAtMs, Number(row?.['named_at_ms'] ?? 0))
    }
  }
}

function selectEntries(file: JournalFile, condition: string, values: SQLInputValue[]): readonly StoredRow[] {
  return file.all(`SELECT ${COLUMNS} FROM entries WHERE ${condition} ORDER BY id`, values).map(toStored)
}

function selectDeliverable(
  file: JournalFile,
  { endpoint, scope, after, limit }: Tasks['deliverable']['input'],
): RawPage {
  // The index yields each state's rows in ID order, so SQLite merges the two and stops at the limit.
  const half = `SELECT id, ${COLUMNS} FROM entries WHERE endpoint = ? AND scope = ? AND state = ? AND ${IS_OPEN} AND id > ?`
  const values = [endpoint, scope, 'pending', after, endpoint, scope, 'sending', after, limit + 1]
  const page = new PageRows()
  page.read(file, `${half} UNION ALL ${half} ORDER BY id LIMIT ?`, values, limit)
  return page.toRawPage()
}

function selectSuccesses(
  file: JournalFile,
  { endpoint, scope, kind, atMs, side, limit }: Tasks['successes']['input'],
): RawPage {
  const sql = `SELECT id, ${COLUMNS} FROM entries INDEXED BY entries_prunable
    WHERE endpoint = ? AND scope = ? AND is_lean = 0 AND kind = ? AND ${buildNearestSuccesses(side)}`
  const page = new PageRows()
  page.read(file, sql, [endpoint, scope, kind, atMs, limit], limit)
  return page.toRawPage()
}

/** Collects the rows of a page, from one query or several. */
class PageRows {
  readonly rows: SqliteRow[] = []
  /** Whether a row has not fit, so that there is a next page. */
  isFull = false
  #length = 0

  read(file: JournalFile, sql: string, values: SQLInputValue[], limit: number): void {
    for (const row of file.statement(sql).iterate(...values)) {
      this.isFull = this.rows.length === limit || this.#length >= MAX_PAGE_LENGTH
      if (this.isFull) return
      this.rows.push(row)
      this.#length += String(row['entry']).length
    }
  }

  toRawPage(): RawPage {
    return { rows: this.rows.map(toStored), next: this.isFull ? String(Number(this.rows.at(-1)?.['id'])) : null }
  }
}

/** Reads one page. If no index fits, scans the table in slices, so that commits do not wait for the whole scan. */
function selectPage(file: JournalFile, reading: PendingRead, task: Tasks['list']['input']): RawPage | undefined {
  const { conditions, limit, after, isNewestFirst } = task
  const { sql: where, values } = buildConditions(conditions)
  const [beyond, order] = isNewestFirst ? ['<', 'ORDER BY id DESC'] : ['>', 'ORDER BY id']
  const lastId = selectLastId(file)
  const isScanning = reading.from !== 0
  const pageStart = after || (isNewestFirst ? lastId + 1 : 0)
  const from = isScanning ? reading.from : pageStart

  const index = isScanning ? undefined : prepareIndex(file, conditions)
  const usesOpenIndex = index?.name === 'entries_open'
  const isOneScope = conditions.endpoint !== null && conditions.scope !== null
  // In a large file without `entries_open_by_state`, every page would sort all open entries. If there are many, use
  // `entries_open` for the first page only, and scan the table for the later pages.
  const manyOpenSql = `SELECT 1 FROM entries INDEXED BY entries_open WHERE ${IS_OPEN} LIMIT 1 OFFSET ${SLICE_ROWS}`
  const isScanCheaper = usesOpenIndex && !isOneScope && after > 0 && file.all(manyOpenSql).length > 0

  if (index !== undefined && !isScanCheaper) {
    // These indexes have each state's rows in ID order, so SQLite merges the states and stops at the limit.
    const canMergeStates = (usesOpenIndex && isOneScope) || index.name === 'entries_open_by_state'
    const parts = canMergeStates
      ? [...new Set(conditions.states)].map((state) => buildConditions({ ...conditions, states: [state] }))
      : [{ sql: where, values }]
    const ids = parts.map(
      ({ sql }) => `SELECT id FROM entries INDEXED BY ${index.name} WHERE ${index.range} AND id ${beyond} ? ${sql}`,
    )
    // The subquery sorts only IDs, not whole rows.
    const sql = `SELECT id, ${COLUMNS} FROM entries WHERE id IN (${ids.join(' UNION ALL ')} ${order} LIMIT ?) ${order}`
    const page = new PageRows()
    page.read(file, sql, [...parts.flatMap((part) => [...index.values, from, ...part.values]), limit + 1], limit)
    return page.toRawPage()
  }

  reading.from = isNewestFirst ? from - SLICE_ROWS : from + SLICE_ROWS
  const slice = isNewestFirst ? [reading.from, from - 1] : [from + 1, reading.from]
  const sql = `SELECT id, ${COLUMNS} FROM entries ${prepareScanIndex(file, conditions)} WHERE id BETWEEN ? AND ? ${where} ${order} LIMIT ?`
  const page = (reading.page ??= new PageRows())
  page.read(file, sql, [...slice, ...values, limit + 1 - page.rows.length], limit)

  const isDone = page.isFull || (isNewestFirst ? reading.from <= 1 : reading.from >= lastId)
  return isDone ? page.toRawPage() : undefined
}

/** Counts with an index if one fits, and otherwise scans the table in slices. */
function countByState(
  file: JournalFile,
  reading: PendingRead,
  conditions: Conditions,
): Record<string, number> | undefined {
  const { sql: where, values } = buildConditions(conditions)
  const index = prepareIndex(file, conditions)
  const range = index
    ? `INDEXED BY ${index.name} WHERE ${index.range}`
    : `${prepareScanIndex(file, conditions)} WHERE id > ? AND id <= ?`
  const sql = `SELECT state, count(*) AS count FROM entries ${range} ${where} GROUP BY state`

  reading.rows.push(...file.all(sql, [...(index?.values ?? [reading.from, reading.from + SLICE_ROWS]), ...values]))
  reading.from += SLICE_ROWS
  if (!index && reading.from < selectLastId(file)) return undefined

  const counts: Record<string, number> = {}
  for (const { state, count } of reading.rows) counts[String(state)] = (counts[String(state)] ?? 0) + Number(count)
  return counts
}

function selectLastId(file: JournalFile): number {
  return Number(file.all('SELECT max(id) AS last FROM entries')[0]?.['last'] ?? 0)
}

/** Returns an index range that contains all matching entries, if there is one. May create the index. */
function prepareIndex(
  file: JournalFile,
  conditions: Conditions,
): { name: string; range: string; values: string[] } | undefined {
  const { endpoint, scope, keyPrefix, operationId, states, contradicted, flagged, unhandled } = conditions
  // U+10FFFF works as an upper bound, because no key contains it.
  if (keyPrefix !== null)
    return { name: 'entries_by_key', range: 'key >= ? AND key < ?', values: [keyPrefix, `${keyPrefix}\u{10ffff}`] }
  if (operationId !== null) return { name: 'entries_by_name', range: 'operation_id = ?', values: [operationId] }
  if (unhandled && ensureIndex(file, 'entries_unhandled'))
    return { name: 'entries_unhandled', range: FLAGGED.isUnhandled, values: [] }
  if ((flagged || contradicted || unhandled) && ensureIndex(file, 'entries_flagged'))
    return { name: 'entries_flagged', range: FLAGGED.isFlagged, values: [] }

  if (states === null || states.length === 0 || !states.every(isOpenState)) return undefined
  const isAcrossScopes = (endpoint === null || scope === null) && ensureIndex(file, 'entries_open_by_state')
  return { name: isAcrossScopes ? 'entries_open_by_state' : 'entries_open', range: IS_OPEN, values: [] }
}

/** A scope can have most of the table's rows, so its index is scanned in slices like the table. */
function prepareScanIndex(file: JournalFile, { scope }: Conditions): string {
  return scope !== null && ensureIndex(file, 'entries_by_scope') ? 'INDEXED BY entries_by_scope' : 'NOT INDEXED'
}

/**
 * Adds an index to a file of an older version.
 *
 * @returns `false` if the query has to do without it: the file is large, locked, read-only, or an unconfirmed backup
 */
function ensureIndex(file: JournalFile, name: keyof typeof ADDED_INDEXES): boolean {
  if (file.all('SELECT 1 FROM sqlite_schema WHERE name = ?', [name]).length > 0) return true
  const [first] = file.all('SELECT min(id) AS id FROM entries')
  if (file.format !== FILE_FORMAT || selectLastId(file) - Number(first?.['id']) > MAX_ROWS_TO_INDEX) return false

  try {
    file.begin(true)
    file.run(ADDED_INDEXES[name], [])
    file.run('COMMIT', [])
    return true
  } catch {
    file.rollBack()
    return false
  }
}

function buildConditions(conditions: Conditions): { sql: string; values: SQLInputValue[] } {
  const { endpoint, scope, kind, operationId, states } = conditions
  const where: string[] = []
  const values: SQLInputValue[] = []

  const columns = { endpoint, scope, kind, operation_id: operationId }
  for (const [column, value] of Object.entries(columns)) {
    if (value === null) continue
    where.push(`AND ${column} = ?`)
    values.push(value)
  }
  if (states !== null) {
    where.push(`AND state IN (${states.map(() => '?').join(', ')})`)
    values.push(...states)
  }

  if (conditions.contradicted) where.push(`AND ${FLAGGED.isContradicted}`)
  if (conditions.unhandled) where.push(`AND ${FLAGGED.isUnhandled}`)
  if (conditions.flagged) where.push(`AND ${FLAGGED.isFlagged} AND ${buildMayAlertCondition('entries')}`)
  return { sql: where.join(' '), values }
}

/** The sort key of the previous page's last row. `isLean` is 1 if its request body was already pruned. */
type PruneCursor = readonly [isLean: number, kind: string, fromMs: number, id: number]

/**
 * Reads one page of the entries that are due for pruning: first those that still have their request body, then those
 * that do not. Within each group, it reads one index range per kind, ordered by settlement time.
 */
function selectPrunable(file: JournalFile, task: PrunableTask): RawPage {
  const { endpoint, scope, bodiesAtMs: bodyCutoffMs, limit, after } = task
  const removalCutoffsMs = new Map(task.names)
  const from = (after === null ? [0, '', -Infinity, 0] : JSON.parse(after)) as PruneCursor
  const [fromLean, fromKind, fromMs, fromId] = from

  const page = new PageRows()
  for (const isLean of [0, 1]) {
    for (
      let kind = selectNextKind(file, task, isLean, '');
      kind !== null;
      kind = selectNextKind(file, task, isLean, kind)
    ) {
      // An entry is due if its body or the whole entry can be removed. A cutoff of -Infinity matches nothing.
      const removalCutoffMs = removalCutoffsMs.get(kind) ?? -Infinity
      const untilMs = Math.max(isLean === 0 ? bodyCutoffMs : -Infinity, removalCutoffMs)
      const isBeforeCursor = isLean < fromLean || (isLean === fromLean && kind < fromKind)
      if (isBeforeCursor || untilMs === -Infinity || page.isFull) continue

      const isAtCursor = isLean === fromLean && kind === fromKind
      const [ms, id] = isAtCursor ? [fromMs, fromId] : [BEFORE_ALL_ENTRIES_MS, 0]
      const range = `SELECT id, is_lean, prunable_from_ms, ${COLUMNS} FROM entries INDEXED BY entries_prunable
        WHERE endpoint = ? AND scope = ? AND is_lean = ? AND kind = ?`
      // Two ranges, because SQLite cannot seek to a row value that ends in the row ID.
      const sql = `${range} AND prunable_from_ms = ? AND id > ?
        UNION ALL ${range} AND prunable_from_ms > ? AND prunable_from_ms <= ? ORDER BY prunable_from_ms, id LIMIT ?`
      const group = [endpoint, scope, isLean, kind]
      page.read(file, sql, [...group, ms, id, ...group, ms, untilMs, limit + 1 - page.rows.length], limit)
    }
  }

  const last = page.rows.at(-1)
  const rows = page.rows.map(toStored)
  if (!page.isFull || last === undefined) return { rows, next: null }
  return { rows, next: JSON.stringify([last['is_lean'], last['kind'], last['prunable_from_ms'], last['id']]) }
}

/** Returns the next kind in the index, or `null` after the last. */
function selectNextKind(file: JournalFile, task: PrunableTask, isLean: number, kind: string): string | null {
  const sql = `SELECT min(kind) AS kind FROM entries INDEXED BY entries_prunable
    WHERE endpoint = ? AND scope = ? AND is_lean = ? AND kind > ? AND prunable_from_ms IS NOT NULL`
  const [row] = file.all(sql, [task.endpoint, task.scope, isLean, kind])
  return (row?.['kind'] ?? null) as string | null
}
