/** A paid row counts only if it can be no other write's. */
import { acknowledgeAlert, findAlerts, prune, recordEvidence } from 'billonce/admin'
import { expect, test } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { filterByOrder, getOrder, searchExactly } from './api.ts'
import { describeApi } from './dialect.ts'
import type { read } from './dialect.ts'
import { BILLED_BUT_UNKNOWN, COUNTED, PAID, UNKNOWN } from './ends.ts'
import { BAD_CARD, ID, openShop, OTHER_SCOPE, SCOPE } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const BY = { by: 'Ada', why: 'checked' }

/** The search shows the order's rows with these fields. */
function showWith(shop: Shop, fields: object): void {
  shop.api.searchFor(ID, (rows) => filterByOrder(rows, ID).map((row) => ({ ...row, ...fields })))
}

test.for(casesOfRun([{ card: 'other' }, { amount: 4999 }, { currency: 'eur' }, { order: 'order-8', note: ID }]))(
  'a row with %j is not taken',
  async (fields) => {
    const shop = await openShop()
    showWith(shop, fields)

    await shop.cutOffAndRecover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  },
)

test.for(casesOfRun([{ card: undefined, fee: 30 }, { amount: '5000', currency: 'USD' }, { customer: { id: 'ada' } }]))(
  'a row with %j agrees with the request',
  async (fields) => {
    const shop = await openShop()
    showWith(shop, fields)

    await shop.cutOffAndRecover({ changes: { customer: 'ada' } })

    await shop.expectEnd(PAID)
  },
)

test('a row may have a time in another zone', async () => {
  const body = (params: object, { operationId }: { operationId: string }) => ({
    ...params,
    order: operationId,
    at: '2027-01-05T10:00:00Z',
  })
  const shop = await openShop({ write: 'usage', client: { dialect: describeApi({ route: { body } }) } })
  showWith(shop, { at: '2027-01-05T11:00:00+01:00' })

  await shop.cutOffAndRecover()

  await shop.expectEnd(COUNTED)
})

test("after a 500, invoice 17 is not paid by invoice 12's payment 17", async () => {
  const shop = await openShop({ client: { dialect: describeApi({ route: { body: undefined } }) } })
  let nextId = 17
  shop.api.createId = () => nextId++
  shop.api.search = (rows, text) => rows.filter((row) => [String(row.id), getOrder(row)].includes(text))
  await shop.bill({ id: '12' })

  shop.api.faults = [{ status: 500 }]
  await shop.bill({ id: '17' })

  expect(await shop.getEntry('17')).toMatchObject({ state: 'succeeded', receipt: { id: '18' } })
})

test('after a 500 that has freed the key, the row is taken instead of a retry', async () => {
  const shop = await openShop()
  shop.api.faults = [{ status: 500, arrives: true, freesKey: true }]

  await shop.bill()

  await shop.expectEnd(PAID)
  expect(shop.api.listKeys(ID)).toHaveLength(1)
})

test('two paid rows need a person, and stop the retries', async () => {
  const shop = await openShop()
  shop.api.searchFor(ID, (rows) => filterByOrder(rows, ID).flatMap((row) => [row, { ...row, id: 'row_0' }]))
  shop.api.faults = [{ status: 500, arrives: true, freesKey: true }]

  await shop.bill()
  await shop.trade()

  await shop.expectEnd({ billed: ['old 5000'], alerts: ['unknown receipt-differs'] })
})

test('a paid row counts beside the declined row of an earlier revision', async () => {
  const shop = await openShop()
  await shop.bill(BAD_CARD)

  await shop.cutOffAndRecover({ changes: { paymentMethod: 'old' } })

  await shop.expectEnd({ billed: ['old 5000'], calls: ['declined', 'paid'] })
})

test('a failed row does not blame the card, which is tried again', async () => {
  const shop = await openShop()
  await shop.cutOff(BAD_CARD)
  shop.api.declines.clear()

  await shop.recover()

  await shop.expectEnd({ billed: ['bad 5000'], calls: ['paid'] })
})

test('the next revision does not take the payment that a person has recorded as not applied', async () => {
  const shop = await openShop()
  await shop.cutOff()
  await shop.wait(30 * HOUR_MS)
  const { key } = await shop.getEntry()
  await shop.run((billing) => recordEvidence(billing, { key }, { source: 'decision', ...BY, found: 'not-applied' }))
  await shop.wait(HOUR_MS)

  await shop.loseAndRecover({ changes: { mayRetryAt: new Date() } })

  expect((await shop.getEntry()).revision).toBe(2)
  await shop.expectEnd(BILLED_BUT_UNKNOWN)
})

