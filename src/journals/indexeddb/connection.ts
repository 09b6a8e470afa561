/**
 * Manages the IndexedDB connection: opens it with a timeout, closes it when another tab upgrades or deletes the
 * database, and reopens it after the browser has closed it.
 */
import { JournalUnavailableError } from '../../core/errors.ts'
import type { JournalFault } from '../../core/errors.ts'

/**
 * The schema version is the IndexedDB version modulo {@link VERSION_STEP}, so 1 and 1001 both mean schema 1. Another
 * script may have created an empty database with our name. Adding our object store to it needs a higher IndexedDB
 * version, so we upgrade it from 1 to 1001. Entries have their own format version (codec.ts).
 */
const SCHEMA_VERSION = 1
const VERSION_STEP = 1000
/** A transaction may take this many times as long as opening the database. */
const TRANSACTION_TIMEOUT_FACTOR = 4
/** A transaction that {@link hasEndedEarly} is repeated for about five seconds. */
const MAX_EARLY_ENDS = 50
const EARLY_END_PAUSE_MS = 100
const ENDED_EARLY = 'TransactionInactiveError'
/** How long a page that is back from the cache waits for the result of a write that was committing when it left. */
const LATE_RESULT_MS = 1000
// A single object store, because adding one needs an upgrade, for which every open tab must close its connection.
const STORE = 'entries'
/** Key of the record that holds the journal's creation time. */
export const META_KEY = 'meta'
export interface Meta {
  readonly bornAtMs: number
}
/**
 * The record with the key `PRUNED_PREFIX + kind` holds the creation time (`namedAtMs`) of the newest pruned entry of
 * that kind.
 */
export const PRUNED_PREFIX = 'forgotten:'
/** The record stored under `PRUNED_PREFIX + kind`. It has none of the indexed fields, so it is in no index. */
export interface PrunedRecord {
  readonly latestMs: number
}

export type IndexName = 'family' | 'key' | 'order' | 'deliverable' | 'open'
const ORDER = ['endpoint', 'scope', 'namedAtMs', 'key']
/** Key paths by index name. IndexedDB leaves a row out of an index if it lacks one of the fields. */
const INDEXES: Readonly<Record<IndexName, string | readonly string[]>> = {
  family: ['scope', 'kind', 'operationId'],
  key: 'key',
  order: ORDER,
  deliverable: [...ORDER, 'deliverable'],
  open: ['endpoint', 'scope', 'open'],
}

type TransactionArgs<T> = readonly [mode: IDBTransactionMode, callback: (store: IDBObjectStore) => T | PromiseLike<T>]

export interface Connection {
  /** Runs a transaction, like `UseStore` of idb-keyval. Retries once if the connection was dead. */
  readonly use: <T>(...work: TransactionArgs<T>) => Promise<T>
  readonly open: () => Promise<unknown>
  readonly close: () => Promise<void>
}

