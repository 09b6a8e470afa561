/** High volumes of usage: the backlog stays in the journal and within its limit, and foreground calls go first. */
import { BackpressureError, memoryJournal } from 'billonce'
import type { BillingClient } from 'billonce'
import { loseRequest, status } from 'billonce/testing'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import {
  advanceTime,
  BASE_URL,
  coffee,
  flushPending,
  listAllEntries,
  SCOPE,
  settled,
  setUp,
  virtualTime,
} from '../../support/world.ts'
import { interceptJournal } from './fault-injection.ts'

virtualTime()

const exports = { meter: 'exports', quantity: 1 } as const

async function queue(billing: BillingClient, from: number, to: number): Promise<PromiseSettledResult<unknown>[]> {
  const numbers = Array.from({ length: to - from + 1 }, (_, index) => from + index)
  return await settled(
    Promise.allSettled(
      numbers.map(async (number) => billing.recordUsage(exports, { operationId: `job-${number}`, background: true })),
    ),
  )
}

const refusals = (results: readonly PromiseSettledResult<unknown>[]): unknown[] =>
  results.filter((result) => result.status === 'rejected').map(({ reason }) => reason as unknown)

describe('a server that accepts connections and never responds', () => {
  test.each(casesOfRun(['with', 'without']))(
    '%s start(): keeps few requests open, and delivers everything once the server responds',
    { tags: 'full' },
    async (how) => {
      let isSilent = true
      let open = 0
      let mostOpen = 0
      const world = setUp()
      const billing = world.anotherClient({
        concurrency: 4,
        retry: { attemptTimeoutMs: 20_000 },
        fetch: async (input, init) =>
          isSilent ? await new Promise<never>(() => {}) : await world.fakeApi.fetch(input, init),
      })
      billing.subscribe(({ type }) => {
        if (type === 'attempt-began') open += 1
        if (type === 'attempt-ended') open -= 1
        mostOpen = Math.max(mostOpen, open)
      })
      const stop = how === 'with' ? billing.start() : () => {}

      expect(refusals(await queue(billing, 1, 300))).toEqual([])

      await advanceTime(300_000)
      expect(mostOpen).toBeLessThanOrEqual(4)

      isSilent = false
      await advanceTime(900_000)
      expect(world.fakeApi.ledger.effects).toHaveLength(300)
      expect(mostOpen).toBeLessThanOrEqual(4)
      stop()
    },
  )
})

test(
  'sends a burst of background calls concurrently without start(), and then stops polling',
  { tags: 'full' },
  async () => {
    let lists = 0
    const journal = interceptJournal(memoryJournal(), (call, run) => {
      if (call.method === 'listDeliverable') lists += 1
      return run()
    })
    const { billing, fakeApi } = setUp({ journal, fakeApi: { latencyMs: 100 } })

    await queue(billing, 1, 200)
    // Eight at a time would take 2.5 s, but concurrency starts lower.
    await advanceTime(5000)
    expect(fakeApi.ledger.effects).toHaveLength(200)

    await advanceTime(60_000)
    const listed = lists
    await advanceTime(600_000)
    expect(lists).toBe(listed)
  },
)

test.each(casesOfRun([1, 5]))(
  'does not treat a failure rate of %i percent as an outage',
  { tags: 'full' },
  async (perCent) => {
    let requests = 0
    const { fakeApi, anotherClient } = setUp({ fakeApi: { latencyMs: 20 } })
    const billing = anotherClient({
      fetch: async (input, init) => {
        requests += 1
        return requests % (100 / perCent) === 0 ? new Response('', { status: 503 }) : await fakeApi.fetch(input, init)
      },
    })

    await queue(billing, 1, 1000)
    // 1,000 requests of 20 ms, eight at a time, take 2.5 s. Failed ones add their own backoff.
    await advanceTime(10_000)
    expect(fakeApi.ledger.effects).toHaveLength(1000)
  },
)

