/** Writes that keep failing, and scopes without credentials, cost only themselves. */
import { createBillingClient, memoryJournal, standard } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { meter } from 'billonce/meter'
import { createTenants } from 'billonce/tenants'
import { stall, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../../src/core/util/time.ts'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, BASE_URL, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'
import { interceptJournal } from '../delivery/fault-injection.ts'

virtualTime()

const isBroken = { when: ({ body }: { body: string }) => body.includes('broken') }
const unreachable = { retry: { maxAttempts: 1 }, fetch: () => Promise.reject(new TypeError('fetch failed')) }
const signedOut = { credentials: () => Promise.reject(new Error('Signed out.')) }

let jobs = 0
async function record(billing: BillingClient, name: string, count: number, background = false): Promise<void> {
  const calls = Array.from({ length: count }, () =>
    billing.recordUsage({ meter: name, quantity: 1 }, { operationId: `job-${++jobs}`, background }),
  )
  await settled(Promise.all(calls))
}

/** Leaves entries in the journal, as a process would that has ended. */
async function leave(world: World, options: Partial<BillingClientOptions>, name: string, count: number): Promise<void> {
  const billing = world.anotherClient(options)
  await record(billing, name, count)
  await settled(billing.close())
  await advanceTime(1000)
}

describe('with start()', () => {
  test.each(casesOfRun([500, 502, 504]))(
    'finds the good writes of an outage among 200 that get a %i',
    { tags: 'full' },
    async (code) => {
      const world = setUp({ fakeApi: { latencyMs: 50 } })
      const { billing, fakeApi } = world

      for (const name of ['broken', 'good', 'broken']) await leave(world, unreachable, name, name === 'good' ? 3 : 100)
      fakeApi.faults.add(status(503))
      billing.start()
      await advanceTime(HOUR_MS)
      fakeApi.faults.clear()
      fakeApi.faults.add(status(code, isBroken))
      await advanceTime(6 * MINUTE_MS)
      expect(fakeApi.ledger.effects).toHaveLength(3)
    },
  )

  test('retries a good write ahead of many that hang', { tags: 'full' }, async () => {
    const world = setUp({ fakeApi: { faults: [status(500, { request: 1 })] } })
    const { fakeApi } = world

    await leave(world, { ...unreachable, retry: { maxAttempts: 3 } }, 'broken', 100)
    const billing = world.anotherClient({
      fetch: (input, init) =>
        isBroken.when({ body: init?.body as string }) ? new Promise(() => {}) : fakeApi.fetch(input, init),
    })
    billing.start()
    await advanceTime(15_000)
    for (let n = 0; n < 20; n += 1) {
      await record(billing, 'good', 1, true)
      await advanceTime(4000)
    }
    expect(fakeApi.ledger.effects).toHaveLength(20)
  })

  test('sends a good write that follows a burst of bad ones', { tags: 'full' }, async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(502, isBroken)] } })
    billing.start()
    await record(billing, 'broken', 200, true)
    await advanceTime(20 * MINUTE_MS)
    await settled(meter(billing, 'good', { flushAt: 1 }).add(1))
    await advanceTime(31_000)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('sends good writes that stand between two runs of bad ones', { tags: 'full' }, async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 50, faults: [status(500, isBroken)] } })
    billing.start()
    await advanceTime(1000)
    for (const name of ['broken', 'good', 'broken']) await record(billing, name, name === 'good' ? 5 : 100, true)
    await advanceTime(MINUTE_MS)
    expect(fakeApi.ledger.effects).toHaveLength(5)
  })

  test('does not try every write without a key while the server responds with 500', async () => {
    const { billing, fakeApi } = setUp({
      client: { dialect: standard({ withoutKey: ['usage'] }) },
      fakeApi: { requiresKey: false, faults: [status(500)] },
    })
    billing.start()

    await advanceTime(1000)
    await record(billing, 'good', 50, true)
    await advanceTime(MINUTE_MS)
    expect(fakeApi.ledger.requests.length).toBeLessThan(20)
  })

  test('sends writes without a key one at a time once they time out, even right after successes', async () => {
    const { billing, fakeApi } = setUp({
      client: { dialect: standard({ withoutKey: ['usage'] }) },
      fakeApi: { requiresKey: false },
    })
    billing.start()

    await record(billing, 'good', 10)
    await advanceTime(1000)
    fakeApi.faults.add(stall())
    await record(billing, 'good', 50, true)
    await advanceTime(80_000)
    expect(fakeApi.ledger.requests.length - 10).toBeLessThanOrEqual(12)
  })

  test('does not read a long backlog again during an outage, but finds new entries', { tags: 'full' }, async () => {
    let lists = 0
    const journal = interceptJournal(memoryJournal(), ({ method }, run) => {
      if (method === 'listDeliverable') lists += 1
      return run()
    })
    const world = setUp({ journal, fakeApi: { faults: [status(503, isBroken)] } })

    await leave(world, signedOut, 'broken', 100)
    world.billing.start()
    await advanceTime(10 * MINUTE_MS)
    expect(lists).toBe(1)

    await leave(world, signedOut, 'good', 1)
    await advanceTime(10 * MINUTE_MS)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
  })

  test('with local IDs, a first write that is reset holds a new process for a minute at most', async () => {
    const { anotherClient, fakeApi } = setUp()
    const billing = anotherClient({
      operationIds: 'local',
      fetch: (input, init) =>
        isBroken.when({ body: init?.body as string }) ? unreachable.fetch() : fakeApi.fetch(input, init),
    })
    billing.start()

    await record(billing, 'broken', 1, true)
    await record(billing, 'good', 3, true)
    await advanceTime(MINUTE_MS)
    expect(fakeApi.ledger.effects).toHaveLength(3)
  })

  test('reads the journal at its polls, and not for each retry', { tags: 'full' }, async () => {
    let lists = 0
    const journal = interceptJournal(memoryJournal(), ({ method }, run) => {
      if (method === 'listDeliverable') lists += 1
      return run()
    })
    const { billing } = setUp({ journal, fakeApi: { faults: [status(500, isBroken)] } })
    billing.start()

    for (let second = 0; second < 120; second += 1) {
      await record(billing, second % 4 ? 'good' : 'broken', 1, true)
      await advanceTime(1000)
    }
    expect(lists).toBeLessThanOrEqual(5)
  })

  test('retries a write that has backed off for long once more before its key expires', { tags: 'full' }, async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(500, isBroken)] } })
    billing.start()

    await record(billing, 'broken', 1, true)
    for (let quarter = 0; quarter < 91; quarter += 1) {
      await record(billing, 'good', 1)
      await advanceTime(15 * MINUTE_MS)
    }
    await advanceTime(13 * MINUTE_MS)
    fakeApi.faults.clear()
    await advanceTime(2 * MINUTE_MS)
    expect(fakeApi.ledger.effects).toHaveLength(92)
  })
})

