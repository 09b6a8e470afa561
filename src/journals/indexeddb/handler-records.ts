/**
 * Finds the entries that `onSettled` has to handle, without reading the old ones. An index would need a new version of
 * the database. So an entry has a small record beside it from when it gets its handler state until that is done.
 */
import { promisifyRequest } from 'idb-keyval'
import { isOpen } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { getHandlerState, isUnhandled } from '../../core/model/entry/handler-state.ts'
import type { Cursor, InsertResult, ListFilter, Page } from '../../core/journal/store.ts'
import type { Connection } from './connection.ts'
import { readRow } from './lost-rows.ts'
import { toRowId, tryDecodeRow } from './rows.ts'
import type { Row } from './rows.ts'
import type { WriteRequest } from './write-queue.ts'

/**
 * The records' keys are arrays, and all other keys are strings. Their values have no field, so they are in no index.
 * `duty` is the stored word for a handler state.
 */
type HandlerRecordKey = [prefix: 'duty', endpoint: string, scope: string, key: string]

/** Extends the write of an entry, so that it also keeps the entry's record, and the Web Lock for its handler's lease. */
export function withHandlerRecord<T extends InsertResult | boolean>(
  request: WriteRequest<T>,
  entry: JournalEntry,
): WriteRequest<T> {
  const handlerState = getHandlerState(entry)
  if (!handlerState) return request

  const id: HandlerRecordKey = ['duty', entry.endpoint, entry.scope, entry.key]
  const rowId = toRowId(entry)
  const needsRecord = isOpen(entry) || isUnhandled(entry)
  const lease = request.lease ?? handlerState.lease ?? null

  return {
    touches: request.touches,
    lease,
    async decide(store, isRetry) {
      const [result, storedLease] = await request.decide(store, isRetry)
      const isWritten = typeof result === 'object' ? result.inserted : result
      if (isWritten) {
        if (needsRecord) store.put(0, id)
        else store.delete(id)
        return [result, lease]
      }

      // Our write lost. Keep the Web Lock if our handler is still running, or another tab would run it a second time.
      const stored: Row | undefined = await promisifyRequest(store.get(rowId))
      return [result, storedLease ?? getHandlerState(stored && tryDecodeRow(stored))?.lease ?? null]
    },
  }
}

/** Reads only the keys of the open entries that have a handler state, and decodes none of them. */
export async function listUnhandled(
  database: Connection,
  { endpoint, scope }: Pick<ListFilter, 'endpoint' | 'scope'>,
  limit: number,
  after: Cursor | undefined,
): Promise<Page> {
  const prefix = endpoint === undefined ? [] : [endpoint, scope].filter((part) => part !== undefined)
  // Arrays sort after strings, so `[...prefix, []]` sorts just after every key with that prefix.
  const range = IDBKeyRange.bound(after ? JSON.parse(after) : ['duty', ...prefix], ['duty', ...prefix, []], true)
  const recordKeys = (await database.use('readonly', (store) =>
    promisifyRequest(store.getAllKeys(range)),
  )) as HandlerRecordKey[]
  if (recordKeys.length === 0) return { entries: [], unreadable: 0 }

  const open = new Set(
    await database.use('readonly', (store) =>
      promisifyRequest(store.index('open').getAllKeys(IDBKeyRange.bound(prefix, [...prefix, []]))),
    ),
  )
  const toId = ([, itsEndpoint, , key]: HandlerRecordKey): string => toRowId({ endpoint: itsEndpoint, key })
  const isInScope = ([, , itsScope]: HandlerRecordKey): boolean => itsScope === (scope ?? itsScope)
  const settled = recordKeys.filter((id) => !open.has(toId(id)) && isInScope(id))

  // An old record may have outlasted the pruning of its row.
  const ids = settled.slice(0, limit).map(toId)
  const rows = await database.use('readonly', (store) => Promise.all(ids.map((id) => readRow(store, id))))
  const decoded = rows.filter((row) => row !== undefined).map(tryDecodeRow)
  const entries = decoded.filter((entry) => entry !== undefined)
  const page = { entries, unreadable: decoded.length - entries.length }
  return settled.length > limit ? { ...page, next: JSON.stringify(settled[limit - 1]) } : page
}