test('does not send older entries without start()', async () => {
  const { anotherClient, fakeApi, billing } = setUp({ fakeApi: { faults: [loseRequest({ attempt: 1 })] } })
  const before = anotherClient({ retry: { maxAttempts: 1 } })

  await settled(before.recordUsage(exports, { operationId: 'earlier' }))
  await advanceTime(10)
  fakeApi.faults.clear()
  await queue(billing, 1, 50)
  await advanceTime(600_000)
  expect(fakeApi.ledger.effects).toHaveLength(50)
  expect(await listAllEntries(billing, { operationId: 'earlier' })).toMatchObject([{ state: 'sending' }])
})

describe('maxBacklog', () => {
  test('rejects a background call and stores nothing until an entry is delivered', async () => {
    const { billing, fakeApi } = setUp({ client: { maxBacklog: 20 }, fakeApi: { faults: [status(503)] } })
    const stop = billing.start()

    const refused = refusals(await queue(billing, 1, 50))
    expect(refused).toHaveLength(30)
    for (const error of refused) {
      expect(error).toBeInstanceOf(BackpressureError)
      expect(error).toMatchObject({ code: 'ERR_BACKPRESSURE', limit: 20, sentByThisCall: false })
    }
    expect(await listAllEntries(billing)).toHaveLength(20)

    fakeApi.faults.clear()
    await advanceTime(300_000)
    expect(fakeApi.ledger.effects).toHaveLength(20)
    // Repeat the calls with the same operation IDs.
    expect(refusals(await queue(billing, 31, 50))).toEqual([])

    await advanceTime(300_000)
    expect(fakeApi.ledger.effects).toHaveLength(40)
    stop()
  })

  test('does not apply to existing entries or to foreground calls', async () => {
    const { billing, fakeApi } = setUp({
      client: { maxBacklog: 1 },
      fakeApi: { faults: [status(503, { times: 5 })] },
    })

    await queue(billing, 1, 1)
    expect(refusals(await queue(billing, 2, 2))).toHaveLength(1)
    expect(await queue(billing, 1, 1)).toMatchObject([{ status: 'fulfilled', value: { status: 'queued' } }])
    expect(await settled(billing.charge(coffee, { operationId: 'order-1' }))).toMatchObject({ status: 'succeeded' })

    await advanceTime(300_000)
    expect(fakeApi.ledger.effects).toHaveLength(2)
  })

  test("counts other clients' entries, but not those of another scope", async () => {
    const { billing, anotherClient } = setUp({ client: { maxBacklog: 10 }, fakeApi: { faults: [status(503)] } })
    await queue(anotherClient({ scope: 'org_7/test' }), 1, 10)
    await queue(anotherClient(), 11, 18)
    expect(refusals(await queue(billing, 21, 30))).toHaveLength(8)
  })

  test('does not count the journal on every call', { tags: 'full' }, async () => {
    let counts = 0
    const journal = interceptJournal(memoryJournal(), (call, run) => {
      if (call.method === 'countOpen') counts += 1
      return run()
    })
    const { billing } = setUp({ journal, client: { maxBacklog: 500 }, fakeApi: { faults: [status(503)] } })

    await queue(billing, 1, 1)
    await advanceTime(100)
    const before = counts
    for (let number = 2; number <= 1000; number += 10) await queue(billing, number, number + 9)
    expect(counts - before).toBeLessThan(20)
    expect((await listAllEntries(billing)).length).toBe(500)
  })

  /** A client whose journal takes `countMs` to report this many waiting entries. */
  function setUpBacklog(count: number, countMs: number, maxBacklog?: number) {
    const { billing, journal } = setUp({ client: { maxBacklog } })
    const countOpen = vi.spyOn(journal, 'countOpen').mockImplementation(async () => {
      await new Promise((resolve) => setTimeout(resolve, countMs))
      return [{ endpoint: BASE_URL, scope: SCOPE, state: 'pending', count }]
    })
    return { billing, countOpen }
  }

  test.each(
    casesOfRun([
      ['on a server', undefined, 1_000_000],
      ['in a page', new URL(BASE_URL), 100_000],
    ]),
  )('has its default %s', async (_, location, limit) => {
    vi.stubGlobal('location', location)
    onTestFinished(() => void vi.unstubAllGlobals())
    const { billing } = setUpBacklog(limit - 1, 1)
    await queue(billing, 1, 100)

    expect(refusals(await queue(billing, 101, 102))).toMatchObject([{ limit }])
  })

  test('adds the writes that were queued while a count was stalled', async () => {
    const { billing } = setUpBacklog(9, 6000, 10)
    expect(refusals(await queue(billing, 1, 1))).toEqual([])

    await advanceTime(1100)

    expect(refusals(await queue(billing, 2, 2))).toHaveLength(1)
  })

  test.each([
    ['a fast count after five seconds', 100, 10, 5000],
    ['a slow count after twenty times its duration', 100, 1000, 20_000],
    ['a slow count after five seconds near the limit', 600, 1000, 5000],
    ['a count after a quarter of a second while the backlog is full', 1000, 10, 250],
    ['a stalled count after 100 seconds', 100, 60_000, 100_000],
  ])('repeats %s', async (_, waiting, countMs, intervalMs) => {
    const { billing, countOpen } = setUpBacklog(waiting, countMs, 1000)
    const dueAtMs = Date.now() + countMs + intervalMs
    await queue(billing, 1, 1)

    await advanceTime(dueAtMs - 100 - Date.now())
    await queue(billing, 2, 2)
    expect(countOpen).toHaveBeenCalledTimes(1)

    await advanceTime(200)
    await queue(billing, 3, 3)
    expect(countOpen).toHaveBeenCalledTimes(2)
  })
})

