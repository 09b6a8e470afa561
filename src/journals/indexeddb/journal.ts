/**
 * The IndexedDB journal. It uses idb-keyval with a custom store function (connection.ts), because the default one has
 * no strict durability, has no indexes, and never replaces a dead connection.
 *
 * Reads by key use its `get` and `getMany`. Writes cannot use its `set` or `update`: each of those takes over the
 * transaction's `oncomplete`, whereas our writes check versions and share a transaction (write-queue.ts).
 */
import { get, getMany } from 'idb-keyval'
import { assertKnownOptions } from '../../core/util/option-readers.ts'
import { JournalUnavailableError } from '../../core/errors.ts'
import { initEntry } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import { listLookAlikes } from '../../core/model/operation/identifiers.ts'
import type { PageStore } from '../../core/journal/page.ts'
import type { JournalStore } from '../../core/journal/store.ts'
import { unloadGuards } from '../../core/journal/unload-guard.ts'
import { createUnloadBackup } from './unload-backup.ts'
import type { WriteRequest } from './write-queue.ts'
import { META_KEY, PRUNED_PREFIX, withFreezeSafeTimeout } from './connection.ts'
import type { Connection, Meta, PrunedRecord } from './connection.ts'
import {
  createJournalCore,
  DEFAULT_NAME,
  getAllByIndex,
  joinTransaction,
  prepareInsert,
  prepareReplace,
} from './journal-core.ts'
import { listUnhandled, withHandlerRecord } from './handler-records.ts'
import { getStorageReport, requestPersistence } from './owner-lock.ts'
import { countOpen, listPage } from './listing.ts'
import { decodeIndexedRow, listTouchedIds, toRowId } from './rows.ts'
import type { Row } from './rows.ts'

export { requestPersistence } from './owner-lock.ts'
export type { Persistence } from '../../core/journal/store.ts'

export interface IndexedDbOptions {
  /** The name of the database. @default `billonce:journal` */
  readonly name?: string | undefined
  /**
   * The timeout for opening the database, in milliseconds. Opening is tried twice, so a call can wait twice as long. A
   * transaction times out after four times this value.
   * @default 5,000
   */
  readonly openTimeoutMs?: number | undefined
}

/**
 * Creates a journal in IndexedDB, for browsers. The database is opened on first use, so this is safe to call during
 * server-side rendering.
 *
 * A write resolves when its transaction has committed with `strict` durability. Concurrent writes share a transaction.
 * If the browser has closed the connection, a call reopens it once. A call that takes too long rejects with fault
 * `timeout` or `blocked`.
 *
 * If the page unloads before usage, a count or a background write is stored, it waits in `localStorage` for the next page.
 *
 * With tens of thousands of entries, `findAlerts` and a `listEntries` of final states take seconds, so show your page
 * without waiting for them.
 *
 * @throws {JournalUnavailableError} from its methods; see {@link JournalStore}
 * @example
 * const billing = createBillingClient({ ...options, journal: indexedDbJournal({ name: 'my-shop' }) })
 */
