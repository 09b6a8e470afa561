/** A person's retry of a write that has a newer one, at a server that keeps the value that arrives last. */
import { apiDialect, jsonWrite, setLogger } from 'billonce'
import type { ApiWrite, BillingClient, BillingClientOptions } from 'billonce'
import { findAlerts, retryAll, retryOperation } from 'billonce/admin'
import type { RetryAllOptions } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { createTenants } from 'billonce/tenants'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { retryRejected } from '../../src/admin/retry.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { createJournalError, interceptJournal } from '../core/delivery/fault-injection.ts'
import { advanceTime, BASE_URL, SCOPE, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

/** `usage` is a POST. `PUT` and `PATCH` set a customer's plan. */
type Write = 'usage' | 'PUT' | 'PATCH' | 'usage by PUT'
type Reason = RetryAllOptions['reason']

const NOTE = { by: 'Ada', why: 'the API is back' }
const REASONS = ['rejected', 'expired', 'unknown'] as const
const loggedOut = { credentials: () => Promise.reject(new Error('Logged out.')) }

/** A process logs each warning once, so every test has a meter of its own. */
let meterCount = 0

function openApp(write: Write, changes: Pick<BillingClientOptions, 'summedMeters'> = {}) {
  const meter = `seats-${(meterCount += 1)}`
  const warnings: string[] = []
  const log = (...parts: unknown[]): void => void warnings.push(parts.join(' '))
  setLogger({ warn: log, error: log })
  onTestFinished(() => setLogger(undefined))

  const arrivals: { scope: string | null; customer: string; quantity: number }[] = []
  const api = { failure: undefined as number | undefined, getLatencyMs: (_quantity: number) => 0 }
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const request = new Request(input, init)
    if (api.failure) return Response.json({ error: { code: 'bad_deploy' } }, { status: api.failure })

    const body = (await request.json()) as { customer: string; quantity: number }
    const latencyMs = api.getLatencyMs(body.quantity)
    if (latencyMs > 0) await new Promise((resolve) => setTimeout(resolve, latencyMs))
    arrivals.push({ ...body, scope: request.headers.get('authorization') })
    return Response.json({ id: `row_${arrivals.length}` })
  }

  type Plan = { customer: string; quantity: number }
  const method = write === 'PATCH' ? 'PATCH' : 'PUT'
  const plan = jsonWrite<Plan>({ kind: 'plan', method, path: 'plans/{customer}' })
  const route: Omit<ApiWrite, 'path'> = {
    body: ({ customer, quantity }) => ({ customer, quantity }),
    read: ({ json: { id } }) => id && { status: 'succeeded', id },
  }
  const writes = {
    usage: { ...route, path: '/usage', method: write === 'usage' ? 'POST' : 'PUT' },
    plan: { ...route, path: '/plans/{customer}' },
  } as const
  const options = {
    credentials: ({ scope }: { scope: string }) => ({ scope, headers: { authorization: scope } }),
    dialect: apiDialect({ name: 'plans', key: { header: 'Idempotency-Key' }, writes }),
    fetch,
    operationIds: 'local',
    writes: [plan],
    ...changes,
  } as const
  const world = setUp({ client: options })
  const kind = write.startsWith('usage') ? 'usage' : 'plan'

  function call(billing: BillingClient, quantity: number, customer = 'ada', more = {}): Promise<{ key: string }> {
    const callOptions = { operationId: `${customer}-${quantity}-${Date.now()}`, ...more }
    return kind === 'usage'
      ? billing.recordUsage({ meter, customer, quantity }, callOptions)
      : billing.write(plan, { customer, quantity }, callOptions)
  }

  /** A second later, a process reports the value and ends. */
  async function report(quantity: number, { customer = 'ada', client = {}, more = {} } = {}): Promise<string> {
    await advanceTime(1000)
    const billing = world.anotherClient(client)
    const { key } = await settled(call(billing, quantity, customer, more))
    await settled(billing.close({ withinMs: 0 }))
    return key
  }

  /** Gives each value the alert, and returns their keys. No caller sees a rejection. */
  async function fail(reason: Reason, quantities: readonly number[], { customer = 'ada', scope = SCOPE } = {}) {
    const keys: string[] = []
    const client = { scope, ...loggedOut }
    const more = reason === 'expired' ? { sendBeforeMs: HOUR_MS } : {}
    const isShared = reason === 'unknown' && { operationIds: 'shared' as const }
    for (const quantity of quantities)
      keys.push(await report(quantity, { customer, client: { ...client, ...isShared }, more }))

    await advanceTime({ rejected: 10 * MINUTE_MS, expired: 2 * HOUR_MS, unknown: 3 * DAY_MS }[reason])
    await reject(scope)
    return keys
  }

  async function reject(scope = SCOPE): Promise<void> {
    const billing = world.anotherClient({ scope })
    api.failure = 400
    await settled(billing.resume())
    await settled(billing.close())
    api.failure = undefined
    await advanceTime(2000)
  }

  return {
    ...world,
    api,
    meter,
    options,
    call,
    fail,
    reject,
    report,
    listValues: (customer = 'ada', scope = SCOPE): number[] =>
      arrivals.filter((one) => one.customer === customer && one.scope === scope).map(({ quantity }) => quantity),
    listWarnings: (): string[] => warnings.filter((line) => line.includes('old usage')),
    listAlerts: async () => (await settled(findAlerts(world.journal, { olderThanMs: 0 }))).map(({ reason }) => reason),
    retryAll: (reason: Reason, more: Partial<RetryAllOptions> = {}, billing = world.billing) =>
      settled(retryAll(billing, { reason, ...NOTE, notSentElsewhere: true, ...more })),
    retryOne: (key = '', more = {}, billing = world.billing) =>
      settled(retryOperation(billing, { key }, { ...NOTE, notSentElsewhere: true, ...more })),
  }
}

