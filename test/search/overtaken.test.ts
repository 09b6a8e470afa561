/** A search proves that old usage is not billed, at an API whose meter may keep the value that arrives last. */
import { memoryJournal } from 'billonce'
import { acknowledgeAlert, findAlerts, reconcile, retryAll, retryOperation } from 'billonce/admin'
import { meter } from 'billonce/meter'
import { describe, expect, test } from 'vitest'
import { HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { interceptJournal } from '../core/delivery/fault-injection.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { searchExactly } from './api.ts'
import { runUntil, skipTime } from './clock.ts'
import { describeApi } from './dialect.ts'
import { ID, openShop, OTHER_SCOPE, SCOPE } from './shop.ts'
import type { Sale, Shop, ShopOptions } from './shop.ts'

virtualTime()

const NOTE = { by: 'Ada', why: 'checked' }
const OVERTAKEN = 'rejected overtaken'

const open = (options: ShopOptions = {}): Promise<Shop> => openShop({ write: 'usage', ...options })
const seats = (quantity: number, id = `seats-${quantity}`): Sale => ({ id, usage: { customer: 'ada', quantity } })
const listValues = (shop: Shop, scope = SCOPE): number[] => shop.api.listValues('ada', scope)

/** The old event is lost in an outage. The newer one succeeds after it, before any search. */
async function overtake(shop: Shop, old: Sale = seats(5, ID), newer: Sale = seats(8)): Promise<void> {
  await shop.lose(old)
  await shop.endOutage()
  await shop.sell(newer)
  await shop.work()
}

describe('a gauge', () => {
  const DRIVERS = casesOfRun(['resume()', 'start()', 'tenants.start()', 'tenants.resume()'] as const)

  test.for(DRIVERS)('keeps its newest value through 30 hours of outage with %s', async (driver) => {
    const shop = await open({ driver })
    for (const quantity of [5, 6, 7, 8, 9]) {
      await shop.lose(seats(quantity))
      await shop.wait(quantity === 9 ? 2 * HOUR_MS : 7 * HOUR_MS)
    }

    await shop.endOutage(0)
    await shop.wait(HOUR_MS)
    await shop.trade()
    await shop.trade()

    // The keys of the last three have not expired.
    expect(listValues(shop).toSorted((a, b) => a - b)).toEqual([7, 8, 9])
    expect(listValues(shop).at(-1)).toBe(9)
    expect(await shop.listDueAlerts()).toEqual([OVERTAKEN, OVERTAKEN])
  })

  test('keeps its newest value if the API takes usage by PUT', async () => {
    const shop = await open({ client: { dialect: describeApi({ route: { method: 'PUT' } }) } })
    const unnamed = (quantity: number): Sale => ({ id: `total-${quantity}`, meter: 'disk', usage: { quantity } })

    // Without a customer, only the path says what it replaces.
    await overtake(shop, unnamed(5), unnamed(8))

    await shop.expectEnd({ alerts: [OVERTAKEN] }, unnamed(5))
  })

  test('keeps its newest value in a journal without listSuccesses', async () => {
    const shop = await open({ journal: { ...memoryJournal(), listSuccesses: undefined as never } })
    await shop.lose({ id: 'of-bob', usage: { customer: 'bob' } })

    await overtake(shop)

    expect(listValues(shop)).toEqual([8])
    expect(shop.api.listValues('bob', SCOPE)).toEqual([3])
    expect(await shop.listDueAlerts()).toEqual([OVERTAKEN])
  })

  test.for([5, 8])('gets only the newer of two unknown values if the search for %i works last', async (quantity) => {
    const shop = await open()
    await shop.lose(seats(5))
    await skipTime(MINUTE_MS)
    await shop.lose(seats(8))
    shop.api.searchFor(`seats-${quantity}`, () => new Response('', { status: 400 }))
    await shop.recover()
    expect(await shop.listDueAlerts()).toContain('unknown window-over')

    shop.api.search = searchExactly
    await shop.wait(6 * HOUR_MS)
    await shop.trade()

    expect(listValues(shop)).toEqual([8])
    expect(await shop.listDueAlerts()).toEqual([OVERTAKEN])
  })

  test('keeps a value that another process sends between two checks', async () => {
    const shop = await open()
    await shop.lose({ id: 'of-bob', usage: { customer: 'bob' } })
    await shop.lose(seats(5))
    await shop.endOutage()
    await shop.sell()
    const billing = shop.openClient()
    shop.api.searchFor('seats-5', () => new Response('', { status: 400 }))
    await runUntil(reconcile(billing))
    expect(await shop.getEntry('of-bob')).toMatchObject({ state: 'pending' })

    await shop.bill(seats(8))
    shop.api.search = searchExactly
    await runUntil(reconcile(billing))
    await shop.work()

    expect(listValues(shop)).toEqual([8])
    expect(await shop.listDueAlerts()).toEqual([OVERTAKEN])
  })

  test('gets a value that is queued after the search last', async () => {
    const shop = await open()
    await shop.lose(seats(5))
    await shop.endOutage()
    await shop.sell()
    await shop.run((billing) => reconcile(billing))
    await shop.queue(seats(8))

    await shop.wait(10 * MINUTE_MS)

    expect(listValues(shop)).toEqual([5, 8])
  })

  test('keeps a value that another process sends after the search has queued the old one', async () => {
    const shop = await open()
    await shop.lose(seats(5))
    await shop.endOutage()
    await shop.sell()
    await shop.run((billing) => reconcile(billing))

    await shop.sell(seats(8))
    await shop.wait(10 * MINUTE_MS)

    expect(listValues(shop).at(-1)).toBe(8)
  })

  test('finds an old value that has arrived, and raises no alert', async () => {
    const shop = await open()
    await shop.cutOff(seats(5))
    await shop.endOutage()

    await shop.trade(seats(8))

    expect(listValues(shop)).toEqual([5, 8])
    expect(await shop.listDueAlerts()).toEqual([])
  })
})

describe('old usage is sent without a person', () => {
  const CASES: readonly (readonly [string, { options?: ShopOptions; old?: Sale; newer?: Sale }])[] = [
    ['if summedMeters lists its meter', { options: { client: { summedMeters: ['exports'] } } }],
    ["if summedMeters is 'all'", { options: { client: { summedMeters: 'all' } } }],
    ['if the newer event has the same quantity', { newer: seats(5) }],
    ['if the newer event is of another customer', { newer: { usage: { customer: 'bob', quantity: 8 } } }],
    ['if the newer event is of another meter', { newer: { ...seats(8), meter: 'disk' } }],
    ['if it has no customer', { old: { usage: { quantity: 5 } }, newer: { usage: { quantity: 8 } } }],
  ]

  test.for(CASES)('%s', async ([, { options, old, newer }]) => {
    const shop = await open(options)

    await overtake(shop, old, newer)

    await shop.expectEnd({ billed: ['exports 5'] })
  })

  test('but not if summedMeters lists only another meter', async () => {
    const shop = await open({ client: { summedMeters: ['disk'] } })

    await overtake(shop)

    await shop.expectEnd({ alerts: [OVERTAKEN] })
  })

  test('but not if another quantity lies between it and an equal one', async () => {
    const shop = await open()
    await shop.lose(seats(5, ID))
    await shop.endOutage()
    await shop.sell(seats(8))

    await shop.trade(seats(5))

    await shop.expectEnd({ alerts: [OVERTAKEN] })
  })

  test('if its customer has only older events', async () => {
    const shop = await open()
    await shop.sell(seats(4))

    await shop.loseAndRecover(seats(5))

    expect(listValues(shop)).toEqual([4, 5])
  })

  test('if a client closes while it looks for a newer event', async () => {
    const shop = await open()
    await shop.lose(seats(5, ID))
    await shop.endOutage()
    await shop.sell()
    const journal = interceptJournal(shop.options.journal, async ({ method, args: [filter] }, run) => {
      if (method === 'list' && 'createdFromMs' in Object(filter)) {
        void billing.close({ withinMs: 1000 })
        await new Promise((resolve) => setTimeout(resolve, 20))
      }
      return await run()
    })
    const billing = shop.openClient({ journal })
    await runUntil(reconcile(billing))

    await shop.wait(6 * HOUR_MS)
    await shop.trade()

    await shop.expectEnd({ billed: ['exports 5'] })
  })

  test('if the newer event is of another tenant', async () => {
    const shop = await open({ driver: 'tenants.resume()' })
    await overtake(shop, seats(5, ID), { ...seats(8), scope: OTHER_SCOPE })

    await shop.trade()

    expect(listValues(shop)).toEqual([5])
    expect(listValues(shop, OTHER_SCOPE)).toEqual([8])
  })

  test("if it is a counter's sum", async () => {
    const shop = await open()
    const count = async (quantity: number): Promise<void> => {
      await shop.run((billing) => meter(billing, 'exports', { customer: 'ada' }).add(quantity))
      await shop.wait(10 * MINUTE_MS)
    }
    shop.api.down = 503
    await count(5)
    await shop.endOutage()
    expect(await shop.listDueAlerts()).toEqual(['unknown window-over'])

    await count(8)
    await shop.trade()

    expect(listValues(shop)).toEqual([8, 5])
    expect(await shop.listDueAlerts()).toEqual([])
  })
})

describe('after the alert', () => {
  test('an acknowledgment ends it, and a repeated call sends nothing', async () => {
    const shop = await open()
    await overtake(shop)
    const [alert] = await runUntil(findAlerts(shop.options.journal))

    await acknowledgeAlert(shop.options.journal, alert as never, NOTE)
    await shop.bill(seats(5, ID))
    await shop.trade()

    expect(listValues(shop)).toEqual([8])
    expect(await shop.listDueAlerts()).toEqual([])
  })

  test('a retry bills the event once, and needs notSentElsewhere for a shared ID', async () => {
    const shop = await open()
    await overtake(shop)
    const { key } = await shop.getEntry()
    const retry = (more = {}) => shop.run((billing) => retryOperation(billing, { key }, { ...NOTE, ...more }))

    await expect(retry()).rejects.toThrow('notSentElsewhere')
    await retry({ notSentElsewhere: true })
    await shop.trade()

    await shop.expectEnd({ billed: ['exports 5'] })
  })

  test('retryAll lists the event, and bills it once', async () => {
    const shop = await open({ client: { operationIds: 'local' } })
    await overtake(shop)
    const { key } = await shop.getEntry()

    const summary = await shop.run((billing) => retryAll(billing, { reason: 'rejected', ...NOTE }))

    expect(summary).toMatchObject({ succeeded: 1, overtaken: [key] })
    await shop.expectEnd({ billed: ['exports 5'] })
  })
})
