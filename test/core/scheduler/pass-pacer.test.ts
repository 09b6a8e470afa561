/** `resume()` and `retryAll` get through a rate limit, and still end. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { retryAll } from 'billonce/admin'
import { createTenants } from 'billonce/tenants'
import type { Tenants } from 'billonce/tenants'
import { describe, expect, test } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { casesOfRun } from '../../support/length.ts'
import { advanceTime, BASE_URL, SCOPE, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const LATENCY_MS = 50

/** Returns the response for the event with this number, unless the server takes it. */
type Limit = (event: number) => Response | undefined

const reject = (status = 429, retryAfterSeconds = 0): Response =>
  new Response('<html></html>', {
    status,
    headers: { 'content-type': 'text/html', ...(retryAfterSeconds > 0 && { 'retry-after': `${retryAfterSeconds}` }) },
  })

/** Takes ten requests a second. */
function createBucket(size: number, status = 429, retryAfterSeconds = 0): Limit {
  let fullAtMs = 0
  return () => {
    if (fullAtMs - Date.now() > (size - 1) * 100) return reject(status, retryAfterSeconds)
    fullAtMs = Math.max(fullAtMs, Date.now()) + 100
    return undefined
  }
}

function createWindow(size: number, ms: number): Limit {
  let endsAtMs = 0
  let left = 0
  return () => {
    if (Date.now() >= endsAtMs) [endsAtMs, left] = [Date.now() + ms, size]
    return left-- > 0 ? undefined : reject()
  }
}

/** The server does not deduplicate, and by default rejects faster than it bills, as a proxy does. */
function setUpServer(limit: Limit, rejectionMs = 2) {
  const server = { limit, billed: [] as number[], rejections: 0 }
  const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms))
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const { quantity } = (await new Request(input, init).json()) as { quantity: number }
    const rejection = server.limit(quantity)
    if (rejection) server.rejections += 1
    else server.billed.push(quantity)
    await sleep(rejection ? rejectionMs : LATENCY_MS)
    return rejection ?? Response.json({ id: `op_${quantity}` })
  }
  const options = { baseUrl: BASE_URL, journal: memoryJournal(), fetch, operationIds: 'local' } as const
  const open = (more: Partial<BillingClientOptions> = {}) => createBillingClient({ ...options, scope: SCOPE, ...more })
  return {
    server,
    open,
    openTenants: () => createTenants({ ...options, credentials: ({ scope }) => ({ scope, headers: {} }) }),
    /** Stores events without sending them. */
    store: async (count: number, scope = SCOPE, first = 1): Promise<void> => {
      const writer = open({ scope, credentials: () => Promise.reject(new Error('Signed out.')) })
      await record(writer, count, first)
      await settled(writer.close())
    },
  }
}

async function record(source: BillingClient | Tenants, count: number, first = 1): Promise<void> {
  for (let event = first; event < first + count; event += 1) {
    const billing = 'client' in source ? source.client(`org_${event % 20}`) : source
    const operationId = `job-${1000 + event}`
    await billing.recordUsage({ meter: 'pages', quantity: event }, { operationId, background: true })
  }
}

async function recordFor(
  billing: BillingClient,
  count: number,
  getCustomer: (event: number) => string,
  gapMs = 1,
): Promise<void> {
  for (let event = 1; event <= count; event += 1) {
    const usage = { meter: 'pages', quantity: event, customer: getCustomer(event) }
    await billing.recordUsage(usage, { operationId: `job-${event}`, background: true })
    await advanceTime(gapMs)
  }
}

async function measure<T>(work: Promise<T>): Promise<T & { ms: number }> {
  const beganAtMs = Date.now()
  return { ...(await settled(work)), ms: Date.now() - beganAtMs }
}