const cross = <A, B>(as: readonly A[], bs: readonly B[]): [A, B][] => as.flatMap((a) => bs.map((b): [A, B] => [a, b]))

describe('an old update', () => {
  const CASES = [
    ...cross(['PUT'] as const, REASONS),
    ...cross(['PATCH', 'usage by PUT'] as const, ['rejected'] as const),
  ]

  test.for(CASES)('retryOperation sends a %s that is %s only with overwrite', async ([write, reason]) => {
    const app = openApp(write)
    const [key] = await app.fail(reason, [5])
    await app.report(8)

    await expect(app.retryOne(key)).rejects.toMatchObject({
      code: 'ERR_REVISION_REFUSED',
      message: expect.stringContaining('--overwrite'),
    })
    await settled(app.billing.resume())

    expect(app.listValues()).toEqual([8])
    expect(await app.listAlerts()).toEqual([reason])

    expect(await app.retryOne(key, { overwrite: true })).toMatchObject({ status: 'succeeded' })
    expect(app.listValues()).toEqual([8, 5])
    expect(await app.listAlerts()).toEqual([])
  })

  test.for(CASES)('retryAll sends a %s that is %s only with overwrite', async ([write, reason]) => {
    const app = openApp(write)
    const [key] = await app.fail(reason, [5])
    await app.fail(reason, [2], { customer: 'bob' })
    await app.report(8)
    const expected = { total: 1, skipped: [{ key, obstacle: 'overtaken' }], overtaken: [] }

    expect(await app.retryAll(reason, { dryRun: true })).toMatchObject(expected)
    expect(await app.retryAll(reason)).toMatchObject({ ...expected, succeeded: 1 })
    expect(app.listValues()).toEqual([8])
    expect(app.listValues('bob')).toEqual([2])

    expect(await app.retryAll(reason, { overwrite: true })).toMatchObject({ succeeded: 1, skipped: [] })
    expect(app.listValues()).toEqual([8, 5])
  })

  test('retryRejected refuses it, and sends one without a newer write', async () => {
    const app = openApp('PUT')
    const [old = ''] = await app.fail('rejected', [5])
    const [only = ''] = await app.fail('rejected', [2], { customer: 'bob' })
    await app.report(8)

    await expect(settled(retryRejected(app.billing, { key: old }))).rejects.toThrow('would overwrite a newer write')
    await settled(retryRejected(app.billing, { key: only }))

    expect(app.listValues()).toEqual([8])
    expect(app.listValues('bob')).toEqual([2])
  })

  test('is refused while the newer one is still queued', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    await app.report(8, { client: loggedOut })

    await expect(app.retryOne(key)).rejects.toThrow('would overwrite a newer write')

    expect(app.listValues()).toEqual([])
  })

  test('is sent if the other writes are older, rejected or equal', async () => {
    const app = openApp('PUT')
    await app.report(3)
    const [key] = await app.fail('rejected', [5, 8])
    await app.report(5)

    await app.retryOne(key)

    expect(app.listValues()).toEqual([3, 5, 5])
  })

  test('keeps its age when its retry is rejected too', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    await app.report(8)
    app.api.failure = 400
    const second = await app.retryOne(key, { overwrite: true })
    app.api.failure = undefined

    await expect(app.retryOne(second.key, {}, app.anotherClient())).rejects.toThrow('would overwrite a newer write')

    expect(second).toMatchObject({ status: 'rejected', revision: 2 })
    expect(app.listValues()).toEqual([8])
  })

  test('is refused if another process sends a newer one after a dry run', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    const { keys } = await app.retryAll('rejected', { dryRun: true })
    await app.report(8)

    expect(await app.retryAll('rejected', { keys })).toMatchObject({ skipped: [{ key, obstacle: 'overtaken' }] })
    expect(keys).toEqual([key])
    expect(app.listValues()).toEqual([8])
  })

  test('is refused if the newer one was called before a write that was checked first', async () => {
    const app = openApp('PUT')
    const [old] = await app.fail('rejected', [5])
    await app.report(8)
    const [recent] = await app.fail('rejected', [2], { customer: 'bob' })
    await app.retryOne(recent)

    await expect(app.retryOne(old)).rejects.toThrow('would overwrite a newer write')
  })

  test('is sent once the newer one has been canceled for a minute', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    const newer = await app.report(8, { client: loggedOut })
    await expect(app.retryOne(key)).rejects.toThrow('would overwrite a newer write')
    await settled(app.billing.cancel({ key: newer }))
    await advanceTime(MINUTE_MS)

    await app.retryOne(key)

    expect(app.listValues()).toEqual([5])
  })

  test('is not sent if the newer writes cannot be read', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    const journal = interceptJournal(app.journal, ({ method }, run) =>
      method === 'listSuccesses' ? Promise.reject(createJournalError()) : run(),
    )

    await expect(app.retryOne(key, {}, app.anotherClient({ journal }))).rejects.toThrow('The disk is gone.')

    expect(app.listValues()).toEqual([])
  })

  test('throws if overwrite is not a boolean', async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])

    await expect(app.retryOne(key, { overwrite: 'no' })).rejects.toThrow('overwrite must be true or false')
  })
})

