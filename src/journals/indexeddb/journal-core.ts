/** The part of the IndexedDB journal that a checkout page loads. */
import { get, promisifyRequest } from 'idb-keyval'
import type { UseStore } from 'idb-keyval'
import { JournalUnavailableError } from '../../core/errors.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { isSameOperation } from '../../core/model/operation/key.ts'
import type { PageStore } from '../../core/journal/page.ts'
import { isUnchangedSinceRead } from '../../core/journal/store.ts'
import type { InsertResult, Seen } from '../../core/journal/store.ts'
import { WriteQueue } from './write-queue.ts'
import type { WriteRequest } from './write-queue.ts'
import { createConnection, withFreezeSafeTimeout } from './connection.ts'
import type { Connection, IndexName } from './connection.ts'
import { getRealmOwner, isOwnerGone } from './owner-lock.ts'
import { decodeIndexedRow, listTouchedIds, toIndexedRow, toRowId } from './rows.ts'
import type { Row } from './rows.ts'

export const DEFAULT_NAME = 'billonce:journal'

interface JournalCore {
  readonly core: PageStore
  readonly call: <T>(work: () => Promise<T>) => Promise<T>
  readonly database: Connection
  readonly changes: WriteQueue
  readonly openTimeoutMs: number
}

/**
 * Creates the methods that a checkout page needs, and the parts from which `indexedDbJournal` builds the others.
 *
 * @param beforeCall a call waits for its promise, if it returns one
 */
export function createJournalCore(
  options: { readonly name?: string | undefined; readonly openTimeoutMs?: number | undefined },
  beforeCall?: () => Promise<unknown> | undefined,
): JournalCore {
  const openTimeoutMs = options.openTimeoutMs ?? 5_000
  const database = createConnection(options.name ?? DEFAULT_NAME, openTimeoutMs)
  const changes = new WriteQueue(database, openTimeoutMs)
  const calls = new Set<Promise<unknown>>()
  let closing: Promise<void> | undefined

  /** Tracks a call so that `close` can wait for it. Rejects once the journal is closing. */
  async function call<T>(work: () => Promise<T>): Promise<T> {
    if (closing) throw new JournalUnavailableError('The journal is closed; create a new one.', { fault: 'closed' })

    const result = beforeCall?.()?.then(work) ?? work()
    calls.add(result)
    try {
      return await result
    } finally {
      calls.delete(result)
    }
  }

  const core: PageStore = {
    get owner() {
      return getRealmOwner()
    },
    insert: (entry, seen) => call(() => changes.write(prepareInsert(entry, seen))),
    replace: (entry) => call(() => changes.write(prepareReplace(entry))),
    history: (identity) =>
      call(() => getAllByIndex(database, 'family', [identity.scope, identity.kind, identity.operationId])),
    isGone: (owner) => call(() => withFreezeSafeTimeout(isOwnerGone(owner), openTimeoutMs).catch(() => false)),
    close() {
      closing ??= Promise.allSettled(calls).then(() => {
        changes.release()
        return database.close()
      })
      return closing
    },
  }
  return { core, call, database, changes, openTimeoutMs }
}

export async function getAllByIndex(database: Connection, index: IndexName, key: IDBValidKey): Promise<JournalEntry[]> {
  const rows: Row[] = await database.use('readonly', (store) => promisifyRequest(store.index(index).getAll(key)))
  return rows.map(decodeIndexedRow)
}

/** Makes idb-keyval read inside a running transaction, so that no other tab can write between our read and write. */
export function joinTransaction(store: IDBObjectStore): UseStore {
  return async (_mode, callback) => await callback(store)
}

// The caller may mutate an entry while its write is queued, so these functions copy what they need up front.

export function prepareInsert(entry: JournalEntry, seen: readonly Seen[]): WriteRequest<InsertResult> {
  const row = toIndexedRow(entry)
  const name = { ...entry }
  const { claim: lease } = entry

  return {
    touches: listTouchedIds(row),
    lease,
    async decide(store, isRetry) {
      const [family, ownRow]: [Row[], Row | undefined] = await Promise.all([
        promisifyRequest(store.index('family').getAll([row.scope, row.kind, row.operationId])),
        get(toRowId(row), joinTransaction(store)),
      ])

      // If the stored row is exactly ours, the first transaction committed although it reported a failure.
      if (isRetry && ownRow?.text === row.text) return [{ inserted: true }, lease]

      // Another tab may have added or changed a revision since the caller checked that a new one is safe to send.
      const rows = family.filter((other) => toRowId(other) !== toRowId(row))
      const found = rows.map(decodeIndexedRow).filter((other) => isSameOperation(other, name))

      // Never overwrite an entry with the same endpoint and key, even if it is listed in `seen`.
      const existing = ownRow && decodeIndexedRow(ownRow)
      if (existing) found.push(existing)
      if (existing || !isUnchangedSinceRead(found, seen)) return [{ inserted: false, found }, existing?.claim ?? null]

      store.put(row, toRowId(row))
      return [{ inserted: true }, lease]
    },
  }
}

export function prepareReplace(entry: JournalEntry): WriteRequest<boolean> {
  const row = toIndexedRow(entry)
  const { version, claim: lease } = entry

  return {
    touches: listTouchedIds(row),
    lease,
    async decide(store, isRetry) {
      const stored = await get<Row>(toRowId(row), joinTransaction(store))
      if (!stored) return [false, null]

      // If the stored row is exactly ours, the first transaction committed although it reported a failure.
      if (isRetry && stored.text === row.text) return [true, lease]

      const existing = decodeIndexedRow(stored)
      const hasChangedSinceRead = existing.version !== version - 1
      if (hasChangedSinceRead) return [false, existing.claim]

      store.put(row, toRowId(row))
      return [true, lease]
    },
  }
}
