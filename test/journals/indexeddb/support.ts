/** Helpers for the IndexedDB tests: isolated databases and fault injection. */
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { onTestFinished, vi } from 'vitest'
import type { JournalStore } from '../../../src/core/journal/store.ts'

let count = 0

/** Returns a unique database name. The database is deleted when the test ends. */
export function newName(): string {
  const name = `test-${Date.now()}-${(count += 1)}`
  onTestFinished(async () => {
    vi.restoreAllMocks()
    await deleteDatabase(name)
  })
  return name
}

/** Creates a journal that is closed when the test ends. It has its own database unless a name is given. */
export function openJournal(name: string = newName(), openTimeoutMs?: number): JournalStore {
  const journal = indexedDbJournal({ name, openTimeoutMs })
  onTestFinished(() => {
    vi.restoreAllMocks()
    return journal.close()
  })
  return journal
}

/** Ignores `blocked` and keeps waiting, because Chromium also fires it for connections that have just closed. */
export function deleteDatabase(name: string, factory: IDBFactory = indexedDB): Promise<void> {
  return new Promise((resolve, reject) => {
    const request = factory.deleteDatabase(name)
    request.onsuccess = () => resolve()
    request.onerror = () => reject(request.error)
  })
}

/** Opens the database directly. `upgrade` runs if the version is new. The connection ignores `versionchange`. */
export function openRaw(
  name: string,
  version?: number,
  upgrade: (request: IDBOpenDBRequest) => void = () => {},
): Promise<IDBDatabase> {
  return new Promise((resolve, reject) => {
    const request = indexedDB.open(name, version)
    request.onupgradeneeded = () => upgrade(request)
    request.onerror = () => reject(request.error)
    request.onsuccess = () => {
      onTestFinished(() => request.result.close())
      resolve(request.result)
    }
  })
}

/** Returns a request that never fires an event. */
export function createHangingRequest(): IDBOpenDBRequest {
  // The journal only assigns event handlers to it.
  return new EventTarget() as IDBOpenDBRequest
}

/** Returns the original method, so that a spy can call it with `apply`. */
export function getMethod<T, K extends keyof T>(prototype: T, name: K): T[K] {
  return prototype[name]
}

/** Records every connection that is opened from now on. */
export function spyOnConnections(): IDBDatabase[] {
  const connections: IDBDatabase[] = []
  const real = getMethod(IDBFactory.prototype, 'open')
  vi.spyOn(IDBFactory.prototype, 'open').mockImplementation(function (this: IDBFactory, ...args) {
    const request = real.apply(this, args)
    request.addEventListener('success', () => connections.push(request.result))
    return request
  })
  return connections
}

export function isClosed(connection: IDBDatabase): boolean {
  try {
    connection.transaction(connection.objectStoreNames[0] ?? '')
    return false
  } catch (error) {
    return (error as Error).name === 'InvalidStateError'
  }
}

/** Calls `broken` with every new readwrite transaction. */
export function onTransaction(broken: (transaction: IDBTransaction, index: number) => void): {
  readonly count: number
} {
  const real = getMethod(IDBDatabase.prototype, 'transaction')
  const seen = { count: 0 }
  vi.spyOn(IDBDatabase.prototype, 'transaction').mockImplementation(function (this: IDBDatabase, ...args) {
    const transaction = real.apply(this, args)
    if (args[1] === 'readwrite') {
      broken(transaction, seen.count)
      seen.count += 1
    }
    return transaction
  })
  return seen
}

/** The next `count` transactions get the results of their requests only once they have ended. */
export function endTransactionsEarly(count: number): void {
  const affected = new Set<IDBTransaction>()
  replaceProperty(IDBRequest.prototype, 'onsuccess', {
    set(this: IDBRequest, listener: EventListener) {
      const { transaction } = this
      if (transaction && affected.size < count) affected.add(transaction)

      if (transaction && affected.has(transaction)) transaction.addEventListener('complete', listener)
      else this.addEventListener('success', listener)
    },
  })
}

/** Overrides a property of a global object until the test ends. */
export function replaceProperty(object: object, name: string, descriptor: PropertyDescriptor): void {
  const before = Object.getOwnPropertyDescriptor(object, name)
  Object.defineProperty(object, name, { ...descriptor, configurable: true })
  onTestFinished(() => {
    if (before) Object.defineProperty(object, name, before)
    else Reflect.deleteProperty(object, name)
  })
}

/** Wraps the listener methods as some tracers do, so that a call without `this` throws. */
export function requireListenerTarget(): void {
  for (const name of ['addEventListener', 'removeEventListener'] as const) {
    const native = getMethod(globalThis, name)
    function wrapped(this: EventTarget | undefined, ...args: unknown[]): void {
      if (!this) throw new TypeError('Invalid value used as weak map key')
      Reflect.apply(native, this, args)
    }
    replaceProperty(globalThis, name, { value: wrapped })
  }
}
