/**
 * Two clients on one journal, such as tabs, workers or accounts. Normally one of them sends an entry. If both do, it
 * still takes effect once.
 */
import { memoryJournal, OperationConflictError } from 'billonce'
import type { BillingClient } from 'billonce'
import { delay, loseResponse, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import {
  coffee,
  advanceTime,
  flushPending,
  SCOPE,
  settled,
  setUp,
  listAllEntries,
  virtualTime,
} from '../../support/world.ts'
import { inPage } from './fake-page.ts'
import { expectIdenticalRequests, interceptJournal, MAX_LEASE_MS } from './fault-injection.ts'

virtualTime()

const order = { operationId: 'order-1' }

/** Adds pending charges to the journal. */
async function leavePending(billing: BillingClient, count: number): Promise<void> {
  vi.stubGlobal('navigator', { onLine: false })
  for (let number = 1; number <= count; number += 1) {
    const controller = new AbortController()
    const asked = billing.charge(coffee, { operationId: `order-${number}`, signal: controller.signal }).catch(() => {})
    await flushPending()
    controller.abort()
    await asked
  }
  vi.unstubAllGlobals()
}

describe('two clients on one journal', () => {
  test('concurrent resume() calls share one run, and send each entry once', async () => {
    let listed = 0
    const journal = interceptJournal(memoryJournal(), (call, run) => {
      if (call.method === 'countOpen') listed += 1
      return run()
    })
    const { billing, fakeApi } = setUp({ journal })

    await leavePending(billing, 20)
    const [one, two] = await settled(Promise.all([billing.resume(), billing.resume()]))
    expect(listed).toBe(1)
    expect(one).toMatchObject({ total: 20, succeeded: 20 })
    expect(two).toEqual(one)
    expect(fakeApi.ledger.requests).toHaveLength(20)
  })

  test('online, visibilitychange and pageshow in one tick make one attempt for each entry', async () => {
    await inPage(async (page) => {
      const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 2000 } })
      await leavePending(billing, 5)
      vi.stubGlobal('navigator', { onLine: false })
      const stop = billing.start()
      await advanceTime(10_000)
      expect(fakeApi.ledger.requests).toHaveLength(0)
      vi.stubGlobal('navigator', { onLine: true })
      page.fire('online', 'visibilitychange', 'pageshow')
      await advanceTime(500)
      page.fire('pageshow', 'online')
      const resumed = billing.resume()
      await advanceTime(60_000)
      expect(await settled(resumed)).toMatchObject({ total: 5, succeeded: 5 })
      expect(fakeApi.ledger.requests).toHaveLength(5)
      expect(fakeApi.ledger.effects).toHaveLength(5)
      stop()
      await advanceTime(60_000)
      expect(page.listeners()).toBe(0)
    })
  })

  test('a call, a resume and background delivery share one attempt', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 2000 } })

    await leavePending(billing, 1)
    const stop = billing.start()
    const [outcome, summary] = await settled(Promise.all([billing.charge(coffee, order), billing.resume()]))
    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 1 })
    expect(summary).toMatchObject({ succeeded: 1 })
    expect(fakeApi.ledger.requests).toHaveLength(1)
    stop()
  })
})

describe('two clients that drain one journal of 50', () => {
  test('send each entry once with resume()', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { latencyMs: 100 } })
    await leavePending(billing, 50)
    const [one, two] = await settled(Promise.all([billing.resume(), anotherClient().resume()]))
    expect(one).toMatchObject({ total: 50, succeeded: 50 })
    expect(two.succeeded + two.waiting).toBe(two.total)
    expect(fakeApi.ledger.requests).toHaveLength(50)
    expect(fakeApi.ledger.effects).toHaveLength(50)
  })

  test('send each entry once with start()', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { latencyMs: 100 } })
    await leavePending(billing, 50)
    const stops = [billing, anotherClient(), anotherClient()].map((client) => client.start())
    await advanceTime(60_000)
    expect(fakeApi.ledger.requests).toHaveLength(50)
    expect(fakeApi.ledger.effects).toHaveLength(50)
    for (const stop of stops) stop()
  })

  test('settle each entry once, with one key and body, even if leases are ignored', async () => {
    const { billing, anotherClient, fakeApi, journal } = setUp({ fakeApi: { latencyMs: 100 } })

    await leavePending(billing, 50)
    const lockless = interceptJournal(journal, async (call, run) => (call.method === 'isGone' ? true : await run()))
    const clients = [anotherClient({ journal: lockless }), anotherClient({ journal: lockless })]
    await settled(Promise.all(clients.map((client) => client.resume())))
    await settled(Promise.all(clients.map((client) => client.resume())))
    expect(fakeApi.ledger.requests.length).toBeGreaterThan(50)
    expect(fakeApi.ledger.effects).toHaveLength(50)
    expect(fakeApi.ledger.duplicates()).toEqual([])
    expect(fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)

    const views = await listAllEntries(billing)
    expect(views.map((view) => view.state)).toEqual(Array.from({ length: 50 }, () => 'succeeded'))
  })
})

