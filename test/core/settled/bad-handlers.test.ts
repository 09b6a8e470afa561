/** Handlers that end their process, outlast their minute, or stay broken. */
import type { BillingClient } from 'billonce'
import { createTenants } from 'billonce/tenants'
import { describe, expect, test, vi } from 'vitest'
import { advanceTime, BASE_URL, coffee, settled, virtualTime } from '../../support/world.ts'
import { createJournalError, interceptJournal } from '../delivery/fault-injection.ts'
import { fail, hang, listAlerts, MINUTE_MS, order, orderRef, setUpShop } from './shop.ts'
import { signedOut, sleep, withoutHandler } from './shop.ts'

virtualTime()

describe('a handler that ends its process', () => {
  /** The handler of `order-1` kills its process after 10 ms. The others take a second. */
  async function setUpCrashes() {
    const world = setUpShop({ fakeApi: { latencyMs: 100 } })
    const { anotherClient, shop, journal, leaveDue } = world
    await leaveDue('order-1')
    /** @returns whether the process has died within `ms` */
    const runProcess = async (main: (billing: BillingClient) => unknown, ms = 10_000): Promise<boolean> => {
      let isDead = false
      const store = { ...journal, isGone: () => Promise.resolve(true) }
      const billing = anotherClient({ journal: interceptJournal(store, (_, run) => (isDead ? hang() : run())) })
      shop.work = async ({ operationId }) => {
        await sleep(operationId === 'order-1' ? 10 : 1000)
        isDead ||= operationId === 'order-1'
        if (isDead) await hang()
      }
      Promise.resolve(main(billing)).catch(() => {})
      await advanceTime(ms)
      void billing.close({ withinMs: 0 })
      return isDead
    }
    return { ...world, runProcess }
  }
  const ways = {
    'start()': (billing: BillingClient) => billing.start(),
    'resume()': (billing: BillingClient) => billing.resume(),
    'a repeated call': (billing: BillingClient) => billing.charge(coffee, order),
  }

  test.each(Object.entries(ways))('is run by %s three times, and then every ten minutes', async (_, main) => {
    const { runProcess } = await setUpCrashes()
    const deadlyMinutes: number[] = []
    for (let minute = 0; minute < 25; minute += 1) if (await runProcess(main, MINUTE_MS - 1)) deadlyMinutes.push(minute)
    expect(deadlyMinutes.slice(0, 3)).toEqual([0, 1, 2])
    // Only `start()` is still running when the wait ends, a few milliseconds into a process's life.
    expect(deadlyMinutes.slice(3)).toEqual(main === ways['start()'] ? [12, 22] : [13, 24])
  })

  test('counts as due while it waits, and is done after a fix', async () => {
    const { runProcess, billing, shop } = await setUpCrashes()

    for (let run = 0; run < 3; run += 1) await runProcess(ways['start()'])
    shop.work = () => {}
    await advanceTime(5 * MINUTE_MS)
    expect(await settled(billing.resume())).toMatchObject({ handlersDue: 1 })

    billing.start()
    await advanceTime(5 * MINUTE_MS - 10_000)
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })

  test('does not wait for as long as the clock was set back', async () => {
    const { runProcess } = await setUpCrashes()
    for (let run = 0; run < 3; run += 1) await runProcess(ways['start()'])
    vi.setSystemTime(Date.now() - 600 * MINUTE_MS)
    expect(await runProcess(ways['start()'])).toBe(true)
  })

  test.each(['start()', 'resume()'] as const)('does not take the same outcomes down at every %s', async (way) => {
    const { runProcess, shop, leaveDue } = await setUpCrashes()
    for (const id of ['order-2', 'order-3']) await leaveDue(id)
    for (let run = 0; run < 5; run += 1) await runProcess(ways[way], 15 * MINUTE_MS)
    expect(shop.handled).toEqual(['order-2 succeeded', 'order-3 succeeded'])
  })

  test('does not keep a pass beyond its time limit', async () => {
    const { runProcess, billing, shop } = await setUpCrashes()
    for (let run = 0; run < 3; run += 1) await runProcess(ways['resume()'], 10 * MINUTE_MS)
    shop.work = () => sleep(30_000)
    expect(await settled(billing.resume({ timeLimitMs: 5000 }))).toMatchObject({ handlersDue: 1 })
    expect(shop.begun).toHaveLength(4)
  })

  test('is told apart from a third run that is still going on, and calls resume()', async () => {
    const { billing, shop } = setUpShop()
    shop.work = () => (shop.begun.length < 3 ? fail() : billing.resume())
    for (let run = 0; run < 3; run += 1) await settled(billing.charge(coffee, order))
    expect(shop.handled).toEqual(['order-1 succeeded'])
  })

  test('lets an hourly job deliver and handle its other writes first', async () => {
    const { runProcess, anotherClient, shop } = await setUpCrashes()
    for (let run = 0; run < 3; run += 1) await runProcess(ways['resume()'], 60 * MINUTE_MS)
    await settled(anotherClient(signedOut).charge(coffee, { operationId: 'order-2' }))
    expect(await runProcess(ways['resume()'])).toBe(true)
    expect(shop.handled).toEqual(['order-2 succeeded'])
  })
})

