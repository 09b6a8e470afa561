/** When workers search, how often, and what they report. */
import { JournalUnavailableError } from 'billonce'
import { deliverAll, DeliveryIncompleteError, reconcile } from 'billonce/admin'
import { createTenants } from 'billonce/tenants'
import { describe, expect, test } from 'vitest'
import { createDeferred } from '../../src/core/async.ts'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { searchExactly } from './api.ts'
import { runFor, runUntil, skipTime } from './clock.ts'
import { describeApi } from './dialect.ts'
import type { read } from './dialect.ts'
import { COUNTED, PAID, UNBILLED, UNKNOWN } from './ends.ts'
import { ID, openShop, OTHER_SCOPE, SCOPE } from './shop.ts'
import type { Shop, ShopOptions } from './shop.ts'

virtualTime()

/** A shop whose writes with these IDs have stopped in an outage that is now over. */
async function openWithBacklog(options: ShopOptions = {}, ids: readonly string[] = [ID]): Promise<Shop> {
  const shop = await openShop(options)
  for (const id of ids) await shop.lose({ id })
  await shop.endOutage()
  return shop
}

const listIds = (length: number): string[] => Array.from({ length }, (_, index) => `job-${index}-of-ada`)

describe('reconcile', () => {
  test('counts each result, and sends nothing', async () => {
    const shop = await openShop()
    await shop.cutOff({ id: 'cut-off' })
    await shop.lose({ id: 'goes-on' })
    await shop.lose({ id: 'plain', write: 'charge' })
    await shop.lose({ id: 'without-controls', write: 'usage' })
    await shop.lose({ id: 'void' })
    shop.update({ status: 'void' }, 'void')
    await shop.wait(MINUTE_MS)
    await shop.endOutage()
    await shop.sell()
    const { length } = shop.api.writes

    const summary = await shop.run((billing) => reconcile(billing))

    expect(summary).toEqual({
      total: 5,
      succeeded: 1,
      rejected: 2,
      misses: 1,
      unsettled: 1,
      contradicted: 0,
      failed: 0,
    })
    expect(shop.api.writes).toHaveLength(length)
  })

  test('settles a payment once `read` has been corrected', async () => {
    const readWrongly: typeof read = ({ json }) => (json.status === 'payed' ? { status: 'succeeded' } : undefined)
    const shop = await openShop()
    await shop.deploy({ dialect: describeApi({ route: { read: readWrongly } }) })
    await shop.bill()
    await shop.deploy({ dialect: describeApi() })

    const summary = await shop.run((billing) => reconcile(billing))

    expect(summary).toMatchObject({ total: 1, succeeded: 1 })
    await shop.expectEnd(PAID)
  })

  test('never adds empty lists up to "not applied", even beside a look-up by key', async () => {
    const lookUp = { path: ({ key }: { key: string }) => `keys/${key}`, misses: 1, delayMs: 0 }
    const shop = await openWithBacklog({ client: { dialect: describeApi({ options: { lookUp } }) } })

    for (let run = 0; run < 4; run += 1) await shop.run((billing) => reconcile(billing))

    await shop.expectEnd(UNKNOWN)
  })
})

