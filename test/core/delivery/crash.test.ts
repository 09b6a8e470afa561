/**
 * Crashes the process at each step, and fails the journal at each call. A new client on the same journal must then
 * finish with one key and one effect, and no caller may have been given a wrong outcome.
 */
import { JournalUnavailableError, memoryJournal } from 'billonce'
import type { BillingClient, Outcome, Queued } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import type { FakeApi, Fault } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, coffee, flushPending, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import {
  createJournalError,
  expectIdenticalRequests,
  interceptJournal,
  MAX_LEASE_MS,
  startCrashableClient,
} from './fault-injection.ts'
import type { CrashPoint, StoreCall } from './fault-injection.ts'

virtualTime()

const order = { operationId: 'order-1' }
const orderRef = { kind: 'charge', ...order }

const SECOND_MS = 1000
const MINUTE_MS = 60_000
/** More entries than any test here stores, so one page is the whole journal. */
const PAGE_SIZE = 10
const MAX_RESUME_ROUNDS = 20
/** A client that makes this many journal calls for one charge is in a loop. */
const RUNAWAY_JOURNAL_CALLS = 100

// Where a process can crash during its first attempt, in order.
const beforeEntryIsStored: CrashPoint = { at: 'insert', call: 1, side: 'before' }
const beforeRequestIsSent: CrashPoint = { at: 'fetch', call: 1, side: 'before' }
const afterRequestIsSent: CrashPoint = { at: 'fetch', call: 1, side: 'after' }
const beforeResultIsStored: CrashPoint = { at: 'replace', call: 1, side: 'before' }
const afterResultIsStored: CrashPoint = { at: 'replace', call: 1, side: 'after' }

/** The crashed process's timers keep running here, but its calls never return a result. */
const ignoreError = (): void => {}

function createWorld(faults: readonly Fault[] = []): { fakeApi: FakeApi; journal: JournalStore } {
  return { fakeApi: createFakeApi({ faults }), journal: memoryJournal() }
}

/** Simulates a restart: resumes until nothing is deliverable, as `start()` would, and then reads the outcome. */
async function restartAndResume(world: { fakeApi: FakeApi; journal: JournalStore }): Promise<{
  resumed: number
  outcome: Outcome | undefined
  billing: BillingClient
}> {
  await advanceTime(MAX_LEASE_MS)
  const { billing } = startCrashableClient(world)

  let resumed = 0
  for (let round = 0; round < MAX_RESUME_ROUNDS; round += 1) {
    const summary = await settled(billing.resume())
    resumed += summary.total
    if (summary.waiting === 0) break
    await advanceTime(MAX_LEASE_MS)
  }

  return { resumed, outcome: await settled(billing.find(orderRef)), billing }
}

