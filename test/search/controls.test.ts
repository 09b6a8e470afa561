/** Which successes can test a search, so that its empty list counts. */
import { memoryJournal } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { describe, expect, test } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { virtualTime } from '../support/world.ts'
import { filterByOrder, getOrder, searchExactly } from './api.ts'
import { skipTime } from './clock.ts'
import { describeApi, read } from './dialect.ts'
import { BILLED_BUT_UNKNOWN, COUNTED, PAID, UNKNOWN } from './ends.ts'
import { ID, openShop, Shop } from './shop.ts'

virtualTime()

const SUPERSEDED = { alerts: ['unknown superseded'] }

/** The search reads a replica that stops now. */
function stopReplica(shop: Shop): void {
  const copied = [...shop.api.rows]
  shop.api.search = (_rows, order) => searchExactly(copied, order)
}

describe('the later control', () => {
  test('must be sent after longestRequestMs', async () => {
    const shop = await openShop({ client: { dialect: describeApi({ options: { longestRequestMs: 12 * MINUTE_MS } }) } })
    await shop.lose()
    shop.update({ status: 'void' })
    await shop.endOutage(MINUTE_MS)

    await shop.trade()
    await shop.wait(HOUR_MS)
    await shop.expectEnd(SUPERSEDED)

    await shop.trade()
    await shop.expectEnd({})
  })

  test.for([false, true])('is no write whose row is from before the doubt (attempts dropped: %s)', async (drops) => {
    const shop = await openShop()
    await shop.cutOff({ id: 'early' })
    stopReplica(shop)
    // The outage turns everything away except one request, and the retry of the early write gets its replay afterwards.
    shop.api.down = undefined
    shop.api.failing.set('early', 503)
    await shop.cutOff()
    shop.update({ status: 'void' })
    await shop.wait(10 * MINUTE_MS)
    if (drops) await shop.dropAttempts({ id: 'early' })

    shop.api.failing.clear()
    await shop.endOutage(10 * MINUTE_MS)
    await shop.wait(HOUR_MS)

    await shop.expectEnd(PAID, { id: 'early' })
    await shop.expectEnd({ billed: ['old 5000'], ...SUPERSEDED })
  })

  test('is no usage that already exists', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.runElsewhere<unknown>((billing) => shop.call(billing, { id: 'early' }), { journal: memoryJournal() })
    stopReplica(shop)
    await shop.cutOff()
    await shop.endOutage()
    shop.api.faults = [{ status: 409, json: { error: { code: 'already_exists' } } }]

    await shop.trade({ id: 'early' })

    expect((await shop.getEntry('early')).state).toBe('succeeded')
    await shop.expectEnd({ ...COUNTED, ...UNKNOWN })
  })

  test.for(['its event time', 'a replay'])(
    "is no write whose row is an earlier journal's, as %s shows",
    async (sign) => {
      const shop = await openShop({ write: 'charge' })
      shop.api.marksReplays = sign === 'a replay'
      const early = { id: 'early', options: sign === 'a replay' ? {} : { eventAtMs: Date.now() - DAY_MS / 2 } }
      await shop.runElsewhere<unknown>((billing) => shop.call(billing, { id: 'early' }), { journal: memoryJournal() })
      stopReplica(shop)
      await shop.cutOff()
      await shop.deploy({ isOwed: ({ operationId }) => operationId !== ID })
      await shop.endOutage(10 * MINUTE_MS)

      await shop.trade(early)

      expect((await shop.getEntry('early')).state).toBe('succeeded')
      await shop.expectEnd({ billed: ['old 5000'], ...SUPERSEDED })
    },
  )

  test('must be younger than a cut-off attempt that the entry no longer lists', async () => {
    const shop = await openShop({ client: { operationIds: 'local' } })
    await shop.sell()
    stopReplica(shop)
    await shop.cutOff()
    shop.api.down = 429
    for (let pass = 0; pass < 34; pass += 1) await shop.wait(20 * MINUTE_MS)
    expect(new Set((await shop.getEntry()).attempts.map(({ status }) => status))).toEqual(new Set([429]))

    await shop.recover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })

  test('of a shared key must be recent, because another device may have sent it since', async () => {
    const shop = await openShop({ write: 'usage' })
    await shop.lose()
    await shop.endOutage(MINUTE_MS)
    await shop.sell()

    await shop.wait(30 * HOUR_MS)
    await shop.expectEnd(UNKNOWN)

    await shop.trade()
    await shop.expectEnd(COUNTED)
  })

  test('is found behind a backlog whose successes were all sent too early', { tags: 'full' }, async () => {
    const shop = await openShop({ write: 'usage', client: { operationIds: 'local' } })
    await shop.lose()
    await shop.wait(20 * HOUR_MS)
    const backlog = Array.from({ length: 70 }, (_, index) => ({ id: `backlog-${index}-of-another` }))
    for (const sale of backlog) await shop.bill(sale)
    await shop.bill()
    await skipTime(4 * HOUR_MS)
    shop.api.down = undefined
    for (const sale of backlog) await shop.sell(sale)

    await shop.work()
    await shop.expectEnd(UNKNOWN)

    await shop.trade()
    await shop.expectEnd(COUNTED)
  })
})

