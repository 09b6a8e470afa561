/** The methods that a PostgreSQL journal has both outside and inside a transaction of the caller's. */
import type { JournalEntry } from '../../core/model/entry.ts'
import type { InsertResult, JournalStore, OpenCount, Page, Prunable, Seen } from '../../core/journal/store.ts'
import { countByState, list } from './listing.ts'
import { entryOf, pageOf, readCursor, readPruneCursor } from './rows.ts'
import { mendSequence } from './schema.ts'
import type { Names } from './schema.ts'
import { changeOf, keyIdOf, kindIdOf, nameIdOf, placeIdOf, rowOf, seenText } from './statements.ts'
import type { Change, Row, Statements } from './statements.ts'
import type { Fields, Query } from './pool.ts'

export interface InsertAsk {
  readonly row: Row
  readonly seen: string
}

export interface GoneAsk {
  readonly entries: readonly JournalEntry[]
}

/** Runs the statements: shared with other calls, or in the caller's transaction. */
export interface Access {
  /** `null` if the row was inserted, otherwise the rows that were found. */
  insert(ask: InsertAsk): Promise<readonly Fields[] | null>
  replace(row: Change): Promise<boolean>
  remove(ask: GoneAsk): Promise<boolean>
  get(keyId: string): Promise<readonly Fields[]>
  history(nameId: string): Promise<readonly Fields[]>
  ask<Answer>(run: (query: Query) => Promise<Answer>): Promise<Answer>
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
  | 'countByState'
  | 'remove'
  | 'knowsSinceMs'
>

export function methodsOf(names: Names, sql: Statements, access: Access): Methods {
  const read = (text: string, values: unknown[]): Promise<readonly Fields[]> =>
    access.ask((query) => query(text, values))
  return {
    async insert(entry: JournalEntry, seen: readonly Seen[]): Promise<InsertResult> {
      const ask = { row: rowOf(entry), seen: seenText(seen) }
      for (let tries = 1; ; tries += 1) {
        const found = (await access.insert(ask))?.map(entryOf)
        if (!found) return { inserted: true }
        const isRepeat = seenText(found) !== ask.seen || found.some((one) => keyIdOf(one) === ask.row.key_id)
        if (isRepeat || tries === 4) return { inserted: false, found }
        // Neither the name nor the key was taken, so the id was. The first time, another process may just have pruned them.
        if (tries > 1) await access.ask((query) => mendSequence(query, names.entries, 'id'))
      }
    },
    replace: async (entry) => await access.replace(changeOf(entry)),
    get: async (endpoint, key) => (await access.get(keyIdOf({ endpoint, key }))).map(entryOf)[0],
    getByKey: async (key) => (await access.ask((query) => query(sql.getByKey, [key]))).map(entryOf),
    history: async (name) => (await access.history(nameIdOf(name))).map(entryOf),
    async listDeliverable(of, limit, after): Promise<Page> {
      const from = readCursor(after)
      const rows = await access.ask((query) => query(sql.deliverable, [placeIdOf(of), from, limit + 1]))
      return pageOf(rows, limit)
    },
    async countOpen(): Promise<readonly OpenCount[]> {
      const rows = await access.ask((query) => query(sql.count))
      // The state of a row is written together with its entry, so it is a valid state.
      return rows.map((row) => ({ ...row, count: Number(row['count']) })) as unknown as readonly OpenCount[]
    },
    list: (filter, limit, after) => list(read, names, filter, { limit, after, isNewestFirst: false }),
    listNewest: (filter, limit, after) => list(read, names, filter, { limit, after, isNewestFirst: true }),
    countByState: (filter) => countByState(read, names, filter),
    remove: async (entries) => entries.length === 0 || (await access.remove({ entries })),
    async knowsSinceMs(kind: string): Promise<number> {
      const [row] = await access.ask((query) => query(sql.knowsSince, [kindIdOf(kind)]))
      return Number(row?.['value'])
    },
  }
}

/** Reads ranges of the index. Each range has one kind, with or without bodies, in the order of settlement. */
export async function prunable(
  ask: Access['ask'],
  sql: Statements,
  of: { readonly endpoint: string; readonly scope: string },
  { bodiesAtMs, namesAtMs }: Prunable,
  limit: number,
  after: string | undefined,
): Promise<Page> {
  const from = readPruneCursor(after)
  const [kinds, atMs] = [Object.keys(namesAtMs), Object.values(namesAtMs)]
  const values = [placeIdOf(of), bodiesAtMs, kinds, atMs, ...from, limit + 1]
  const rows = await ask((query) => query(sql.prunable, values))
  const { entries, unreadable } = pageOf(rows, limit)
  const last = rows.length > limit ? rows[limit - 1] : undefined
  if (!last) return { entries, unreadable }
  const next = [last['kind'], String(last['is_lean']) === 'true', Number(last['from_ms']), String(last['at'])]
  return { entries, unreadable, next: JSON.stringify(next) }
}