describe('after a process crashes, the next one', () => {
  test('sends a request that was stored but not sent, with the stored key and body', async () => {
    const world = createWorld()
    const { billing, isDead } = startCrashableClient(world, {}, beforeRequestIsSent)

    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    expect(isDead()).toBe(true)
    expect(world.fakeApi.ledger.requests).toHaveLength(0)

    const { entries } = await world.journal.list({}, PAGE_SIZE)
    expect(entries).toMatchObject([{ state: 'sending', attemptsBegun: 1, operationId: 'order-1' }])

    const stored = entries[0]!
    const { outcome } = await restartAndResume(world)

    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toMatchObject([{ body: stored.request.body, key: stored.key }])
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
  })

  test('retries with the same key if the request was in flight', async () => {
    const world = createWorld()
    const { billing } = startCrashableClient(world, {}, afterRequestIsSent)

    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    const { outcome, resumed } = await restartAndResume(world)

    expect(resumed).toBeGreaterThan(0)
    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toHaveLength(2)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('retries with the same key if the response had arrived but was not stored', async () => {
    const world = createWorld()
    const { billing } = startCrashableClient(world, {}, beforeResultIsStored)

    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    const { outcome } = await restartAndResume(world)

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2, markedReplay: true })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('sends nothing if the result was already stored', async () => {
    const world = createWorld()
    const { billing } = startCrashableClient(world, {}, afterResultIsStored)
    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    const { outcome, resumed } = await restartAndResume(world)

    expect(resumed).toBe(0)
    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 1, source: 'journal' })
    expect(world.fakeApi.ledger.requests).toHaveLength(1)
  })

  test('has nothing to resume if the entry was not stored, and charges once when the call is repeated', async () => {
    const world = createWorld()
    const { billing } = startCrashableClient(world, {}, beforeEntryIsStored)

    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    expect((await world.journal.list({}, PAGE_SIZE)).entries).toHaveLength(0)

    const { outcome, billing: restarted } = await restartAndResume(world)

    expect(outcome).toBeUndefined()

    const repeated = await settled(restarted.charge(coffee, order))

    expect(repeated).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toHaveLength(1)
  })

  test('charges once if it repeats the call instead of calling resume()', { tags: 'full' }, async () => {
    for (const crashPoint of listCrashPoints()) {
      const world = createWorld([loseResponse({ attempt: 1 })])
      const { billing, kill } = startCrashableClient(world, {}, crashPoint)
      billing.charge(coffee, order).catch(ignoreError)
      await advanceTime(SECOND_MS)
      kill()

      const next = startCrashableClient(world)
      const first = await settled(next.billing.charge(coffee, order))

      // The crashed process's lease may outlast this call's deadline. Delivery then continues.
      if (first.status !== 'succeeded') {
        expect(first, JSON.stringify(crashPoint)).toMatchObject({ status: 'unknown', delivery: 'continues' })
        await advanceTime(MAX_LEASE_MS)
        expect(await settled(next.billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
      }

      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
    }
  })

  test('charges once, at whichever step of three attempts the crash happened', { tags: 'full' }, async () => {
    // Many crash points are never reached, such as a sixth request.
    const minCrashes = 13
    let crashes = 0

    for (const crashPoint of listCrashPoints()) {
      const world = createWorld([loseResponse({ attempt: 1 }), status(503, { attempt: 2 })])
      const { billing, isDead, kill } = startCrashableClient(world, {}, crashPoint)
      billing.charge(coffee, order).catch(ignoreError)
      await advanceTime(10 * SECOND_MS)
      if (isDead()) crashes += 1
      kill()

      const { outcome, billing: next } = await restartAndResume(world)
      const last = outcome ?? (await settled(next.charge(coffee, order)))

      expect(last, JSON.stringify(crashPoint)).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
      expect((await world.journal.list({}, PAGE_SIZE)).entries).toHaveLength(1)
    }

    expect(crashes, 'crash points reached').toBeGreaterThanOrEqual(minCrashes)
  })

  test.each<[string, Fault, object]>([
    ['a 429', status(429, { attempt: 2 }), { reason: 'rate-limited' }],
    ['a 401', status(401, { attempt: 2 }), { reason: 'unauthorized' }],
    [
      'a validator’s 400',
      status(400, { attempt: 2, body: { error: { code: 'no_such_customer' } } }),
      { reason: 'refused-unproven' },
    ],
  ])(
    'reports unknown if its retry gets %s, because the request that was in flight may have charged',
    async (_what, fault, expected) => {
      const world = createWorld([fault])
      startCrashableClient(world, {}, afterRequestIsSent).billing.charge(coffee, order).catch(ignoreError)

      await advanceTime(SECOND_MS)

      expect(world.fakeApi.ledger.effects).toHaveLength(1)

      await advanceTime(MAX_LEASE_MS)
      const { billing } = startCrashableClient(world)
      const outcome = await settled(billing.charge(coffee, order))

      expect(outcome).toMatchObject({
        status: 'unknown',
        delivery: 'continues',
        attempts: 2,
        ...expected,
      })
      await expect(billing.cancel(orderRef)).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
      await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
        code: 'ERR_REVISION_REFUSED',
      })

      const [entry] = await listAllEntries(billing)
      expect(entry?.attempts[0]).toMatchObject({ number: 1, result: 'unrecorded' })

      const retried = await settled(billing.charge(coffee, order))

      expect(retried).toMatchObject({ status: 'succeeded', attempts: 3 })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
    },
  )

  test('does not wait for the lease if the journal knows that its holder is gone', async () => {
    const world = createWorld()
    const { billing } = startCrashableClient(world, {}, afterRequestIsSent)
    billing.charge(coffee, order).catch(ignoreError)
    await advanceTime(SECOND_MS)

    const journal = interceptJournal(world.journal, async (call, run) =>
      call.method === 'isGone' ? true : await run(),
    )
    const startedAtMs = performance.now()
    const next = startCrashableClient({ ...world, journal })

    const outcome = await settled(next.billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(performance.now() - startedAtMs, 'time waited').toBeLessThan(SECOND_MS)
    expectIdenticalRequests(world.fakeApi)
  })
})

/** Lists a crash before and after each of the first six calls of `fetch` and of these journal methods. */
function listCrashPoints(): CrashPoint[] {
  const sides = ['before', 'after'] as const
  const calls = [1, 2, 3, 4, 5, 6]
  return (['insert', 'replace', 'get', 'fetch', 'knowsSinceMs', 'history'] as const).flatMap((at) =>
    calls.flatMap((call) => sides.map((side) => ({ at, call, side }))),
  )
}

describe('queued usage', () => {
  test('is stored before the call returns, and is billed once despite a crash', async () => {
    const world = createWorld()
    const { billing, kill } = startCrashableClient(world)

    const queued = await settled(
      billing
        .recordUsage({ meter: 'exports', quantity: 2 }, { operationId: 'job-7', background: true })
        .then((result) => {
          kill()
          return result
        }),
    )

    expect(queued).toMatchObject({ status: 'queued', durable: false })

    const { entries } = await world.journal.list({}, PAGE_SIZE)
    expect(entries).toMatchObject([{ operationId: 'job-7', key: queued.key }])

    const { billing: next } = await restartAndResume(world)
    await settled(next.resume())

    expect(world.fakeApi.ledger.effects).toMatchObject([{ params: { meter: 'exports', quantity: 2 } }])
    expectIdenticalRequests(world.fakeApi)
  })

  test('is not reported as queued until the write is durable', async () => {
    let finishInsert = (): void => {}
    const insertFinished = new Promise<void>((resolve) => (finishInsert = resolve))
    const journal = interceptJournal(memoryJournal(), async (call, run) => {
      const result = await run()
      if (call.method === 'insert') await insertFinished
      return result
    })
    const { billing, fakeApi } = setUp({ journal })

    let result: Queued | Outcome | undefined
    const recording = billing
      .recordUsage({ meter: 'exports', quantity: 2 }, { operationId: 'job-7', background: true })
      .then((value) => (result = value))
    await advanceTime(30 * SECOND_MS)

    expect(result).toBeUndefined()
    expect(fakeApi.ledger.requests).toHaveLength(0)

    finishInsert()
    await settled(recording)

    expect(result).toMatchObject({ status: 'queued' })
  })
})

test('counts usage once if it is reported again for the same period after a crash', async () => {
  for (const crashPoint of [afterRequestIsSent, beforeResultIsStored]) {
    const world = createWorld()
    const report = (billing: BillingClient): Promise<Outcome> =>
      billing.recordUsage({ meter: 'exports', quantity: 7 }, { operationId: 'exports:2026-11' })

    report(startCrashableClient(world, {}, crashPoint).billing).catch(ignoreError)
    await advanceTime(SECOND_MS)

    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    await advanceTime(MAX_LEASE_MS)
    const outcome = await settled(report(startCrashableClient(world).billing))

    expect(outcome).toMatchObject({ status: 'succeeded', receipt: { standing: { meter: 'exports', used: '7' } } })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  }
})

const scenarios: [string, (billing: BillingClient) => Promise<Outcome | Queued>, Fault[]][] = [
  ['a charge that succeeds at once', (billing) => billing.charge(coffee, order), []],
  [
    'a charge whose first response is lost',
    (billing) => billing.charge(coffee, order),
    [loseResponse({ attempt: 1 }), status(503, { attempt: 2 })],
  ],
  ['a charge with an event time', (billing) => billing.charge(coffee, { ...order, eventAtMs: Date.now() }), []],
  [
    'a charge in the background',
    (billing) => billing.charge(coffee, { ...order, background: true }),
    [loseResponse({ attempt: 1 })],
  ],
  [
    'a charge after a 429',
    async (billing) => {
      await billing.charge(coffee, order)
      return await billing.charge(coffee, order)
    },
    [status(429, { attempt: 1 })],
  ],
]

describe.each(casesOfRun(scenarios, 2))('a journal that fails once during %s', (_what, call, faults) => {
  const journalCallsToFail = 12
  const failurePoints = (['before', 'after'] as const).flatMap((side) =>
    Array.from({ length: journalCallsToFail }, (_, index) => [index + 1, side] as const),
  )

  test.each(failurePoints)(
    'leads to a typed error or an outcome, and one charge, if call %i fails %s it is applied',
    async (number, side) => {
      const world = createWorld(faults)
      const failing = failJournalCalls(world.journal, (journalCall) => journalCall.number === number, side)
      const first = startCrashableClient({ ...world, journal: failing })

      const result: unknown = await settled(call(first.billing).catch((error: unknown) => error))

      if (result instanceof Error) {
        const hasSentRequest = world.fakeApi.ledger.requests.length > 0
        expect(result).toBeInstanceOf(JournalUnavailableError)
        expect(result).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault: 'unavailable' })
        if (hasSentRequest && faults.length === 0) expect(result).toMatchObject({ sentByThisCall: true })
        if (!(result as JournalUnavailableError).sentByThisCall)
          expect(String(result)).toMatch(/This call sent nothing/)
        expect(String(result)).not.toMatch(/(?:not|nothing was) charged/i)
      } else {
        expect(['succeeded', 'queued', 'deferred', 'unknown']).toContain((result as Outcome).status)
        if ((result as Outcome).status === 'deferred') expect(world.fakeApi.ledger.effects).toHaveLength(0)
      }

      await advanceTime(SECOND_MS)
      await first.billing.close()

      expect(world.fakeApi.ledger.effects.length).toBeLessThanOrEqual(1)

      const { outcome, billing } = await restartAndResume(world)
      const next = outcome?.status === 'succeeded' ? outcome : await settled(billing.charge(coffee, order))
      // If the first call never reached the server, the scripted 429 is still pending.
      const last = next.status === 'deferred' ? await settled(billing.charge(coffee, order)) : next

      expect(last).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
      expect((await world.journal.list({}, PAGE_SIZE)).entries).toHaveLength(1)
    },
  )

  test('lets the same client continue with the same key after it recovers', async () => {
    for (const [number, side] of failurePoints) {
      const world = createWorld(faults)
      let hasRecovered = false
      const failing = failJournalCalls(
        world.journal,
        (journalCall) => !hasRecovered && journalCall.number === number,
        side,
      )
      const { billing } = startCrashableClient({ ...world, journal: failing })
      await settled(call(billing).catch((error: unknown) => error))
      await advanceTime(MINUTE_MS)

      hasRecovered = true
      if (world.fakeApi.ledger.requests.length === 0) await settled(billing.charge(coffee, order))
      const outcome = await settled(billing.charge(coffee, order))

      expect(outcome, `failure ${side} journal call ${number}`).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
    }
  })
})