export function indexedDbJournal(options: IndexedDbOptions = {}): JournalStore {
  assertKnownOptions(options, ['name', 'openTimeoutMs'], '')
  const backup = createUnloadBackup(options.name ?? DEFAULT_NAME, insertSaved)
  const { core, call, database, changes, openTimeoutMs } = createJournalCore(options, backup.restore)
  const closeCore = core.close.bind(core)

  const queueInsert: JournalStore['insert'] = (entry, seen) =>
    changes.write(withHandlerRecord(prepareInsert(entry, seen), entry))
  const queueReplace: JournalStore['replace'] = (entry) =>
    changes.write(withHandlerRecord(prepareReplace(entry), entry))
  // Firefox would show a prompt, so there the app chooses the moment.
  let mayAskToPersist = !globalThis.navigator?.userAgent?.includes('Firefox/')
  const insert: JournalStore['insert'] = (entry, seen) => {
    // Only the journal knows of a write that waits, so an eviction would lose it without an alert.
    if (mayAskToPersist && entry.state === 'pending') {
      mayAskToPersist = false
      void requestPersistence()
    }
    return call(() => queueInsert(entry, seen))
  }
  unloadGuards.set(insert, backup.guard)

  /** Adds what `openEntry` had no time to read before the page unloaded. */
  async function insertSaved(entry: JournalEntry): Promise<unknown> {
    // A counter's batch with more counts. The version check fails if the journal has them already.
    if (entry.version > 1) return await queueReplace(entry)

    const { endpoint, eventAtMs, kind, operationId, scope, subject, window } = entry

    // The journal may have the operation in another spelling, such as another Unicode form. The copy's key would differ.
    const subjects = listLookAlikes(subject ?? '')
    for (const spelling of listLookAlikes(operationId)) {
      const family = await getAllByIndex(database, 'family', [scope, kind, spelling])
      if (family.some((other) => other.endpoint === endpoint && subjects.includes(other.subject ?? ''))) return false
    }

    const mayPredateJournal =
      eventAtMs !== null && window.names === 'shared' && eventAtMs <= (await readKnowsSinceMs(database, kind))
    const saved = initEntry({ ...entry, mayPredateJournal }, entry.highestWallMs)

    // As in `decideOpening`, endpoints with explicit IDs are separate servers, and each gets the operation.
    const isSeparate = (other: JournalEntry): boolean =>
      other.endpoint !== entry.endpoint && other.endpointNamed && entry.endpointNamed
    let result = await queueInsert(saved, [])
    while (!result.inserted && result.found.every(isSeparate)) result = await queueInsert(saved, result.found)
    return result
  }

  // A spread would call the `owner` getter, which needs `crypto`.
  return Object.assign(core, {
    durable: true,
    insert,
    replace: (entry) => call(() => queueReplace(entry)),
    remove: (entries) => call(() => changes.write(prepareRemove(entries))),
    get: (endpoint, key) =>
      call(async () => {
        const row = await get<Row>(toRowId({ endpoint, key }), database.use)
        return row && decodeIndexedRow(row)
      }),
    getByKey: (key) => call(() => getAllByIndex(database, 'key', key)),
    listDeliverable: ({ endpoint, scope }, limit, after) =>
      call(() => listPage(database, { endpoint, scope, states: ['pending', 'sending'] }, limit, after)),
    list: (filter, limit, after) => call(() => listPage(database, filter, limit, after)),
    listUnhandled: (endpointScope, limit, after) => call(() => listUnhandled(database, endpointScope, limit, after)),
    countOpen: () => call(() => countOpen(database)),
    knowsSinceMs: (kind) => call(() => readKnowsSinceMs(database, kind)),
    storage: () => withFreezeSafeTimeout(getStorageReport(), openTimeoutMs),
    close: () => closeCore().then(backup.close),
  } satisfies Omit<JournalStore, Exclude<keyof PageStore, 'insert' | 'replace' | 'close'>>)
}

async function readKnowsSinceMs(database: Connection, kind: string): Promise<number> {
  const records = await getMany([META_KEY, PRUNED_PREFIX + kind], database.use)
  const [meta, pruned] = records as [Meta | undefined, PrunedRecord | undefined]
  if (!meta)
    throw new JournalUnavailableError('The journal has no creation time. It was left unchanged.', {
      fault: 'damaged',
    })
  return Math.max(meta.bornAtMs, pruned?.latestMs ?? 0)
}

function prepareRemove(entries: readonly JournalEntry[]): WriteRequest<boolean> {
  const removals = entries.map((entry) => ({ id: toRowId(entry), version: entry.version }))
  const latest = new Map<string, number>()
  for (const { kind, namedAtMs } of entries) latest.set(kind, Math.max(latest.get(kind) ?? 0, namedAtMs))

  return {
    touches: [...entries.flatMap(listTouchedIds), ...Array.from(latest.keys(), (kind) => PRUNED_PREFIX + kind)],
    lease: null,
    async decide(store, isRetry) {
      const ids = removals.map(({ id }) => id)
      const stored = await getMany<Row | undefined>(ids, joinTransaction(store))

      // Either the first transaction committed, or another tab has removed the same entries. Both count as success.
      if (isRetry && stored.every((row) => row === undefined)) return [true, null]

      const isUnchanged = (row: Row | undefined, index: number): boolean =>
        row !== undefined && decodeIndexedRow(row).version === removals[index]?.version
      if (!stored.every(isUnchanged)) return [false, null]

      // Advance the `knowsSinceMs` cutoff before deleting, so that nothing is deleted if a `put` throws. A cutoff that
      // has advanced without the deletion is safe: the journal only claims a shorter history than it has.
      for (const [kind, latestMs] of latest) {
        const before = await get<PrunedRecord>(PRUNED_PREFIX + kind, joinTransaction(store))
        const record: PrunedRecord = { latestMs: Math.max(before?.latestMs ?? 0, latestMs) }
        store.put(record, PRUNED_PREFIX + kind)
      }

      for (const id of ids) store.delete(id)
      return [true, null]
    },
  }
}
