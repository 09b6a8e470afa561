/**
 * Detects whether the tab that holds a lease is still open. Each page or worker has a random ID, and holds a Web Lock
 * with that name while it may have leases. Also wraps the browser's Storage API.
 */
import type { Persistence, StorageReport } from '../../core/journal/store.ts'

const OWNER = Symbol.for('billonce.owner')
const PREFIX = 'billonce:'

/**
 * Returns the ID of this page or worker. All copies of this library in it share the ID, and a reload creates a new one.
 */
export function getRealmOwner(): string {
  const realm = globalThis as { [OWNER]?: string }
  // `crypto.randomUUID` is unavailable without HTTPS.
  realm[OWNER] ??= PREFIX + crypto.getRandomValues(new Uint32Array(4)).join('-')
  return realm[OWNER]
}

/** Returns `undefined` without HTTPS, in old browsers, and during server-side rendering. */
function getWebLocks(): LockManager | undefined {
  return globalThis.navigator?.locks
}

export interface OwnerLock {
  /** Registers a lease. Resolves when the lock is held or unavailable. Has no timeout, so the caller must add one. */
  readonly hold: (id: string) => Promise<void>
  /** Unregisters a lease, and releases the lock if no lease is left. */
  readonly dropLease: (id: string) => void
  readonly release: () => void
}

/**
 * Creates the lock that shows other tabs that this page is alive. Acquire it before storing a lease, or another tab
 * could take over the entry at once and send a harmless but useless duplicate.
 *
 * The browser releases the lock when the page is closed, reloaded or crashes. We hold it only while there are leases,
 * because Firefox keeps a page with a lock out of the back/forward cache, and releasing it in `pagehide` is too late.
 * On `pagehide` or `freeze` the lock is released, so that other tabs need not wait for the lease to expire, and it is
 * reacquired on resume. WebKit revokes the lock itself (see test/crash/browser/page-life.test.ts).
 */
export function createOwnerLock(): OwnerLock {
  const leases = new Set<string>()
  let acquired: Promise<void> | undefined
  let free = (): void => {}
  let listening: AbortController | undefined

  const lock = (): Promise<void> => {
    acquired ??= new Promise<void>((granted) => {
      const locks = getWebLocks()
      if (!locks) return granted()

      const freed = new Promise<void>((resolve) => {
        free = resolve
      })
      // Shared, because several journals of one page hold the same lock.
      const request = locks.request(getRealmOwner(), { mode: 'shared' }, () => {
        granted()
        return freed
      })

      // If the browser revokes the lock, the next lease has to request it again, unless a newer request already exists.
      const ownRelease = free
      const lost = (): void => {
        if (free === ownRelease) acquired = undefined
        granted()
      }
      request.then(lost, lost)
    })
    return acquired
  }

  const unlock = (): void => {
    acquired = undefined
    free()
  }
  const relock = (): void => void lock()
  const release = (): void => {
    leases.clear()
    listening?.abort()
    listening = undefined
    unlock()
  }

  return {
    hold(id) {
      leases.add(id)
      if (!listening && typeof document !== 'undefined') {
        listening = new AbortController()
        const { signal } = listening
        // A tracer's wrapper can need `this`: https://github.com/open-telemetry/opentelemetry-js-contrib/issues/3639
        globalThis.addEventListener('pagehide', unlock, { signal })
        globalThis.addEventListener('pageshow', relock, { signal })
        document.addEventListener('freeze', unlock, { signal })
        document.addEventListener('resume', relock, { signal })
      }
      return lock()
    },
    dropLease(id) {
      if (leases.delete(id) && leases.size === 0) release()
    },
    release,
  }
}

/**
 * Whether the tab or worker that owns a lease is gone, which shows in its Web Lock no longer being held. Returns
 * `false` if the browser has no Web Locks.
 */
export async function isOwnerGone(owner: string): Promise<boolean> {
  const locks = getWebLocks()
  if (!locks || owner === getRealmOwner() || !owner.startsWith(PREFIX)) return false

  const { held } = await locks.query()
  return held !== undefined && !held.some((lock) => lock.name === owner)
}

/**
 * Asks the browser not to evict this site's data when space runs low or, in Safari, after seven days of use without
 * interaction with the site. Most browsers decide by how much the site is used, and the journal asks them when it
 * first stores a write for later. Firefox prompts the user, so only your app asks there, and the promise waits for the
 * answer.
 *
 * @returns `not-granted` if the browser may still evict entries. Ask again later, for example after the first purchase.
 *   An operation keeps its idempotency key even if its entry is evicted
 */
export function requestPersistence(): Promise<Persistence> {
  return queryPersistence('persist')
}

async function queryPersistence(method: 'persist' | 'persisted'): Promise<Persistence> {
  const storage = getStorageManager()
  try {
    const isPersistent = await storage?.[method]?.()
    if (isPersistent === undefined) return 'unsupported'
    return isPersistent ? 'persistent' : 'not-granted'
  } catch {
    return 'unsupported'
  }
}

/** Reports this site's storage usage and persistence. Never prompts the user. */
export async function getStorageReport(): Promise<StorageReport> {
  const [persistence, estimate] = await Promise.all([
    queryPersistence('persisted'),
    // Some browsers reject this, for example in private mode.
    Promise.resolve(getStorageManager()?.estimate?.()).catch(() => undefined),
  ])
  return { persistence, usedBytes: estimate?.usage, quotaBytes: estimate?.quota }
}

/** Despite the DOM types, some methods are missing without HTTPS and in older browsers. */
function getStorageManager(): Partial<StorageManager> | undefined {
  return globalThis.navigator?.storage
}
