/**
 * The journal of a browser: one IndexedDB database, driven through idb-keyval with a store function of ours, since its own
 * sets no durability, has no index and never lets go of a dead connection. How the database is reached is in
 * connection.ts, how changes share a transaction in changes.ts, who works on an entry in owner.ts.
 */
import { promisifyRequest } from 'idb-keyval'
import { JournalUnavailableError } from '../../errors.ts'
import type { JournalEntry } from '../../model/entry.ts'
import { sameName } from '../../model/key.ts'
import { isAsSeen } from '../store.ts'
import type { InsertResult, JournalStore, Seen } from '../store.ts'
import { Changes } from './changes.ts'
import type { Change } from './changes.ts'
import { bounded, connection, FORGOTTEN, META } from './connection.ts'
import type { Connection, Forgotten, IndexName, Meta } from './connection.ts'
import { isOwnerGone, ownerOfRealm, storageReport } from './owner.ts'
import { countOpen, pageOf } from './pages.ts'
import { entryOf, idOf, rowOf, touchesOf } from './rows.ts'
import type { Row } from './rows.ts'

export { requestPersistence } from './owner.ts'
export type { Persistence } from '../store.ts'

export interface IndexedDbOptions {
  /** Name of the database; default `billonce:journal`. */
  readonly name?: string | undefined
  /**
   * How long one try to open the database may take; default 5,000. There are two tries, so a call waits up to twice as long
   * before it throws; a transaction that says nothing is given up after four times as long.
   */
  readonly openTimeoutMs?: number | undefined
}

/**
 * Keeps the journal in IndexedDB, for browsers. It touches nothing before the first call, so it can be made while a page
 * is rendered on a server.
 *
 * A change resolves when its transaction, of durability `strict`, is complete. Changes that come together share one. If
 * the browser has closed the database, it is opened again, once. Each wait has an end: then the call rejects with
 * JournalUnavailableError and the fault `timeout` or `blocked`.
 *
 * @throws {JournalUnavailableError} from its methods; see {@link JournalStore}
 * @example
 * const billing = createBillingClient({ ...options, journal: indexedDbJournal({ name: 'my-shop' }) })
 */
export function indexedDbJournal(options: IndexedDbOptions = {}): JournalStore {
  const openTimeoutMs = options.openTimeoutMs ?? 5_000
  const database = connection(options.name ?? 'billonce:journal', openTimeoutMs)
  const changes = new Changes(database, openTimeoutMs)
  const calls = new Set<Promise<unknown>>()
  let closing: Promise<void> | undefined

  /** Runs a public method. `close` waits for it, and none begins after that. */
  async function call<T>(work: () => Promise<T>): Promise<T> {
    if (closing) throw new JournalUnavailableError('The journal was closed; make a new one.', { fault: 'closed' })
    const result = work()
    calls.add(result)
    try {
      return await result
    } finally {
      calls.delete(result)
    }
  }

  return {
    durable: true,
    get owner() {
      return ownerOfRealm()
    },
    insert: (entry, seen) => call(() => changes.make(insertion(entry, seen))),
    replace: (entry) => call(() => changes.make(replacement(entry))),
    remove: (entries) => call(() => changes.make(removal(entries))),
    get: (endpoint, key) =>
      call(async () => {
        const row: Row | undefined = await database.use('readonly', (store) =>
          promisifyRequest(store.get(idOf({ endpoint, key }))),
        )
        return row && entryOf(row)
      }),
    getByKey: (key) => call(() => allOf(database, 'key', key)),
    history: (name) => call(() => allOf(database, 'family', [name.scope, name.kind, name.operationId])),
    listDeliverable: ({ endpoint, scope }, limit, after) =>
      call(() => pageOf(database, { endpoint, scope, states: ['pending', 'sending'] }, limit, after)),
    list: (filter, limit, after) => call(() => pageOf(database, filter, limit, after)),
    countOpen: () => call(() => countOpen(database)),
    knowsSinceMs: (kind) => call(() => knowsSinceMs(database, kind)),
    storage: () => bounded(storageReport(), openTimeoutMs),
    isGone: (owner) => call(() => bounded(isOwnerGone(owner), openTimeoutMs).catch(() => false)),
    close() {
      closing ??= Promise.allSettled(calls).then(() => {
        changes.release()
        return database.close()
      })
      return closing
    },
  }
}