describe('a hidden tab, whose timers run once a minute', () => {
  test('keeps its lease during a slow request without renewing it, so another tab sends nothing', async () => {
    // The other tab gives up before the slow request ends. No timer of the first tab runs meanwhile.
    const { billing, anotherClient, fakeApi, journal } = setUp({ fakeApi: { faults: [delay(29_000, { attempt: 1 })] } })
    const writes: string[] = []
    const watched = interceptJournal(journal, async (call, run) => {
      if (call.method === 'replace') writes.push('replace')
      return await run()
    })
    const hidden = anotherClient({ journal: watched }).charge(coffee, order)

    await advanceTime(1000)
    const other = anotherClient()
    const stop = other.start()
    await advanceTime(20_000)
    expect(await settled(other.resume({ deadlineMs: 5000 }))).toMatchObject({ total: 1, waiting: 1 })
    expect(fakeApi.ledger.requests).toHaveLength(1)
    // Nothing renewed the lease; it was long enough from the start.
    expect(writes).toEqual([])
    expect(await settled(hidden)).toMatchObject({ status: 'succeeded', attempts: 1 })

    stop()
    expect(fakeApi.ledger.requests).toHaveLength(1)
    expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'succeeded' })
  })

  test.each([1, 2])('holds a lease for one attempt plus a minute, at attempt %i', async (number) => {
    const faults = number === 2 ? [status(503, { attempt: 1 })] : []
    const { anotherClient, journal } = setUp({ fakeApi: { faults, latencyMs: 1000 } })
    const first = anotherClient({ retry: { baseDelayMs: 0 } }).charge(coffee, order)

    await advanceTime(10)
    const [entry] = await journal.history({ scope: SCOPE, kind: 'charge', operationId: order.operationId })
    expect(entry?.attempts).toHaveLength(number)
    expect((entry?.claim?.untilMs ?? 0) - (entry?.attempts.at(-1)?.beganAtMs ?? 0)).toBe(30_000 + 60_000)
    await settled(first)
  })

  test('holds its lease between attempts despite the throttled timers', async () => {
    const { anotherClient, fakeApi, journal } = setUp({ fakeApi: { faults: [status(503, { attempt: 1 })] } })
    const first = anotherClient({ retry: { baseDelayMs: 30_000 } }).charge(coffee, order)
    await advanceTime(10)
    const [entry] = await journal.history({ scope: SCOPE, kind: 'charge', operationId: order.operationId })
    expect((entry?.claim?.untilMs ?? 0) - Date.now()).toBeGreaterThan(60_000)
    await settled(first)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})