describe('old usage', () => {
  test.for(REASONS)('retryOperation sends it if it is %s, and warns', async (reason) => {
    const app = openApp('usage')
    const [key] = await app.fail(reason, [5])
    await app.report(8)

    await app.retryOne(key)

    expect(app.listValues()).toEqual([8, 5])
    expect(app.listWarnings()).toEqual([expect.stringContaining(`"${app.meter}"`)])
  })

  test('retryRejected sends it, and warns', async () => {
    const app = openApp('usage')
    const [key = ''] = await app.fail('rejected', [5])
    await app.report(8)

    await settled(retryRejected(app.billing, { key }))

    expect(app.listValues()).toEqual([8, 5])
    expect(app.listWarnings()).toHaveLength(1)
  })

  test.for(REASONS)('retryAll lists it if it is %s, and warns unless it is a dry run', async (reason) => {
    const app = openApp('usage')
    const overtaken = await app.fail(reason, [5])
    await app.fail(reason, [2], { customer: 'bob' })
    await app.report(8)

    expect(await app.retryAll(reason, { dryRun: true })).toMatchObject({ total: 2, overtaken })
    expect(app.listValues()).toEqual([8])
    expect(app.listWarnings()).toEqual([])

    expect(await app.retryAll(reason)).toMatchObject({ succeeded: 2, overtaken })
    expect(app.listValues()).toEqual([8, 5])
    expect(app.listWarnings()).toHaveLength(1)
  })

  test('gets no warning without a newer event', async () => {
    const app = openApp('usage')
    const [key] = await app.fail('rejected', [5])
    await app.report(8, { customer: 'bob' })

    await app.retryOne(key)

    expect(app.listValues()).toEqual([5])
    expect(app.listWarnings()).toEqual([])
  })

  test.for(['usage', 'usage by PUT'] as const)('%s of a summed meter is sent without a warning', async (write) => {
    const app = openApp(write, { summedMeters: 'all' })
    const [key] = await app.fail('rejected', [4, 5])
    await app.report(8)

    await app.retryOne(key)

    expect(await app.retryAll('rejected')).toMatchObject({ succeeded: 1, overtaken: [] })
    expect(app.listValues()).toEqual([8, 4, 5])
    expect(app.listWarnings()).toEqual([])
  })

  test.for([
    ['hang', () => new Promise(() => {})],
    ['fail', () => Promise.reject(createJournalError())],
  ] as const)('is sent with a warning if the reads of newer events %s', async ([, read]) => {
    const app = openApp('usage')
    const [key] = await app.fail('rejected', [5])
    const journal = interceptJournal(app.journal, ({ method }, run) => (method === 'listSuccesses' ? read() : run()))

    const outcome = await app.retryOne(key, { deadlineMs: 1500 }, app.anotherClient({ journal }))

    expect(outcome.status).toBe('succeeded')
    expect(app.listWarnings()).toHaveLength(1)
  })

  test.for(['rejected', 'expired'] as const)(
    'that is %s arrives before a newer event that is queued',
    async (reason) => {
      const app = openApp('usage')
      const [key] = await app.fail(reason, [5])
      app.api.failure = 429
      await settled(app.call(app.billing, 8))
      app.api.failure = undefined
      await advanceTime(10 * MINUTE_MS)

      await app.retryOne(key)
      await settled(app.billing.resume())

      expect(app.listValues()).toEqual([5, 8])
    },
  )
})