describe('a handler that outlasts its minute', () => {
  test('is done when it resolves', async () => {
    const { billing, shop, journal } = setUpShop()
    shop.work = () => sleep(70_000)
    billing.start()

    await settled(billing.charge(coffee, order))
    await advanceTime(60 * MINUTE_MS)
    // The retry had begun before the first run resolved.
    expect(shop.begun).toHaveLength(2)
    expect(await listAlerts(journal)).toEqual([])
  })

  test('is done although the pass that ran it has ended', async () => {
    const { shop, journal, fakeApi, leaveDue } = setUpShop()

    await leaveDue('order-1', { scope: 'a' })
    const { onSettled } = shop
    const tenants = createTenants({ baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, ...signedOut, onSettled })
    shop.work = () => sleep(20 * MINUTE_MS)
    await settled(tenants.resume())
    await advanceTime(60 * MINUTE_MS)
    expect(await listAlerts(journal)).toEqual([])
  })

  test.each(['it rejects', 'the journal fails'])('stays due if %s then', async (what) => {
    const { anotherClient, shop, journal } = setUpShop()
    const failing = interceptJournal(journal, (_, run) =>
      shop.handled.length > 0 ? Promise.reject(createJournalError()) : run(),
    )
    shop.work = () => sleep(70_000).then(() => what === 'it rejects' && fail())

    await settled(anotherClient({ journal: failing }).charge(coffee, order))
    await advanceTime(60 * MINUTE_MS)
    expect(await listAlerts(journal)).toEqual(['callback-due'])
  })

  test.each(['due', 'done'])('leaves a newer outcome %s', async (state) => {
    const { billing, anotherClient, shop } = setUpShop()
    shop.work = ({ status }) => status === 'canceled' && sleep(70_000)

    await settled(anotherClient(signedOut).charge(coffee, order))
    await settled(billing.cancel(orderRef))
    await advanceTime(MINUTE_MS)
    await settled(anotherClient(state === 'due' ? withoutHandler : {}).charge(coffee, { ...order, reopen: true }))
    await advanceTime(MINUTE_MS)
    await settled(billing.resume())
    expect(shop.begun).toEqual(['order-1 canceled', 'order-1 succeeded'])
  })

  test.each(['the same', 'another'])('leaves the lease of its retry in %s client', async (which) => {
    const { billing, anotherClient, shop } = setUpShop()
    shop.work = ({ status }) => status === 'canceled' && sleep(shop.begun.length === 1 ? 70_000 : 30_000)

    await settled(anotherClient(signedOut).charge(coffee, order))
    await settled(billing.cancel(orderRef))
    await advanceTime(MINUTE_MS)
    void (which === 'another' ? anotherClient() : billing).resume()
    await advanceTime(10_000)
    await settled(anotherClient().charge(coffee, { ...order, reopen: true }))
    await advanceTime(MINUTE_MS)
    expect(shop.handled).toEqual(['order-1 canceled', 'order-1 canceled', 'order-1 succeeded'])
  })
})

test.each([
  ['throws', fail],
  ['hangs', hang],
])('logs runs 1, 2, 4, 8 and 16 of a handler that %s, and the first failure after a restart', async (_, work) => {
  const { anotherClient, shop, leaveDue } = setUpShop()

  await leaveDue('order-1')
  const loggedRuns: number[] = []
  shop.logged.mockImplementation(() => void loggedRuns.push(shop.begun.length))
  shop.work = work
  for (const billing of [anotherClient(), anotherClient()])
    for (let run = 0; run < 10; run += 1) await settled(billing.resume())
  expect(loggedRuns).toEqual([1, 2, 4, 8, 11, 16])
})

test('tenants.start() retries handlers again after a stop', async () => {
  const { shop, journal, fakeApi, leaveDue } = setUpShop()

  await leaveDue('order-1', { scope: 'a' })
  const { onSettled } = shop
  const tenants = createTenants({ baseUrl: BASE_URL, journal, fetch: fakeApi.fetch, ...signedOut, onSettled })
  shop.work = () => shop.begun.length < 3 && fail()
  const stop = tenants.start()
  await advanceTime(0)
  stop()
  await advanceTime(5 * MINUTE_MS)
  expect(shop.begun).toHaveLength(1)

  tenants.start()
  await advanceTime(10_000)
  expect(shop.handled).toEqual(['order-1 succeeded'])
  await settled(tenants.close())
})
