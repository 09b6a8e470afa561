/** `createTenants` in virtual time. journals.test.ts runs it on SQLite and PostgreSQL. */
import { createBillingClient, defineWrite, memoryJournal, standard } from 'billonce'
import type { BillingClientOptions, BillingEvent, Credentials, CredentialsRequest, ResumeProgress } from 'billonce'
import { meter } from 'billonce/meter'
import { instrument } from 'billonce/opentelemetry'
import { createTenants } from 'billonce/tenants'
import type { TenantsOptions } from 'billonce/tenants'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import type { FakeApiOptions } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { advanceTime, BASE_URL, coffee, settled, virtualTime } from '../support/world.ts'
import { createTelemetry } from '../telemetry/in-memory-sdk.ts'
import { createJournalError, interceptJournal } from '../core/delivery/fault-injection.ts'
import { findAccount, getCredentials, leaveUsage, listBilled, usage } from './accounts.ts'

virtualTime()

const job = { operationId: 'job-1' }
const listScopes = (count: number, prefix = 'org'): string[] =>
  Array.from({ length: count }, (_, n) => `${prefix}_${n}`)
const note = defineWrite({
  kind: 'note',
  path: 'v1/usage',
  method: 'POST',
  readParams: (params: { meter: string; quantity: number; customer: string }) => params,
  readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
})

function setUp(options: Partial<TenantsOptions> = {}, server: FakeApiOptions = {}) {
  const fakeApi = createFakeApi({ accounts: findAccount, ...server })
  const journal = options.journal ?? memoryJournal()
  const all = { baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, credentials: getCredentials, ...options }
  const tenants = createTenants(all)
  const events: (BillingEvent & { scope: string | undefined })[] = []
  tenants.subscribe((event, scope) => events.push({ ...event, scope }))
  const leave = (scopes: readonly string[], count = 1, more: Partial<BillingClientOptions> = {}) =>
    settled(leaveUsage({ journal, ...more }, scopes, count))
  return { tenants, fakeApi, journal, events, leave, options: all }
}

describe('options', () => {
  test.each([
    ['credentials', { credentials: { authorization: 'Bearer org_1' } }],
    ['credentials', { credentials: undefined }],
    ['scope', { scope: 'org_1' }],
    ['concurency', { concurency: 2 }],
  ])('throws for an invalid %s', (field, options) => {
    expect(() => setUp(options as Partial<TenantsOptions>)).toThrow(expect.objectContaining({ field }))
  })

  test('throws for a missing scope', () => {
    expect(() => setUp().tenants.client(String(undefined))).toThrow(expect.objectContaining({ field: 'scope' }))
  })
})