describe('at a rate limit', { tags: 'full' }, () => {
  test.each([
    ['a burst', () => createBucket(20), 9000],
    ['no burst', () => createBucket(1), 13_000],
    ['the status 503', () => createBucket(1, 503), 13_000],
    ['Retry-After', () => createBucket(20, 429, 5), 25_000],
    ['a window of a second', () => createWindow(10, 1000), 13_000],
    ['a window of a minute', () => createWindow(48, MINUTE_MS), 130_000],
  ])('with %s, a script bills all its events', async (_, createLimit, maxMs) => {
    const { open, server } = setUpServer(createLimit())
    const billing = open()
    await record(billing, 100)
    const { waiting, ms } = await measure(billing.resume())
    expect(waiting).toBe(0)
    expect(server.billed).toHaveLength(100)
    expect(new Set(server.billed).size).toBe(100)
    expect(ms).toBeLessThan(maxMs)
    expect(server.rejections).toBeLessThan(2 * server.billed.length)
  })

  test.each<[string, (event: number) => string, gapMs: number]>([
    ['one customer', () => 'cus_1', 1],
    ['one customer, after background delivery has sent the others', () => 'cus_1', 100],
    ['different customers', (event) => `cus_${event}`, 1],
  ])('a script waits for the next minute with the last two events of %s', async (_, getCustomer, gapMs) => {
    const { open, server } = setUpServer(createWindow(20, MINUTE_MS))
    const billing = open()
    await recordFor(billing, 22, getCustomer, gapMs)
    await settled(billing.resume())
    expect(server.billed).toHaveLength(22)
  })

  test('that counts rejected requests, the background delivery of tenants does not lock their pass out', async () => {
    const times: number[] = []
    const { openTenants, server } = setUpServer(() => {
      times.push(Date.now())
      return times.filter((atMs) => atMs > Date.now() - 10_000).length > 20 ? reject() : undefined
    })
    const tenants = openTenants()

    for (let event = 1; event <= 100; event += 1) {
      await record(tenants.client(`org_${event % 50}`), 1, event)
      await advanceTime(2)
    }
    await settled(tenants.resume())
    expect(server.billed).toHaveLength(100)
  })

  test('a cron job uses most of the limit, and keeps its time limit', async () => {
    const { open, server, store } = setUpServer(createBucket(1))
    await store(300)
    const { ms, waiting, succeeded } = await measure(open().resume({ timeLimitMs: 10_000 }))
    expect(ms).toBe(10_000)
    expect(waiting + succeeded).toBe(300)
    expect(succeeded).toBeGreaterThan(70)
    expect(server.rejections).toBeLessThan(2 * succeeded)
  })

  test.each([
    [60, 0],
    [10, 100],
  ])('tenants that share it bill all %i events, %i ms after recording them', async (count, afterMs) => {
    const { openTenants, server } = setUpServer(createWindow(5, 1000))
    const tenants = openTenants()
    await record(tenants, count)
    await advanceTime(afterMs)
    expect(await settled(tenants.resume())).toMatchObject({ waiting: 0 })
    expect(server.billed).toHaveLength(count)
  })

  test("of another tenant, a tenant's events do not wait", async () => {
    const { openTenants, store } = setUpServer((event) => (event > 100 ? reject() : undefined))
    await store(100, 'org_1')
    await store(100, 'org_2', 101)
    expect(await settled(openTenants().resume({ timeLimitMs: 700 }))).toMatchObject({ succeeded: 100 })
  })

  test.each<[string, good: number, others: number, () => Limit]>([
    ['alone', 10, 0, () => () => undefined],
    ['beside one with a small limit', 10, 1, () => createWindow(1, 1000)],
    ['beside several without quota', 2, 6, () => () => reject()],
  ])('of their own, tenants keep their own pace, %s', async (_, good, others, createOtherLimit) => {
    const limits = Array.from({ length: good + others }, (_, at) => (at < good ? createBucket(10) : createOtherLimit()))
    const { openTenants, server, store } = setUpServer((event) => limits[Math.floor(event / 1000)]?.(event))
    for (const at of limits.keys()) await store(at < good ? 50 : 100, `org_${at}`, at * 1000 + 1)
    // The limits allow it in four seconds.
    await settled(openTenants().resume({ timeLimitMs: 7000 }))
    expect(server.billed.filter((event) => event < good * 1000)).toHaveLength(good * 50)
    expect(server.rejections).toBeLessThan(700)
  })

  test('that they share, ten tenants with backlogs use it fully', async () => {
    const { openTenants, server, store } = setUpServer(createBucket(10), LATENCY_MS)
    for (let tenant = 0; tenant < 10; tenant += 1) await store(30, `org_${tenant}`, tenant * 30 + 1)
    const { succeeded, ms } = await measure(openTenants().resume())
    expect(succeeded).toBe(300)
    expect(ms).toBeLessThan(32_000)
    expect(server.rejections).toBeLessThan(succeeded)
  })

  test('that they share, each of 100 tenants tests it with one write', async () => {
    const { openTenants, server, store } = setUpServer(createWindow(100, 10_000))
    for (let tenant = 0; tenant < 100; tenant += 1) await store(10, `org_${tenant}`, tenant * 10 + 1)

    expect(await settled(openTenants().resume({ timeLimitMs: 9000 }))).toMatchObject({ succeeded: 100 })
    expect(server.rejections, 'half of the 900 events that wait').toBeLessThan(450)
  })

  test('a tenant that has given up goes on when another gets through', async () => {
    const opensAtMs = Date.now() + 25_000
    const { openTenants, store } = setUpServer((event) =>
      event === 1 || Date.now() >= opensAtMs ? undefined : reject(429, event === 2 ? 30 : 0),
    )
    await store(2, 'org_1')
    await store(1, 'org_2', 3)
    expect(await settled(openTenants().resume())).toMatchObject({ succeeded: 3 })
  })

  test('retryAll bills all writes, and counts one that always gets a 429 as waiting', async () => {
    const { open, server, store } = setUpServer(() => Response.json({ error: { code: 'no_meter' } }, { status: 400 }))

    await store(60)
    await settled(open().resume())
    const bucket = createBucket(5)
    Object.assign(server, { limit: (event: number) => (event === 7 ? reject() : bucket(event)), rejections: 0 })
    const summary = await settled(retryAll(open(), { reason: 'rejected', by: 'Ada', why: 'meter added' }))
    expect(summary).toMatchObject({ total: 60, succeeded: 59, waiting: 1 })
    expect(server.billed).toHaveLength(59)
    expect(server.rejections).toBeLessThan(120)
  })

  test('background delivery continues what a pass has left', async () => {
    const { open, server } = setUpServer(createBucket(5))
    const billing = open()
    await record(billing, 30)
    await settled(billing.resume({ timeLimitMs: 500 }))
    for (let second = 0; second < 20; second += 1) await advanceTime(1000)
    expect(server.billed).toHaveLength(30)
  })
})

