/** The `JournalStore` methods, shared by the pooled journal and the journal that is bound to a caller's transaction. */
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import type { InsertResult, JournalStore, OpenCount, Page, Prunable, Seen } from '../../core/journal/store.ts'
import { countByState, listFiltered, listSuccesses } from './sql/listing.ts'
import { decodeRow, decodeRowPage, readCursor, readPruneCursor } from './sql/rows.ts'
import { repairSequence } from './sql/schema.ts'
import type { TableNames } from './sql/schema.ts'
import { formatSeen, toChange, toKeyId, toKindId, toNameId, toPlaceId, toRow } from './sql/statements.ts'
import type { Change, Row, Statements } from './sql/statements.ts'
import type { Query, ResultRow } from './connection/pool.ts'

export interface InsertInput {
  readonly row: Row
  readonly seen: string
}

export interface RemoveInput {
  readonly entries: readonly JournalEntry[]
}

/** Runs the statements, either batched on the pool or in the caller's transaction. */
export interface Executor {
  /** Returns `null` if the row was inserted, and otherwise the conflicting rows. */
  insert(input: InsertInput): Promise<readonly ResultRow[] | null>
  replace(row: Change): Promise<boolean>
  remove(input: RemoveInput): Promise<boolean>
  get(keyId: string): Promise<readonly ResultRow[]>
  history(nameId: string): Promise<readonly ResultRow[]>
  knowsSince(kindId: string): Promise<readonly ResultRow[]>
  runQueries<Output>(run: (query: Query) => Promise<Output>): Promise<Output>
}

type Methods = Pick<
  JournalStore,
  | 'insert'
  | 'replace'
  | 'get'
  | 'getByKey'
  | 'history'
  | 'listDeliverable'
  | 'countOpen'
  | 'list'
  | 'listNewest'
  | 'listUnhandled'
  | 'listSuccesses'
  | 'countByState'
  | 'remove'
  | 'knowsSinceMs'
>

export function createStoreMethods(names: TableNames, sql: Statements, executor: Executor): Methods {
  const read = (text: string, values: unknown[]): Promise<readonly ResultRow[]> =>
    executor.runQueries((query) => query(text, values))

  return {
    async insert(entry: JournalEntry, seen: readonly Seen[]): Promise<InsertResult> {
      const input = { row: toRow(entry), seen: formatSeen(seen) }
      for (let tries = 1; ; tries += 1) {
        const found = (await executor.insert(input))?.map(decodeRow)
        if (!found) return { inserted: true }

        const isRepeat = formatSeen(found) !== input.seen || found.some((other) => toKeyId(other) === input.row.key_id)
        if (isRepeat || tries === 4) return { inserted: false, found }

        // No stored entry explains the conflict, so the generated `id` was probably taken: its sequence is behind the
        // table. Another process may also just have pruned the conflicting entry, so retry once before repairing the
        // sequence.
        if (tries > 1) await executor.runQueries((query) => repairSequence(query, names.entries, 'id'))
      }
    },
    replace: async (entry) => await executor.replace(toChange(entry)),
    get: async (endpoint, key) => (await executor.get(toKeyId({ endpoint, key }))).map(decodeRow)[0],
    getByKey: async (key) => (await executor.runQueries((query) => query(sql.getByKey, [key]))).map(decodeRow),
    history: async (identity) => (await executor.history(toNameId(identity))).map(decodeRow),
    async listDeliverable(endpointScope, limit, after): Promise<Page> {
      const from = readCursor(after)
      const rows = await executor.runQueries((query) =>
        query(sql.deliverable, [toPlaceId(endpointScope), from, limit + 1]),
      )
      return decodeRowPage(rows, limit)
    },
    async countOpen(): Promise<readonly OpenCount[]> {
      const rows = await executor.runQueries((query) => query(sql.count))
      // The state column is always written from a valid entry.
      return rows.map((row) => ({ ...row, count: Number(row['count']) })) as unknown as readonly OpenCount[]
    },
    list: (filter, limit, after) => listFiltered(read, names, filter, { limit, after, isNewestFirst: false }),
    listNewest: (filter, limit, after) => listFiltered(read, names, filter, { limit, after, isNewestFirst: true }),
    listUnhandled: (endpointScope, limit, after) =>
      listFiltered(read, names, { ...endpointScope, unhandled: true }, { limit, after, isNewestFirst: false }),
    listSuccesses: (filter, limit) => listSuccesses(read, names, filter, limit),
    countByState: (filter) => countByState(read, names, filter),
    remove: async (entries) => entries.length === 0 || (await executor.remove({ entries })),
    async knowsSinceMs(kind: string): Promise<number> {
      const [row] = await executor.knowsSince(toKindId(kind))
      return Number(row?.['value'])
    },
  }
}

/** Reads that no query cache and no replica answers. They need the right to write. */
export function createPrimaryReads(
  runQueries: Executor['runQueries'],
  sql: Statements,
): Pick<JournalStore, 'get' | 'history'> {
  const read = async (text: string, id: string) => (await runQueries((query) => query(text, [id]))).map(decodeRow)
  return {
    get: async (endpoint, key) => (await read(sql.getFromPrimary, toKeyId({ endpoint, key })))[0],
    history: (identity) => read(sql.historyFromPrimary, toNameId(identity)),
  }
}

/** Lists one page of the entries that are due for pruning. */
export async function listPrunable(
  runQueries: Executor['runQueries'],
  sql: Statements,
  endpointScope: { readonly endpoint: string; readonly scope: string },
  { bodiesAtMs, entriesAtMs }: Prunable,
  limit: number,
  after: string | undefined,
): Promise<Page> {
  const from = readPruneCursor(after)
  const [kinds, atMs] = [Object.keys(entriesAtMs), Object.values(entriesAtMs)]
  const values = [toPlaceId(endpointScope), bodiesAtMs, kinds, atMs, ...from, limit + 1]
  const rows = await runQueries((query) => query(sql.prunable, values))
  const { entries, unreadable, next: lastId } = decodeRowPage(rows, limit)
  const last = rows.find(({ at }) => at === lastId)
  if (!last) return { entries, unreadable }
  const next = [last['kind'], String(last['is_lean']) === 'true', Number(last['from_ms']), String(last['at'])]
  return { entries, unreadable, next: JSON.stringify(next) }
}