describe('several failed values of one customer', () => {
  const CASES = cross(['usage', 'PUT'] as const, ['rejected', 'expired'] as const)
  const slowerIfOlder = (quantity: number): number => 5000 - 100 * quantity

  test.for(CASES)('%s, %s: the newest arrives last', async ([write, reason]) => {
    const app = openApp(write)
    await app.fail(reason, [5, 8, 11])
    app.api.getLatencyMs = (quantity) => (quantity === 11 ? 0 : slowerIfOlder(quantity))

    expect(await app.retryAll(reason)).toMatchObject({ succeeded: 3, skipped: [] })
    expect(app.listValues().at(-1)).toBe(11)
  })

  test.for(CASES)('%s, %s: the newest arrives last after an interrupted run', async ([write, reason]) => {
    const app = openApp(write)
    await app.fail(reason, [5, 8, 11])
    app.api.getLatencyMs = (quantity) => (quantity === 11 ? 0 : slowerIfOlder(quantity))
    const stop = new AbortController()
    const first = app.anotherClient({ concurrency: 1 })
    await app.retryAll(reason, { signal: stop.signal, onProgress: () => stop.abort() }, first)
    expect(app.listValues()).toEqual([5])

    expect(await app.retryAll(reason)).toMatchObject({ succeeded: 2, skipped: [] })
    expect(app.listValues()).toEqual([5, 8, 11])
  })

  test.for(CASES)('%s, %s: the newest arrives last after a run that has left all waiting', async ([write, reason]) => {
    const app = openApp(write)
    await app.fail(reason, [5, 8, 11])
    app.api.getLatencyMs = (quantity) => (quantity === 11 ? 0 : slowerIfOlder(quantity))
    await app.retryAll(reason, {}, app.anotherClient(loggedOut))

    expect(await app.retryAll(reason)).toMatchObject({ succeeded: 3, skipped: [] })
    expect(app.listValues().at(-1)).toBe(11)
  })

  test('the newest arrives last if only an older one has been retried before', async () => {
    const app = openApp('usage')
    const [old] = await app.fail('rejected', [5, 8])
    await app.retryOne(old, {}, app.anotherClient(loggedOut))
    await advanceTime(MINUTE_MS)
    await app.reject()
    app.api.getLatencyMs = (quantity) => (quantity === 5 ? 5000 : 0)

    expect(await app.retryAll('rejected')).toMatchObject({ succeeded: 2 })
    expect(app.listValues()).toEqual([5, 8])
  })

  test('only the newest of several unknown PUTs is sent', async () => {
    const app = openApp('PUT')
    await app.fail('unknown', [5, 8, 11])

    const { skipped } = await app.retryAll('unknown')

    expect(skipped.map(({ obstacle }) => obstacle)).toEqual(['overtaken', 'overtaken'])
    expect(app.listValues()).toEqual([11])
  })
})