test('sends nothing while the journal cannot be written', async () => {
  const world = createWorld()
  const failing = failJournalCalls(
    world.journal,
    (call) => call.method === 'insert' || call.method === 'replace',
    'before',
  )
  const { billing } = startCrashableClient({ ...world, journal: failing })

  for (const background of [true, false]) {
    const charging = settled(billing.charge(coffee, { ...order, background }))

    await expect(charging).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      sentByThisCall: false,
      cause: expect.anything(),
    })
  }

  await advanceTime(10 * MINUTE_MS)
  expect(world.fakeApi.ledger.requests).toHaveLength(0)
})

test('wraps any error from a custom journal in JournalUnavailableError, with its cause', async () => {
  for (const cause of [new TypeError('x is not a function'), 'text', null, { code: 'SQLITE_BUSY' }]) {
    const journal = interceptJournal(memoryJournal(), async (call, run) => {
      if (call.method === 'insert') throw cause as Error
      return await run()
    })
    const { billing, fakeApi, events } = setUp({ journal })

    const error: unknown = await settled(billing.charge(coffee, order)).catch((thrown: unknown) => thrown)

    expect(error).toBeInstanceOf(JournalUnavailableError)
    expect(error).toMatchObject({ fault: 'unavailable', cause, sentByThisCall: false })
    expect(events).toContainEqual(
      expect.objectContaining({ type: 'storage-fault', step: 'begin', fault: 'unavailable' }),
    )
    expect(fakeApi.ledger.requests).toHaveLength(0)
  }
})

