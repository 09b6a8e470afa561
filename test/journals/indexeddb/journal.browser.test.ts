/**
 * Failures specific to IndexedDB: hanging opens, upgrades by other tabs, closed connections, late transaction aborts,
 * and lease ownership across tabs.
 */
import { createBillingClient } from 'billonce'
import type { Outcome } from 'billonce'
import { indexedDbJournal, requestPersistence } from 'billonce/stores/indexeddb'
import { createFakeApi } from 'billonce/testing'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { OPEN_STATES } from '../../../src/core/model/entry/entry.ts'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import type { JournalStore, Page } from '../../../src/core/journal/store.ts'
import { sampleEntry, type Sample } from '../../../src/testing/store-suite.ts'
import {
  createHangingRequest,
  deleteDatabase,
  endTransactionsEarly,
  getMethod,
  isClosed,
  newName,
  onTransaction,
  openJournal,
  openRaw,
  replaceProperty,
  requireListenerTarget,
  spyOnConnections,
} from './support.ts'

const first = sampleEntry()
const second = sampleEntry({ version: 2, state: 'sending' })
const unavailable = (fault: string): object => expect.objectContaining({ code: 'ERR_JOURNAL_UNAVAILABLE', fault })
const stored = (journal: JournalStore): Promise<JournalEntry | undefined> => journal.get(first.endpoint, first.key)
const many = (count: number, sample: Sample = {}): JournalEntry[] =>
  Array.from({ length: count }, (_, index) =>
    sampleEntry({
      ...sample,
      operationId: `${sample.operationId ?? 'item'}-${index}`,
      namedAtMs: 1_760_000_000_000 + index,
    }),
  )
/** Returns an entry that is leased to this page. */
const claimed = (journal: JournalStore, sample: Sample = {}): JournalEntry => ({
  ...sampleEntry(sample),
  claim: { owner: `${journal.owner}#1`, untilMs: Date.now() + 60_000 },
})
const scopeOf = ({ endpoint, scope }: JournalEntry): { endpoint: string; scope: string } => ({ endpoint, scope })
const insertAll = (journal: JournalStore, entries: readonly JournalEntry[]): Promise<boolean[]> =>
  Promise.all(entries.map(async (entry) => (await journal.insert(entry, [])).inserted))

/** Lets only the test run out the journal's timeouts, because a busy browser can take longer for a real open. */
function stopTimers(): void {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'] })
  onTestFinished(() => void vi.useRealTimers())
}

async function passTime<T>(ms: number, work: Promise<T>): Promise<T> {
  const [result] = await Promise.all([work, vi.advanceTimersByTimeAsync(ms)])
  return result
}

test('creating a journal opens no database and requests no lock', () => {
  const open = vi.spyOn(IDBFactory.prototype, 'open')
  const request = vi.spyOn(LockManager.prototype, 'request')
  openJournal()
  expect(open).not.toHaveBeenCalled()
  expect(request).not.toHaveBeenCalled()
})