describe('the earlier control', { tags: 'full' }, () => {
  test('must be older than the window of a shared key', async () => {
    const shop = new Shop({ write: 'usage' })
    await shop.work()
    await skipTime(MINUTE_MS)
    const eventAtMs = Date.now()
    await shop.sell()

    await shop.loseAndRecover({ options: { eventAtMs } })

    await shop.expectEnd(UNKNOWN)
  })

  test('must be older than an attempt that the entry no longer lists', async () => {
    const shop = new Shop({ client: { operationIds: 'local' } })
    shop.api.searchFor(ID, () => [])
    await shop.cutOff()
    shop.api.down = undefined
    await shop.sell()
    shop.api.down = 503
    await shop.dropAttempts()

    await shop.recover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })
})

describe('no control is', { tags: 'full' }, () => {
  test('a success of another kind', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.endOutage()

    await shop.trade({ write: 'usage' })

    await shop.expectEnd(UNKNOWN)
  })

  test('a success of another dialect', async () => {
    const shop = await openShop()
    await shop.lose()
    await shop.endOutage()
    await shop.deploy({ dialect: [describeApi({ options: { name: 'shop-v2' } }), describeApi()] })

    await shop.trade()

    await shop.expectEnd(UNKNOWN)
  })

  test('a success that has its ID in another field', async () => {
    const body = (params: object, { operationId }: { operationId: string }) => ({
      ...params,
      [operationId === ID ? 'reference' : 'order']: operationId,
    })
    const shop = await openShop({ write: 'usage', client: { dialect: describeApi({ route: { body } }) } })

    await shop.cutOffAndRecover()

    await shop.expectEnd(UNKNOWN)
    expect(shop.api.rows.filter((row) => row['reference'] === ID)).toHaveLength(1)
  })

  test('a success without its ID, so the next older one is taken', async () => {
    const shop = await openShop({ client: { dialect: describeApi({ route: { body: undefined } }) } })
    await shop.sell({ write: 'charge' })

    await shop.loseAndRecover()

    expect((await shop.getEntry()).state).toBe('succeeded')
  })

  test('a success that the search shows as failed', async () => {
    const shop = await openShop()
    shop.api.search = (rows, order) => filterByOrder(rows, order).map((row) => ({ ...row, status: 'declined' }))

    await shop.cutOffAndRecover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })

  test.for([true, false])("a success for which only another meter's older row is listed (IDs: %s)", async (hasIds) => {
    const readWithoutId: typeof read = () => ({ status: 'succeeded' })
    const dialect = describeApi({ route: { read: hasIds ? read : readWithoutId } })
    const shop = await openShop({ write: 'usage', client: { dialect } })
    await shop.sell({ id: 'job', meter: 'pages' })
    stopReplica(shop)
    await shop.cutOff()
    await shop.endOutage()

    await shop.trade({ id: 'job' })

    await shop.expectEnd({ ...COUNTED, ...UNKNOWN })
  })

  test('a success that a person has recorded, so the next older one is taken', async () => {
    const shop = await openShop({ write: 'usage' })
    shop.api.faults = [{ status: 503 }, { status: 503 }]
    await shop.sell({ id: 'by-hand' })
    const { key } = await shop.getEntry('by-hand')
    const evidence = { source: 'decision', by: 'Ada', why: 'billed by hand', found: 'applied' } as const
    await shop.run((billing) => recordEvidence(billing, { key }, { ...evidence, receipt: { id: 'manual' } }))
    await skipTime(MINUTE_MS)

    await shop.loseAndRecover()

    await shop.expectEnd(COUNTED)
  })
})

