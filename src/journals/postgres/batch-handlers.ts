/**
 * Runs a batch of inserts, replaces, removals or reads as one statement. If the response to a write was lost, the retry
 * checks whether the first try was committed.
 */
import { postgresJournalError } from './sql/schema.ts'
import { toChangeArrays, toColumnArrays, toKeyId, toKindId } from './sql/statements.ts'
import type { Change, Row, Statements } from './sql/statements.ts'
import type { Database } from './database.ts'
import type { InsertInput, RemoveInput } from './store-methods.ts'
import type { Query, ResultRow } from './connection/pool.ts'
import { runPreferringProcedure } from './sql/procedures.ts'
import type { BatchHandler } from './connection/query-scheduler.ts'

export interface BatchHandlers {
  readonly insert: BatchHandler<InsertInput, readonly ResultRow[] | null>
  readonly replace: BatchHandler<Change, boolean>
  readonly remove: BatchHandler<RemoveInput, boolean>
  readonly get: BatchHandler<string, readonly ResultRow[]>
  readonly history: BatchHandler<string, readonly ResultRow[]>
  readonly knowsSince: BatchHandler<string, readonly ResultRow[]>
}

export function createBatchHandlers(sql: Statements, database: Pick<Database, 'calls' | 'clock'>): BatchHandlers {
  const write: Write = async (query, text, lockMs, lists) => {
    const sentAtMs = Date.now()
    const [row] = await runPreferringProcedure(query, database.calls, text, [String(lockMs), ...lists])
    if (!row || row['now_ms'] === null) return undefined

    if ('synchronous' in row && !['on', 'remote_apply'].includes(String(row['synchronous'])))
      throw postgresJournalError(
        'This server does not let commits wait for its disk, so a power cut could lose them. Use another server.',
        'unavailable',
      )
    database.clock.adjust(row['now_ms'], sentAtMs)
    return row
  }

  // If a PostgreSQL backend is terminated while its commit waits for the synchronous standby, the rows become visible,
  // but a failover would lose them. So after a lost response, wait for the standby again before reporting success.
  const confirmed = <Input, Output>(handler: BatchHandler<Input, Output>): BatchHandler<Input, Output> => ({
    ...handler,
    async run(query, jobs, lockMs) {
      const results = await handler.run(query, jobs, lockMs)
      if (jobs.some(({ isInDoubt }) => isInDoubt)) await write(query, sql.confirm, lockMs, [])
      return results
    },
  })

  return {
    insert: confirmed(createInsertHandler(sql, write)),
    replace: confirmed(createReplaceHandler(sql, write)),
    remove: confirmed(createRemoveHandler(sql, write)),
    get: createReadHandler('get', sql.get),
    history: createReadHandler('history', sql.history),
    knowsSince: createReadHandler('knowsSince', sql.knowsSince),
  }
}

type Write = (query: Query, text: string, lockMs: number, lists: unknown[]) => Promise<ResultRow | undefined>

function createInsertHandler(sql: Statements, write: Write): BatchHandlers['insert'] {
  return {
    kind: 'insert',
    isRead: false,
    getRowIds: ({ row }) => [row.key_id, `${String(row.name_id)} ${String(row.subject_id)}`],
    sizeOf: ({ row }) => row.entry.length,
    async run(query, jobs, lockMs) {
      const rows = jobs.map(({ input }) => input.row)
      const seen = jobs.map(({ input }) => input.seen)
      const lists = toColumnArrays(rows)

      const [only] = jobs.length === 1 ? jobs : []
      if (only?.input.seen === '') {
        if (await write(query, sql.insertOne, lockMs, takeFirstValues(lists))) return [null]
        // Any stored entry is a conflict, so a repeated call need not wait for the locks of the batch statement.
        const stored = (await selectConflicts(query, sql, rows)).get(only.input.row.key_id)
        if (stored) return [only.isInDoubt && hasSameEntry(stored, only.input.row) ? null : stored]
      }

      const result = await write(query, sql.insert, lockMs, [...lists, seen])
      const done = parseCommaList(result?.['keys'])
      const others = rows.filter((row) => !done.has(row.key_id))
      const found = others.length > 0 ? await selectConflicts(query, sql, others) : new Map<string, ResultRow[]>()

      return jobs.map(({ input: { row }, isInDoubt }) => {
        if (done.has(row.key_id)) return null
        const stored = found.get(row.key_id) ?? []
        // If the stored entry is exactly ours, the first try was committed and only its response was lost.
        return isInDoubt && hasSameEntry(stored, row) ? null : stored
      })
    },
  }
}

