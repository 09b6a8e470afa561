/** When a handler runs, who waits for it, and what its failure costs. */
import { memoryJournal, standard, wakeClients } from 'billonce'
import type { NotCancelableError } from 'billonce'
import { acknowledgeAlert, findAlerts, recordEvidence, retryAll, retryOperation } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { createTenants } from 'billonce/tenants'
import { delay, status } from 'billonce/testing'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { advanceTime, BASE_URL, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'
import { createJournalError, interceptJournal, slowJournal } from '../delivery/fault-injection.ts'
import { byAda, declined, fail, hang, listAlerts, MINUTE_MS, order, orderRef, setUpShop } from './shop.ts'
import { signedOut, sleep, withoutHandler } from './shop.ts'

virtualTime()

const usage = { meter: 'exports', quantity: 1 }
const ids = (count: number, prefix = 'order'): string[] => Array.from({ length: count }, (_, at) => `${prefix}-${at}`)

async function measureMs(work: Promise<unknown>): Promise<number> {
  const beganAtMs = Date.now()
  return await settled(work.then(() => Date.now() - beganAtMs))
}

describe('a call', () => {
  test.each([
    ['as long as its handler takes', 2000, {}, 2000],
    ['five seconds at most', 20_000, {}, 5000],
    ['within its deadline', 20_000, { deadlineMs: 1000 }, 1000],
    ['not at all in the background', 2000, { background: true }, 0],
  ])('waits %s', async (_, handlerMs, options, waitMs) => {
    const { billing, shop } = setUpShop()
    shop.work = () => sleep(handlerMs)
    expect(await measureMs(billing.charge(coffee, { ...order, ...options }))).toBe(waitMs)
    await advanceTime(MINUTE_MS)
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })

  test('returns its outcome if its signal fires during the handler', async () => {
    const { billing, shop } = setUpShop()
    const controller = new AbortController()
    shop.work = () =>
      sleep(100)
        .then(() => controller.abort())
        .then(hang)
    const charging = billing.charge(coffee, { ...order, signal: controller.signal })

    expect(await measureMs(charging)).toBe(100)
    expect((await charging).status).toBe('succeeded')
  })

  test('that is repeated runs the handler only if it is due', async () => {
    const { billing, shop } = setUpShop()
    shop.work = fail

    await settled(Promise.all([billing.charge(coffee, order), billing.charge(coffee, order)]))
    expect(shop.begun).toHaveLength(1)

    await settled(billing.charge(coffee, { ...order, background: true }))
    await advanceTime(0)
    expect(shop.begun).toHaveLength(2)

    shop.work = () => sleep(1000)
    expect(await measureMs(billing.charge(coffee, order))).toBe(1000)

    await settled(billing.charge(coffee, order))
    expect(shop.begun).toHaveLength(3)
  })

  test('from the handler does not wait for that handler', async () => {
    const { billing, shop } = setUpShop()
    shop.work = async (outcome) => {
      await billing.charge(coffee, { ...order, revision: 2 })
      if (outcome.status === 'succeeded') await billing.resume()
    }

    expect(await measureMs(billing.charge(declined, order))).toBe(0)

    await advanceTime(0)
    expect(shop.handled).toEqual(['order-1 rejected', 'order-1 succeeded'])
    expect(shop.mostRunning).toBe(1)
  })

  test('waits for a run that a restart is just beginning', async () => {
    const { anotherClient, shop, journal, leaveDue } = setUpShop()
    await leaveDue('order-1')
    const slow = interceptJournal(journal, ({ method }, run) => (method === 'replace' ? sleep(100).then(run) : run()))
    const billing = anotherClient({ journal: slow })
    billing.start()
    await advanceTime(50)
    await settled(billing.charge(coffee, order).then(() => expect(shop.handled).toHaveLength(1)))
  })

  test.each([
    ['a page', 200],
    ['Node', 100],
  ])('in %s returns after %i ms if each update takes 100, because a page may navigate next', async (where, ms) => {
    if (where === 'a page') vi.stubGlobal('document', new EventTarget())
    onTestFinished(() => void vi.unstubAllGlobals())
    const slow = interceptJournal(memoryJournal(), ({ method }, run) =>
      method === 'replace' ? sleep(100).then(run) : run(),
    )
    expect(await measureMs(setUpShop({ journal: slow }).billing.charge(coffee, order))).toBe(ms)
  })

  test.each(['cancel', 'charge'])(
    'to %s does not say "canceled" of a write that was sent during its wait',
    async (call) => {
      const { billing, anotherClient, shop } = setUpShop()
      shop.work = () => sleep(2000)

      await settled(anotherClient(signedOut).charge(coffee, order))
      if (call === 'charge') await settled(anotherClient(withoutHandler).cancel(orderRef))
      const asking = call === 'cancel' ? billing.cancel(orderRef) : billing.charge(coffee, order)
      const result = asking.catch((error: unknown) => (error as NotCancelableError).code)
      await advanceTime(1000)
      await settled(anotherClient().charge(coffee, { ...order, reopen: true }))
      expect(await settled(result)).toEqual(call === 'cancel' ? 'ERR_NOT_CANCELABLE' : await billing.find(orderRef))
    },
  )

  test('of retryOperation waits too', async () => {
    const { billing, shop } = setUpShop()
    await settled(billing.charge(declined, order))
    shop.work = () => sleep(1000)
    expect(await measureMs(retryOperation(billing, orderRef, byAda))).toBe(1000)
  })

  test('costs one journal write more, and reads nothing, however many run at once', async () => {
    const methods: string[] = []
    const journal = interceptJournal(memoryJournal(), ({ method }, run) => (methods.push(method), run()))
    const { billing, shop } = setUpShop({ journal })
    shop.work = () => sleep(100)

    expect(await measureMs(Promise.all(ids(20).map((operationId) => billing.charge(coffee, { operationId }))))).toBe(
      100,
    )

    await advanceTime(0)
    expect(methods.toSorted()).toEqual([...Array(20).fill('insert'), ...Array(40).fill('replace')])
  })

  test('needs no slot for an outcome that it finds due', async () => {
    const { billing, shop, leaveDue } = setUpShop({ client: { concurrency: 1 } })
    await leaveDue('order-1')
    shop.work = ({ kind }) => kind === 'usage' && hang()
    await settled(billing.recordUsage(usage, { operationId: 'job', background: true }))
    await advanceTime(0)
    expect(await measureMs(billing.charge(coffee, order))).toBe(0)
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })
})

test('a client without the option stores no handler state, and never lists any', async () => {
  const methods = new Set<string>()
  const store = memoryJournal()
  const journal = interceptJournal(store, ({ method }, run) => (methods.add(method), run()))
  const { billing } = setUp({ journal })
  billing.start()

  await settled(billing.charge(coffee, order))
  expect(await settled(billing.resume())).not.toHaveProperty('handlersDue')

  await advanceTime(2 * MINUTE_MS)
  expect(methods).not.toContain('listUnhandled')
  expect((await store.list({}, 10)).entries.map(({ notes }) => notes)).toEqual([undefined])
})

describe('resume()', () => {
  test('tries each outcome once, without credentials, and counts those that are left', async () => {
    const { anotherClient, shop, leaveDue } = setUpShop()

    for (const id of ids(12)) await leaveDue(id)
    shop.work = ({ operationId }) => sleep(10_000).then(() => operationId.endsWith('1') && fail())
    const billing = anotherClient(signedOut)
    expect(await settled(billing.resume())).toMatchObject({ total: 0, handlersDue: 2 })
    expect(shop.begun).toHaveLength(12)
    expect(shop.mostRunning).toBe(8)

    shop.work = () => {}
    expect(await settled(billing.resume())).toMatchObject({ handlersDue: 0 })
    expect(shop.handled).toHaveLength(12)
  })

  test('waits for the handlers of what it delivers', async () => {
    const { billing, anotherClient, shop } = setUpShop({ client: { concurrency: 2 } })
    for (const operationId of ids(6)) await settled(anotherClient(signedOut).charge(coffee, { operationId }))
    shop.work = ({ operationId }) => sleep(10_000).then(() => operationId === 'order-0' && fail())
    expect(await settled(billing.resume())).toMatchObject({ succeeded: 6, handlersDue: 1 })
    expect(shop.begun).toHaveLength(6)
    expect(shop.handled).toHaveLength(5)
    expect(shop.mostRunning).toBe(2)
  })

  test('starts no handler after its time limit, and the next pass begins with the untried ones', async () => {
    const { anotherClient, shop, leaveDue } = setUpShop({ client: { concurrency: 2 } })

    for (const id of ids(4)) await leaveDue(id)
    shop.work = () => sleep(10_000).then(fail)
    const resuming = anotherClient().resume({ timeLimitMs: 5000 })
    expect(await measureMs(resuming)).toBe(5000)
    expect(await resuming).toMatchObject({ handlersDue: 4 })

    await advanceTime(MINUTE_MS)
    await settled(anotherClient().resume({ timeLimitMs: 5000 }))
    expect(await settled(anotherClient().resume({ timeLimitMs: 0 }))).toMatchObject({ handlersDue: 4 })

    await advanceTime(MINUTE_MS)
    expect(shop.begun).toEqual(ids(4).map((id) => `${id} succeeded`))
  })

  test('counts a write that a handler has queued as waiting', async () => {
    const { billing, anotherClient, shop, fakeApi, leaveDue } = setUpShop()
    await leaveDue('order-1')
    await settled(anotherClient({ ...signedOut, scope: 'other' }).charge(coffee, order))
    fakeApi.faults.add(status(503))
    shop.work = () => billing.recordUsage(usage, { ...order, background: true })
    expect(await settled(billing.resume())).toMatchObject({ total: 1, waiting: 1, handlersDue: 0 })
  })

  test('does not try an outcome again that its slow scan finds', async () => {
    const { anotherClient, shop, journal } = setUpShop()

    await settled(anotherClient(signedOut).charge(coffee, order))
    shop.work = fail
    const slow = interceptJournal(journal, ({ method }, run) =>
      method === 'listUnhandled' ? sleep(500).then(run) : run(),
    )
    expect(await settled(anotherClient({ journal: slow }).resume())).toMatchObject({ succeeded: 1, handlersDue: 1 })
    expect(shop.begun).toHaveLength(1)
  })

  test("of one tenant does not count another's handler", async () => {
    const { shop, journal, fakeApi, leaveDue } = setUpShop()

    await leaveDue('order-1', { scope: 'a' })
    const credentials = ({ scope }: { scope: string }) => ({ scope, headers: {} })
    const { onSettled } = shop
    const tenants = createTenants({ baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, credentials, onSettled })
    shop.work = (_, { scope }) => scope === 'b' && fail()
    const slow = sleep(0).then(() => tenants.client('b').charge(coffee, order))
    await settled(setUp({ journal, client: { scope: 'a', ...signedOut } }).billing.recordUsage(usage, order))
    fakeApi.faults.add(delay(1000, { kind: 'usage' }))
    const resuming = tenants.client('a').resume()
    await settled(slow)
    expect(await settled(resuming)).toMatchObject({ handlersDue: 0 })
  })

  test('delivers although the handlers cannot be listed, and then throws', async () => {
    const journal = interceptJournal(memoryJournal(), ({ method }, run) =>
      method === 'listUnhandled' ? Promise.reject(createJournalError()) : run(),
    )
    const { billing, anotherClient, fakeApi } = setUpShop({ journal })
    await settled(anotherClient(signedOut).charge(coffee, order))
    await expect(settled(billing.resume())).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})

describe('start()', () => {
  test('looks again when the page wakes up, and no more once it is stopped', async () => {
    const { billing, shop, leaveDue } = setUpShop()
    const stop = billing.start()

    await advanceTime(1000)
    await leaveDue('order-1')
    wakeClients()
    await advanceTime(0)
    expect(shop.begun).toHaveLength(1)

    stop()
    await leaveDue('order-2')
    wakeClients()
    await advanceTime(5 * MINUTE_MS)
    expect(shop.begun).toHaveLength(1)
  })

  test('begins no queued run once it is stopped', async () => {
    const { billing, shop, leaveDue } = setUpShop({ client: { concurrency: 2 } })

    for (const id of ids(5)) await leaveDue(id)
    shop.work = () => sleep(1000)
    const stop = billing.start()
    await advanceTime(0)
    stop()
    await advanceTime(MINUTE_MS)
    expect(shop.begun).toHaveLength(2)
  })

  test('keeps the backoff that another client has stored while the run was queued', async () => {
    const { billing, anotherClient, shop, leaveDue } = setUpShop({ client: { concurrency: 1 } })
    billing.start()

    await advanceTime(0)
    for (const id of ids(2)) await leaveDue(id)
    shop.work = ({ operationId }) => (operationId === 'order-0' ? sleep(500) : fail())
    await advanceTime(30_000)
    await settled(anotherClient().charge(coffee, { operationId: 'order-1' }))
    await advanceTime(900)
    expect(shop.begun).toEqual(['order-0 succeeded', 'order-1 succeeded'])
  })

  test('works on a journal of your own, which lacks the optional methods', async () => {
    const journal = memoryJournal()
    delete journal.listUnhandled
    const { billing, shop, leaveDue } = setUpShop({ journal })

    await leaveDue('order-1')
    const withListNewest: JournalStore = {
      ...journal,
      listNewest: () => Promise.resolve({ entries: [], unreadable: 0 }),
    }
    expect(await listAlerts(journal, 0)).toEqual(['callback-due'])
    expect(await listAlerts(withListNewest, 0)).toEqual(['callback-due'])

    billing.start()
    await advanceTime(5 * MINUTE_MS)
    expect(shop.begun).toEqual(['order-1 succeeded'])
  })

  test('runs the due handlers of every page in one scan', async () => {
    const { anotherClient, journal, leaveDue, shop } = setUpShop()
    for (const id of ids(5)) await leaveDue(id)
    const withSmallPages: JournalStore = {
      ...journal,
      listUnhandled: (place, _limit, after) => journal.listUnhandled!(place, 2, after),
    }

    anotherClient({ journal: withSmallPages }).start()
    await advanceTime(1000)
    expect(shop.handled.toSorted()).toEqual(ids(5).map((id) => `${id} succeeded`))
  })

  test('reads past the first page', { tags: 'full' }, async () => {
    const { billing, anotherClient, shop } = setUpShop()
    const [offline, other] = [anotherClient(signedOut), anotherClient(withoutHandler)]
    await settled(Promise.all(ids(300).map((operationId) => offline.charge(coffee, { operationId }))))
    await settled(other.resume())
    billing.start()
    await advanceTime(1000)
    expect(new Set(shop.begun).size).toBe(300)
  })
})

describe('one client at a time', () => {
  test('runs each handler when three start together', async () => {
    const { anotherClient, shop, leaveDue, journal } = setUpShop()
    for (const id of ids(10)) await leaveDue(id)
    shop.work = () => sleep(45_000)
    for (const ms of [1, 1, 3]) anotherClient({ journal: slowJournal(journal, ms) }).start()
    await advanceTime(10 * MINUTE_MS)
    expect(shop.begun.toSorted()).toEqual(ids(10).map((id) => `${id} succeeded`))
  })

  test.each([
    ['the next revision', declined, { revision: 2 }, 'rejected'],
    ['a reopened entry', coffee, { reopen: true }, 'canceled'],
  ])('so the success of %s is handled after the "no"', async (_, first, options, no) => {
    const { billing, anotherClient, shop } = setUpShop()
    shop.work = () => sleep(20_000)

    await settled((no === 'canceled' ? anotherClient(signedOut) : billing).charge(first, order))
    if (no === 'canceled') await settled(billing.cancel(orderRef))
    expect(await measureMs(anotherClient().charge(coffee, { ...order, ...options }))).toBe(0)

    await advanceTime(MINUTE_MS)
    expect(shop.handled).toEqual([`order-1 ${no}`, 'order-1 succeeded'])
    expect(shop.mostRunning).toBe(1)
  })

  test('and no "no" after a success that was handled while the lease was being stored', async () => {
    const { billing, anotherClient, shop, journal } = setUpShop()
    shop.work = fail

    await settled(billing.charge(declined, order))
    shop.work = () => {}
    // The next revision is stored between this client's read and its write, and is not dropped by the other client.
    const slow = interceptJournal(journal, ({ method }, run) => (method === 'replace' ? sleep(1000).then(run) : run()))
    const resuming = anotherClient({ journal: slow }).resume()
    await advanceTime(500)
    await settled(anotherClient(withoutHandler).charge(coffee, { ...order, revision: 2 }))
    await settled(resuming)
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })

  test('and none starts if the lease has been taken over before its write is confirmed', async () => {
    const { billing, anotherClient, shop, journal } = setUpShop()
    shop.work = fail
    await settled(billing.charge(coffee, order))
    shop.work = () => sleep(3000)
    const slow = interceptJournal(journal, ({ method }, run) =>
      method === 'replace' ? run().then((result) => sleep(1000).then(() => result)) : run(),
    )
    const resuming = anotherClient({ journal: slow }).resume()
    await advanceTime(500)

    await settled(anotherClient({ journal: { ...journal, isGone: () => Promise.resolve(true) } }).resume())
    await settled(resuming)

    expect(shop.handled).toEqual(['order-1 succeeded'])
    expect(shop.mostRunning).toBe(1)
  })

  test.each([
    ['at once if its holder is gone', true, 0],
    ['otherwise when it has expired', false, 90_000],
  ])('and a lease is taken over %s', async (_, isGone, atMs) => {
    const { billing, anotherClient, shop, journal } = setUpShop()
    shop.work = hang

    await settled(billing.charge(coffee, { ...order, background: true }))
    await advanceTime(0)
    await settled(billing.close({ withinMs: 0 }))
    shop.work = () => {}
    const next = anotherClient({ journal: { ...journal, isGone: () => Promise.resolve(isGone) } })
    if (atMs > 0) {
      await advanceTime(atMs - 1)
      expect(await settled(next.resume())).toMatchObject({ handlersDue: 1 })
      await advanceTime(1)
    }
    await settled(next.resume())
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })

  test('and a first card that is declined late is not handled beside the second', async () => {
    const { anotherClient, shop, fakeApi } = setUpShop({
      client: { dialect: { ...standard(), deduplicatesById: true } },
    })
    fakeApi.faults.add(delay(1000, { times: 1 }))
    const first = anotherClient().charge(declined, order)

    await advanceTime(100)
    await settled(anotherClient().charge(coffee, order))
    await settled(first)
    await advanceTime(0)
    expect(shop.begun).toEqual(['order-1 succeeded'])
  })

  test('and a run that outlasts its lease leaves the lease of the next one', async () => {
    const { billing, anotherClient, shop, journal } = setUpShop()
    shop.work = () => (shop.begun.length === 1 ? sleep(1000).then(fail) : hang())

    await settled(billing.charge(coffee, { ...order, deadlineMs: 100 }))
    // To this client, the first one seems to be gone.
    void anotherClient({ journal: { ...journal, isGone: () => Promise.resolve(true) } }).resume()
    await advanceTime(2000)
    expect(await settled(anotherClient().resume())).toMatchObject({ handlersDue: 1 })
    expect(shop.begun).toHaveLength(2)
  })

  test('and the failure of a "no" puts no backoff on the success that has replaced it', async () => {
    const { billing, anotherClient, shop, journal } = setUpShop()
    shop.work = () => sleep(10_000).then(fail)
    await settled(anotherClient(signedOut).charge(coffee, order))
    await settled(billing.cancel(orderRef))
    await settled(anotherClient(withoutHandler).charge(coffee, { ...order, reopen: true }))
    await advanceTime(MINUTE_MS)
    expect((await journal.list({}, 1)).entries[0]?.notes).toEqual({ onSettled: { unseen: true } })
  })

  test('and a process that was frozen for longer than its lease runs nothing', async () => {
    const { anotherClient, shop, journal } = setUpShop()
    const frozen = interceptJournal(journal, async ({ method }, run) => {
      const result = await run()
      if (method === 'replace') vi.setSystemTime(Date.now() + 2 * MINUTE_MS)
      return result
    })

    await settled(anotherClient({ journal: frozen }).charge(coffee, order))
    expect(shop.begun).toEqual([])
  })

  test.each([
    ['a lease', hang],
    ['a backoff', fail],
  ])('and %s does not last for as long as the clock was set back', async (_, work) => {
    const { billing, anotherClient, shop } = setUpShop()
    shop.work = work
    const next = anotherClient()
    next.start()

    await settled(billing.charge(coffee, { ...order, deadlineMs: 100 }))
    await settled(billing.close({ withinMs: 0 }))
    shop.work = () => {}
    vi.setSystemTime(Date.now() - 600 * MINUTE_MS)
    await advanceTime(MINUTE_MS)
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })
})

describe('close()', () => {
  test('awaits the running handlers, and starts no other', async () => {
    const { billing, anotherClient, shop, leaveDue } = setUpShop({ client: { concurrency: 2 } })

    for (const id of ids(5)) await leaveDue(id)
    shop.work = () => sleep(10_000)
    billing.start()
    await advanceTime(0)
    expect(await measureMs(billing.close())).toBe(10_000)

    await advanceTime(MINUTE_MS)
    expect(shop.begun).toHaveLength(2)

    await settled(anotherClient().resume())
    expect(shop.begun).toHaveLength(5)
  })

  test.each([0, 50])('leaves a receipt that is stored meanwhile to the next start (journal: %i ms)', async (ms) => {
    const { anotherClient, shop, journal } = setUpShop({ fakeApi: { latencyMs: 1000 } })
    const billing = anotherClient({ journal: ms ? slowJournal(journal, ms) : journal })
    const charging = billing.charge(coffee, order)

    await advanceTime(ms ? 1120 : 500)
    await settled(billing.close())
    expect((await charging).status).toBe('succeeded')
    expect(shop.begun).toEqual([])

    await settled(anotherClient().resume())
    expect(shop.begun).toEqual(['order-1 succeeded'])
  })

  test('leaves no timer behind for a handler that hangs', async () => {
    const { billing, shop } = setUpShop()
    shop.work = hang
    billing.start()

    await settled(billing.charge(coffee, order))
    expect(await measureMs(billing.close({ withinMs: 3000 }))).toBe(3000)

    await advanceTime(0)
    expect(vi.getTimerCount()).toBe(0)
    expect(shop.logged).not.toHaveBeenCalled()
  })
})

test('waitUntil gets a run that outlasts its call', async () => {
  const kept: Promise<unknown>[] = []
  const { billing, shop } = setUpShop({ client: { waitUntil: (work) => kept.push(work) } })
  shop.work = () => sleep(20_000)
  await settled(billing.charge(coffee, order))
  await settled(Promise.all(kept))
  expect(shop.handled).toHaveLength(1)
})

test("a background call's waitUntil covers its handler, but not those of later calls", async () => {
  const kept: Promise<unknown>[] = []
  const { billing, shop } = setUpShop({ client: { waitUntil: (work) => kept.push(work) } })
  shop.work = ({ operationId }) => sleep(operationId === 'later' ? 50_000 : 10_000)

  await settled(billing.recordUsage(usage, { operationId: 'earlier', background: true }))
  await advanceTime(1000)
  kept.length = 0
  await settled(billing.recordUsage(usage, { operationId: 'own', background: true }))
  const ownWork = Promise.all(kept.splice(0))
  await advanceTime(1000)
  await settled(billing.recordUsage(usage, { operationId: 'later', background: true }))

  await settled(ownWork.then(() => expect(shop.handled).toEqual(['earlier succeeded', 'own succeeded'])))
})

describe('a handler that fails', () => {
  test('is logged, retried with backoff, and at once after a restart', async () => {
    const { billing, anotherClient, shop, fakeApi } = setUpShop()
    shop.work = fail
    billing.start()

    const { key } = await settled(billing.charge(coffee, order))
    expect(shop.logged.mock.calls).toEqual([[expect.stringContaining(key), new Error('The database is away.')]])

    await advanceTime(10_000)
    expect(shop.begun.length).toBeGreaterThanOrEqual(3)

    await advanceTime(60 * MINUTE_MS)
    expect(shop.begun.length).toBeGreaterThan(12)
    expect(shop.begun.length).toBeLessThan(22)

    await settled(billing.close())
    shop.work = () => {}
    anotherClient().start()
    await advanceTime(0)
    expect(shop.handled).toEqual(['order-1 succeeded'])
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('by hanging for a minute is retried, and delays no write', async () => {
    const { billing, shop, fakeApi } = setUpShop({ client: { concurrency: 2 } })
    shop.work = hang
    billing.start()

    for (const operationId of ids(6)) await settled(billing.recordUsage(usage, { operationId, background: true }))
    await advanceTime(1000)
    expect(fakeApi.ledger.effects).toHaveLength(6)

    shop.work = () => {}
    await advanceTime(58_000)
    expect(shop.begun).toHaveLength(2)

    await advanceTime(5000)
    expect(shop.handled).toHaveLength(6)
    expect(shop.logged).toHaveBeenCalledTimes(2)
  })

  test('waits behind an outcome that was not tried yet', async () => {
    const { billing, anotherClient, shop } = setUpShop({ client: { concurrency: 1 } })
    shop.work = fail

    for (const operationId of ids(5, 'bad')) await settled(anotherClient().charge(coffee, { operationId }))
    shop.work = ({ kind }) => kind === 'charge' && hang()
    billing.start()
    await advanceTime(1000)
    await settled(billing.recordUsage(usage, { operationId: 'good', background: true }))
    await advanceTime(MINUTE_MS)
    expect(shop.handled).toEqual(['good succeeded'])
  })

  test('raises callback-due after 30 minutes, until it succeeds', async () => {
    const { billing, shop, journal } = setUpShop()
    shop.work = fail

    await settled(billing.charge(coffee, order))
    await advanceTime(30 * MINUTE_MS - 1)
    expect(await listAlerts(journal)).toEqual([])

    await advanceTime(1)
    expect(await findAlerts(journal)).toMatchObject([{ reason: 'callback-due', detail: 'onSettled', ...order }])

    shop.work = () => {}
    await settled(billing.resume())
    expect(await listAlerts(journal)).toEqual([])
  })

  test('hides no rejection, and its acknowledgment cancels nothing and blocks no retry', async () => {
    const { billing, shop, journal, fakeApi } = setUpShop({ client: { operationIds: 'local' } })
    fakeApi.faults.add(status(400, { times: 2, body: { error: { code: 'bad_deploy' } } }))
    shop.work = ({ operationId }) => operationId === 'failing' && fail()

    for (const operationId of ['ignored', 'failing'])
      await settled(billing.recordUsage(usage, { operationId, background: true }))
    await advanceTime(30 * MINUTE_MS)
    const alerts = (await findAlerts(journal)) as EntryAlert[]
    expect(alerts.map(({ operationId, reason }) => `${operationId} ${reason}`).toSorted()).toEqual([
      'failing callback-due',
      'failing rejected',
      'ignored rejected',
    ])
    expect(
      await acknowledgeAlert(
        journal,
        alerts.find(({ reason }) => reason === 'callback-due')!,
        byAda,
      ),
    ).toBe(true)
    expect(await listAlerts(journal)).toEqual(['rejected', 'rejected'])
    expect(await settled(billing.resume())).toMatchObject({ handlersDue: 1 })
    expect(await settled(retryAll(billing, { reason: 'rejected', ...byAda }))).toMatchObject({ succeeded: 2 })
  })
})

test.each([0, 5, 50])('a rejection that the caller got raises no alert if clearing it takes %i ms', async (ms) => {
  const { anotherClient, shop, journal } = setUpShop()
  const racing = interceptJournal(journal, async ({ method, args }, run) => {
    const isClearing = method === 'replace' && !JSON.stringify(args).includes('"notes":{"unseen"')
    const isOfHandler = JSON.stringify(args).includes('"done"')
    if (isClearing && !isOfHandler) await sleep(ms)
    return await run()
  })
  shop.work = () => sleep(2)

  await settled(anotherClient({ journal: racing }).charge(declined, order))
  await advanceTime(60 * MINUTE_MS)
  expect(await listAlerts(journal)).toEqual([])
  expect(shop.begun).toEqual(['order-1 rejected'])
})

test('a failure that evidence reports while the caller gets its 3-D Secure link still raises an alert', async () => {
  const { anotherClient, journal } = setUpShop()
  let updates = 0
  const slow = interceptJournal(journal, ({ method }, run) =>
    method === 'replace' && (updates += 1) === 2 ? sleep(100).then(run) : run(),
  )
  const charging = anotherClient({ journal: slow }).charge({ ...coffee, paymentMethod: 'pm_requires_action' }, order)

  await advanceTime(50)
  await settled(recordEvidence(anotherClient(), orderRef, { source: 'look-up', found: 'not-applied' }))
  expect((await settled(charging)).status).toBe('accepted')

  await advanceTime(MINUTE_MS)
  expect(await listAlerts(journal)).toEqual(['rejected'])
})

test.each(['start', 'resume'] as const)('tenants.%s() visits scopes that have only due handlers', async (method) => {
  const { shop, journal, fakeApi, leaveDue } = setUpShop()
  const scopes = ids(20, 'org')

  for (const scope of scopes) await leaveDue('order-1', { scope })
  await leaveDue('order-2', { baseUrl: 'https://other.test/' })
  const { onSettled } = shop
  const tenants = createTenants({ baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, ...signedOut, onSettled })
  shop.work = (_, { scope }) => sleep(1000).then(() => scope === 'org-3' && shop.begun.length <= 20 && fail())
  if (method === 'start') tenants.start()
  else expect(await settled(tenants.resume())).toMatchObject({ handlersDue: 1 })
  await advanceTime(10_000)
  expect(new Set(shop.calls.map(([, { scope }]) => scope))).toEqual(new Set(scopes))
  expect(shop.handled).toHaveLength(method === 'start' ? 20 : 19)

  await settled(tenants.close())
  await advanceTime(0)
  expect(vi.getTimerCount()).toBe(0)
})

test.each([
  ['fails', () => Promise.reject(createJournalError())],
  ['hangs', hang],
])('a canceled call returns its outcome if the journal %s after the handler', async (_, fault) => {
  const { anotherClient, fakeApi, shop, journal } = setUpShop()
  shop.work = () => sleep(1000)
  const billing = anotherClient({
    journal: interceptJournal(journal, ({ method }, run) =>
      method === 'get' && shop.handled.length > 0 ? fault() : run(),
    ),
    credentials: () => sleep(2000).then(() => ({ scope: SCOPE, headers: {} })),
  })

  const outcome = await settled(billing.charge(coffee, { ...order, sendBeforeMs: 1000 }))

  expect(outcome.status).toBe('canceled')
  expect(shop.handled).toEqual(['order-1 canceled'])
  expect(fakeApi.ledger.requests).toHaveLength(0)
})