describe('an unexpectedly slow request', () => {
  test('is repeated with the same key by another caller, who gets the same result', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [delay(29_000, { attempt: 1 })] } })
    const one = billing.charge(coffee, order)

    await advanceTime(1000)
    const two = anotherClient().charge(coffee, order)
    expect(await settled(two)).toMatchObject({ status: 'succeeded' })
    expect(await settled(one)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expect(fakeApi.ledger.requests.length).toBeLessThan(6)
    expectIdenticalRequests(fakeApi)
  })

  test('keeps its lease during the delays between attempts', async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '20' } })] },
    })
    const one = billing.charge(coffee, order)

    await advanceTime(1000)
    const two = anotherClient().charge(coffee, order)
    expect(await settled(two)).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(await settled(one)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(2)
  })

  test('is repeated with the same key after a takeover, and both clients get one result', async () => {
    const { billing, anotherClient, fakeApi, journal } = setUp({ fakeApi: { faults: [delay(20_000, { attempt: 1 })] } })
    const lockless = interceptJournal(journal, async (call, run) => (call.method === 'isGone' ? true : await run()))
    const one = billing.charge(coffee, order)

    await advanceTime(1000)
    const two = anotherClient({ journal: lockless, retry: { maxAttempts: 50 } }).charge(coffee, order)
    const outcomes = await settled(Promise.all([one, two]))
    expect(outcomes.map((outcome) => outcome.status)).toEqual(['succeeded', 'succeeded'])
    expect(fakeApi.ledger.requests.length).toBeGreaterThan(1)
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)

    const [view] = await listAllEntries(billing)
    expect(view).toMatchObject({ state: 'succeeded' })
    expect(view?.attempts[0]).toMatchObject({ result: 'succeeded' })
  })

  test("another client sends once a crashed holder's lease ends", async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      client: { fetch: () => new Promise<never>(() => {}), retry: { attemptTimeoutMs: 600_000, deadlineMs: 1000 } },
    })
    void billing.charge(coffee, order)

    await advanceTime(2000)
    const next = anotherClient({ fetch: fakeApi.fetch, retry: { deadlineMs: 2_000_000 } })
    expect(await settled(next.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('a client closed between attempts releases its lease', async () => {
    const { billing, anotherClient } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '5' } })] },
    })
    const asked = billing.charge(coffee, order)

    await advanceTime(100)
    await settled(billing.close())
    expect(await settled(asked)).toMatchObject({ status: 'unknown', delivery: 'continues' })

    const began = performance.now()
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(performance.now() - began).toBeLessThan(10_000)
  })

  test('a caller that gives up between attempts releases the lease', async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '5' } })] },
    })
    const controller = new AbortController()
    const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(() => {})

    await advanceTime(100)
    controller.abort()
    await asked
    await advanceTime(1000)
    const began = performance.now()
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(performance.now() - began).toBeLessThan(10_000)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})

