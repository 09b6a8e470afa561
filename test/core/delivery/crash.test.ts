/**
 * Crashes the process at each step, and fails the journal at each call. A new client on the same journal must then
 * finish with one key and one effect, and no caller may have been given a wrong outcome.
 */
import { JournalUnavailableError, memoryJournal } from 'billonce'
import type { BillingClient, Outcome, Queued } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import type { Fault, Receiver } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { coffee, advanceTime, flushPending, settled, setUp, listAllEntries, virtualTime } from '../../support/world.ts'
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
/** The crashed process's timers keep running here, but its calls never return a result. */
const unheard = (): void => {}

function aWorld(faults: readonly Fault[] = []): { fakeApi: Receiver; journal: JournalStore } {
  return { fakeApi: createFakeApi({ faults }), journal: memoryJournal() }
}

/** Simulates a restart: resumes until nothing is deliverable, as `start()` would, and then reads the outcome. */
async function afterRestart(world: { fakeApi: Receiver; journal: JournalStore }): Promise<{
  resumed: number
  outcome: Outcome | undefined
  billing: BillingClient
}> {
  await advanceTime(MAX_LEASE_MS)
  const { billing } = startCrashableClient(world)
  let resumed = 0
  for (let round = 0; round < 20; round += 1) {
    const summary = await settled(billing.resume())
    resumed += summary.total
    if (summary.waiting === 0) break
    await advanceTime(MAX_LEASE_MS)
  }
  return { resumed, outcome: await settled(billing.find({ kind: 'charge', ...order })), billing }
}