describe.each(casesOfRun([{}, { timeLimitMs: 50_000 }]))('the summary of resume(%j)', (options) => {
  const resume = (shop: Shop) => shop.run((billing) => billing.resume(options))

  test('counts a write that it has cleared and sent', async () => {
    const shop = await openWithBacklog()
    await shop.sell()

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 1, succeeded: 1, unknown: 0, waiting: 0, lookUps: { unsettled: 1 } })
  })

  test('counts a write once that stops and is cleared in the same pass', async () => {
    const shop = await openShop()
    await shop.lose()
    await skipTime(30 * HOUR_MS)
    shop.api.down = undefined
    await shop.queue({ id: 'queued' })

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 2, succeeded: 2, unknown: 0, waiting: 0 })
  })

  test('counts a cleared write as waiting if it cannot be sent', async () => {
    const shop = await openWithBacklog()
    await shop.sell()
    shop.api.failing.set(ID, 503)

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 1, succeeded: 0, waiting: 1 })
  })

  test('counts a write that is cleared by a slow sale of the same pass', async () => {
    const shop = await openWithBacklog()
    await shop.queue({ id: 'queued' })
    const fetchSlowly: typeof fetch = async (input, init) => {
      const request = new Request(input, init)
      if (request.method === 'POST') await new Promise((resolve) => setTimeout(resolve, 5000))
      return await shop.api.fetch(request)
    }
    await shop.deploy({ fetch: fetchSlowly })

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 2, succeeded: 2, waiting: 0 })
  })

  test('counts a write that is cleared by a sale which needed a retry', async () => {
    const shop = await openWithBacklog()
    await shop.queue({ id: 'queued' })
    shop.api.faults = [{ status: 502 }]

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 2, succeeded: 2, waiting: 0 })
  })

  test("counts a changed invoice's new charge as waiting", async () => {
    const shop = await openShop()
    await shop.lose()
    shop.update({ amount: 4000 })
    await shop.endOutage(10 * MINUTE_MS)
    await shop.sell()

    const summary = await resume(shop)

    expect(summary).toMatchObject({ total: 1, waiting: 1, lookUps: { rejected: 1 } })
  })
})

test('the summary of tenants.resume() counts the cleared writes of all tenants', async () => {
  const shop = await openShop({ scopes: [OTHER_SCOPE, SCOPE] })
  await shop.lose()
  await shop.lose({ scope: OTHER_SCOPE })
  await shop.endOutage()
  await shop.sell()
  await using tenants = createTenants(shop.options)

  const summary = await runUntil(tenants.resume())

  expect(summary).toMatchObject({ total: 2, succeeded: 2, waiting: 0 })
})

describe('deliverAll', { tags: 'full' }, () => {
  test('resolves once it has sent a cleared write', async () => {
    const shop = await openWithBacklog()
    await shop.sell()

    await shop.run((billing) => deliverAll(billing))

    await shop.expectEnd(PAID)
  })

  test("sends a changed invoice's new charge", async () => {
    const shop = await openShop()
    await shop.lose()
    shop.update({ amount: 4000 })
    await shop.endOutage(10 * MINUTE_MS)
    await shop.sell()

    await shop.run((billing) => deliverAll(billing))

    await shop.expectEnd({ billed: ['old 4000'], calls: ['paid'] })
  })

  test('throws if a cleared write cannot be sent', async () => {
    const shop = await openWithBacklog()
    await shop.sell()
    shop.api.failing.set(ID, 503)

    const delivering = shop.run((billing) => deliverAll(billing, { timeLimitMs: MINUTE_MS }))

    await expect(delivering).rejects.toThrow(DeliveryIncompleteError)
  })
})

describe.each(['start()', 'tenants.start()'] as const)('%s', { tags: 'full' }, (driver) => {
  test('searches after the success of another process', async () => {
    const shop = await openWithBacklog({ driver })
    await shop.wait(2 * HOUR_MS)

    await shop.runElsewhere<unknown>((billing) => shop.call(billing, { id: 'elsewhere' }))
    await shop.work()

    await shop.expectEnd(PAID)
  })

  test('searches again within minutes if the index has lagged behind the sale', async () => {
    const shop = await openWithBacklog({ driver })
    const lagMs = 4 * MINUTE_MS
    shop.api.search = (rows, order) =>
      searchExactly(
        rows.filter(({ createdAtMs }) => createdAtMs < Date.now() - lagMs),
        order,
      )

    await shop.trade()
    await shop.expectEnd(UNKNOWN)

    await runFor(10 * MINUTE_MS)
    await shop.expectEnd(PAID)
  })

  test('searches for a write that stops after its controls have come', async () => {
    const shop = await openShop({ driver, client: { operationIds: 'local' } })
    await shop.lose({ id: 'without-controls', write: 'usage' })
    await shop.endOutage()
    shop.api.failing.set(ID, 503)
    await shop.bill()
    await shop.wait(22.5 * HOUR_MS)
    await skipTime(HOUR_MS)
    shop.api.failing.clear()

    await shop.trade()

    await shop.expectEnd(PAID)
  })
})