function createReplaceHandler(sql: Statements, write: Write): BatchHandlers['replace'] {
  return {
    kind: 'replace',
    isRead: false,
    getRowIds: (row) => [row.key_id],
    sizeOf: (row) => row.entry.length,
    async run(query, jobs, lockMs) {
      const rows = jobs.map(({ input }) => input)
      const lists = toChangeArrays(rows)
      if (rows.length === 1 && (await write(query, sql.replaceOne, lockMs, takeFirstValues(lists)))) return [true]
      const result = await write(query, sql.replace, lockMs, lists)
      const done = parseCommaList(result?.['keys'])
      const doubtful = jobs.filter(({ input, isInDoubt }) => isInDoubt && !done.has(input.key_id))
      const ids = doubtful.map(({ input }) => input.key_id)
      const stored = ids.length > 0 ? await selectRowsById(query, sql.get, ids) : undefined
      return rows.map((row) => done.has(row.key_id) || hasSameEntry(stored?.get(row.key_id) ?? [], row))
    },
  }
}

function createRemoveHandler(sql: Statements, write: Write): BatchHandlers['remove'] {
  return {
    kind: 'remove',
    isRead: false,
    getRowIds: ({ entries }) => entries.map(toKeyId),
    sizeOf: ({ entries }) => entries.length * 100,
    async run(query, jobs, lockMs) {
      const items = jobs.flatMap(({ input }, task) => input.entries.map((entry) => ({ task, entry })))
      const result = await write(query, sql.remove, lockMs, [
        items.map(({ task }) => task),
        items.map(({ entry }) => toKeyId(entry)),
        items.map(({ entry }) => entry.version),
        items.map(({ entry }) => toKindId(entry.kind)),
      ])
      const done = parseCommaList(result?.['done'])

      const results: boolean[] = []
      for (const [task, { input, isInDoubt }] of jobs.entries()) {
        const isDone = done.has(String(task))
        // After a lost response, report success if all the entries are gone: either our first try or an identical call
        // removed them.
        results.push(
          isDone || (isInDoubt && (await selectRowsById(query, sql.get, input.entries.map(toKeyId))).size === 0),
        )
      }
      return results
    },
  }
}

function takeFirstValues(lists: readonly (readonly unknown[])[]): unknown[] {
  return lists.map(([value]) => value)
}

function parseCommaList(value: unknown): ReadonlySet<string> {
  return new Set(typeof value === 'string' ? value.split(',') : [])
}

function hasSameEntry(stored: readonly ResultRow[], row: Change): boolean {
  return stored.some(({ entry }) => entry === row.entry)
}

function createReadHandler(kind: string, text: string): BatchHandler<string, readonly ResultRow[]> {
  return {
    kind,
    isRead: true,
    getRowIds: () => [],
    sizeOf: () => 0,
    async run(query, jobs) {
      const rows = await selectRowsById(query, text, [...new Set(jobs.map(({ input }) => input))])
      return jobs.map(({ input }) => rows.get(input) ?? [])
    },
  }
}

export async function selectRowsById(
  query: Query,
  text: string,
  ids: readonly string[],
): Promise<Map<string, ResultRow[]>> {
  return groupRowsById(await query(text, [ids]))
}

export async function selectConflicts(
  query: Query,
  sql: Statements,
  rows: readonly Row[],
): Promise<Map<string, ResultRow[]>> {
  return groupRowsById(await query(sql.found, toColumnArrays(rows, ['key_id', 'name_id', 'subject_id'])))
}

function groupRowsById(rows: readonly ResultRow[]): Map<string, ResultRow[]> {
  return Map.groupBy(rows, (row) => String(row['for_id']))
}
