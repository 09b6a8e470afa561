/** The order of a backlog under `start()` and `resume()`, for one client and for tenants, and during an outage. */
import type { BillingClient } from 'billonce'
import { createTenants } from 'billonce/tenants'
import { delay, stall, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, BASE_URL, SCOPE, settled, virtualTime } from '../../../support/world.ts'
import { call, forValues, queue, range, setUpOrder } from './set-up.ts'
import type { OrderWorld } from './set-up.ts'

virtualTime()

const MINUTE_MS = 60_000

/** Value 23 is the second report of customer 3. */
const byLastDigit = (value: number) => ({ customer: `cus_${value % 10}` })
const REPORTS = [10, 20, 30].flatMap((tens) => range(tens, tens + 3))

function listLastValues({ listBilled }: OrderWorld): number[] {
  return range(0, 3).map((digit) => listBilled().findLast((value) => value % 10 === digit) ?? 0)
}

function openTenants({ fakeApi, journal }: OrderWorld) {
  return createTenants({
    baseUrl: BASE_URL,
    journal,
    fetch: fakeApi.fetch,
    operationIds: 'local',
    retry: { maxAttempts: 1 },
    credentials: ({ scope }) => ({ scope, headers: { authorization: 'Bearer sk_test' } }),
  })
}

type Sender = Pick<BillingClient, 'start' | 'resume'>
const SENDERS: [string, (world: OrderWorld) => Sender][] = [
  ['a client', ({ anotherClient }) => anotherClient()],
  ['tenants', openTenants],
]
const DRIVERS: [string, (sender: Sender) => Promise<unknown>][] = [
  ['start()', (sender) => (sender.start(), advanceTime(MINUTE_MS))],
  ['resume()', (sender) => settled(sender.resume())],
]

describe.each(DRIVERS)('%s', (_driver, deliver) => {
  describe.each(SENDERS)('of %s', (_sender, open) => {
    test.each(['failed', 'unsent'])("bills each customer's last value last, after %s writes", async (backlog) => {
      const world = setUpOrder()
      if (backlog === 'unsent') await world.leaveUnsent(REPORTS, byLastDigit)
      else await world.leaveOpen(REPORTS, (value) => call(world.billing, value, byLastDigit(value)))
      await advanceTime(MINUTE_MS)
      world.faults.add(delay(1500, forValues(...range(10, 13))), delay(700, forValues(...range(20, 23))))

      await deliver(open(world))

      expect(listLastValues(world)).toEqual([30, 31, 32, 33])
      expect(
        world.listSent().toSorted((a, b) => a - b),
        'each is sent once',
      ).toEqual(REPORTS)
    })
  })

  test('bills the events behind one that always fails', async () => {
    const { billing, faults, leaveUnsent, listBilled } = setUpOrder()
    await leaveUnsent(range(1, 5))
    faults.add(status(500, forValues(1)))

    await deliver(billing)

    expect(listBilled().toSorted((a, b) => a - b)).toEqual(range(2, 5))
  })
})

test("sends a busy customer's events eight at a time", { tags: 'full' }, async () => {
  const { billing, listBilled, warmUp } = setUpOrder()
  await warmUp()

  for (const value of range(1, 40)) await queue(billing, value)
  await advanceTime(650)

  expect(listBilled()).toHaveLength(40)
  expect(listBilled().at(-1)).toBe(40)
})

test('start() bills the last values last after an outage that it has run through', async () => {
  const world = setUpOrder()
  const { billing, faults } = world
  billing.start()
  faults.add(status(503))
  for (const value of REPORTS) {
    await queue(billing, value, byLastDigit(value))
    await advanceTime(1000)
  }

  faults.clear()
  await advanceTime(5 * MINUTE_MS)

  expect(listLastValues(world)).toEqual([30, 31, 32, 33])
  expect(world.listBilled()).toHaveLength(REPORTS.length)
})

test('a call waits for an earlier call that a pass has seen', async () => {
  const { billing, faults, listRequests } = setUpOrder()
  faults.add(delay(5000, forValues(1)))
  const first = call(billing, 1)
  await advanceTime(10)
  void billing.resume()
  await advanceTime(3990)

  await settled(Promise.all([first, call(billing, 2)]))

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 5000],
  ])
})

describe('tenants', () => {
  test("share a group among a scope's clients, and not with another scope", async () => {
    const world = setUpOrder()
    const tenants = openTenants(world)
    await world.leaveOpen([1], (value) => call(tenants.client('a'), value))

    await settled(call(tenants.client('b'), 2))
    await settled(call(tenants.client('a'), 3))

    expect(world.listSent()).toEqual([2, 1, 3])
  })

  test('let a value that is reported right after a restart wait for the backlog', async () => {
    const world = setUpOrder()
    await world.leaveUnsent([1, 2])
    const tenants = openTenants(world)

    tenants.start()
    await advanceTime(1)
    await settled(call(tenants.client(SCOPE), 3))

    expect(world.listBilled()).toEqual([1, 2, 3])
  })
})

