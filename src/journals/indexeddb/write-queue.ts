/** Queues writes to IndexedDB. Concurrent writes share a transaction unless they touch the same rows. */
import { JournalUnavailableError } from '../../core/errors.ts'
import type { Lease } from '../../core/model/entry/entry.ts'
import { hasEndedEarly, toUnavailableError, withFreezeSafeTimeout } from './connection.ts'
import type { Connection } from './connection.ts'
import { createOwnerLock, getRealmOwner } from './owner-lock.ts'

export interface WriteRequest<T> {
  /** IDs of the rows that the write reads or changes, starting with its own entry. */
  readonly touches: readonly string[]
  /** The lease that the entry will have after the write. */
  readonly lease: Lease | null
  /**
   * Reads the stored rows and writes if the versions match. It need not await its writes, because a failed write aborts
   * the transaction.
   *
   * @returns the result, and the entry's lease afterwards
   */
  readonly decide: (store: IDBObjectStore, isRetry: boolean) => Promise<readonly [T, claim: Lease | null]>
}

interface QueuedWrite {
  readonly touches: readonly string[]
  /**
   * Runs the write. Returns a function that settles the caller's promise; call that function once the transaction has
   * committed. Rejects only if the transaction has to be repeated.
   */
  readonly run: (store: IDBObjectStore, isRetry: boolean) => Promise<() => void>
  readonly reject: (error: unknown) => void
}

export class WriteQueue {
  readonly #database: Connection
  readonly #timeoutMs: number
  readonly #lock = createOwnerLock()
  #queue: QueuedWrite[] = []
  #isFlushing = false
  /** How many of the next writes get their own transaction, to find the one that made their batch fail. */
  #unbatchedCount = 0

  constructor(database: Connection, timeoutMs: number) {
    this.#database = database
    this.#timeoutMs = timeoutMs
  }

  /** Resolves when the write is durable. */
  async write<T>({ touches, lease, decide }: WriteRequest<T>): Promise<T> {
    const [id = ''] = touches
    if (isOwnLease(lease)) {
      // Open the database first: if that fails, no lease is stored and no lock is needed.
      await this.#database.open()
      await withFreezeSafeTimeout(this.#lock.hold(id), this.#timeoutMs).catch(() => {})
    }

    return new Promise<T>((resolve, reject) => {
      this.#queue.push({
        touches,
        run: async (store, isRetry) => {
          try {
            const [result, storedLease] = await decide(store, isRetry)
            return () => {
              if (!isOwnLease(storedLease)) this.#lock.dropLease(id)
              resolve(result)
            }
          } catch (error) {
            if (hasEndedEarly(error)) throw error
            return () => reject(toUnavailableError(error))
          }
        },
        reject,
      })
      if (!this.#isFlushing) void this.#flush()
    })
  }

  /** Releases this journal's Web Lock. */
  release(): void {
    this.#lock.release()
  }

  /** Never rejects: errors go to the callers of the queued writes. */
  async #flush(): Promise<void> {
    this.#isFlushing = true
    while (this.#queue.length > 0) {
      let batch: QueuedWrite[] | undefined
      try {
        const settlers = await this.#database.use('readwrite', async (store) => {
          const isRetry = batch !== undefined
          // Take the batch only now, to include writes that were queued while the database was opening.
          batch ??= this.#takeBatch()
          const settlers = Promise.all(batch.map((write) => write.run(store, isRetry)))

          // A successful request can still be rolled back, so wait for the transaction to complete.
          await Promise.all([settlers, waitForCommit(store.transaction)])
          return settlers
        })
        for (const settle of settlers) settle()
      } catch (error) {
        const mayBeOneWrite = error instanceof JournalUnavailableError && ['full', 'damaged'].includes(error.fault)
        if (mayBeOneWrite && batch && batch.length > 1) {
          // Retry them one by one, so that a write that is too large, or whose row is lost, does not fail the others.
          this.#queue = [...batch, ...this.#queue]
          this.#unbatchedCount = batch.length
        } else {
          // Without a batch, the database could not be opened, which fails every queued write.
          for (const write of batch ?? this.#queue.splice(0)) write.reject(error)
        }
      }
    }
    this.#isFlushing = false
  }

  /**
   * Dequeues a batch of writes that touch different rows. They run concurrently, so none may depend on another's
   * result. The writes that stay in the queue keep their order.
   */
  #takeBatch(): QueuedWrite[] {
    if (this.#unbatchedCount > 0) {
      this.#unbatchedCount -= 1
      return this.#queue.splice(0, 1)
    }

    const touched = new Set<string>()
    const batch: QueuedWrite[] = []
    const rest: QueuedWrite[] = []
    for (const write of this.#queue) {
      const isFree = !write.touches.some((name) => touched.has(name))
      for (const name of write.touches) touched.add(name)
      if (isFree) batch.push(write)
      else rest.push(write)
    }

    this.#queue = rest
    return batch
  }
}

/**
 * Ignores the `error` event, unlike idb-keyval's `promisifyRequest`. Firefox reports a full quota on the request, whose
 * event reaches the transaction while `transaction.error` is still `null`. The `abort` that follows has the cause.
 */
function waitForCommit(transaction: IDBTransaction): Promise<void> {
  return new Promise((resolve, reject) => {
    transaction.oncomplete = () => resolve()
    transaction.onabort = () => reject(transaction.error)
  })
}

/** Whether a lease belongs to a client of this page or worker. */
function isOwnLease(lease: Lease | null): boolean {
  return lease?.owner.startsWith(getRealmOwner()) ?? false
}