test("an index that catches up after a write's own search does not clear that write", async () => {
  const shop = await openShop()
  await shop.cutOff()
  await shop.endOutage()
  await shop.sell()
  let isStale = true
  shop.api.search = (rows, order) => {
    const visible = isStale ? rows.slice(0, 1) : rows
    if (order === ID) isStale = false
    return searchExactly(visible, order)
  }

  await shop.work()
  await shop.wait(HOUR_MS)

  await shop.expectEnd(PAID)
})

test('a control that was found earlier is searched again before it clears another write', async () => {
  const shop = await openShop({ driver: 'start()', client: { operationIds: 'local' } })
  await shop.cutOff()
  shop.api.searchFor(ID, () => ({ error: 'busy' }))
  await shop.recover()
  await shop.wait(5 * HOUR_MS)

  shop.api.search = () => []
  await shop.wait(5 * HOUR_MS)

  await shop.expectEnd(BILLED_BUT_UNKNOWN)
})

test(
  "a control does not clear a write whose last attempt is younger, although it clears the backlog's others",
  { tags: 'full' },
  async () => {
    const shop = await openShop({ client: { concurrency: 1 } })
    // The order of the searches is random, so several writes make sure that one comes first.
    const older = Array.from({ length: 8 }, (_, index) => `older-${index}`)
    for (const id of older) await shop.lose({ id })
    for (const id of older) shop.update({ status: 'void' }, id)
    await shop.endOutage(MINUTE_MS)
    await shop.sell()
    stopReplica(shop)
    await shop.cutOff()
    shop.update({ status: 'void' })

    await shop.endOutage(10 * MINUTE_MS)
    await shop.wait(10 * MINUTE_MS)

    for (const id of older) await shop.expectEnd({}, { id })
    await shop.expectEnd({ billed: ['old 5000'], ...SUPERSEDED })
  },
)

test('a backlog shares its two controls', async () => {
  const shop = await openShop({ write: 'usage' })
  const ids = Array.from({ length: 12 }, (_, index) => `job-${index}-of-ada`)
  for (const id of ids) await shop.lose({ id })
  await shop.endOutage()
  await shop.sell()
  const listOrders = (): string[] => shop.api.rows.map((row) => getOrder(row)!).toSorted()
  const all = [...listOrders(), ...ids].toSorted()
  shop.api.searches.length = 0

  await shop.work()

  expect(shop.api.searches.toSorted()).toEqual(all)
  expect(listOrders()).toEqual(all)
})

describe.each(['start()', 'resume()'] as const)('a journal without listSuccesses, driven by %s,', (driver) => {
  function openPlainShop(): Promise<Shop> {
    const memory = memoryJournal()
    // Like the journals in a database, it follows the hint that the one in memory ignores.
    const list: typeof memory.list = async (filter, ...rest) => {
      const page = await memory.list(filter, ...rest)
      return { ...page, entries: page.entries.filter(({ namedAtMs }) => namedAtMs >= (filter.createdFromMs ?? 0)) }
    }
    const journal = { ...memory, list }
    delete journal.listSuccesses
    return openShop({ driver, journal })
  }

  test('finds an earlier control that is months old, and the next sale', async () => {
    const shop = await openPlainShop()
    await shop.wait(90 * DAY_MS)
    await shop.lose()
    await shop.endOutage()
    await shop.wait(HOUR_MS)
    await shop.expectEnd(UNKNOWN)

    await shop.trade()

    await shop.expectEnd(PAID)
  })

  test('keeps the alert at a replica that has stopped', { tags: 'full' }, async () => {
    const shop = await openPlainShop()
    stopReplica(shop)

    await shop.cutOffAndRecover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })
})

test('an old event keeps its alert if the list has dropped it for its age, also with local IDs', async () => {
  const shop = await openShop({ write: 'usage', client: { operationIds: 'local' } })
  const oldOrders = new Set([ID, ...shop.api.rows.map(getOrder)])
  await shop.wait(7 * DAY_MS)
  await shop.sell()
  // After the outage, a list of the last seven days no longer shows these events.
  shop.api.search = (rows, order) => searchExactly(oldOrders.has(order) ? [] : rows, order)

  await shop.cutOffAndRecover({ options: { eventAtMs: Date.now() - 6 * DAY_MS } })

  await shop.expectEnd({ billed: ['exports 3'], ...UNKNOWN })
})