async function allOf(database: Connection, index: IndexName, key: IDBValidKey): Promise<JournalEntry[]> {
  const rows: Row[] = await database.use('readonly', (store) => promisifyRequest(store.index(index).getAll(key)))
  return rows.map(entryOf)
}

async function knowsSinceMs(database: Connection, kind: string): Promise<number> {
  const [meta, forgotten]: [Meta | undefined, Forgotten | undefined] = await database.use('readonly', (store) =>
    Promise.all([promisifyRequest(store.get(META)), promisifyRequest(store.get(FORGOTTEN + kind))]),
  )
  if (!meta)
    throw new JournalUnavailableError('The journal has no birth date. It was left unchanged.', {
      fault: 'damaged',
    })
  return Math.max(meta.bornAtMs, forgotten?.latestMs ?? 0)
}

// The caller may change its entry while a change waits, so each of these takes what it needs of it at once.

function insertion(entry: JournalEntry, seen: readonly Seen[]): Change<InsertResult> {
  const row = rowOf(entry)
  const name = { ...entry }
  const { claim } = entry
  return {
    touches: touchesOf(row),
    claim,
    async decide(store, isRetry) {
      const [family, own]: [Row[], Row | undefined] = await Promise.all([
        promisifyRequest(store.index('family').getAll([row.scope, row.kind, row.operationId])),
        promisifyRequest(store.get(idOf(row))),
      ])
      // The first try was committed and its answer lost: nobody else writes the very same text.
      if (isRetry && own?.text === row.text) return [{ inserted: true }, claim]
      const rows = family.filter((other) => idOf(other) !== idOf(row))
      const found = rows.map(entryOf).filter((other) => sameName(other, name))
      // An entry under the same endpoint and key is never overwritten, whatever was seen.
      const there = own && entryOf(own)
      if (there) found.push(there)
      if (there || !isAsSeen(found, seen)) return [{ inserted: false, found }, there?.claim ?? null]
      store.put(row, idOf(row))
      return [{ inserted: true }, claim]
    },
  }
}

function replacement(entry: JournalEntry): Change<boolean> {
  const row = rowOf(entry)
  const { version, claim } = entry
  return {
    touches: touchesOf(row),
    claim,
    async decide(store, isRetry) {
      const stored: Row | undefined = await promisifyRequest(store.get(idOf(row)))
      if (!stored) return [false, null]
      if (isRetry && stored.text === row.text) return [true, claim]
      const there = entryOf(stored)
      if (there.version !== version - 1) return [false, there.claim]
      store.put(row, idOf(row))
      return [true, claim]
    },
  }
}

function removal(entries: readonly JournalEntry[]): Change<boolean> {
  const gone = entries.map((entry) => ({ id: idOf(entry), version: entry.version }))
  const latest = new Map<string, number>()
  for (const { kind, namedAtMs } of entries) latest.set(kind, Math.max(latest.get(kind) ?? 0, namedAtMs))
  return {
    touches: [...entries.flatMap(touchesOf), ...Array.from(latest.keys(), (kind) => FORGOTTEN + kind)],
    claim: null,
    async decide(store, isRetry) {
      const stored: (Row | undefined)[] = await Promise.all(gone.map(({ id }) => promisifyRequest(store.get(id))))
      // The first try was committed and its answer lost; or another removed the same, and that is as good.
      if (isRetry && stored.every((row) => row === undefined)) return [true, null]
      const isThere = (row: Row | undefined, index: number): boolean =>
        row !== undefined && entryOf(row).version === gone[index]?.version
      if (!stored.every(isThere)) return [false, null]
      // Before the first is deleted: to remember too much is harmless, should one of these be refused.
      for (const [kind, latestMs] of latest) {
        const before: Forgotten | undefined = await promisifyRequest(store.get(FORGOTTEN + kind))
        const record: Forgotten = { latestMs: Math.max(before?.latestMs ?? 0, latestMs) }
        store.put(record, FORGOTTEN + kind)
      }
      for (const { id } of gone) store.delete(id)
      return [true, null]
    },
  }
}