export function createConnection(name: string, openTimeoutMs: number): Connection {
  let opened: Promise<IDBDatabase> | undefined
  /** The unfinished transactions, each with a function that ends the wait for it. */
  const running = new Map<IDBTransaction, (error: Error) => void>()
  let lastRequest: IDBOpenDBRequest | undefined
  /** Set in `pagehide`. It resolves when the page returns from the back/forward cache. */
  let pageIsBack: Promise<unknown> | undefined

  /**
   * WebKit and Firefox keep the transactions of a page in the back/forward cache open, and they block every write of
   * the next page. So abort them, and repeat them if the page returns. Timers do not run in that cache.
   *
   * Chromium does not block, and an abort would discard what it still commits, such as a receipt. On iOS, Chrome is
   * WebKit, and calls itself `CriOS`.
   */
  function onPageHide({ persisted }: PageTransitionEvent): void {
    if (!persisted || navigator.userAgent.includes('Chrome')) return
    pageIsBack = new Promise((resolve) => setTimeout(resolve))

    // Firefox never delivers the events that a page misses in that cache, so do not wait for them.
    for (const [transaction, interrupt] of running) {
      if (abort(transaction) || transaction.mode === 'readonly') {
        interrupt(new DOMException('', ENDED_EARLY))
        continue
      }

      // This write is already committing. If it were repeated after other pages have changed its entry, it would seem
      // to have failed, and a meter would count again. So report it as uncertain, unless its result still arrives.
      const error = new JournalUnavailableError('The page was left during a write. Call again.', {
        fault: 'unavailable',
      })
      void pageIsBack.then(() => setTimeout(() => interrupt(error), LATE_RESULT_MS))
    }
    running.clear()

    // On a first visit, the creation of the database blocks too. Even once it has ended, it does so until `close`.
    const creation = lastRequest?.transaction
    if (creation) abort(creation)
    creation?.db.close()
  }

  function open(): Promise<IDBDatabase> {
    if (!opened) {
      globalThis.addEventListener?.('pagehide', onPageHide)
      const tryToOpen = (): Promise<IDBDatabase> =>
        connect(
          name,
          openTimeoutMs,
          (request) => (lastRequest = request),
          () => void release(attempt),
        )
      const attempt: Promise<IDBDatabase> = tryToOpen().catch((error: unknown) => {
        // `onPageHide` may have ended the request.
        if (pageIsBack) return pageIsBack.then(tryToOpen)

        // In all browser engines, an open request sometimes never fires an event, and a second request helps. Do not
        // retry a blocked request: the second would queue behind the first.
        if (error instanceof JournalUnavailableError && error.fault === 'timeout') return tryToOpen()
        throw error
      })
      opened = attempt
      attempt.catch(() => void release(attempt))
    }
    return opened
  }

  /** Closes a connection, so that the next call opens a new one. Running transactions still finish. */
  async function release(connection: Promise<IDBDatabase>): Promise<void> {
    if (opened === connection) opened = undefined
    await connection.then((database) => database.close()).catch(() => {})
  }

  async function transact<T>([mode, callback]: TransactionArgs<T>, earlyEnds = 0): Promise<T> {
    if (pageIsBack) await pageIsBack

    const connection = open()
    const database = await connection
    try {
      const transaction = database.transaction(STORE, mode, { durability: 'strict' })
      for (const type of ['complete', 'abort']) transaction.addEventListener(type, () => running.delete(transaction))

      const work = new Promise<T>((resolve, reject) => {
        running.set(transaction, reject)
        Promise.resolve(callback(transaction.objectStore(STORE))).then(resolve, reject)
      })
      return await withFreezeSafeTimeout(work, TRANSACTION_TIMEOUT_FACTOR * openTimeoutMs, () => {
        abort(transaction)
        return 'timeout'
      })
    } catch (error) {
      if (hasEndedEarly(error) && earlyEnds < MAX_EARLY_ENDS) {
        await new Promise((resolve) => setTimeout(resolve, EARLY_END_PAUSE_MS))
        return await transact([mode, callback], earlyEnds + 1)
      }

      void release(connection)
      throw error
    }
  }

  return {
    open,
    async use<T>(...work: TransactionArgs<T>): Promise<T> {
      try {
        return await transact(work)
      } catch (error) {
        const fault = toUnavailableError(error)
        const mayBeClosedByBrowser = error !== fault && fault.fault === 'unavailable'
        if (!mayBeClosedByBrowser) throw fault

        // A retry is safe even if the first transaction committed, because a write only applies if the entry still has
        // the expected version.
        return transact(work).catch((again: unknown) => {
          throw toUnavailableError(again)
        })
      }
    },
    async close(): Promise<void> {
      globalThis.removeEventListener?.('pagehide', onPageHide)
      if (opened) await release(opened)
    },
  }
}

/**
 * Whether the transaction has ended before its work was done, as in `pagehide`. That also happens in Firefox while
 * `window.open()` runs: it fires IndexedDB's events, but resolves their promises too late for a further request.
 */
export function hasEndedEarly(error: unknown): boolean {
  return error instanceof Error && error.name === ENDED_EARLY
}

/** @returns `false` if the transaction is already committing, or has finished */
function abort(transaction: IDBTransaction): boolean {
  try {
    transaction.abort()
    return true
  } catch {
    return false
  }
}