test.for(casesOfRun(['resume()', 'start()'] as const))('two workers with %s bill a backlog once', async (driver) => {
  const ids = listIds(6)
  const shop = await openWithBacklog({ driver }, ids)
  const other = shop.openClient()
  // Each worker searches before the other has stored its proof.
  shop.api.search = (rows, order) => new Promise((resolve) => setTimeout(resolve, 300, searchExactly(rows, order)))
  const { length } = shop.api.writes

  await shop.sell()
  if (driver === 'start()') other.start()
  const resuming = other.resume()
  await shop.work()
  await runUntil(resuming)

  for (const id of ids) await shop.expectEnd(PAID, { id })
  expect(shop.api.writes).toHaveLength(length + 1 + ids.length)
})

test.for([
  ['goes on', {}, PAID],
  ['has a new price', { amount: 4000 }, { billed: ['old 4000'], calls: ['paid'] }],
] as const)('after a crash right behind the proof, an invoice that %s is billed once', async ([, changes, end]) => {
  const shop = await openShop()
  await shop.lose()
  shop.update(changes)
  await shop.wait(MINUTE_MS)
  await shop.endOutage('amount' in changes ? MINUTE_MS : undefined)
  await shop.sell()

  // Nothing that the dead worker still does may reach the journal.
  const { journal } = shop.options
  const crash = createDeferred()
  const replace: typeof journal.replace = async (entry) => {
    await journal.replace(entry)
    crash.resolve()
    return await new Promise(() => {})
  }
  const dying = shop.openClient({ journal: { ...journal, replace } })
  dying.resume().catch(() => {})
  await runUntil(crash.promise.then(() => dying.close({ withinMs: 0 })))
  expect(await shop.getEntry()).toMatchObject({ state: 'amount' in changes ? 'canceled' : 'pending' })

  await shop.wait(15 * MINUTE_MS)
  await shop.work()

  await shop.expectEnd(end)
})

test('a cut-off payment is found while the journal cannot list its successes', async () => {
  const shop = await openShop()
  await shop.cutOff({ id: 'cut-off' })
  await shop.lose()
  await shop.endOutage()
  const listSuccesses = () => Promise.reject(new JournalUnavailableError('Too slow.', { fault: 'timeout' }))
  await shop.deploy({ journal: { ...shop.options.journal, listSuccesses } })

  await shop.trade()

  await shop.expectEnd(PAID, { id: 'cut-off' })
  await shop.expectEnd(UNKNOWN)
})

test.for(['start()', 'resume()'] as const)('%s pauses after a search got a 429', { tags: 'full' }, async (driver) => {
  const ids = listIds(20)
  const shop = await openWithBacklog({ driver, write: 'usage', client: { concurrency: 2 } }, ids)
  const searchedAtMs: number[] = []
  shop.api.search = (rows, order) =>
    searchedAtMs.push(Date.now()) === 6
      ? Response.json({}, { status: 429, headers: { 'retry-after': '10' } })
      : searchExactly(rows, order)

  await shop.trade()
  await shop.work()

  const limitedAtMs = searchedAtMs[5]!
  const duringPause = searchedAtMs.slice(6).filter((atMs) => atMs < limitedAtMs + 10_000)
  expect(duringPause.length, 'only a search that was in flight').toBeLessThanOrEqual(1)
  for (const id of ids) await shop.expectEnd(COUNTED, { id })
})

test('start() keeps a Retry-After of ten minutes', { tags: 'full' }, async () => {
  const shop = await openWithBacklog({ driver: 'start()', write: 'usage', client: { concurrency: 2 } }, listIds(20))
  const searchedAtMs: number[] = []
  shop.api.search = () => {
    searchedAtMs.push(Date.now())
    return Response.json({}, { status: 429, headers: { 'retry-after': '600' } })
  }

  await shop.trade()
  await runFor(HOUR_MS)

  const minutes = new Set(searchedAtMs.map((atMs) => Math.round((atMs - searchedAtMs[0]!) / MINUTE_MS)))
  expect(minutes.size).toBeGreaterThan(1)
  expect(minutes.size).toBeLessThanOrEqual((Date.now() - searchedAtMs[0]!) / (10 * MINUTE_MS) + 1)
})