test('returns a receipt that could not be stored, emits an event, and resends on resume()', async () => {
  const world = createWorld()
  let isFailing = true
  const failing = failJournalCalls(world.journal, (call) => isFailing && call.method === 'replace', 'before')
  const { billing } = startCrashableClient({ ...world, journal: failing })
  const events: unknown[] = []
  billing.subscribe((event) => events.push(event))

  const outcome = await settled(billing.charge(coffee, order))

  expect(outcome).toMatchObject({ status: 'succeeded', source: 'receiver', receipt: { id: 'ch_000001' } })
  expect(events).toContainEqual(expect.objectContaining({ type: 'storage-fault', step: 'record', key: outcome.key }))
  expect(await billing.find(orderRef)).toMatchObject({ status: 'unknown', delivery: 'continues' })

  isFailing = false
  const summary = await settled(billing.resume())

  expect(summary).toMatchObject({ total: 1, succeeded: 1 })
  expect(world.fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(world.fakeApi)
})

test('does not hang if the journal loses the entry while its request is in flight', async () => {
  const world = createWorld()
  const { journal, wipe, countCalls } = createWipeableJournal(world.journal)
  const { billing } = startCrashableClient(
    { ...world, journal },
    {
      fetch: async (input, init) => {
        wipe()
        return await world.fakeApi.fetch(input, init)
      },
    },
  )

  const outcome = await settled(billing.charge(coffee, order))

  expect(outcome).toMatchObject({ status: 'succeeded', receipt: { id: 'ch_000001' } })
  expect(countCalls(), 'journal calls').toBeLessThan(RUNAWAY_JOURNAL_CALLS)
})

test('stops sending and throws if the journal loses the entry between attempts', async () => {
  const world = createWorld([status(503)])
  const { journal, wipe, countCalls } = createWipeableJournal(world.journal)
  const { billing } = startCrashableClient({ ...world, journal })
  const charging = billing.charge(coffee, order).catch((error: unknown) => error)
  await flushPending()

  wipe()
  const error: unknown = await settled(charging)

  expect(error).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })
  expect(world.fakeApi.ledger.requests).toHaveLength(1)
  expect(countCalls(), 'journal calls').toBeLessThan(RUNAWAY_JOURNAL_CALLS)
})

