/** Lists and counts the entries in IndexedDB. Pages are ordered by creation time. */
import { promisifyRequest } from 'idb-keyval'
import { isOpenState } from '../../model/entry.ts'
import type { JournalEntry, OpenState } from '../../model/entry.ts'
import { matchesFilter } from '../store.ts'
import type { ListFilter, OpenCount, Page } from '../store.ts'
import type { Connection } from './connection.ts'
import { isAfterKey, toSortKey, tryDecodeRow } from './rows.ts'
import type { Row } from './rows.ts'

const CHUNK_ROWS = 200

export async function listPage(
  database: Connection,
  filter: ListFilter,
  limit: number,
  after: string | undefined,
): Promise<Page> {
  const { endpoint, scope, states } = filter
  const prefix = endpoint === undefined ? [] : [endpoint, scope].filter((part) => part !== undefined)
  // If the filter has only open states, skip the final entries, of which there may be many.
  const isOpenOnly = prefix.length === 2 && states?.every(isOpenState)
  // No index has just the `accepted` and `unknown` entries in creation order. They are rare, so read them all and merge
  // them into the page.
  const settling = isOpenOnly ? (states ?? []).filter((state) => state === 'accepted' || state === 'unknown') : []
  return await database.use('readonly', async (store) => {
    const entries: JournalEntry[] = []
    let unreadable = 0
    let last: IDBValidKey[] | undefined = after === undefined ? undefined : JSON.parse(after)
    const all: Row[][] = await Promise.all(
      settling.map((state) => promisifyRequest(store.index('open').getAll([...prefix, state]))),
    )
    const others = all.flat()
    for (;;) {
      // Arrays sort after strings and numbers, so `[...prefix, []]` sorts just after every key with that prefix.
      const range = IDBKeyRange.bound(last ? [...last, []] : prefix, [...prefix, []])
      const rows: Row[] = await promisifyRequest(
        store.index(isOpenOnly ? 'deliverable' : 'order').getAll(range, CHUNK_ROWS),
      )
      const isEnd = rows.length < CHUNK_ROWS
      const end = rows.at(-1)
      const between = others.filter(
        (row) => (!last || isAfterKey(row, last)) && (isEnd || (end && !isAfterKey(row, toSortKey(end)))),
      )
      for (const row of [...rows, ...between].sort((a, b) => indexedDB.cmp(toSortKey(a), toSortKey(b)))) {
        const entry = tryDecodeRow(row)
        if (!entry) unreadable += 1
        else if (matchesFilter(entry, filter)) {
          if (entries.length === limit) return { entries, unreadable, ...(last ? { next: JSON.stringify(last) } : {}) }
          entries.push(entry)
        }
        last = toSortKey(row)
      }
      if (isEnd) return { entries, unreadable }
    }
  })
}

export async function countOpen(database: Connection): Promise<readonly OpenCount[]> {
  return await database.use('readonly', async (store) => {
    const counts: OpenCount[] = []
    const index = store.index('open')
    let rest: IDBKeyRange | undefined
    for (;;) {
      const cursor = await promisifyRequest(index.openKeyCursor(rest))
      if (!cursor) return counts
      const [endpoint, scope, state] = cursor.key as [string, string, OpenState]
      counts.push({ endpoint, scope, state, count: await promisifyRequest(index.count(cursor.key)) })
      // Skip to the next combination of endpoint, scope and state.
      rest = IDBKeyRange.lowerBound(cursor.key, true)
    }
  })
}