describe('a cron job', () => {
  test.each(
    casesOfRun([
      ['get a 500', status(500, isBroken)],
      ['hang', stall(isBroken)],
    ]),
  )('with time for the new writes sends them ahead of old ones that %s', { tags: 'full' }, async (_name, fault) => {
    const world = setUp({ fakeApi: { latencyMs: 500, faults: [fault] } })
    await leave(world, unreachable, 'broken', 100)
    await leave(world, signedOut, 'good', 24)
    await settled(world.anotherClient().resume({ timeLimitMs: 1800 }))
    expect(world.fakeApi.ledger.effects).toHaveLength(24)
  })

  test('with local IDs is not held by writes that an earlier run saw reset', async () => {
    const world = setUp({ client: { operationIds: 'local' } })
    await leave(world, unreachable, 'broken', 3)
    await advanceTime(MINUTE_MS)
    await leave(world, signedOut, 'good', 5)
    const fetch: typeof globalThis.fetch = (input, init) =>
      isBroken.when({ body: init?.body as string }) ? unreachable.fetch() : world.fakeApi.fetch(input, init)
    expect(await settled(world.anotherClient({ fetch }).resume({ timeLimitMs: 5000 }))).toMatchObject({ succeeded: 5 })
  })

  test('retries a write that is running out of time ahead of a backlog', async () => {
    const world = setUp({ fakeApi: { latencyMs: 500 } })
    await leave(world, unreachable, 'uncertain', 1)
    await advanceTime(12 * HOUR_MS)
    await leave(world, signedOut, 'good', 24)
    await settled(world.anotherClient().resume({ timeLimitMs: 800 }))
    expect(world.fakeApi.ledger.requests[0]?.body).toContain('uncertain')
  })

  test('makes one attempt a pass for a write that keeps failing', async () => {
    const world = setUp({ fakeApi: { faults: [status(500)] } })
    await leave(world, { retry: { maxAttempts: 10, baseDelayMs: 0 } }, 'broken', 1)
    await settled(world.anotherClient().resume())
    expect(world.fakeApi.ledger.requests).toHaveLength(11)
  })
})