test('a row without its meter goes to neither of two meters that are in doubt', async () => {
  const shop = await openShop({ write: 'usage' })
  showWith(shop, { meter: undefined })

  await shop.cutOff({ meter: 'pages' })
  await shop.loseAndRecover()

  await shop.expectEnd({ billed: ['pages 3'], alerts: [...UNKNOWN.alerts, ...UNKNOWN.alerts] })
})

test("a row without its meter is not taken if the other meter's receipt has another ID", async () => {
  const shop = await openShop({ write: 'usage' })
  showWith(shop, { id: 'id-in-the-index', meter: undefined })
  await shop.bill({ meter: 'pages' })

  await shop.loseAndRecover()

  await shop.expectEnd({ billed: ['pages 3'], ...UNKNOWN })
})

test("a row with another meter's receipt ID is not skipped if it fits neither body", async () => {
  const shop = await openShop({ write: 'usage' })
  shop.api.createId = (body) => getOrder(body)!
  await shop.bill({ meter: 'pages' })
  await shop.sell()
  showWith(shop, { meter: 'EXPORTS' })

  await shop.cutOffAndRecover()

  await shop.expectEnd({ billed: ['pages 3', 'exports 3'], ...UNKNOWN })
})

test("a tenant does not take the row of another tenant's cut-off charge in a shared account", async () => {
  const shop = await openShop({ scopes: [OTHER_SCOPE, SCOPE] })
  shop.api.search = (_rows, order) => searchExactly(shop.api.rows, order)

  await shop.cutOff({ scope: OTHER_SCOPE })
  await shop.loseAndRecover()

  await shop.expectEnd(UNKNOWN)
})

test('no row is taken while another entry with its ID is unreadable', async () => {
  const shop = await openShop()
  const { journal } = shop.options
  const list: typeof journal.list = async (filter, ...rest) => ({
    ...(await journal.list(filter, ...rest)),
    unreadable: filter.operationId === ID ? 1 : 0,
  })
  await shop.deploy({ journal: { ...journal, list } })

  await shop.cutOffAndRecover()

  await shop.expectEnd(BILLED_BUT_UNKNOWN)
})

test('a corrected `read` does not ship a payment whose alert is acknowledged', async () => {
  const readDollars: typeof read = ({ json }) => ({ status: 'succeeded', id: json.id, amount: json.amount / 100 })
  const shop = await openShop()
  await shop.deploy({ dialect: describeApi({ route: { read: readDollars } }) })
  await shop.bill()
  await shop.acknowledge()

  await shop.deploy({ dialect: describeApi() })
  await shop.trade()

  await shop.expectEnd({ billed: ['old 5000'] })
})

test('a lost refund does not take the row of a spend that is in doubt', async () => {
  const dialect = describeApi({ route: { lookUp: '/ledger?order={operationId}' } })
  const shop = await openShop({ write: 'refund', client: { dialect } })

  await shop.cutOff({ write: 'credits' })
  await shop.loseAndRecover()

  await shop.expectEnd({ billed: ['spends 5'], alerts: [...UNKNOWN.alerts, ...UNKNOWN.alerts] })
})

test('a cut-off refund takes its row if only the refunds are listed', async () => {
  const shop = await openShop({ write: 'refund' })
  await shop.bill({ write: 'credits' })

  await shop.cutOffAndRecover()

  expect(await shop.getEntry()).toMatchObject({ kind: 'refund', state: 'succeeded' })
})

test.for(['lose', 'cutOff'] as const)(
  'an alert that is acknowledged during the search stops it (%s)',
  async (begin) => {
    const shop = await openShop()
    await shop[begin]()
    await shop.endOutage()
    await shop.sell()
    shop.api.searchFor(ID, async (rows) => {
      const [alert] = await findAlerts(shop.options.journal)
      if (alert) await acknowledgeAlert(shop.options.journal, alert as never, BY)
      return searchExactly(rows, ID)
    })

    await shop.work()

    await shop.expectEnd({ billed: begin === 'lose' ? [] : ['old 5000'] })
    expect((await shop.getEntry()).state).toBe('unknown')
  },
)

test('a row is not skipped as that of a pruned write, whose body would fit any', async () => {
  const shop = await openShop({ write: 'usage' })
  shop.api.createId = (body) => getOrder(body)!
  await shop.bill({ meter: 'pages' })
  await shop.wait(70 * DAY_MS)
  await shop.run((billing) => prune(billing))
  expect((await shop.getEntry()).request.body).toBeNull()
  await shop.sell()
  shop.api.searchFor(ID, (rows) => filterByOrder(rows, ID).map((row) => ({ ...row, meter: row.meter?.toUpperCase() })))

  await shop.cutOffAndRecover()

  await shop.expectEnd({ billed: ['pages 3', 'exports 3'], ...UNKNOWN })
})
