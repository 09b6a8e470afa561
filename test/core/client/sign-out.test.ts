/** On a device, `close()` first sends what was never tried, because its user may be signing out and never return. */
import { memoryJournal, standard } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { meter } from 'billonce/meter'
import { stall, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { advanceTime, coffee, listAllEntries, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'
import { interceptJournal, slowJournal } from '../delivery/fault-injection.ts'

virtualTime()
beforeEach(() => {
  vi.stubGlobal('location', new URL('https://tablet.test/'))
  vi.stubGlobal('navigator', { onLine: true })
})
afterEach(() => void vi.unstubAllGlobals())

/** The journal takes a moment for each step, as IndexedDB does. */
function openTablet(faults: Fault[] = [], client: Partial<BillingClientOptions> = {}) {
  const world = setUp({
    fakeApi: { faults, latencyMs: 100, requiresKey: false },
    journal: slowJournal(memoryJournal(), 5),
    client: { operationIds: 'local', credentials: () => ({ scope: SCOPE, headers: {} }), ...client },
  })
  return { ...world, ledger: world.fakeApi.ledger }
}

function print(billing: BillingClient, jobs = 1): Promise<unknown> {
  const record = (_: unknown, job: number) =>
    billing.recordUsage({ meter: 'pages', quantity: 3 }, { operationId: `job-${job}`, background: true })
  return Promise.all(Array.from({ length: jobs }, record))
}

/**
 * Only a page without Node's version is a real device, and not a DOM emulation.
 *
 * @returns how long it took
 */
async function signOut(billing: BillingClient, options?: { withinMs: number }): Promise<number> {
  const beganAtMs = Date.now()
  const { versions } = process
  const spy = vi.spyOn(process, 'versions', 'get').mockReturnValue({ ...versions, node: '' })
  const closing = billing.close(options)
  spy.mockRestore()

  await settled(closing)
  return Date.now() - beganAtMs
}

test('bills what was recorded just before, and runs its handlers', async () => {
  const handled: string[] = []
  const { billing, ledger } = openTablet([], { onSettled: { usage: ({ status }) => void handled.push(status) } })
  billing.start()
  await settled(print(billing, 5))

  expect(await signOut(billing)).toBeLessThan(1000)
  expect(ledger.effects).toHaveLength(5)
  expect(handled).toEqual(Array.from({ length: 5 }, () => 'succeeded'))
})

test("bills a call and a meter's count that were not awaited", async () => {
  const { billing, ledger } = openTablet()
  const printing = Promise.all([print(billing), meter(billing, 'scans').add(7)])

  await signOut(billing)

  await printing
  expect(ledger.effects.map(({ params }) => Number(params['quantity'])).toSorted((a, b) => a - b)).toEqual([3, 7])
})

test('bills what waited offline, right after a launch', async () => {
  const { anotherClient, billing, ledger } = openTablet()
  Object.assign(navigator, { onLine: false })
  await settled(print(billing, 20))
  expect(await signOut(billing), 'offline, there is nothing to wait for').toBeLessThan(500)

  Object.assign(navigator, { onLine: true })
  const relaunched = anotherClient()
  relaunched.start()
  await signOut(relaunched)

  expect(ledger.effects).toHaveLength(20)
})

test('returns after three seconds on dead Wi-Fi, and puts only one write in doubt', async () => {
  const { anotherClient, billing } = openTablet([stall({ afterEffect: false })])
  await settled(print(billing, 5))

  expect(await signOut(billing)).toBe(3000)

  const entries = await settled(listAllEntries(anotherClient()))
  expect(entries.filter(({ state }) => state !== 'pending')).toHaveLength(1)
})

test('returns after three seconds while a retry hangs, unless withinMs is longer', async () => {
  const tookMs: number[] = []
  for (const options of [undefined, { withinMs: 10_000 }]) {
    const { billing } = openTablet([stall({ afterEffect: false })])
    billing.start()
    await settled(print(billing))
    await advanceTime(45_000)
    tookMs.push(await signOut(billing, options))
  }

  expect(tookMs).toEqual([3000, 10_000])
})

describe('a payment in flight', () => {
  function openShop(faults: Fault[], latencyMs: number) {
    const shipped: string[] = []
    const world = setUp({
      fakeApi: { faults, latencyMs },
      client: { onSettled: { charge: ({ status }) => void shipped.push(status) } },
    })
    const pay = () => world.billing.charge(coffee, { operationId: 'order-1' }).catch(() => undefined)
    return { ...world, shipped, pay, ledger: world.fakeApi.ledger }
  }
  const ref = { kind: 'charge', operationId: 'order-1' }

  test('keeps its receipt if it takes five seconds', async () => {
    const { anotherClient, billing, ledger, pay } = openShop([], 5000)
    const paying = pay()
    await advanceTime(100)

    expect(await signOut(billing)).toBe(3000)
    await settled(paying)
    await advanceTime(5000)

    expect(await anotherClient().find(ref)).toMatchObject({ status: 'succeeded' })
    expect(ledger.requests).toHaveLength(1)
  })

  test('is aborted if withinMs says so', async () => {
    const { anotherClient, billing, pay } = openShop([], 5000)
    void pay()
    await advanceTime(100)

    await signOut(billing, { withinMs: 3000 })
    await advanceTime(5000)

    expect(await anotherClient().find(ref)).toMatchObject({ status: 'unknown' })
  })

  test("that hangs delays the next client's retry until its timeout, and is billed once", async () => {
    const { anotherClient, billing, ledger, pay, shipped } = openShop([stall({ afterEffect: true, request: 1 })], 100)
    void pay()
    await advanceTime(1000)
    await signOut(billing)

    const remounted = anotherClient()
    remounted.start()
    await advanceTime(20_000)
    expect(shipped, 'while the request hangs').toEqual([])

    await advanceTime(20_000)
    expect(shipped).toEqual(['succeeded'])
    expect(ledger.effects).toHaveLength(1)
    await signOut(remounted)
  })
})

test('does not lose a backlog without keys to a server that fails', async () => {
  const { anotherClient, billing, ledger } = openTablet([status(500)], { dialect: standard({ withoutKey: ['usage'] }) })
  Object.assign(navigator, { onLine: false })
  await settled(print(billing, 50))
  await signOut(billing)

  Object.assign(navigator, { onLine: true })
  const relaunched = anotherClient()
  relaunched.start()
  await signOut(relaunched)

  expect(ledger.requests.filter(({ method }) => method === 'POST')).toHaveLength(1)
})

test('rejects new calls while it sends, and sends nothing afterwards', async () => {
  const { billing, ledger } = openTablet([stall({ afterEffect: false })])
  await settled(print(billing, 2))

  const closing = signOut(billing)
  await expect(print(billing)).rejects.toMatchObject({ code: 'ERR_CLIENT_CLOSED' })
  await closing

  const sent = ledger.requests.length
  await advanceTime(600_000)
  expect(ledger.requests).toHaveLength(sent)
})

test('does not open the journal of a client that was never used', async () => {
  const steps: unknown[] = []
  const journal = interceptJournal(memoryJournal(), (step, run) => (steps.push(step), run()))

  await signOut(setUp({ journal }).billing)

  expect(steps).toEqual([])
})

test.each(['a server', 'a DOM emulation'])('sends nothing more on %s', async (where) => {
  if (where === 'a server') vi.unstubAllGlobals()
  const { billing, ledger } = openTablet()
  await settled(print(billing, 5))
  await settled(meter(billing, 'scans').add(7))

  await settled(billing.close())

  expect(ledger.effects.length).toBeLessThan(5)
})