describe('two accounts on one journal', () => {
  test("does not send one account's entries with another account's credentials", async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      client: { scope: 'account_a/live', credentials: { authorization: 'Bearer a' } },
    })

    await leavePending(billing, 1)
    const asB = anotherClient({ scope: 'account_b/live', credentials: { authorization: 'Bearer b' } })
    expect(await settled(asB.resume())).toMatchObject({
      total: 0,
      elsewhere: [{ endpoint: 'https://billing.test/', scope: 'account_a/live', count: 1 }],
    })

    const stop = asB.start()
    await advanceTime(600_000)
    stop()
    expect(fakeApi.ledger.requests).toHaveLength(0)
    expect(await listAllEntries(asB)).toEqual([])
    expect(await asB.find({ kind: 'charge', ...order })).toBeUndefined()

    const [mine] = await listAllEntries(billing)
    expect(await asB.find({ key: mine!.key })).toBeUndefined()
    await expect(asB.cancel({ key: mine!.key })).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
    expect(
      await settled(anotherClient({ scope: 'account_a/live', credentials: { authorization: 'Bearer a' } }).resume()),
    ).toMatchObject({
      succeeded: 1,
    })
    expect(new Set(fakeApi.ledger.requests.map((request) => request.account)).size).toBe(1)
  })

  test('keeps equal operation IDs apart across accounts, and across test and live mode', async () => {
    const { anotherClient, fakeApi } = setUp()
    const outcomes = []

    for (const scope of ['account_a/live', 'account_b/live', 'account_a/test']) {
      outcomes.push(await settled(anotherClient({ scope }).charge({ ...coffee, amount: 100 + outcomes.length }, order)))
    }
    expect(outcomes.map((outcome) => outcome.status)).toEqual(['succeeded', 'succeeded', 'succeeded'])
    expect(new Set(outcomes.map((outcome) => outcome.key)).size).toBe(3)
    expect(fakeApi.ledger.effects).toHaveLength(3)
  })

  test("holds an entry if the credentials belong to another account than the client's scope", async () => {
    let scope = SCOPE
    const { billing, fakeApi } = setUp({
      client: { credentials: () => ({ scope, headers: { authorization: `Bearer ${scope}` } }) },
      fakeApi: { faults: [loseResponse({ attempt: 1 })] },
    })
    scope = 'account_b/live'

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred', reason: 'other-login' })

    const stop = billing.start()
    await advanceTime(600_000)
    stop()
    expect(fakeApi.ledger.requests).toHaveLength(0)

    scope = SCOPE
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('a client with another base URL sends none of the entries, and the same operation ID conflicts', async () => {
    const { billing, anotherClient, fakeApi } = setUp()

    await leavePending(billing, 1)
    const moved = anotherClient({ baseUrl: 'https://elsewhere.test' })
    expect(await settled(moved.resume())).toMatchObject({
      total: 0,
      elsewhere: [{ endpoint: 'https://billing.test/', scope: SCOPE, count: 1 }],
    })

    const error: unknown = await settled(moved.charge(coffee, order)).catch((thrown: unknown) => thrown)
    expect(error).toBeInstanceOf(OperationConflictError)
    expect(error).toMatchObject({ fields: ['endpoint'] })
    expect(fakeApi.ledger.requests).toHaveLength(0)
    expect(await moved.find({ kind: 'charge', ...order })).toBeUndefined()
  })

  test('sends waiting entries with their old keys after a wrong URL is corrected as the error suggests', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    const wrong = anotherClient({ baseUrl: 'https://old.test', retry: { maxAttempts: 1 } })

    expect(await settled(wrong.charge(coffee, order))).toMatchObject({ status: 'unknown' })

    const error: unknown = await settled(billing.charge(coffee, order)).catch((thrown: unknown) => thrown)
    const [, endpoint] = /endpoint: '([^']+)'/.exec(String(error)) ?? []
    expect(await settled(anotherClient({ endpoint }).charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(2)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('an endpoint with an ID keeps its entries when its URL changes', async () => {
    const { anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    const before = anotherClient({ endpoint: 'billing-eu', retry: { maxAttempts: 1 } })

    expect(await settled(before.charge(coffee, order))).toMatchObject({ status: 'unknown' })

    const after = anotherClient({ endpoint: 'billing-eu', baseUrl: 'https://new.test' })
    expect(await settled(after.resume())).toMatchObject({ succeeded: 1, elsewhere: [] })
    expect(fakeApi.ledger.requests).toHaveLength(2)
    expectIdenticalRequests(fakeApi)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('allows the same operation ID on two endpoints only if both have IDs', async () => {
    const { anotherClient, fakeApi } = setUp()

    expect(await settled(anotherClient({ endpoint: 'one' }).charge(coffee, order))).toMatchObject({
      status: 'succeeded',
    })
    expect(await settled(anotherClient({ endpoint: 'two' }).charge(coffee, order))).toMatchObject({
      status: 'succeeded',
    })
    await expect(settled(anotherClient().charge(coffee, order))).rejects.toMatchObject({ fields: ['endpoint'] })
    expect(fakeApi.ledger.requests).toHaveLength(2)
  })

  test('start() reports entries of other scopes and endpoints without naming them', async () => {
    const { billing, anotherClient } = setUp()

    await leavePending(billing, 2)
    const events: unknown[] = []
    const other = anotherClient({ scope: 'other/live' })
    const third = anotherClient({ baseUrl: 'https://elsewhere.test' })
    for (const client of [other, third]) client.subscribe((event) => events.push(event))
    const stops = [other.start(), third.start()]
    await advanceTime(100)
    for (const stop of stops) stop()
    expect(events).toContainEqual(expect.objectContaining({ type: 'left-alone', why: 'other-scope', count: 2 }))
    expect(events).toContainEqual(expect.objectContaining({ type: 'left-alone', why: 'other-endpoint', count: 2 }))
    expect(JSON.stringify(events)).not.toContain(SCOPE)
  })
})

test('two clients that start the same operation at once share one entry and key, and charge once', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { latencyMs: 50 } })
  const clients = [billing, ...Array.from({ length: 9 }, () => anotherClient())]

  const outcomes = await settled(Promise.all(clients.map((client) => client.charge(coffee, order))))
  expect(outcomes.every((outcome) => outcome.status === 'succeeded')).toBe(true)
  expect(new Set(outcomes.map((outcome) => outcome.key)).size).toBe(1)
  expect(fakeApi.ledger.requests).toHaveLength(1)
  expect(await listAllEntries(billing)).toHaveLength(1)

  await advanceTime(MAX_LEASE_MS)
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test("a caller still waiting for credentials at its deadline gets another client's result", async () => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })

  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred' })

  const held = anotherClient({ credentials: () => new Promise(() => {}) })
  const waiting = held.charge(coffee, { ...order, deadlineMs: 5000 })
  await advanceTime(1000)
  expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  // Not `deferred`, which would promise that nothing was charged.
  expect(await settled(waiting)).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