describe('in an outage', () => {
  const TWO_EACH = [...range(1, 20), ...range(101, 120)]
  const byLastDigits = (value: number) => ({ customer: `cus_${value % 100}` })
  const notUnderstood = status(200, { body: { message: 'Maintenance' } })

  /** How many writes had their first request at the same moment as another, from `fromMs` on. */
  function countTriedTogether({ listRequests }: OrderWorld, fromMs: number): { tried: number; together: number } {
    const firstAtMs = [...new Map(listRequests().toReversed()).values()].filter((atMs) => atMs >= fromMs)
    return { tried: firstAtMs.length, together: firstAtMs.length - new Set(firstAtMs).size }
  }

  test.each([
    ['a 503', status(503)],
    ['a response that is not understood', notUnderstood],
  ])('with %s, a background turn tries one new write', async (_name, fault) => {
    const world = setUpOrder()
    await world.leaveUnsent(TWO_EACH, byLastDigits)
    world.faults.add(fault)

    world.billing.start()
    await advanceTime(3 * MINUTE_MS)

    const { tried, together } = countTriedTogether(world, 10_000)
    expect(tried).toBeGreaterThan(2)
    expect(tried, 'the turns back off').toBeLessThan(15)
    expect(together).toBe(0)
  })

  test('the newest write goes back into the queue, and is billed last afterwards', async () => {
    const world = setUpOrder()
    await world.leaveUnsent(REPORTS, byLastDigit)
    world.faults.add(status(503))
    world.billing.start()
    await advanceTime(MINUTE_MS)

    world.faults.clear()
    await advanceTime(5 * MINUTE_MS)

    expect(listLastValues(world)).toEqual([30, 31, 32, 33])
    expect(world.listBilled()).toHaveLength(REPORTS.length)
  })

  test("an earlier write's failed retry does not use the turn, or a bad write would block its group", async () => {
    const { billing, faults, listBilled } = setUpOrder()
    faults.add(status(503, forValues(1, ...range(11, 14))))
    for (const value of range(11, 14)) await queue(billing, value, byLastDigit(value + 1))
    await advanceTime(5000)

    for (const value of [1, 2]) await queue(billing, value)
    await advanceTime(2 * MINUTE_MS)

    expect(listBilled()).toEqual([2])
  })

  test('a retry that stops without a result uses the turn, and the newest write gets a later one', async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])
    faults.add(status(200, { ...forValues(1), body: { message: 'Maintenance' } }))

    await queue(billing, 2)
    await queue(billing, 3, { customer: 'cus_2' })
    await advanceTime(10_000)

    expect(listSent()).toEqual([1, 3, 2])
  })

  test('a call goes on after an earlier write has stopped without a result', async () => {
    const { billing, faults, leaveOpen, listRequests } = setUpOrder()
    await leaveOpen([1])
    faults.add(delay(1000, forValues(1)), status(200, { ...forValues(1), body: { message: 'No' }, afterEffect: true }))

    // The call joins the turn of its queued write.
    await queue(billing, 2)
    await advanceTime(500)
    await settled(call(billing, 2))

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 1000],
    ])
  })

  test('a pass goes on after an earlier write has stopped without a result', async () => {
    const { billing, faults, leaveUnsent, listBilled } = setUpOrder()
    await leaveUnsent([1, 2])
    faults.add(status(200, { ...forValues(1), body: { message: 'No' } }))

    await settled(billing.resume())

    expect(listBilled()).toEqual([2])
  })
})

test('outside an outage, a background turn goes on after a failed first attempt', async () => {
  const { billing, faults, listRequests, warmUp } = setUpOrder()
  await warmUp()
  faults.add(status(500, forValues(1)))

  await Promise.all([queue(billing, 1), queue(billing, 2)])
  await advanceTime(10)

  expect(listRequests()).toEqual([
    [1, 0],
    [2, 0],
  ])
})

test(
  "a cron job bills today's events, although each customer has an old one that hangs",
  { tags: 'full' },
  async () => {
    const { billing, faults, leaveOpen, leaveUnsent, listBilled, listSent, anotherClient } = setUpOrder()
    const getReport = (value: number) => ({ customer: `cus_${value % 100}` })
    await leaveOpen(range(1, 60), (value) => call(billing, value, getReport(value)))
    await leaveUnsent(range(101, 160), getReport)
    faults.add(stall({ ...forValues(...range(1, 60)), afterEffect: false }))

    void anotherClient().resume({ timeLimitMs: 50_000 })
    await advanceTime(10_000)

    expect(listBilled()).toHaveLength(60)
    expect(listSent().filter((value) => value < 100).length).toBeLessThanOrEqual(24)
  },
)
