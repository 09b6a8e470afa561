/** A server that hangs costs all tenants together only a few writes without a key, and what that limit costs. */
import { createBillingClient, memoryJournal, standard } from 'billonce'
import { createTenants } from 'billonce/tenants'
import { describe, expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { casesOfRun } from '../../support/length.ts'
import { BASE_URL, virtualTime } from '../../support/world.ts'
import { slowJournal } from '../delivery/fault-injection.ts'

virtualTime()

const RESPONSE_MS = 200
const pages = { meter: 'pages', quantity: 1 }
const wait = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))
const listScopes = (count: number, name = 'org'): string[] => Array.from({ length: count }, (_, n) => `${name}_${n}`)

type Runner = 'resume' | 'start'
type Fault = (signal: AbortSignal) => Promise<Response>

const hang: Fault = (signal) =>
  new Promise((_, reject) => signal.addEventListener('abort', () => reject(signal.reason)))
const timeOutAtGateway: Fault = () => wait(20_000).then(() => new Response(null, { status: 504 }))
const limitRate: Fault = async () => new Response(null, { status: 429, headers: { 'retry-after': '20' } })

/** The scopes whose names begin with `bad` get the fault. The server bills the others. */
function setUp({ fault = hang, hasKeys = false, journalMs = 0, hasHangingCredentials = false } = {}) {
  const server = { fault: fault as Fault | undefined, failed: 0, billedAtMs: [] as number[] }
  const fetch: typeof globalThis.fetch = async (_, init) => {
    if (server.fault && new Headers(init?.headers).get('authorization')?.startsWith('bad')) {
      server.failed += 1
      return await server.fault(init!.signal!)
    }

    await wait(RESPONSE_MS)
    return Response.json({ id: `use_${server.billedAtMs.push(Date.now())}` })
  }
  const journal = memoryJournal()
  const options = { baseUrl: BASE_URL, journal, fetch, dialect: standard({ withoutKey: hasKeys ? [] : ['usage'] }) }
  const openTenants = () =>
    createTenants({
      ...options,
      journal: journalMs > 0 ? slowJournal(journal, journalMs) : journal,
      credentials: ({ scope }) =>
        hasHangingCredentials && scope.startsWith('bad')
          ? new Promise(() => {})
          : { scope, headers: { authorization: scope } },
    })

  return {
    server,
    openTenants,
    /** Stores `count` events in each scope, without sending them. */
    store: async (scopes: readonly string[], count: number): Promise<void> => {
      for (const scope of scopes) {
        const billing = createBillingClient({
          ...options,
          scope,
          credentials: () => Promise.reject(new Error('Signed out.')),
        })
        for (let n = 0; n < count; n += 1)
          await billing.recordUsage(pages, { operationId: `job-${n}`, background: true })
        await Promise.all([billing.close(), vi.advanceTimersByTimeAsync(1)])
      }
    },
    /** Runs a worker for `ms`, and returns how long it took to bill its last event. */
    run: async (runner: Runner, ms: number): Promise<number> => {
      const beganAtMs = Date.now()
      const tenants = openTenants()
      void tenants[runner]()
      await vi.advanceTimersByTimeAsync(ms)
      await Promise.all([tenants.close(), vi.advanceTimersByTimeAsync(MINUTE_MS)])
      return (server.billedAtMs.at(-1) ?? Infinity) - beganAtMs
    },
  }
}

describe.each<Runner>(['resume', 'start'])('tenants.%s()', (runner) => {
  test.each([
    { when: 'the server hangs', fault: hang, journalMs: 0 },
    { when: 'the server hangs, with a distant journal', fault: hang, journalMs: 20 },
    { when: 'a gateway times out', fault: timeOutAtGateway, journalMs: 0 },
  ])(
    'loses at most 15 of 400 writes without a key in two minutes if $when',
    { tags: 'full' },
    async ({ fault, journalMs }) => {
      const { server, store, run } = setUp({ fault, journalMs })
      await store(listScopes(200, 'bad'), 2)

      await run(runner, 2 * MINUTE_MS)
      server.fault = undefined
      await run('resume', MINUTE_MS)

      expect(server.failed).toBeLessThanOrEqual(15)
      expect(server.billedAtMs).toHaveLength(400 - server.failed)
    },
  )

  test('does not hold back writes that have a key', async () => {
    const { server, store, run } = setUp({ hasKeys: true })
    await store(listScopes(40, 'bad'), 1)

    await run(runner, 10_000)

    expect(server.failed).toBe(40)
  })

  test('sends a healthy backlog at most a tenth slower without keys than with them', { tags: 'full' }, async () => {
    const measureMs = async (hasKeys: boolean): Promise<number> => {
      const { server, store, run } = setUp({ hasKeys })
      await store(listScopes(200), 2)
      const ms = await run(runner, MINUTE_MS)
      expect(server.billedAtMs).toHaveLength(400)
      return ms
    }

    expect(await measureMs(false)).toBeLessThan(1.1 * (await measureMs(true)))
  })

  test.each(
    casesOfRun([
      { hanging: 5, maxMs: { resume: 5000, start: 5000 } },
      { hanging: 10, maxMs: { resume: 35_000, start: 3.5 * MINUTE_MS } },
    ]),
  )('bounds the delay behind $hanging tenants that hang', { tags: 'full' }, async ({ hanging, maxMs }) => {
    const { server, store, run } = setUp()
    await store(listScopes(hanging, 'bad'), 2)
    await store(listScopes(40), 2)

    const ms = await run(runner, 10 * MINUTE_MS)

    expect(server.billedAtMs).toHaveLength(80)
    expect(ms).toBeLessThan(maxMs[runner])
  })

  test('bills a backlog at full speed beside 50 tenants that are rate-limited', { tags: 'full' }, async () => {
    const { server, store, run } = setUp({ fault: limitRate })
    await store(listScopes(50, 'bad'), 4)
    await store(['shop'], 300)

    const ms = await run(runner, 3 * MINUTE_MS)

    expect(server.billedAtMs).toHaveLength(300)
    expect(ms).toBeLessThan(20_000)
  })
})

test(
  'a pass bills a backlog within 30 seconds behind 50 tenants whose credentials hang',
  { tags: 'full' },
  async () => {
    const { server, store, run } = setUp({ hasHangingCredentials: true })
    await store(listScopes(50, 'bad'), 2)
    await store(['shop'], 300)

    await run('resume', 30_000)

    expect(server.billedAtMs).toHaveLength(300)
  },
)

test('sends the background writes that 200 tenants make at once within two seconds', { tags: 'full' }, async () => {
  const { server, openTenants } = setUp()
  const tenants = openTenants()

  for (const scope of listScopes(200))
    await tenants.client(scope).recordUsage(pages, { operationId: 'job-1', background: true })
  await vi.advanceTimersByTimeAsync(2000)

  expect(server.billedAtMs).toHaveLength(200)
})