describe('opening', () => {
  test('retries a hanging open once, then times out; the next call tries again', async () => {
    const journal = openJournal(newName(), 300)
    stopTimers()
    const open = vi.spyOn(IDBFactory.prototype, 'open').mockImplementation(createHangingRequest)
    await expect(passTime(600, journal.insert(first, []))).rejects.toEqual(unavailable('timeout'))
    expect(open).toHaveBeenCalledTimes(2)
    open.mockRestore()
    expect(await stored(journal)).toBeUndefined()
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('succeeds if only the second open completes', async () => {
    const journal = openJournal(newName(), 500)
    stopTimers()
    const open = vi.spyOn(IDBFactory.prototype, 'open').mockImplementationOnce(createHangingRequest)
    expect(await passTime(500, journal.insert(first, []))).toEqual({ inserted: true })
    expect(open).toHaveBeenCalledTimes(2)
  })

  test('closes a connection that opens after its timeout', async () => {
    const journal = openJournal(newName(), 500)
    const real = getMethod(IDBFactory.prototype, 'open')
    const late = createHangingRequest()
    let fire = (): void => {}
    const cameLate = new Promise<IDBDatabase>((resolve) => {
      vi.spyOn(IDBFactory.prototype, 'open').mockImplementationOnce(function (this: IDBFactory, ...args) {
        const request = real.apply(this, args)
        request.onupgradeneeded = (event) => {
          Object.defineProperty(late, 'result', { value: request.result, configurable: true })
          late.onupgradeneeded?.(event)
        }
        request.onsuccess = (event) => {
          Object.defineProperty(late, 'result', { value: request.result, configurable: true })
          fire = () => late.onsuccess?.(event)
          resolve(request.result)
        }
        return late
      })
    })

    expect(await journal.insert(first, [])).toEqual({ inserted: true })

    const connection = await cameLate
    expect(isClosed(connection)).toBe(false)

    fire()
    expect(isClosed(connection)).toBe(true)
    expect(await stored(journal)).toEqual(first)
  })

  test('opens the database once for concurrent calls', async () => {
    const journal = openJournal()
    const open = vi.spyOn(IDBFactory.prototype, 'open')
    await Promise.all([journal.knowsSinceMs('charge'), journal.list({}, 1), journal.insert(first, [])])
    expect(open).toHaveBeenCalledTimes(1)
  })

  test('does not time out when the page was frozen while opening', { tags: 'full' }, async () => {
    const journal = openJournal(newName(), 3_000)
    const open = vi.spyOn(IDBFactory.prototype, 'open')
    const inserted = journal.insert(first, [])
    const wakesAtMs = performance.now() + 3_200
    while (performance.now() < wakesAtMs);
    expect(await inserted).toEqual({ inserted: true })
    expect(open).toHaveBeenCalledTimes(1)
  })

  test('closes the connection for an upgrade by a newer version, then rejects that database', async () => {
    const name = newName()
    const journal = openJournal(name)
    await journal.insert(first, [])
    const newer = await openRaw(name, 2)
    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('newer-format'))
    expect(newer.version).toBe(2)
    expect([...newer.objectStoreNames]).toEqual(['entries'])
  })

  test("keeps working after another tab's upgrade is aborted", async () => {
    const name = newName()
    const journal = openJournal(name)
    await journal.insert(first, [])
    await openRaw(name, 2, (request) => request.transaction?.abort()).catch(() => {})
    expect(await journal.replace(second)).toBe(true)
  })

  test('fails with fault blocked, without a retry, if another tab blocks the upgrade', async () => {
    const name = newName()
    // The database is empty, so the journal needs an upgrade, which this open connection blocks.
    const other = await openRaw(name)
    const journal = openJournal(name, 300)
    const open = vi.spyOn(IDBFactory.prototype, 'open')

    await expect(journal.knowsSinceMs('charge')).rejects.toEqual(unavailable('blocked'))
    expect(open).toHaveBeenCalledTimes(2)

    other.close()
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('rejects calls if accessing indexedDB throws', async () => {
    const journal = openJournal()
    const refusal = new DOMException('no', 'SecurityError')
    replaceProperty(globalThis, 'indexedDB', {
      get() {
        throw refusal
      },
    })

    await expect(journal.insert(claimed(journal), [])).rejects.toEqual(unavailable('unavailable'))
    await expect(journal.knowsSinceMs('charge')).rejects.toMatchObject({ cause: refusal })
  })

  test('rejects calls if indexedDB is missing', async () => {
    const journal = openJournal()
    replaceProperty(globalThis, 'indexedDB', { value: undefined })
    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('unavailable'))
  })

  test.each([
    ['InvalidStateError', 'unavailable'],
    ['UnknownError', 'unavailable'],
    ['QuotaExceededError', 'full'],
  ])('maps %s on open to fault %s', async (name, fault) => {
    const journal = openJournal()
    vi.spyOn(IDBFactory.prototype, 'open').mockImplementation(() => {
      const request = Object.assign(createHangingRequest(), { error: new DOMException('no', name) })
      setTimeout(() => request.onerror?.(new Event('error')))
      return request
    })

    await expect(journal.insert(first, [])).rejects.toEqual(unavailable(fault))

    vi.restoreAllMocks()
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('a put that throws does not fail the other writes in its transaction', async () => {
    const journal = openJournal()
    const real = getMethod(IDBObjectStore.prototype, 'put')
    vi.spyOn(IDBObjectStore.prototype, 'put').mockImplementation(function (this: IDBObjectStore, ...args) {
      if (args[1] === JSON.stringify([first.endpoint, first.key])) throw new DOMException('no', 'DataError')
      return real.apply(this, args)
    })
    const others = insertAll(journal, many(5))

    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('unavailable'))
    expect(await others).toEqual([true, true, true, true, true])
  })

  test.each(['keyval', 'entries'])(
    "rejects another application's database with a store named %s, and leaves it unchanged",
    async (store) => {
      const name = newName()
      const other = await openRaw(name, 1, (request) => request.result.createObjectStore(store))
      await expect(openJournal(name).insert(first, [])).rejects.toEqual(unavailable('foreign'))
      expect([...other.objectStoreNames]).toEqual([store])
      const count = other.transaction(store).objectStore(store).count()
      await expect.poll(() => count.readyState).toBe('done')
      expect(count.result).toBe(0)
    },
  )

  test.each([1, 7, 1001, 123_456])(
    'adopts an empty database of version %d when several tabs open it at once',
    async (version) => {
      const name = newName()
      const script = await openRaw(name, version)
      script.close()
      const journals = [openJournal(name), openJournal(name), openJournal(name)]
      const results = await Promise.all(journals.map((journal) => journal.insert(first, [])))
      expect(results.filter(({ inserted }) => inserted)).toHaveLength(1)
      expect(await stored(openJournal(name))).toEqual(first)
    },
  )

  test('does not collide with another script\'s database named "billonce"', async () => {
    onTestFinished(() => deleteDatabase('billonce'))
    const script = await openRaw('billonce')
    const journal = indexedDbJournal()

    expect(await journal.insert(first, [])).toEqual({ inserted: true })

    await journal.close()
    expect([...script.objectStoreNames]).toEqual([])

    script.close()
    await deleteDatabase('billonce:journal')
  })

  test('inserts, updates and lists an entry in a new database', async () => {
    const journal = openJournal()
    const settled = sampleEntry({ version: 2, state: 'succeeded' })
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
    expect(await journal.replace(settled)).toBe(true)
    expect(await journal.list({}, 10)).toEqual({ entries: [settled], unreadable: 0 })
  })
})

describe('a lost connection', () => {
  const calls: Record<string, (journal: JournalStore) => Promise<unknown>> = {
    insert: (journal) => journal.insert(sampleEntry({ operationId: 'other' }), []),
    replace: (journal) => journal.replace(second),
    get: stored,
    history: (journal) => journal.history(first),
    list: (journal) => journal.list({}, 1),
    listDeliverable: (journal) => journal.listDeliverable(first, 1),
    countOpen: (journal) => journal.countOpen(),
    remove: (journal) => journal.remove([first]),
    knowsSinceMs: (journal) => journal.knowsSinceMs('charge'),
  }

  test.each(Object.entries(calls))('%s reopens a closed connection', async (_, call) => {
    const connections = spyOnConnections()
    const journal = openJournal()
    await journal.insert(first, [])
    connections[0]?.close()
    expect(await call(journal)).toBeTruthy()
    expect(connections).toHaveLength(2)
  })

  test('reconnects once for concurrent calls', async () => {
    const connections = spyOnConnections()
    const journal = openJournal()

    await journal.insert(first, [])
    connections[0]?.close()
    await Promise.all([
      stored(journal),
      insertAll(journal, many(20)),
      journal.list({}, 5),
      journal.knowsSinceMs('charge'),
    ])
    expect(connections).toHaveLength(2)
  })

  test('reconnects after the browser fires close', async () => {
    const connections = spyOnConnections()
    const journal = openJournal()

    await journal.insert(first, [])
    connections[0]?.dispatchEvent(new Event('close'))
    await Promise.resolve()
    expect(isClosed(connections[0]!)).toBe(true)
    expect(await stored(journal)).toEqual(first)
    expect(connections).toHaveLength(2)
  })

  test('creates a new database after another frame has deleted it', async () => {
    const name = newName()
    const journal = openJournal(name)

    await journal.insert(first, [])
    const frame = document.body.appendChild(document.createElement('iframe'))
    onTestFinished(() => frame.remove())
    await deleteDatabase(name, frame.contentWindow?.indexedDB)
    expect(await stored(journal)).toBeUndefined()
    expect(await journal.replace(second)).toBe(false)
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
    expect(await stored(journal)).toEqual(first)
  })

  test('charges once and returns the receipt if site data is cleared during the charge', async () => {
    const name = newName()
    const fakeApi = createFakeApi()
    let isCleared: Promise<void> | undefined
    const billing = createBillingClient({
      baseUrl: 'https://api.example.com',
      scope: 'org_42/test',
      credentials: {},
      journal: openJournal(name),
      async fetch(...request) {
        const reply = await fakeApi.fetch(...request)
        await (isCleared ??= deleteDatabase(name))
        return reply
      },
    })
    const pay = (): Promise<Outcome> =>
      billing.charge({ amount: 1250, currency: 'eur' }, { operationId: 'order-1', deadlineMs: 10_000 })

    expect(await pay()).toMatchObject({ status: 'succeeded', source: 'receiver', receipt: { amount: 1250 } })
    expect(await pay()).toMatchObject({ status: 'succeeded', source: 'receiver', durable: true })
    expect(await pay()).toMatchObject({ status: 'succeeded', source: 'journal' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    await billing.close()
  })

  test('retries an aborted transaction once', async () => {
    const journal = openJournal()

    await journal.knowsSinceMs('charge')
    const transactions = onTransaction((transaction, index) => {
      if (index === 0) afterPut(transaction, () => transaction.abort())
    })
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
    expect(transactions.count).toBe(2)
    expect(await stored(journal)).toEqual(first)
  })

  test('recognizes its own insert and replace after a lost commit event', async () => {
    const journal = openJournal()

    await journal.knowsSinceMs('charge')
    const transactions = onTransaction((transaction, index) => {
      if (index % 2 === 0) loseCompletion(transaction)
    })
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
    expect(await journal.replace(second)).toBe(true)
    expect(transactions.count).toBe(4)
    expect(await stored(journal)).toEqual(second)
  })

  test('recognizes its own removal after a lost commit event', async () => {
    const journal = openJournal()

    await insertAll(journal, [first, sampleEntry({ operationId: 'other' })])
    const transactions = onTransaction((transaction, index) => {
      if (index === 0) loseCompletion(transaction)
    })
    expect(await journal.remove([first, sampleEntry({ operationId: 'other' })])).toBe(true)
    expect(transactions.count).toBe(2)
    expect(await journal.list({}, 10)).toEqual({ entries: [], unreadable: 0 })
    // On a first try, removing a missing entry fails.
    expect(await journal.remove([first])).toBe(false)
  })

  test('retries an aborted removal in full', async () => {
    const journal = openJournal()

    await insertAll(journal, many(3))
    const transactions = onTransaction((transaction, index) => {
      if (index === 0) afterPut(transaction, () => transaction.abort())
    })
    const namedAtMs = Date.now() + 60_000
    const late = many(3).map((entry) => ({ ...entry, namedAtMs }))
    expect(await journal.remove(late)).toBe(true)
    expect(transactions.count).toBe(2)
    expect(await journal.list({}, 10)).toEqual({ entries: [], unreadable: 0 })
    expect(await journal.knowsSinceMs('charge')).toBe(late[0]?.namedAtMs)
  })

  test('times out if reconnecting hangs', async () => {
    const connections = spyOnConnections()
    const journal = openJournal(newName(), 300)
    stopTimers()

    await journal.insert(first, [])
    connections[0]?.close()
    vi.spyOn(IDBFactory.prototype, 'open').mockImplementation(createHangingRequest)
    await expect(passTime(600, journal.replace(second))).rejects.toEqual(unavailable('timeout'))

    vi.restoreAllMocks()
    expect(await journal.replace(second)).toBe(true)
  })
})

describe('transactions that end early, as in Firefox during window.open()', () => {
  test.each<[string, (journal: JournalStore) => Promise<unknown>, unknown]>([
    ['insert', (journal) => journal.insert(sampleEntry({ operationId: 'other' }), []), { inserted: true }],
    ['replace', (journal) => journal.replace(second), true],
    ['remove', (journal) => journal.remove([first]), true],
    ['countOpen', (journal) => journal.countOpen(), [{ ...scopeOf(first), state: 'pending', count: 1 }]],
    [
      'list',
      (journal) => journal.list({ ...scopeOf(first), states: OPEN_STATES }, 1),
      { entries: [first], unreadable: 0 },
    ],
  ])('%s is repeated until it succeeds', async (_, call, result) => {
    const journal = openJournal()
    await journal.insert(first, [])

    // Any other error gets only one retry.
    endTransactionsEarly(2)

    expect(await call(journal)).toEqual(result)
  })
})

describe('commits', () => {
  test('fails with fault full and stores nothing if the commit exceeds the quota', async () => {
    const journal = openJournal()

    await journal.knowsSinceMs('charge')
    let puts = 0
    onTransaction((transaction) => {
      afterPut(transaction, () => {
        puts += 1
        runOutOfSpace(transaction)
      })
    })
    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('full'))
    expect(puts).toBe(1)

    vi.restoreAllMocks()
    expect(await stored(journal)).toBeUndefined()
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('fails with fault full if there is no space to create the database, and recovers later', async () => {
    const journal = openJournal()
    const real = getMethod(IDBObjectStore.prototype, 'put')
    vi.spyOn(IDBObjectStore.prototype, 'put').mockImplementationOnce(function (this: IDBObjectStore, ...args) {
      const request = real.apply(this, args)
      request.addEventListener('success', () => runOutOfSpace(this.transaction))
      return request
    })

    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('full'))
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('fails concurrent writes at once if there is no space to open the database', async () => {
    const journal = openJournal()
    const open = vi.spyOn(IDBFactory.prototype, 'open')
    for (let time = 0; time < 10; time += 1)
      open.mockImplementationOnce(() => {
        throw new DOMException('no space', 'QuotaExceededError')
      })

    const results = await Promise.allSettled(many(2).map((entry) => journal.insert(entry, [])))

    expect(results).toEqual(Array(2).fill({ status: 'rejected', reason: unavailable('full') }))
    expect(open).toHaveBeenCalledTimes(1)
  })

  test('fails only the write that exceeds the quota, not the rest of its batch', async () => {
    const journal = openJournal()

    await journal.knowsSinceMs('charge')
    const large = sampleEntry({ operationId: 'large', body: 'too large' })
    onTransaction((transaction) => {
      afterPut(transaction, (text) => {
        if (text.includes('"too large"')) runOutOfSpace(transaction)
      })
    })
    const before = insertAll(journal, many(10, { operationId: 'before' }))
    const refused = journal.insert(large, [])
    const after = insertAll(journal, many(10, { operationId: 'after' }))
    await expect(refused).rejects.toEqual(unavailable('full'))
    expect([...(await before), ...(await after)]).toEqual(Array(20).fill(true))
    expect((await journal.list({}, 100)).entries).toHaveLength(20)
  })

  test('removes nothing if the pruning cutoff cannot be stored', async () => {
    const journal = openJournal()

    await insertAll(journal, many(3))
    const sinceMs = await journal.knowsSinceMs('charge')
    onTransaction((transaction) => afterPut(transaction, () => runOutOfSpace(transaction)))
    const namedAtMs = Date.now() + 60_000
    const late = many(3).map((entry) => ({ ...entry, namedAtMs }))
    await expect(journal.remove(late)).rejects.toEqual(unavailable('full'))

    vi.restoreAllMocks()
    expect((await journal.list({}, 10)).entries).toEqual(many(3))
    expect(await journal.knowsSinceMs('charge')).toBe(sinceMs)

    vi.spyOn(IDBObjectStore.prototype, 'put').mockImplementation(() => {
      throw new DOMException('no', 'DataError')
    })
    await expect(journal.remove(late)).rejects.toEqual(unavailable('unavailable'))

    vi.restoreAllMocks()
    expect((await journal.list({}, 10)).entries).toEqual(many(3))
  })

  test('times out and rolls back a transaction that never finishes', async () => {
    const journal = openJournal(newName(), 300)

    await journal.knowsSinceMs('charge')
    onTransaction((transaction) => {
      const store = transaction.objectStore('entries')
      const goOn = (): void => {
        try {
          store.count().onsuccess = goOn
        } catch {
          // The transaction was aborted.
        }
      }
      afterPut(transaction, goOn)
    })
    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('timeout'))

    vi.restoreAllMocks()
    expect(await stored(journal)).toBeUndefined()
  })

  test('times out on a read request that never completes', { tags: 'full' }, async () => {
    const journal = openJournal(newName(), 300)

    await journal.knowsSinceMs('charge')
    vi.spyOn(IDBObjectStore.prototype, 'get').mockImplementation(createHangingRequest)
    await expect(journal.insert(first, [])).rejects.toEqual(unavailable('timeout'))
    await expect(stored(journal)).rejects.toEqual(unavailable('timeout'))

    vi.restoreAllMocks()
    expect(await stored(journal)).toBeUndefined()
    expect(await journal.insert(first, [])).toEqual({ inserted: true })
  })

  test('resolves a write only after its transaction has completed', async () => {
    const journal = openJournal()
    await journal.knowsSinceMs('charge')
    const seen: string[] = []
    onTransaction((transaction) => transaction.addEventListener('complete', () => seen.push('complete')))
    await journal.insert(first, []).then(() => seen.push('inserted'))
    await journal.replace(second).then(() => seen.push('replaced'))
    expect(seen).toEqual(['complete', 'inserted', 'complete', 'replaced'])
  })

  test('uses strict durability', async () => {
    const journal = openJournal()
    const durabilities: string[] = []
    onTransaction((transaction) => durabilities.push(transaction.durability))
    await journal.insert(first, [])
    await journal.replace(second)
    expect(durabilities).toEqual(['strict', 'strict'])
  })

  test('batches 50 concurrent inserts into at most three transactions', async () => {
    const journal = openJournal()
    const transactions = onTransaction(() => {})
    expect(await insertAll(journal, many(50))).toEqual(Array(50).fill(true))
    expect(transactions.count).toBeLessThanOrEqual(3)
  })

  test('a version conflict does not fail the other writes in its transaction', async () => {
    const journal = openJournal()

    await journal.insert(first, [])
    const transactions = onTransaction(() => {})
    const [others, refused, replaced] = await Promise.all([
      insertAll(journal, many(10)),
      journal.insert(sampleEntry({ revision: 2 }), []),
      journal.replace(sampleEntry({ version: 5 })),
    ])
    expect(others).toEqual(Array(10).fill(true))
    expect(refused).toEqual({ inserted: false, found: [first] })
    expect(replaced).toBe(false)
    expect(transactions.count).toBeLessThanOrEqual(3)
  })

  test('stores one pruning cutoff per kind, outside all indexes', async () => {
    const name = newName()
    const journal = openJournal(name)
    const entries = ['charge', 'usage'].flatMap((kind) => many(3, { kind, state: 'succeeded' }))

    await insertAll(journal, entries)
    expect(await journal.remove(entries)).toBe(true)

    const database = await openRaw(name)
    const store = database.transaction('entries').objectStore('entries')
    const wait = <T>(request: IDBRequest<T>): Promise<T> =>
      new Promise((resolve) => {
        request.onsuccess = () => resolve(request.result)
      })
    const keys = wait(store.getAllKeys())
    const counts = Promise.all([...store.indexNames].map((index) => wait(store.index(index).count())))
    expect(await keys).toEqual(['forgotten:charge', 'forgotten:usage', 'meta'])
    expect(await counts).toEqual(Array(5).fill(0))
  })

  test('runs concurrent writes to one entry in order', async () => {
    const journal = openJournal()
    const third = sampleEntry({ version: 3, state: 'succeeded' })

    const results = await Promise.all([
      journal.insert(first, []),
      journal.insert(first, []),
      journal.replace(second),
      journal.replace(second),
      journal.replace(third),
    ])
    expect(results).toEqual([{ inserted: true }, { inserted: false, found: [first] }, true, false, true])
    expect(await stored(journal)).toEqual(third)
  })
})

describe('listing', () => {
  test('finds nothing for a null operation ID, instead of reporting blocked storage', async () => {
    const journal = openJournal()
    await journal.insert(first, [])

    const page = await journal.list({ scope: first.scope, kind: first.kind, operationId: null as never }, 10)

    expect(page.entries).toEqual([])
  })

  test('reads no entries that were created before createdFromMs', async () => {
    const journal = openJournal()
    const entries = many(20, { state: 'succeeded' })
    await insertAll(journal, entries)
    const recent = entries.slice(17)
    const read = countRows()

    const page = await journal.list({ ...scopeOf(first), createdFromMs: recent[0]?.namedAtMs }, 100)

    expect(page.entries).toEqual(recent)
    expect(read.rows).toBe(3)
  })

  test('lists deliverable entries without reading 2,000 final ones', { tags: 'full', timeout: 30_000 }, async () => {
    const journal = openJournal()

    await insertAll(journal, many(2_000, { state: 'succeeded', operationId: 'final' }))
    const deliverable = many(5)
    await insertAll(journal, deliverable)
    const read = countRows()
    expect((await journal.listDeliverable(first, 100)).entries).toEqual(deliverable)
    expect(read.rows).toBe(5)

    const { endpoint, scope } = first
    expect(await journal.countOpen()).toEqual([{ endpoint, scope, state: 'pending', count: 5 }])
    expect(read.rows).toBe(5)
    expect((await journal.list({}, 3_000)).entries).toHaveLength(2_005)
    expect(read.rows).toBe(2_010)
  })

  test('lists open entries by state without reading 2,000 final ones', { tags: 'full', timeout: 30_000 }, async () => {
    const journal = openJournal()

    await insertAll(journal, many(2_000, { state: 'succeeded', operationId: 'final' }))
    const open = many(12).map((entry, index) => ({
      ...sampleEntry({ operationId: entry.operationId, state: OPEN_STATES[index % 4] ?? 'pending' }),
      namedAtMs: entry.namedAtMs,
    }))
    await insertAll(journal, open.toReversed())
    const { endpoint, scope } = first
    const read = countRows()
    expect((await journal.list({ endpoint, scope, states: OPEN_STATES }, 100)).entries).toEqual(open)
    expect((await journal.list({ endpoint, scope, states: OPEN_STATES }, 1)).entries).toEqual(open.slice(0, 1))

    const settling = open.filter(({ state }) => state === 'accepted' || state === 'unknown')
    expect((await journal.list({ endpoint, scope, states: ['accepted', 'unknown'] }, 100)).entries).toEqual(settling)
    expect(read.rows).toBe(3 * 12)
  })

  test(
    'lists pending and unknown entries once each, in order, with any page size',
    { tags: 'full', timeout: 120_000 },
    async () => {
      const journal = openJournal()
      const entries = many(450).map((entry, index) =>
        index % 9 === 0 ? { ...sampleEntry({ ...entry, state: 'unknown' }), namedAtMs: entry.namedAtMs } : entry,
      )

      await insertAll(journal, entries)
      const filter = { ...scopeOf(first), states: ['pending', 'unknown'] } as const
      for (const limit of [67, 199, 200, 201, 450, 451, 1000])
        expect(await readPages(limit, (after) => journal.list(filter, limit, after)), `pages of ${limit}`).toEqual(
          entries,
        )
    },
  )

  test.each([
    ['succeeded', {}],
    ['pending', { ...scopeOf(first), states: OPEN_STATES }],
    ['unknown', { ...scopeOf(first), states: OPEN_STATES }],
  ] as const)(
    'stores a write before a scan of %s entries has read them all',
    async (state, filter) => {
      const journal = openJournal()

      await insertAll(journal, many(1_000, { state }))
      const read = countRows()
      const scan = journal.list({ ...filter, kind: 'absent' }, 100)
      await journal.insert(first, [])
      expect(read.rows).toBeLessThan(1_000)
      expect(await scan).toEqual({ entries: [], unreadable: 0 })
      expect(read.rows).toBeGreaterThanOrEqual(1_000)
    },
    60_000,
  )

  test('lists an open entry that becomes unknown during the scan', async () => {
    const journal = openJournal()
    const entries = many(450)
    await insertAll(journal, entries)
    const stopped = sampleEntry({ ...entries[449], state: 'unknown', version: 2 })
    const scan = journal.list({ ...scopeOf(first), states: OPEN_STATES }, 1_000)
    await journal.replace(stopped)
    expect((await scan).entries).toEqual(entries.with(449, stopped))
  }, 30_000)

  test('lists 600 unknown entries once each, in order', { tags: 'full', timeout: 60_000 }, async () => {
    const journal = openJournal()
    const entries = many(600, { state: 'unknown' })
    await insertAll(journal, entries)
    const filter = { ...scopeOf(first), states: ['unknown'] } as const
    expect(await readPages(256, (after) => journal.list(filter, 256, after))).toEqual(entries)
  })

  test("lists an operation's revisions without reading other operations", async () => {
    const journal = openJournal()

    await insertAll(journal, many(50))
    const next = sampleEntry({ revision: 2, namedAtMs: first.namedAtMs + 1 })
    await journal.insert(next, [])
    await journal.insert(first, [next])
    const read = countRows()
    const filter = { ...scopeOf(first), kind: first.kind, operationId: first.operationId }
    expect(await readPages(1, (after) => journal.list(filter, 1, after))).toEqual([first, next])
    expect(read.rows).toBe(2 * 2)
  })

  test(
    'lists 450 deliverable entries once each, in order, with any page size',
    { tags: 'full', timeout: 120_000 },
    async () => {
      const journal = openJournal()
      const entries = many(450)

      await insertAll(journal, entries)
      for (const limit of [67, 150, 199, 200, 201, 400, 450, 451])
        expect(
          await readPages(limit, (after) => journal.listDeliverable(first, limit, after)),
          `pages of ${limit}`,
        ).toEqual(entries)
    },
  )
})

describe('leases and Web Locks', () => {
  const isHeld = async (owner: string): Promise<boolean> =>
    (await navigator.locks.query()).held?.some(({ name }) => name === owner) ?? false

  test('uses one owner ID per page, without crypto.randomUUID or crypto.subtle', async () => {
    replaceProperty(crypto, 'randomUUID', { value: undefined })
    replaceProperty(crypto, 'subtle', { value: undefined })
    Reflect.deleteProperty(globalThis, Symbol.for('billonce.owner'))
    const [one, other] = [openJournal(), openJournal()]
    expect(one.owner).toMatch(/^billonce:[\d-]+$/)
    expect(other.owner).toBe(one.owner)
    expect(await one.insert(claimed(one), [])).toEqual({ inserted: true })
  })

  test('acquires the lock before storing its own lease, and not for other entries', async () => {
    const journal = openJournal()

    await journal.insert(sampleEntry({ operationId: 'unclaimed' }), [])
    await journal.insert(sampleEntry({ operationId: 'of somebody', state: 'sending' }), [])
    expect(await isHeld(journal.owner)).toBe(false)

    const seen: string[] = []
    const request = getMethod(LockManager.prototype, 'request') as (...args: unknown[]) => Promise<unknown>
    vi.spyOn(LockManager.prototype, 'request').mockImplementation(async function (this: LockManager, ...args) {
      await new Promise((resolve) => {
        setTimeout(resolve, 100)
      })
      seen.push('lock')
      return request.apply(this, args)
    })
    onTransaction(() => seen.push('transaction'))
    await journal.insert(claimed(journal), [])
    expect(seen).toEqual(['lock', 'transaction'])
    expect(await isHeld(journal.owner)).toBe(true)

    await journal.close()
    await expect.poll(() => isHeld(journal.owner)).toBe(false)
  })

  test("holds the lock until the page's last lease is released or taken over", async () => {
    const name = newName()
    const [journal, elsewhere] = [openJournal(name), openJournal(name)]
    const one = claimed(journal)
    const other = claimed(journal, { operationId: 'other' })

    await Promise.all([journal.insert(one, []), journal.insert(other, [])])
    expect(await journal.replace({ ...one, version: 2, claim: null })).toBe(true)
    expect(await isHeld(journal.owner)).toBe(true)

    // Another tab takes over, as it may while this page is frozen. This page notices when its next write conflicts.
    const taken = { owner: 'billonce:1-2-3-4#1', untilMs: Date.now() + 60_000 }
    expect(await elsewhere.replace({ ...other, version: 2, claim: taken })).toBe(true)
    expect(await isHeld(journal.owner)).toBe(true)
    expect(await journal.replace({ ...other, version: 2, claim: null })).toBe(false)
    await expect.poll(() => isHeld(journal.owner)).toBe(false)
    // The next lease acquires the lock again.
    expect(await journal.replace({ ...one, version: 3 })).toBe(true)
    expect(await isHeld(journal.owner)).toBe(true)
  })

  test('releases the lock on pagehide or freeze, and reacquires it on resume', async () => {
    const journal = openJournal()

    await journal.insert(claimed(journal), [])
    for (const [away, back, target] of [
      ['pagehide', 'pageshow', globalThis],
      ['freeze', 'resume', document],
    ] as const) {
      target.dispatchEvent(new Event(away))
      await expect.poll(() => isHeld(journal.owner)).toBe(false)
      target.dispatchEvent(new Event(back))
      await expect.poll(() => isHeld(journal.owner)).toBe(true)
    }
    await journal.close()
    globalThis.dispatchEvent(new Event('pageshow'))
    await expect.poll(() => isHeld(journal.owner)).toBe(false)
  })

  test('stores a lease if a tracer has wrapped addEventListener', async () => {
    requireListenerTarget()
    const journal = openJournal()

    expect(await journal.insert(claimed(journal), [])).toEqual({ inserted: true })
  })

  test('ignores mutations of an entry after the write was called', async () => {
    const journal = openJournal()
    const entry = claimed(journal)
    const inserted = journal.insert(entry, [])
    Object.assign(entry, { version: 99 })

    expect(await inserted).toEqual({ inserted: true })
    expect((await stored(journal))?.version).toBe(1)

    const next = { ...entry, version: 2 }
    const replaced = journal.replace(next)
    Object.assign(next, { version: 99 })
    expect(await replaced).toBe(true)

    const gone = [{ ...next, version: 2 }]
    const removed = journal.remove(gone)
    Object.assign(gone[0]!, { version: 99, key: 'other' })
    gone.length = 0
    expect(await removed).toBe(true)
    expect(await stored(journal)).toBeUndefined()
  })

  test("closing one of a page's two journals keeps the lock for the other", async () => {
    const [one, other] = [openJournal(), openJournal()]
    await Promise.all([one.insert(claimed(one), []), other.insert(claimed(other), [])])
    await one.close()
    expect(await isHeld(other.owner)).toBe(true)
  })

  test('treats an owner as gone exactly when its lock is not held', async () => {
    const journal = openJournal()
    const owner = 'billonce:1-2-3-4'

    expect(await journal.isGone(owner)).toBe(true)

    const frame = document.body.appendChild(document.createElement('iframe'))
    await new Promise((granted) => {
      void frame.contentWindow?.navigator.locks.request(owner, () => {
        granted(undefined)
        return new Promise(() => {})
      })
    })
    expect(await journal.isGone(owner)).toBe(false)

    frame.remove()
    await expect.poll(() => journal.isGone(owner)).toBe(true)
  })

  test('detects that a terminated worker with a lease is gone', async () => {
    const name = newName()
    const journal = openJournal(name)
    const url = new URL('./worker.ts', import.meta.url)
    const worker = new Worker(`${url.href}?name=${name}`, { type: 'module' })
    const { data } = await new Promise<MessageEvent<{ owner: string; inserted: boolean }>>((resolve, reject) => {
      worker.onmessage = resolve
      worker.onerror = (event) => reject(new Error(event.message))
    })

    expect(data).toEqual({ owner: expect.not.stringContaining(journal.owner), inserted: true })
    expect((await stored(journal))?.claim?.owner).toBe(`${data.owner}#1`)
    expect(await journal.isGone(data.owner)).toBe(false)

    worker.terminate()
    await expect.poll(() => journal.isGone(data.owner)).toBe(true)
  })

  test('stores entries without Web Locks, and never reports an owner as gone', async () => {
    const journal = openJournal()
    replaceProperty(navigator, 'locks', { value: undefined })
    expect(await journal.insert(claimed(journal), [])).toEqual({ inserted: true })
    expect(await journal.isGone('billonce:1-2-3-4')).toBe(false)
  })

  test.each<[string, () => Promise<never>]>([
    ['hang', () => new Promise(() => {})],
    ['are rejected', () => Promise.reject(new DOMException('no', 'SecurityError'))],
  ])('stores entries and never reports an owner as gone when lock requests %s', async (_, answer) => {
    const journal = openJournal(newName(), 300)
    vi.spyOn(LockManager.prototype, 'request').mockImplementation(answer)
    vi.spyOn(LockManager.prototype, 'query').mockImplementation(answer)
    expect(await journal.insert(claimed(journal), [])).toEqual({ inserted: true })
    expect(await journal.isGone('billonce:1-2-3-4')).toBe(false)
  })
})

describe('closing', () => {
  test('closes the database connection', async () => {
    const connections = spyOnConnections()
    const journal = openJournal()
    await journal.insert(first, [])
    await journal.close()
    expect(connections.map(isClosed)).toEqual([true])
  })

  test('waits for pending calls, including those that are still opening the database', async () => {
    const journal = openJournal()
    const settled: string[] = []
    const calls = [
      insertAll(journal, many(10)).then(() => settled.push('inserts')),
      journal.insert(claimed(journal), []).then(() => settled.push('claimed')),
      journal.knowsSinceMs('charge').then(() => settled.push('birth')),
    ]

    await journal.close()
    expect(settled.toSorted()).toEqual(['birth', 'claimed', 'inserts'])

    await Promise.all(calls)
    await expect(journal.isGone('x')).rejects.toEqual(unavailable('closed'))
  })
})

describe('persistent storage', () => {
  // WebKitGTK has no StorageManager, so most of these tests use a fake one.
  const answering = (persist: () => Promise<boolean>): void => {
    replaceProperty(navigator, 'storage', { value: { persist } })
  }

  test('requestPersistence() returns a valid result or waits for the prompt in a real browser', async () => {
    // Firefox shows a prompt, which stays unanswered in this test.
    const thinking = new Promise((resolve) => {
      setTimeout(() => resolve('thinking'), 300)
    })
    const answer = await Promise.race([requestPersistence(), thinking])
    expect(['persistent', 'not-granted', 'unsupported', 'thinking']).toContain(answer)
  })

  test.each<[string, () => Promise<boolean>]>([
    ['persistent', () => Promise.resolve(true)],
    ['not-granted', () => Promise.resolve(false)],
    ['unsupported', () => Promise.reject(new TypeError('opaque origin'))],
  ])("requestPersistence() returns %s to match the browser's answer", async (answer, persist) => {
    answering(persist)
    expect(await requestPersistence()).toBe(answer)
  })

  test.each([
    ['Chrome/140.0', 1],
    ['Firefox/140.0', 0],
  ])('in %s, a journal with waiting writes asks %i times', async (userAgent, count) => {
    const persist = vi.fn(() => Promise.resolve(false))
    answering(persist)
    replaceProperty(navigator, 'userAgent', { value: userAgent })
    const journal = openJournal()

    for (const operationId of ['a', 'b']) await journal.insert(sampleEntry({ operationId }), [])
    expect(persist).toHaveBeenCalledTimes(count)
  })

  test('requestPersistence() returns unsupported without navigator.storage', async () => {
    replaceProperty(navigator, 'storage', { value: undefined })
    expect(await requestPersistence()).toBe('unsupported')
  })

  test('storage() reports usage and quota without prompting the user', async () => {
    const persist = vi.fn(() => Promise.resolve(true))
    const estimate = (): Promise<StorageEstimate> => Promise.resolve({ usage: 10, quota: 1000 })
    replaceProperty(navigator, 'storage', { value: { persist, persisted: () => Promise.resolve(false), estimate } })
    const report = { persistence: 'not-granted', usedBytes: 10, quotaBytes: 1000 }
    expect(await openJournal().storage?.()).toEqual(report)
    expect(persist).not.toHaveBeenCalled()
  })

  test('storage() reports unsupported if the Storage API is missing or rejects', async () => {
    const unknown = { persistence: 'unsupported', usedBytes: undefined, quotaBytes: undefined }
    const refuse = (): Promise<never> => Promise.reject(new TypeError('opaque origin'))
    for (const value of [undefined, {}, { persisted: refuse, estimate: refuse }]) {
      replaceProperty(navigator, 'storage', { value })
      expect(await openJournal().storage?.()).toEqual(unknown)
    }
  })

  test('storage() returns a valid persistence in a real browser', async () => {
    const report = await openJournal().storage?.()
    expect(['persistent', 'not-granted', 'unsupported']).toContain(report?.persistence)
  })
})

/** Calls back with the stored string whenever a put in this transaction succeeds. */
function afterPut(transaction: IDBTransaction, callback: (text: string) => void): void {
  const store = transaction.objectStore('entries')
  // `objectStore()` returns the same object within a transaction, so the journal sees this patch.
  store.put = function (this: IDBObjectStore, ...args) {
    const request = IDBObjectStore.prototype.put.apply(this, args)
    const { text } = args[0] as { text: string }
    request.addEventListener('success', () => callback(text))
    return request
  }
}

function runOutOfSpace(transaction: IDBTransaction): void {
  Object.defineProperty(transaction, 'error', { value: new DOMException('no space', 'QuotaExceededError') })
  transaction.abort()
}

/** Lets the transaction commit, but reports an abort to the page. */
function loseCompletion(transaction: IDBTransaction): void {
  transaction.addEventListener('complete', (event) => {
    event.stopImmediatePropagation()
    transaction.onabort?.(new Event('abort'))
  })
}

/** Counts the rows that are read from now on. */
function countRows(): { readonly rows: number } {
  const seen = { rows: 0 }
  for (const source of [IDBIndex.prototype, IDBObjectStore.prototype]) {
    const real = getMethod(source, 'getAll')
    vi.spyOn(source, 'getAll').mockImplementation(function (this: IDBIndex & IDBObjectStore, ...args) {
      const request = real.apply(this, args)
      request.addEventListener('success', () => {
        seen.rows += request.result.length
      })
      return request
    })
    vi.spyOn(source, 'openCursor').mockImplementation(() => {
      throw new Error('not counted here')
    })
  }
  return seen
}

async function readPages(limit: number, read: (after: string | undefined) => Promise<Page>): Promise<JournalEntry[]> {
  const listed: JournalEntry[] = []
  let after: string | undefined
  do {
    const page = await read(after)
    expect(page.entries.length).toBeLessThanOrEqual(limit)
    listed.push(...page.entries)
    after = page.next
  } while (after !== undefined)
  return listed
}