describe("a tenant's client", () => {
  test('derives the same keys as an ordinary client, and sends with its own credentials', async () => {
    const { tenants, fakeApi, options } = setUp()
    const first = await settled(tenants.client('a').recordUsage(usage('a'), job))
    await settled(tenants.client('b').recordUsage(usage('b'), job))
    const ordinary = createBillingClient({ ...options, scope: 'a' })
    expect(await settled(ordinary.recordUsage(usage('a'), job))).toMatchObject({ key: first.key, source: 'journal' })
    expect(listBilled(fakeApi)).toEqual(['a', 'b'])
    expect(await tenants.client('b').find({ key: first.key })).toBeUndefined()
  })

  test('shares one request with concurrent calls on other clients of the scope', async () => {
    const { tenants, fakeApi } = setUp({}, { latencyMs: 5000 })
    await settled(Promise.all([1, 2, 3].map(() => tenants.client('a').charge(coffee, job))))
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('keeps working after another job has closed its client', async () => {
    const { tenants } = setUp()
    const billing = tenants.client('a')
    await tenants.client('a').close()
    expect(await settled(billing.charge(coffee, job))).toMatchObject({ status: 'succeeded' })
  })

  test('emits only its own events, while the tenants object emits all events with their scope', async () => {
    const { tenants, events } = setUp()
    const own: BillingEvent[] = []
    tenants.client('a').subscribe((event) => own.push(event))
    for (const scope of ['a', 'b']) await settled(tenants.client(scope).charge(coffee, job))
    expect(own.filter(({ type }) => type === 'attempt-began')).toHaveLength(1)
    expect(events.filter(({ type }) => type === 'attempt-began').map(({ scope }) => scope)).toEqual(['a', 'b'])
  })

  test('works with a meter', async () => {
    const { tenants, fakeApi } = setUp()
    const meters = ['a', 'b'].map((scope) => meter(tenants.client(scope), 'tokens', { customer: scope }))
    await settled(Promise.all(meters.flatMap((tokens) => [tokens.add(2), tokens.add(3)])))
    await advanceTime(11_000)
    expect(listBilled(fakeApi)).toEqual(['a', 'b'])
    expect(fakeApi.ledger.effects.map(({ params }) => params['quantity'])).toEqual([5, 5])
  })

  test('has its own maxBacklog', async () => {
    const { tenants, leave } = setUp({ maxBacklog: 3 })
    await leave(['full'], 3)
    const queue = (scope: string) => settled(tenants.client(scope).charge(coffee, { ...job, background: true }))
    await expect(queue('full')).rejects.toMatchObject({ name: 'BackpressureError' })
    expect(await queue('other')).toMatchObject({ status: 'queued' })
  })
})

describe('start()', () => {
  test('delivers scopes that this process has never used, but no other endpoint', { tags: 'full' }, async () => {
    const { tenants, fakeApi, leave, events } = setUp()

    await leave(listScopes(30))
    await leave(['elsewhere'], 2, { baseUrl: 'https://elsewhere.test' })
    tenants.start()
    await advanceTime(1000)
    expect(listBilled(fakeApi)).toEqual(listScopes(30).toSorted())

    await leave(['late'])
    await advanceTime(120_000)
    expect(listBilled(fakeApi)).toContain('late')
    expect(fakeApi.ledger.requests).toHaveLength(31)
    expect(events.filter(({ type }) => type === 'left-alone')).toMatchObject([{ why: 'other-endpoint', count: 2 }])
  })

  test('sends the open batch of a meter whose process has ended', async () => {
    const { tenants, fakeApi, options } = setUp()
    const before = createTenants(options)
    await settled(meter(before.client('a'), 'tokens', { customer: 'a' }).add(19))
    await settled(before.close())
    tenants.start()
    await advanceTime(11_000)
    expect(fakeApi.ledger.effects).toMatchObject([{ account: 'a', params: { quantity: 19 } }])
  })

  test('continues a call that ran out of attempts without waiting for the next poll', async () => {
    const { tenants, fakeApi } = setUp({ retry: { maxAttempts: 1 } }, { faults: [loseResponse({ request: 1 })] })
    tenants.start()
    await advanceTime(1000)
    const { key } = await settled(tenants.client('a').recordUsage(usage('a'), job))
    await advanceTime(3000)
    expect(await tenants.client('a').find({ key })).toMatchObject({ status: 'succeeded' })
    expect(listBilled(fakeApi)).toEqual(['a'])
  })

  test('sends nothing while the credentials belong to another scope, and recovers', async () => {
    let isMixedUp = true
    const { tenants, fakeApi, leave, events } = setUp({
      credentials: (request) => getCredentials(isMixedUp ? { ...request, scope: 'b' } : request),
    })

    await leave(['a', 'b'])
    tenants.start()
    await advanceTime(60_000)
    expect(fakeApi.ledger.requests).toHaveLength(1)
    expect(listBilled(fakeApi)).toEqual(['b'])
    expect(events).toContainEqual(expect.objectContaining({ type: 'held', reason: 'other-login', scope: 'a' }))

    isMixedUp = false
    await advanceTime(31_000)
    expect(listBilled(fakeApi)).toEqual(['a', 'b'])
  })

  test('stops when every start() was stopped, and can start again', async () => {
    const { tenants, fakeApi, leave } = setUp({ concurrency: 1 }, { latencyMs: 1000 })

    await leave(['a'], 20)
    const [stopFirst, stopSecond] = [tenants.start(), tenants.start()]
    stopFirst()
    stopFirst()
    await advanceTime(2500)
    stopSecond()
    await advanceTime(120_000)
    expect(fakeApi.ledger.effects).toHaveLength(3)

    tenants.start()
    await advanceTime(30_000)
    expect(fakeApi.ledger.effects).toHaveLength(20)
  })

  test('recovers from a failed poll', async () => {
    let isDown = false
    const journal = interceptJournal(memoryJournal(), (_call, run) =>
      isDown ? Promise.reject(createJournalError()) : run(),
    )
    const { tenants, fakeApi, leave, events } = setUp({ journal })

    await leave(['a'])
    isDown = true
    tenants.start()
    await advanceTime(1000)
    expect(events).toMatchObject([{ type: 'storage-fault', scope: undefined }])

    isDown = false
    await advanceTime(30_000)
    expect(listBilled(fakeApi)).toEqual(['a'])
  })

  test('starts many backlogs gradually', { tags: 'full' }, async () => {
    const { tenants, fakeApi, leave } = setUp({}, { latencyMs: 5000 })
    await leave(listScopes(40))
    tenants.start()
    await advanceTime(50)
    expect(fakeApi.ledger.requests).toHaveLength(8)
    await advanceTime(500)
    expect(fakeApi.ledger.requests).toHaveLength(40)
  })

  test(
    'limits concurrent journal calls so that a slow journal does not hold up a foreground call',
    { tags: 'full' },
    async () => {
      let isSlow = false
      let pending = 0
      let mostPending = 0
      const journal = interceptJournal(memoryJournal(), async (_call, run) => {
        mostPending = Math.max(mostPending, (pending += 1))
        if (isSlow) await new Promise((resolve) => setTimeout(resolve, 450))
        pending -= 1
        return await run()
      })
      const { tenants, fakeApi, leave } = setUp({ journal })

      await leave(listScopes(40))
      isSlow = true
      tenants.start()
      await advanceTime(25_000)
      expect(fakeApi.ledger.effects).toHaveLength(40)
      expect(mostPending).toBe(8)
    },
  )

  test('looks up the accepted operations of every scope', async () => {
    const asked: (string | null)[] = []
    const dialect = standard({ lookUp: { path: ({ key }) => `v1/operations/${key}` } })
    const { tenants } = setUp({
      dialect,
      fetch(input, init) {
        const { method, headers } = new Request(input, init)
        if (method === 'GET') asked.push(headers.get('authorization'))
        return Promise.resolve(
          Response.json({ ...coffee, id: 'ch_1', status: method === 'GET' ? 'succeeded' : 'processing' }),
        )
      },
    })

    const { key, status: before } = await settled(tenants.client('a').charge(coffee, job))
    await settled(tenants.client('b').charge(coffee, job))
    expect(before).toBe('accepted')

    tenants.start()
    await advanceTime(1000)
    expect(asked).toEqual(['Bearer a', 'Bearer b'])
    expect(await tenants.client('a').find({ key })).toMatchObject({ status: 'succeeded' })
  })

  test('reports unknown kinds as one total, and delivers them once any scope has used the definition', async () => {
    const { tenants, fakeApi, options, events } = setUp()
    const other = createTenants({ ...options, credentials: () => Promise.reject(new Error('No key.')) })

    for (const scope of ['a', 'b']) await settled(other.client(scope).write(note, usage(scope), job))
    const totals = (): unknown[] => events.flatMap((event) => (event.type === 'left-alone' ? [event.count] : []))
    tenants.start()
    await advanceTime(120_000)
    expect(totals()).toEqual([1, 2])

    await settled(tenants.client('c').write(note, usage('c'), job))
    await advanceTime(61_000)
    expect(listBilled(fakeApi)).toEqual(['a', 'b', 'c'])
    expect(totals().at(-1)).toBe(0)
  })

  test('makes as few journal calls when idle after 200 tenants as after one', { tags: 'full' }, async () => {
    const countIdleCalls = async (scopes: readonly string[]): Promise<number> => {
      let calls = 0
      const journal = interceptJournal(memoryJournal(), (_call, run) => ((calls += 1), run()))
      const { tenants, leave } = setUp({ journal })
      await leave(scopes)
      const stop = tenants.start()
      await advanceTime(10_000)
      calls = 0
      await advanceTime(300_000)
      stop()
      return calls
    }

    expect(await countIdleCalls(['a'])).toBe(10)
    expect(await countIdleCalls(listScopes(200))).toBe(10)
  })
})

describe.each(['start', 'resume'] as const)('%s() does not delay a tenant', (method) => {
  const isBad = (scope: string | undefined): boolean => scope?.startsWith('bad') === true
  const failFor = (fail: () => Promise<Credentials>) => (request: CredentialsRequest) =>
    isBad(request.scope) ? fail() : getCredentials(request)
  const cases: Record<string, [Partial<TenantsOptions>, FakeApiOptions?]> = {
    'credentials that throw': [{ credentials: failFor(() => Promise.reject(new Error('No key.'))) }],
    'credentials that hang': [{ credentials: failFor(() => new Promise(() => {})) }],
    'revoked credentials': [
      {},
      { accounts: (request) => (isBad(findAccount(request)) ? undefined : findAccount(request)) },
    ],
    'a server that fails': [{}, { faults: [status(503, { when: ({ body }) => body.includes('bad') })] }],
  }

  test.each(casesOfRun(Object.entries(cases), 2))('behind other tenants with %s', async (_name, [options, server]) => {
    const { tenants, fakeApi, leave } = setUp(options, server)
    await leave(listScopes(20, 'bad'), 2)
    await leave(['good'], 5)
    void tenants[method]()
    await advanceTime(1000)
    expect(listBilled(fakeApi)).toEqual(Array.from({ length: 5 }, () => 'good'))
  })

  test("behind another tenant's backlog", async () => {
    const { tenants, fakeApi, leave } = setUp({}, { latencyMs: 500 })
    await leave(['big'], 100)
    await leave(['small'])
    void tenants[method]()
    await advanceTime(600)
    expect(listBilled(fakeApi)).toContain('small')
  })
})

describe('resume()', () => {
  test('adds up the results of all scopes', async () => {
    const { tenants, fakeApi, leave } = setUp({
      credentials: (request) => getCredentials(request.scope === 'c' ? { ...request, scope: 'a' } : request),
    })

    await leave(['a', 'b', 'c'], 2)
    await leave(['d'], 1, { baseUrl: 'https://elsewhere.test' })
    let progress: ResumeProgress | undefined
    const summary = await settled(tenants.resume({ onProgress: (now) => (progress = now) }))
    expect(summary).toMatchObject({ total: 6, succeeded: 4, waiting: 2, failed: 0 })
    expect(summary.elsewhere).toEqual([{ endpoint: 'https://elsewhere.test/', scope: 'd', count: 1 }])
    expect(progress).toEqual({ done: 6, found: 6 })
    expect(listBilled(fakeApi)).toEqual(['a', 'a', 'b', 'b'])
  })

  test('throws if one scope cannot be listed, after delivering the others', async () => {
    const journal = interceptJournal(memoryJournal(), ({ method, args }, run) =>
      method === 'listDeliverable' && Object(args[0]).scope === 'a' ? Promise.reject(createJournalError()) : run(),
    )
    const { tenants, fakeApi, leave } = setUp({ journal }, { latencyMs: 500 })
    await leave(['a', 'b'])
    await expect(settled(tenants.resume())).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE' })
    expect(listBilled(fakeApi)).toEqual(['b'])
  })
})

test('close() waits for requests in flight, and then no scope sends', async () => {
  const { tenants, fakeApi, leave } = setUp({}, { latencyMs: 1000 })
  tenants.start()

  const { key } = await settled(tenants.client('a').recordUsage(usage('a'), { ...job, background: true }))
  await advanceTime(100)
  await settled(tenants.close())
  expect(await tenants.client('a').find({ key })).toMatchObject({ status: 'succeeded' })

  const closed = { name: 'ClientClosedError' }
  for (const scope of ['a', 'new'])
    await expect(tenants.client(scope).charge(coffee, job)).rejects.toMatchObject(closed)
  await expect(tenants.resume()).rejects.toMatchObject(closed)
  expect(() => tenants.start()).toThrow(expect.objectContaining(closed))

  await leave(['b'])
  await advanceTime(60_000)
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('instrument() records the deliveries of all scopes', async () => {
  const { tenants, leave } = setUp()
  const telemetry = createTelemetry()
  instrument(tenants, { tracer: telemetry.tracer, meter: telemetry.meter })
  await leave(['a', 'b'])
  await settled(tenants.resume())
  expect(telemetry.spans().filter(({ name }) => name === 'deliver usage')).toHaveLength(2)
})

test('a listener that subscribes again gets each event once', async () => {
  const { tenants, events } = setUp()
  let calls = 0
  let stop = tenants.subscribe(function renew() {
    stop()
    calls += 1
    if (calls < 100) stop = tenants.subscribe(renew)
  })

  await settled(tenants.client('a').recordUsage(usage('a'), job))
  expect(calls).toBe(events.length)
})