describe.each(['client', 'tenants'])('a %s without credentials', (kind) => {
  async function setUpBacklog() {
    const world = setUp()
    await leave(world, signedOut, 'tokens', 100)
    const provider = { calls: 0, hasKey: false }
    const options = {
      baseUrl: BASE_URL,
      journal: world.journal,
      fetch: world.fakeApi.fetch,
      credentials({ scope }: { scope: string }) {
        provider.calls += 1
        if (!provider.hasKey) throw new Error('Unknown tenant.')
        return { scope, headers: {} }
      },
    }
    const billing = kind === 'client' ? createBillingClient({ ...options, scope: SCOPE }) : createTenants(options)
    const client = 'client' in billing ? billing.client(SCOPE) : billing
    return { billing, client, provider, ledger: world.fakeApi.ledger }
  }

  test(
    'asks once in every poll for all entries, and sends them at the first poll that finds a key',
    { tags: 'full' },
    async () => {
      const { billing, ledger, provider } = await setUpBacklog()
      billing.start()

      await advanceTime(HOUR_MS)
      provider.calls = 0
      await advanceTime(10 * MINUTE_MS)
      expect(provider.calls).toBe(20)

      provider.hasKey = true
      await advanceTime(31_000)
      expect(ledger.effects).toHaveLength(100)
      await settled(billing.close())
    },
  )

  test.each(casesOfRun([true, false]))(
    'sends them as soon as a new write finds a key (background: %s)',
    { tags: 'full' },
    async (background) => {
      const { billing, client, ledger, provider } = await setUpBacklog()
      billing.start()

      await advanceTime(HOUR_MS)
      provider.hasKey = true
      await record(client, 'tokens', 1, background)
      await advanceTime(45_000)
      expect(ledger.effects).toHaveLength(101)
      await settled(billing.close())
    },
  )

  test('stops asking in a pass of resume()', async () => {
    const { billing, provider } = await setUpBacklog()
    expect(await settled(billing.resume())).toMatchObject({ total: 100, waiting: 100 })
    expect(provider.calls).toBeLessThanOrEqual(10)
  })
})

test('scattered credential failures do not end a pass of resume()', async () => {
  const world = setUp()

  await leave(world, signedOut, 'tokens', 20)
  let calls = 0
  const billing = world.anotherClient({
    concurrency: 1,
    credentials: ({ scope }) => (++calls % 4 === 0 ? signedOut.credentials() : { scope, headers: {} }),
  })
  expect(await settled(billing.resume())).toMatchObject({ succeeded: 15, waiting: 5 })
})

describe('a long backlog that another process changes', () => {
  const usage = { meter: 'good', quantity: 1 }

  /** The worker's queue has 300 entries that are not due for hours. An older entry is canceled. */
  async function setUpBacklog() {
    const world = setUp({ fakeApi: { faults: [status(429, { ...isBroken, headers: { 'retry-after': '10000' } })] } })
    const other = world.anotherClient(signedOut)
    await settled(other.recordUsage(usage, { operationId: 'old' }))
    await settled(other.cancel({ kind: 'usage', operationId: 'old' }))
    await advanceTime(1000)
    await leave(world, {}, 'broken', 300)
    world.billing.start()
    await advanceTime(2 * MINUTE_MS)
    return { other, ledger: world.fakeApi.ledger }
  }

  test.each(
    casesOfRun([
      ['a new entry at the next poll, although the count is the same', 'new', true, 31_000],
      ['a reopened entry at the next poll', 'old', false, 32_000],
      ['a reopened entry within an hour if the count is the same', 'old', true, HOUR_MS],
    ]),
  )('shows %s', { tags: 'full' }, async (_, operationId, cancelsOne, ms) => {
    const { other, ledger } = await setUpBacklog()
    if (cancelsOne) await settled(other.cancel({ kind: 'usage', operationId: `job-${jobs}` }))
    await settled(other.recordUsage(usage, { operationId, reopen: true }))
    await advanceTime(ms)
    expect(ledger.effects).toHaveLength(1)
  })
})

describe('while the requests of one customer hang', () => {
  /** A worker with local IDs that has reached its full concurrency. */
  async function startWorker(): Promise<World> {
    const world = setUp({ client: { operationIds: 'local' }, fakeApi: { faults: [stall(isBroken)] } })
    world.billing.start()
    await advanceTime(1000)
    await record(world.billing, 'good', 10)
    return world
  }

  test('a new write overtakes the rest of her burst at the first timeout', async () => {
    const { billing, fakeApi } = await startWorker()
    await record(billing, 'broken', 40, true)
    await record(billing, 'good', 1, true)
    await advanceTime(31_000)
    expect(fakeApi.ledger.requests.filter((request) => !isBroken.when(request))).toHaveLength(11)
  })

  test('her retries get one slot while first attempts wait', async () => {
    const { billing, events } = await startWorker()
    await record(billing, 'broken', 40, true)
    await advanceTime(45_000)
    await record(billing, 'good', 10)
    await advanceTime(20_000)
    expect(events.filter((event) => event.type === 'attempt-began' && event.attempt > 1)).toHaveLength(1)
  })
})