describe('a process crash', () => {
  test('between storing and sending: sends the same bytes after the restart', async () => {
    const world = aWorld()
    const { billing, isDead } = startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'before' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    expect(isDead()).toBe(true)
    expect(world.fakeApi.ledger.requests).toHaveLength(0)

    const { entries } = await world.journal.list({}, 10)
    expect(entries).toMatchObject([{ state: 'sending', attemptsBegun: 1, operationId: 'order-1' }])

    const stored = entries[0]!.request
    const { outcome } = await afterRestart(world)
    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toMatchObject([{ body: stored.body, key: entries[0]!.key }])
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
  })

  test('between request and response: retries with the same key', async () => {
    const world = aWorld()
    const { billing } = startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'after' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    const { outcome, resumed } = await afterRestart(world)
    expect(resumed).toBeGreaterThan(0)
    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toHaveLength(2)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('before the response is stored: retries with the same key', async () => {
    const world = aWorld()
    const { billing } = startCrashableClient(world, {}, { at: 'replace', call: 1, side: 'before' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)

    const { outcome } = await afterRestart(world)
    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2, markedReplay: true })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('after the result is stored: sends nothing more', async () => {
    const world = aWorld()
    const { billing } = startCrashableClient(world, {}, { at: 'replace', call: 1, side: 'after' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    const { outcome, resumed } = await afterRestart(world)
    expect(resumed).toBe(0)
    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 1, source: 'journal' })
    expect(world.fakeApi.ledger.requests).toHaveLength(1)
  })

  test('before the entry is stored: sends nothing, and a repeated call charges once', async () => {
    const world = aWorld()
    const { billing } = startCrashableClient(world, {}, { at: 'insert', call: 1, side: 'before' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    expect((await world.journal.list({}, 10)).entries).toHaveLength(0)

    const { outcome, billing: again } = await afterRestart(world)
    expect(outcome).toBeUndefined()
    expect(await settled(again.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(world.fakeApi.ledger.requests).toHaveLength(1)
  })

  test('followed by a repeated call instead of resume(): charges once', async () => {
    for (const death of deaths()) {
      const world = aWorld([loseResponse({ attempt: 1 })])
      const { billing, kill } = startCrashableClient(world, {}, death)
      billing.charge(coffee, order).catch(unheard)
      await advanceTime(1000)
      kill()
      const next = startCrashableClient(world)
      const first = await settled(next.billing.charge(coffee, order))
      // The crashed process's lease may outlast this call's deadline. Delivery then continues.
      if (first.status !== 'succeeded') {
        expect(first, JSON.stringify(death)).toMatchObject({ status: 'unknown', delivery: 'continues' })
        await advanceTime(MAX_LEASE_MS)
        expect(await settled(next.billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
      }
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
    }
  })

  test('at any step of three attempts: charges once', async () => {
    let died = 0

    for (const death of deaths()) {
      const world = aWorld([loseResponse({ attempt: 1 }), status(503, { attempt: 2 })])
      const { billing, isDead, kill } = startCrashableClient(world, {}, death)
      billing.charge(coffee, order).catch(unheard)
      await advanceTime(10_000)
      if (isDead()) died += 1
      kill()
      const { outcome, billing: next } = await afterRestart(world)
      const last = outcome ?? (await settled(next.charge(coffee, order)))
      expect(last, JSON.stringify(death)).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
      expect((await world.journal.list({}, 10)).entries).toHaveLength(1)
    }
    expect(died).toBeGreaterThan(12)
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
    'with a request in flight: %s on the retry does not prove that nothing was charged',
    async (_what, fault, expected) => {
      const world = aWorld([fault])
      startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'after' })
        .billing.charge(coffee, order)
        .catch(unheard)

      await advanceTime(1000)
      expect(world.fakeApi.ledger.effects).toHaveLength(1)

      await advanceTime(MAX_LEASE_MS)
      const { billing } = startCrashableClient(world)
      expect(await settled(billing.charge(coffee, order))).toMatchObject({
        status: 'unknown',
        delivery: 'continues',
        attempts: 2,
        ...expected,
      })
      await expect(billing.cancel({ kind: 'charge', ...order })).rejects.toMatchObject({ code: 'ERR_NOT_CANCELABLE' })
      await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
        code: 'ERR_REVISION_REFUSED',
      })

      const [view] = await listAllEntries(billing)
      expect(view?.attempts[0]).toMatchObject({ number: 1, result: 'unrecorded' })
      expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 3 })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
    },
  )

  test('does not delay the next process if the journal knows that the lease holder is gone', async () => {
    const world = aWorld()
    const { billing } = startCrashableClient(world, {}, { at: 'fetch', call: 1, side: 'after' })
    billing.charge(coffee, order).catch(unheard)

    await advanceTime(1000)
    const journal = interceptJournal(world.journal, async (call, run) =>
      call.method === 'isGone' ? true : await run(),
    )
    const began = performance.now()
    const next = startCrashableClient({ ...world, journal })
    expect(await settled(next.billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(performance.now() - began).toBeLessThan(1000)
    expectIdenticalRequests(world.fakeApi)
  })
})

function deaths(): CrashPoint[] {
  const sides = ['before', 'after'] as const
  const calls = [1, 2, 3, 4, 5, 6]
  return (['insert', 'replace', 'get', 'fetch', 'knowsSinceMs', 'history'] as const).flatMap((at) =>
    calls.flatMap((call) => sides.map((side) => ({ at, call, side }))),
  )
}

describe('queued usage', () => {
  test('is stored before the call returns, and is billed once despite a crash', async () => {
    const world = aWorld()
    const { billing, kill } = startCrashableClient(world)

    const queued = await settled(
      billing
        .recordUsage({ meter: 'exports', quantity: 2 }, { operationId: 'job-7', background: true })
        .then((answer) => {
          kill()
          return answer
        }),
    )
    expect(queued).toMatchObject({ status: 'queued', durable: false })

    const { entries } = await world.journal.list({}, 10)
    expect(entries).toMatchObject([{ operationId: 'job-7', key: queued.key }])

    const { billing: next } = await afterRestart(world)
    await settled(next.resume())
    expect(world.fakeApi.ledger.effects).toMatchObject([{ params: { meter: 'exports', quantity: 2 } }])
    expectIdenticalRequests(world.fakeApi)
  })

  test('is not reported as queued until the write is durable', async () => {
    let release = (): void => {}
    const held = new Promise<void>((resolve) => (release = resolve))
    const journal = interceptJournal(memoryJournal(), async (call, run) => {
      const result = await run()
      if (call.method === 'insert') await held
      return result
    })
    const { billing, fakeApi } = setUp({ journal })
    let answer: Queued | Outcome | undefined
    const asked = billing
      .recordUsage({ meter: 'exports', quantity: 2 }, { operationId: 'job-7', background: true })
      .then((given) => (answer = given))

    await advanceTime(30_000)
    expect(answer).toBeUndefined()
    expect(fakeApi.ledger.requests).toHaveLength(0)

    release()
    await settled(asked)
    expect(answer).toMatchObject({ status: 'queued' })
  })
})

test('counts usage once if it is reported again for the same period after a crash', async () => {
  for (const death of [
    { at: 'fetch', call: 1, side: 'after' },
    { at: 'replace', call: 1, side: 'before' },
  ] as const) {
    const world = aWorld()
    const report = (billing: BillingClient): Promise<Outcome> =>
      billing.recordUsage({ meter: 'exports', quantity: 7 }, { operationId: 'exports:2026-11' })
    report(startCrashableClient(world, {}, death).billing).catch(unheard)
    await advanceTime(1000)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    await advanceTime(MAX_LEASE_MS)
    const outcome = await settled(report(startCrashableClient(world).billing))
    expect(outcome).toMatchObject({ status: 'succeeded', receipt: { standing: { meter: 'exports', used: '7' } } })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  }
})

const scenarios: [string, (billing: BillingClient) => Promise<Outcome | Queued>, Fault[]][] = [
  ['a charge that goes through', (billing) => billing.charge(coffee, order), []],
  [
    'a charge whose first reply is lost',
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

describe.each(scenarios)('a journal that fails once during %s', (_what, call, faults) => {
  const table = (['before', 'after'] as const).flatMap((side) =>
    Array.from({ length: 12 }, (_, index) => [index + 1, side] as const),
  )

  test.each(table)(
    'on journal call %i, %s it is applied: throws a typed error or returns the receipt, and charges once',
    async (number, side) => {
      const world = aWorld(faults)
      const failing = failingJournal(world.journal, (one) => one.number === number, side)
      const first = startCrashableClient({ ...world, journal: failing })
      const requestsOf = (): number => world.fakeApi.ledger.requests.length

      const answer: unknown = await settled(call(first.billing).catch((error: unknown) => error))
      if (answer instanceof Error) {
        expect(answer).toBeInstanceOf(JournalUnavailableError)
        expect(answer).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault: 'unavailable' })
        if (requestsOf() > 0 && faults.length === 0) expect(answer).toMatchObject({ sentByThisCall: true })
        if (!(answer as JournalUnavailableError).sentByThisCall)
          expect(String(answer)).toMatch(/This call sent nothing/)
        expect(String(answer)).not.toMatch(/not charged/i)
      } else {
        expect(['succeeded', 'queued', 'deferred', 'unknown']).toContain((answer as Outcome).status)
        if ((answer as Outcome).status === 'deferred') expect(world.fakeApi.ledger.effects).toHaveLength(0)
      }

      await advanceTime(1000)
      await first.billing.close()
      expect(world.fakeApi.ledger.effects.length).toBeLessThanOrEqual(1)

      const { outcome, billing } = await afterRestart(world)
      const next = outcome?.status === 'succeeded' ? outcome : await settled(billing.charge(coffee, order))
      // If the first call never reached the server, the scripted 429 is still pending.
      const last = next.status === 'deferred' ? await settled(billing.charge(coffee, order)) : next
      expect(last).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
      expect((await world.journal.list({}, 10)).entries).toHaveLength(1)
    },
  )

  test('the same client continues with the same key once the journal recovers', async () => {
    for (const [number, side] of table) {
      const world = aWorld(faults)
      let isBack = false
      const failing = failingJournal(world.journal, (one) => !isBack && one.number === number, side)
      const { billing } = startCrashableClient({ ...world, journal: failing })
      await settled(call(billing).catch((error: unknown) => error))
      await advanceTime(60_000)
      isBack = true
      if (world.fakeApi.ledger.requests.length === 0) await settled(billing.charge(coffee, order))
      expect(await settled(billing.charge(coffee, order)), `${number} ${side}`).toMatchObject({ status: 'succeeded' })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(world.fakeApi)
    }
  })
})

test('sends nothing while the journal cannot be written', async () => {
  const world = aWorld()
  const failing = failingJournal(
    world.journal,
    (call) => call.method === 'insert' || call.method === 'replace',
    'before',
  )
  const { billing } = startCrashableClient({ ...world, journal: failing })

  for (const background of [true, false]) {
    const asked = settled(billing.charge(coffee, { ...order, background }))
    await expect(asked).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      sentByThisCall: false,
      cause: expect.anything(),
    })
  }
  await advanceTime(600_000)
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
  const world = aWorld()
  let isFailing = true
  const failing = failingJournal(world.journal, (call) => isFailing && call.method === 'replace', 'before')
  const { billing } = startCrashableClient({ ...world, journal: failing })
  const events: unknown[] = []
  billing.subscribe((event) => events.push(event))

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'succeeded', source: 'receiver', receipt: { id: 'ch_000001' } })
  expect(events).toContainEqual(expect.objectContaining({ type: 'storage-fault', step: 'record', key: outcome.key }))
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown', delivery: 'continues' })

  isFailing = false
  expect(await settled(billing.resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(world.fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(world.fakeApi)
})

test('does not hang if the journal loses the entry while its request is in flight', async () => {
  const world = aWorld()
  let calls = 0
  let isWiped = false
  const wiped = interceptJournal(world.journal, async (call, run) => {
    calls += 1
    // An endless loop would hang this test too.
    if (calls > 1000) return await new Promise<never>(() => {})
    if (!isWiped) return await run()
    if (call.method === 'get') return undefined
    return call.method === 'replace' ? false : []
  })
  const { billing } = startCrashableClient(
    { ...world, journal: wiped },
    {
      fetch: async (input, init) => {
        isWiped = true
        return await world.fakeApi.fetch(input, init)
      },
    },
  )

  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'succeeded', receipt: { id: 'ch_000001' } })
  expect(calls).toBeLessThan(100)
})

test('stops sending and reports it if the journal loses the entry between attempts', async () => {
  const world = aWorld([status(503)])
  let calls = 0
  let isWiped = false
  const wiped = interceptJournal(world.journal, async (call, run) => {
    calls += 1
    if (calls > 1000) return await new Promise<never>(() => {})
    if (!isWiped) return await run()
    if (call.method === 'get') return undefined
    return call.method === 'replace' ? false : []
  })
  const { billing } = startCrashableClient({ ...world, journal: wiped })
  const asked = billing.charge(coffee, order).catch((error: unknown) => error)

  await flushPending()
  isWiped = true
  const error: unknown = await settled(asked)
  expect(error).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })
  expect(world.fakeApi.ledger.requests).toHaveLength(1)
  expect(calls).toBeLessThan(100)
})

test('stores no credentials in the journal', async () => {
  const { billing, journal } = setUp({
    client: { credentials: { authorization: 'Bearer sk_live_secret', 'x-api-key': 'k_secret' } },
  })
  await settled(billing.charge(coffee, order))
  expect(JSON.stringify(await journal.list({}, 10))).not.toMatch(/secret/)
  expect(JSON.stringify(await listAllEntries(billing))).not.toMatch(/secret/)
})

function failingJournal(
  journal: JournalStore,
  isHit: (call: StoreCall) => boolean,
  side: 'before' | 'after',
): JournalStore {
  return interceptJournal(journal, async (call, run) => {
    if (!isHit(call)) return await run()
    if (side === 'after') await run()
    throw createJournalError()
  })
}