test('stores no credentials in the journal', async () => {
  const { billing, journal } = setUp({
    client: { credentials: { authorization: 'Bearer sk_live_secret', 'x-api-key': 'k_secret' } },
  })

  await settled(billing.charge(coffee, order))

  expect(JSON.stringify(await journal.list({}, PAGE_SIZE))).not.toMatch(/secret/)
  expect(JSON.stringify(await listAllEntries(billing))).not.toMatch(/secret/)
})

/** Wraps a journal so that it finds no entry after `wipe()`, like a browser's storage that was cleared. */
function createWipeableJournal(inner: JournalStore) {
  let calls = 0
  let isWiped = false
  const wipe = (): void => {
    isWiped = true
  }

  const journal = interceptJournal(inner, async (call, run) => {
    calls += 1
    // Stop an endless loop, which would otherwise hang the test runner too.
    if (calls > 10 * RUNAWAY_JOURNAL_CALLS) return await new Promise<never>(() => {})
    if (!isWiped) return await run()
    if (call.method === 'get') return undefined
    return call.method === 'replace' ? false : []
  })

  return { journal, wipe, countCalls: () => calls }
}

/** Wraps a journal so that the chosen calls throw, either before or after they are applied. */
function failJournalCalls(
  journal: JournalStore,
  shouldFail: (call: StoreCall) => boolean,
  side: 'before' | 'after',
): JournalStore {
  return interceptJournal(journal, async (call, run) => {
    if (!shouldFail(call)) return await run()
    if (side === 'after') await run()
    throw createJournalError()
  })
}