test('start() spreads the searches of a backlog, to leave a rate limit to new sales', { tags: 'full' }, async () => {
  const ids = listIds(20)
  const shop = await openWithBacklog({ driver: 'start()', write: 'usage', client: { concurrency: 2 } }, ids)
  const searchedAtMs: number[] = []
  shop.api.search = (rows, order) => {
    searchedAtMs.push(Date.now())
    return searchExactly(rows, order)
  }

  await shop.trade()
  await shop.work()

  expect(searchedAtMs.at(-1)! - searchedAtMs[0]!).toBeGreaterThan(30_000)
  for (const id of ids) await shop.expectEnd(COUNTED, { id })
})

test('a search that hangs does not keep resume() from a debit that has been paid', async () => {
  const shop = await openWithBacklog({ driver: 'resume()', write: 'usage', client: { concurrency: 2 } }, listIds(30))
  await shop.bill({ id: 'debit', write: 'charge', background: false, changes: { paymentMethod: 'debit' } })
  expect((await shop.getEntry('debit')).state).toBe('accepted')
  shop.api.rows.find(({ order }) => order === 'debit')!.status = 'paid'
  shop.api.search = (rows, order) => (order === 'debit' ? searchExactly(rows, order) : new Promise(() => {}))

  await shop.run((billing) => billing.resume())

  expect((await shop.getEntry('debit')).state).toBe('succeeded')
})

describe('back-off', { tags: 'full' }, () => {
  const REQUESTS_PER_FAILED_SEARCH = 3

  /** Counts the searches of twelve hours, in which a cron job runs every five minutes. */
  async function countSearches(shop: Shop, driver: string): Promise<number> {
    const { length } = shop.api.searches
    if (driver === 'start()') await runFor(12 * HOUR_MS)
    else for (let run = 0; run < 144; run += 1) await shop.wait(5 * MINUTE_MS)
    return shop.api.searches.length - length
  }

  test.for([
    ['start()', 4],
    ['resume()', 14],
  ] as const)('without a control, %s searches at most %i times in twelve hours', async ([driver, most]) => {
    const shop = await openWithBacklog({ driver })

    const count = await countSearches(shop, driver)

    expect(count).toBeGreaterThan(1)
    expect(count).toBeLessThanOrEqual(most)
    await shop.trade()
    await shop.expectEnd(PAID)
  })

  test('start() backs off if the search never finds its controls', async () => {
    const shop = await openWithBacklog({ driver: 'start()', write: 'charge' })
    shop.api.search = () => []
    await shop.sell()

    const count = await countSearches(shop, 'start()')

    // Two controls an hour, six times more in the first hour, and the three look-ups of the schedule.
    expect(count).toBeLessThanOrEqual(2 * (12 + 6) + 3 * 3)
    shop.api.search = searchExactly
    await runFor(HOUR_MS + 2 * MINUTE_MS)
    await shop.expectEnd(UNBILLED)
  })

  test('in an outage, start() searches for only a few writes of a backlog', async () => {
    const ids = listIds(20)
    const shop = await openWithBacklog({ driver: 'start()', write: 'usage' }, ids)
    shop.api.down = 503

    const count = await countSearches(shop, 'start()')

    // The schedule comes back every four hours.
    expect(count).toBeLessThanOrEqual(4 * REQUESTS_PER_FAILED_SEARCH)
    shop.api.down = undefined
    await shop.trade()
    for (const id of ids) await shop.expectEnd(COUNTED, { id })
  })

  test('in an outage, a cron run searches for only three writes of a backlog', async () => {
    const shop = await openWithBacklog({ write: 'usage' }, listIds(20))
    shop.api.down = 503
    shop.api.searches.length = 0

    await shop.wait(5 * MINUTE_MS)

    expect(shop.api.searches).toHaveLength(3 * REQUESTS_PER_FAILED_SEARCH)
  })
})