describe('tenants', () => {
  const OTHER_SCOPE = 'org_7/test'

  async function retryTenants(app: ReturnType<typeof openApp>) {
    const tenants = createTenants({ ...app.options, baseUrl: BASE_URL, journal: app.journal })
    const summary = await settled(retryAll(tenants, { reason: 'rejected', ...NOTE }))
    await settled(tenants.close())
    return summary
  }

  test("a newer write overtakes only its own tenant's", async () => {
    const app = openApp('PUT')
    const [key] = await app.fail('rejected', [5])
    await app.fail('rejected', [2], { scope: OTHER_SCOPE })
    await app.report(8)

    expect(await retryTenants(app)).toMatchObject({ succeeded: 1, skipped: [{ key, obstacle: 'overtaken' }] })
    expect(app.listValues()).toEqual([8])
    expect(app.listValues('ada', OTHER_SCOPE)).toEqual([2])
  })

  test("each tenant's newest value arrives last", async () => {
    const app = openApp('usage')
    await app.fail('rejected', [5, 8])
    await app.fail('rejected', [5, 9], { scope: OTHER_SCOPE })
    app.api.getLatencyMs = (quantity) => (quantity === 5 ? 5000 : 0)

    await retryTenants(app)

    expect(app.listValues()).toEqual([5, 8])
    expect(app.listValues('ada', OTHER_SCOPE)).toEqual([5, 9])
  })
})

describe('a long history', () => {
  /** Other customers' writes succeed, `gapMs` apart. */
  async function sell(app: ReturnType<typeof openApp>, count: number, gapMs: number): Promise<void> {
    for (let index = 0; index < count; index += 1) {
      vi.advanceTimersByTime(gapMs)
      await app.call(app.billing, 1, `customer-${index}`)
    }
  }

  test.for([
    ['several pages', { before: 0, count: 600, gapMs: 1 }],
    ['a millisecond that the end of a page divides', { before: 400, count: 200, gapMs: 0 }],
    ['a millisecond that has more than a page', { before: 0, count: 600, gapMs: 0 }],
  ] as const)('finds a newer write at the end of %s', { tags: 'full' }, async ([, { before, count, gapMs }]) => {
    const app = openApp('PUT')
    // The order within a millisecond is up to the journal, so this checks more than one customer.
    const customers = Array.from({ length: 20 }, (_, index) => `customer-${count - 1 - index}`)
    for (const customer of customers) await app.fail('rejected', [5], { customer })
    for (let index = 0; index < before; index += 1) await app.call(app.billing, 1, `early-${index}`)
    vi.advanceTimersByTime(1)
    await sell(app, count, gapMs)

    const { skipped } = await app.retryAll('rejected', { dryRun: true })

    expect(skipped).toHaveLength(customers.length)
  })

  /** Counts the entries that a dry run gets from the journal, for `size` rejected events and as many newer ones. */
  async function countReads(size: number, changes: Partial<JournalStore>): Promise<number> {
    const app = openApp('usage')
    const queuing = app.anotherClient(loggedOut)
    for (let index = 0; index < size; index += 1) {
      vi.advanceTimersByTime(1000)
      await app.call(queuing, 5, `customer-${index}`, { background: true })
    }
    await settled(queuing.close({ withinMs: 0 }))
    await advanceTime(HOUR_MS)
    await app.reject()
    await sell(app, size / 2, 1000)

    let reads = 0
    const journal = interceptJournal({ ...app.journal, ...changes }, async (_call, run) => {
      const result = (await run()) as { entries?: unknown[] } | undefined
      reads += 1 + (Array.isArray(result) ? result.length : (result?.entries?.length ?? 0))
      return result
    })
    const { total, overtaken } = await app.retryAll('rejected', { dryRun: true }, app.anotherClient({ journal }))

    expect(total).toBe(size)
    expect(overtaken).toHaveLength(size / 2)
    return reads
  }

  test.for([
    ['with', {}],
    ['without', { listSuccesses: undefined as never }],
  ] as const)('reads grow linearly in a journal %s listSuccesses', { tags: 'full' }, async ([, changes]) => {
    const few = await countReads(100, changes)
    const many = await countReads(400, changes)

    // Quadratic growth would be a factor of 16.
    expect(many / few).toBeLessThan(6)
  })
})