function connect(
  name: string,
  timeoutMs: number,
  onRequest: (request: IDBOpenDBRequest) => void,
  onGone: () => void,
): Promise<IDBDatabase> {
  let isBlocked = false
  let isLate = false
  const opening = new Promise<IDBDatabase>((resolve, reject) => {
    /** Without a version, opens the database at its current version or creates it. */
    const open = (version?: number): void => {
      // Throws if there is no indexedDB or a policy forbids it.
      const request = indexedDB.open(name, version)
      onRequest(request)

      let abortReason: DOMException | null = null
      request.onupgradeneeded = () => {
        const { transaction } = request
        // The request only reports an AbortError. The real cause, such as a full disk, is on the transaction.
        transaction?.addEventListener('abort', () => {
          abortReason = transaction.error
        })

        const store = request.result.createObjectStore(STORE)
        for (const [index, keyPath] of Object.entries(INDEXES)) store.createIndex(index, keyPath)
        store.put({ bornAtMs: Date.now() } satisfies Meta, META_KEY)
      }

      request.onblocked = () => {
        isBlocked = true
      }
      request.onerror = () => reject(toUnavailableError(abortReason ?? request.error))

      request.onsuccess = () => {
        const database = request.result
        const { objectStoreNames: stores, version: found } = database

        // The caller has timed out. Close the unused connection, or it would block another tab's upgrade forever.
        if (isLate) return database.close()

        // Another tab wants to upgrade or delete the database. It waits until all connections are closed.
        database.onversionchange = onGone
        database.onclose = onGone

        const hasOurSchema = stores.contains(STORE) && found % VERSION_STEP === SCHEMA_VERSION
        if (hasOurSchema) return resolve(database)

        database.close()
        if (stores.length > 0) return reject(unavailableError(stores.contains(STORE) ? 'newer-format' : 'foreign'))

        // The database is empty, and only an upgrade can add our object store.
        const nextStep = found - (found % VERSION_STEP) + VERSION_STEP
        open(nextStep + SCHEMA_VERSION)
      }
    }
    open()
  }).catch((error: unknown) => {
    throw toUnavailableError(error)
  })

  return withFreezeSafeTimeout(opening, timeoutMs, () => {
    isLate = true
    return isBlocked ? 'blocked' : 'timeout'
  })
}

/**
 * Rejects after `ms`, using two timers of half that time. When the browser resumes a frozen page, a single timer could
 * fire just before the result that is already waiting. The second timer gives that result time to arrive.
 */
export function withFreezeSafeTimeout<T>(
  work: Promise<T>,
  ms: number,
  late: () => Fault = () => 'timeout',
): Promise<T> {
  return new Promise((resolve, reject) => {
    let timer = setTimeout(() => {
      timer = setTimeout(() => reject(unavailableError(late())), ms / 2)
    }, ms / 2)
    void work.then(resolve, reject).finally(() => clearTimeout(timer))
  })
}

type Fault = Exclude<JournalFault, 'closed'>
const MESSAGES: Readonly<Record<Fault, string>> = {
  unavailable:
    'IndexedDB is missing or blocked, as in private mode or on a server. Allow this site to store data, or choose another journal.',
  timeout: 'IndexedDB timed out. Call again, or restart the browser.',
  blocked: 'Another tab uses another version of the database. Reload the other tabs, then call again.',
  full: 'The browser has no space left for this site. Free some, but keep the data of this site, then call again.',
  damaged: 'The browser has lost the file of an entry. Look the write up on the server.',
  foreign: 'The database is not a journal. It was left unchanged. Choose another `name`.',
  'newer-format': 'A newer billonce made this database. It was left unchanged. Reload the page.',
}

function unavailableError(fault: Fault, cause?: unknown): JournalUnavailableError {
  return new JournalUnavailableError(MESSAGES[fault], { fault, cause })
}

/** @param error the browser's error, or `null` if a transaction was aborted without one */
export function toUnavailableError(error: unknown): JournalUnavailableError {
  if (error instanceof JournalUnavailableError) return error
  return unavailableError(FAULT_BY_ERROR_NAME[error instanceof Error ? error.name : ''] ?? 'unavailable', error)
}

const FAULT_BY_ERROR_NAME: Readonly<Record<string, Fault>> = {
  QuotaExceededError: 'full',
  // See lost-rows.ts.
  NotReadableError: 'damaged',
  VersionError: 'newer-format',
  // The database has a store with our name but without our indexes.
  NotFoundError: 'foreign',
}