describe('a pass ends', () => {
  test.each<[string, Limit, succeeded: number, maxMs: number]>(
    casesOfRun([
      ['soon if every second event always gets a 429', (event) => (event % 2 ? reject() : undefined), 50, 10_000],
      ['soon if nothing succeeds', () => reject(), 0, 4000],
      ['a minute after the last success', (event) => (event > 10 ? reject() : undefined), 10, 70_000],
      ['without waiting for a long Retry-After', (event) => (event > 10 ? reject(429, 61) : undefined), 10, 1000],
    ]),
  )('%s', { tags: 'full' }, async (_, limit, succeeded, maxMs) => {
    const { open, store } = setUpServer(limit)
    await store(100)
    const summary = await measure(open().resume())
    expect(summary).toMatchObject({ succeeded, waiting: 100 - succeeded })
    expect(summary.ms).toBeLessThan(maxMs)
  })

  test.each([
    [503, 30, 0],
    [503, 30, 20],
    [503, 0, 0],
    [502, 30, 0],
  ])(
    'soon in a maintenance with %i and Retry-After: %i, after %i successes',
    { tags: 'full' },
    async (status, seconds, succeeded) => {
      const { open, store } = setUpServer((event) => (event > succeeded ? reject(status, seconds) : undefined))
      await store(200)
      const summary = await measure(open().resume())
      expect(summary).toMatchObject({ succeeded, waiting: 200 - succeeded })
      expect(summary.ms).toBeLessThan(2 * MINUTE_MS)
    },
  )

  test('soon in a maintenance, also that of retryAll', { tags: 'full' }, async () => {
    const { open, server, store } = setUpServer(() => Response.json({ error: { code: 'no_meter' } }, { status: 400 }))
    await store(100)
    await settled(open().resume())
    server.limit = () => reject(503, 30)
    const summary = await measure(retryAll(open(), { reason: 'rejected', by: 'Ada', why: 'meter added' }))
    expect(summary).toMatchObject({ waiting: 100 })
    expect(summary.ms).toBeLessThan(2 * MINUTE_MS)
  })

  test.each(
    casesOfRun([
      [503, 30, 50_000, MINUTE_MS],
      [503, 30, 200_000, 5 * MINUTE_MS],
    ]),
  )(
    'only after a %i with Retry-After: %i that lasts %i ms, given %i ms',
    { tags: 'full' },
    async (status, seconds, ms, deadlineMs) => {
      const endsAtMs = Date.now() + ms
      const { open, server, store } = setUpServer(() => (Date.now() < endsAtMs ? reject(status, seconds) : undefined))
      await store(30)
      await settled(open().resume({ deadlineMs }))
      expect(server.billed.length).toBeGreaterThan(0)
    },
  )

  test('soon if its entries were limited while background delivery billed others', { tags: 'full' }, async () => {
    const billing = setUpServer((event) => (event % 5 === 2 ? reject() : undefined)).open()
    await record(billing, 50)
    for (let step = 0; step < 20; step += 1) await advanceTime(LATENCY_MS)
    expect((await measure(billing.resume())).ms).toBeLessThan(15_000)
  })

  test('soon if the last two events are those of a customer who always gets a 429', async () => {
    const billing = setUpServer((event) => (event > 20 ? reject() : undefined)).open()
    await recordFor(billing, 22, (event) => (event > 20 ? 'cus_over_quota' : 'cus_1'))
    expect((await measure(billing.resume())).ms).toBeLessThan(15_000)
  })

  test('only after it has reached the events behind a long run of 429s', { tags: 'full' }, async () => {
    const { open, store } = setUpServer((event) => (event > 5 && event <= 145 ? reject() : undefined))
    await store(150)
    expect(await settled(open().resume({ timeLimitMs: 10_000 }))).toMatchObject({ succeeded: 10 })
  })

  test('only after a 503 has had all attempts of a call', async () => {
    const { open, server, store } = setUpServer((event) => (event === 1 ? reject(503) : undefined))
    await store(2)
    await settled(open({ retry: { maxAttempts: 10 } }).resume())
    expect(server.rejections).toBe(10)
  })

  test.each(['close', 'abort'])('at once on %s, and sends nothing more', async (how) => {
    const { open, server, store } = setUpServer(createBucket(1, 429, 30))

    await store(3)
    const billing = open()
    const controller = new AbortController()
    setTimeout(() => (how === 'close' ? void billing.close() : controller.abort()), 1000)
    expect(await measure(billing.resume({ signal: controller.signal }))).toMatchObject({ ms: 1000, waiting: 2 })

    await advanceTime(MINUTE_MS)
    expect(server.billed).toHaveLength(1)
    expect(server.rejections).toBe(2)
  })
})