test('a full background queue does not delay a foreground call', async () => {
  const world = setUp()
  const billing = world.anotherClient({
    fetch: async (input, init) => {
      const request = new Request(input, init)
      if (request.url.endsWith('usage')) return await new Promise<never>(() => {})
      return await world.fakeApi.fetch(request)
    },
  })
  const stop = billing.start()

  await queue(billing, 1, 100)
  await advanceTime(1000)
  const began = performance.now()
  expect(await settled(billing.charge(coffee, { operationId: 'order-1' }))).toMatchObject({ status: 'succeeded' })
  expect(performance.now() - began).toBeLessThan(1000)
  stop()
})

describe('close()', () => {
  const slow = async (): Promise<ReturnType<typeof setUp>> => {
    const world = setUp({ fakeApi: { latencyMs: 10_000 } })
    await queue(world.billing, 1, 30)
    await flushPending()
    return world
  }

  test('waits for requests in flight and starts no new ones', async () => {
    const { billing, fakeApi } = await slow()
    const began = performance.now()

    await settled(billing.close())
    expect(performance.now() - began).toBeLessThanOrEqual(10_000)

    const billedAtClose = fakeApi.ledger.effects.length
    expect(billedAtClose).toBeGreaterThan(0)
    expect(billedAtClose).toBeLessThanOrEqual(8)

    await advanceTime(600_000)
    expect(fakeApi.ledger.requests).toHaveLength(billedAtClose)
  })

  test('waits no longer than withinMs, and the next start delivers the rest once', async () => {
    const { billing, anotherClient, fakeApi } = await slow()
    const began = performance.now()

    await settled(billing.close({ withinMs: 2000 }))
    expect(performance.now() - began).toBe(2000)
    expect(fakeApi.ledger.effects.length).toBeLessThanOrEqual(8)
    await expect(billing.recordUsage(exports, { operationId: 'late' })).rejects.toMatchObject({
      code: 'ERR_CLIENT_CLOSED',
    })

    const stop = anotherClient().start()
    await advanceTime(900_000)
    expect(fakeApi.ledger.effects).toHaveLength(30)
    stop()
  })

  test('rejects a withinMs that is not a number of milliseconds', async () => {
    const { billing } = setUp()
    await expect(billing.close({ withinMs: -1 })).rejects.toMatchObject({ field: 'withinMs' })
    await expect(billing.close({ within: 1 } as never)).rejects.toMatchObject({ field: 'within' })
  })
})
