/** Lists and counts the entries in IndexedDB. Pages are ordered by creation time. */
import { promisifyRequest } from 'idb-keyval'
import { isOpenState } from '../../core/model/entry/entry.ts'
import type { JournalEntry, OpenState } from '../../core/model/entry/entry.ts'
import { matchesFilter, MAX_PAGE_LENGTH } from '../../core/journal/store.ts'
import type { ListFilter, OpenCount, Page } from '../../core/journal/store.ts'
import type { Connection } from './connection.ts'
import { readRows } from './lost-rows.ts'
import { isAfterKey, toSortKey, tryDecodeRow } from './rows.ts'
import type { Row } from './rows.ts'

/**
 * The rows of one transaction. A write cannot start before all earlier transactions have finished, even read-only ones
 * (https://w3c.github.io/IndexedDB/#transaction-scheduling), so a scan in a single transaction would block every write.
 */
const CHUNK_ROWS = 100
/** With this many `accepted` or `unknown` entries, reading all of them for each chunk would block writes too. */
const MAX_MERGED_ROWS = 500

/** The position after which a listing continues: a row's key in the `order` index. */
type Position = IDBValidKey[] | undefined

/** Consecutive rows of a listing, in any order. They include every row of their range that matches the filter. */
interface Chunk {
  readonly rows: Row[]
  readonly isLast: boolean
}

export async function listPage(
  database: Connection,
  filter: ListFilter,
  limit: number,
  after: string | undefined,
): Promise<Page> {
  const entries: JournalEntry[] = []
  let unreadable = 0
  let length = 0
  let last: Position = after === undefined ? undefined : JSON.parse(after)

  for (;;) {
    const from = last
    const { rows, isLast } = await database.use('readonly', (store) => readChunk(store, filter, from))
    for (const row of rows.sort((a, b) => indexedDB.cmp(toSortKey(a), toSortKey(b)))) {
      const entry = tryDecodeRow(row)
      if (!entry) unreadable += 1
      else if (matchesFilter(entry, filter)) {
        const isFull = entries.length === limit || length >= MAX_PAGE_LENGTH
        if (isFull) return { entries, unreadable, ...(last ? { next: JSON.stringify(last) } : {}) }
        entries.push(entry)
        length += row.text.length
      }
      last = toSortKey(row)
    }

    if (isLast) return { entries, unreadable }
  }
}

/** Reads the next rows from the narrowest index that covers the filter. */
async function readChunk(store: IDBObjectStore, filter: ListFilter, last: Position): Promise<Chunk> {
  const { endpoint, scope, kind, operationId, states, createdFromMs = -Infinity } = filter
  const isUnlisted = (row: Row): boolean => !last || isAfterKey(row, last)

  // Get these before any `await`. If the transaction ends early, `index()` throws an error that `hasEndedEarly` cannot
  // tell from a closed connection: https://w3c.github.io/IndexedDB/#dom-idbobjectstore-index
  const deliverable = store.index('deliverable')
  const order = store.index('order')

  if (scope !== undefined && kind !== undefined && typeof operationId === 'string')
    return {
      rows: (await readRows(store.index('family'), [scope, kind, operationId])).filter(isUnlisted),
      isLast: true,
    }

  const prefix = endpoint === undefined ? [] : [endpoint, scope].filter((part) => part !== undefined)
  const start = prefix.length === 2 ? [...prefix, createdFromMs] : prefix
  // Arrays sort after strings and numbers, so `[...prefix, []]` sorts just after every key with that prefix.
  const range = IDBKeyRange.bound(last ? [...last, []] : start, [...prefix, []])

  // If the filter has only open states, skip the final entries, of which there may be many.
  if (prefix.length === 2 && states?.every(isOpenState)) {
    // No index has just the `accepted` and `unknown` entries in creation order. They are usually rare, so read them all
    // and merge them in. That happens in each transaction, or an entry that changes its state between two is missed.
    const settling = states.filter((state) => state === 'accepted' || state === 'unknown')
    const others = (
      await Promise.all(settling.map((state) => readRows(store.index('open'), [...prefix, state], MAX_MERGED_ROWS)))
    ).flat()
    if (others.length < MAX_MERGED_ROWS) {
      const rows = await readRows(deliverable, range, CHUNK_ROWS)
      const end = rows[CHUNK_ROWS - 1]
      const between = others.filter((row) => isUnlisted(row) && !(end && isAfterKey(row, toSortKey(end))))
      return { rows: [...rows, ...between], isLast: !end }
    }
  }

  const rows = await readRows(order, range, CHUNK_ROWS)
  return { rows, isLast: rows.length < CHUNK_ROWS }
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
