/** A pass bills its charges although `isOwed` stalls, or many tenants read through one pool. */
import { memoryJournal } from 'billonce'
import type { IsOwed } from 'billonce'
import { createTenants } from 'billonce/tenants'
import type { TenantsOptions } from 'billonce/tenants'
import { createFakeApi, status } from 'billonce/testing'
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { isFull } from '../../support/length.ts'
import { createPool } from '../../support/pool.ts'
import { advanceTime, BASE_URL, coffee, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const wait = (ms: number): Promise<true> => new Promise((resolve) => setTimeout(resolve, ms, true))
const never = (): Promise<never> => new Promise(() => {})

beforeEach(() => {
  const warned = vi.spyOn(console, 'warn').mockReturnValue()
  return () => warned.mockRestore()
})

/** Leaves unsent charges, and opens the tenants of a job that finds them. */
async function setUp({ scopes = 1, charges = 100, hasUsage = false }, isOwed: IsOwed) {
  const fakeApi = createFakeApi({ latencyMs: 300 })
  const options: TenantsOptions = {
    baseUrl: BASE_URL,
    journal: memoryJournal(),
    fetch: fakeApi.fetch,
    credentials: ({ scope }) => ({ scope, headers: {} }),
  }

  const signedOut = createTenants({ ...options, credentials: () => Promise.reject(new Error('Signed out.')) })
  for (let number = 0; number < charges; number += 1)
    await signedOut.client(`org_${number % scopes}`).charge(coffee, { operationId: `in-${number}`, background: true })
  for (let number = 0; hasUsage && number < scopes; number += 1)
    await signedOut.client(`org_${number}`).recordUsage({ meter: 'exports', quantity: 1 }, { operationId: 'job-1' })
  await settled(signedOut.close())
  await advanceTime(3 * 60_000)

  const tenants = createTenants({ ...options, isOwed })
  onTestFinished(() => tenants.close({ withinMs: 0 }))
  return { tenants, fakeApi, ledger: fakeApi.ledger }
}

test.each([1, 10])('a pass over %i scopes outlasts a stall of 12 seconds', { tags: 'full' }, async (scopes) => {
  let stallsAtMs = Infinity
  const { tenants, ledger } = await setUp({ scopes }, () => {
    const leftMs = stallsAtMs + 12_000 - Date.now()
    return wait(Date.now() >= stallsAtMs ? Math.max(leftMs, 5) : 5)
  })
  stallsAtMs = Date.now() + 200

  await settled(tenants.resume())

  expect(ledger.effects).toHaveLength(100)
})

test('one invoice whose query is always slow costs only itself', { tags: 'full' }, async () => {
  const { tenants, ledger } = await setUp({ charges: 300 }, ({ operationId }) =>
    wait(operationId === 'in-5' ? 15_000 : 5),
  )

  expect(await settled(tenants.resume())).toMatchObject({ waiting: 1 })
  expect(ledger.effects).toHaveLength(299)
})

test('a function that always hangs makes a pass take about 70 seconds', async () => {
  const { tenants, ledger } = await setUp({}, never)
  const beganAtMs = Date.now()

  expect(await settled(tenants.resume())).toMatchObject({ waiting: 100 })
  expect(Date.now() - beganAtMs).toBeLessThan(75_000)
  expect(ledger.requests).toEqual([])
})

test.each(
  [
    { scopes: 50, charges: 300, queryMs: 500 },
    { scopes: 200, charges: 800, queryMs: 1000 },
  ].slice(0, isFull ? 2 : 1),
)(
  '$scopes tenants do not flood a pool of ten with queries of $queryMs ms',
  { tags: 'full' },
  async ({ queryMs, ...backlog }) => {
    const withConnection = createPool(10)
    const isOwed = vi.fn(() => withConnection(() => wait(queryMs)).then(() => true))
    const { tenants, ledger } = await setUp(backlog, isOwed)

    await settled(tenants.resume())

    expect(ledger.effects).toHaveLength(backlog.charges)
    expect(isOwed).toHaveBeenCalledTimes(backlog.charges)
  },
)

test(
  'a function that hangs for 100 tenants holds up their usage for only a few seconds',
  { tags: 'full' },
  async () => {
    const { tenants, ledger } = await setUp({ scopes: 100, charges: 400, hasUsage: true }, never)

    const resuming = tenants.resume()
    await advanceTime(6000)

    expect(ledger.effects).toHaveLength(100)
    await settled(resuming)
  },
)

test('a function that hangs for a third of the tenants holds up no other tenant', { tags: 'full' }, async () => {
  const { tenants, ledger } = await setUp({ scopes: 150, charges: 1200, hasUsage: true }, ({ scope }) =>
    Number(scope.slice('org_'.length)) % 3 === 0 ? never() : wait(5),
  )

  const resuming = tenants.resume()
  await advanceTime(8000)

  expect(ledger.effects.filter(({ kind }) => kind === 'charge')).toHaveLength(800)
  await settled(resuming)
})

test("a call's retry does not wait behind the questions of a pass", { tags: 'full' }, async () => {
  const isOwed = vi.fn<IsOwed>(({ scope }) => wait(scope === 'shop' ? 5 : 2500))
  const { tenants, fakeApi } = await setUp({ scopes: 40, charges: 320 }, isOwed)
  const charge = () => tenants.client('shop').charge(coffee, { operationId: 'order-1' })
  const resuming = tenants.resume()
  await advanceTime(200)
  fakeApi.faults.add(status(429, { times: 1 }))
  expect((await settled(charge())).status).toBe('deferred')
  const beganAtMs = Date.now()

  expect((await settled(charge())).status).toBe('succeeded')

  expect(isOwed).toHaveBeenCalledWith(expect.objectContaining({ scope: 'shop' }))
  expect(Date.now() - beganAtMs).toBeLessThan(1000)
  await settled(resuming)
})
