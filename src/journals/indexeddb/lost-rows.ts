/**
 * Chromium stores a value of over about 64 KiB in a separate file, which a disk cleaner can delete. Every read that
 * includes that row then fails (https://github.com/w3c/IndexedDB/issues/423). These reads return it without its text
 * instead, so that a listing counts it as unreadable and goes on.
 */
import { promisifyRequest } from 'idb-keyval'
import type { Row } from './rows.ts'

const LOST_ROW = { text: '' } as Row

export async function readRow(store: IDBObjectStore, id: IDBValidKey): Promise<Row | undefined> {
  return await readUnlessLost<Row | undefined>(store.get(id), LOST_ROW)
}

/** Like `index.getAll`. */
export async function readRows(index: IDBIndex, query: IDBValidKey | IDBKeyRange, count?: number): Promise<Row[]> {
  const all = await readUnlessLost<Row[] | undefined>(index.getAll(query, count), undefined)
  if (all) return all

  const rows: Row[] = []
  const request = index.openKeyCursor(query)
  for (;;) {
    const cursor = await promisifyRequest(request)
    if (!cursor || rows.length === count) return rows

    // A listing sorts its rows, so take what is known of a lost one from its keys. Without a time, it sorts first.
    const [endpoint, key] = JSON.parse(cursor.primaryKey as string)
    const indexed = (index.keyPath as string[]).map((field, at) => [field, (cursor.key as unknown[])[at]])
    const known = { endpoint, key, namedAtMs: 0, ...Object.fromEntries(indexed) }
    rows.push({ ...known, ...(await readRow(index.objectStore, cursor.primaryKey)) })
    cursor.continue()
  }
}

function readUnlessLost<T>(request: IDBRequest, ifLost: T): Promise<T> {
  return new Promise((resolve, reject) => {
    request.onsuccess = () => resolve(request.result)
    request.onerror = (event) => {
      if (request.error?.name !== 'NotReadableError') return reject(request.error)

      // Otherwise the error would abort the transaction.
      event.preventDefault()
      resolve(ifLost)
    }
  })
}
