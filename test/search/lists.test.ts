/** Which responses of a search count as a complete list, and what a row has to show. */
import { describe, expect, test } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { casesOfRun } from '../support/length.ts'
import { virtualTime } from '../support/world.ts'
import { filterByOrder } from './api.ts'
import { describeApi, read } from './dialect.ts'
import { BILLED_BUT_UNKNOWN, COUNTED, PAID, UNKNOWN } from './ends.ts'
import { BAD_CARD, ID, openShop } from './shop.ts'

virtualTime()

const listFailures = (length: number, order = ID) =>
  Array.from({ length }, (_, index) => ({ id: `failed_${index}`, order, status: 'declined' }))
const withHeaders = (headers: Record<string, string>) => () => Response.json([], { headers })

/** Each is a body, or a function that returns a whole response. */
const COMPLETE = {
  'a bare array': [],
  'an array two levels deep': { result: { items: [] } },
  'nine failed rows': listFailures(9),
  'fields that deny a next page': { data: [], has_more: false, next: null, total: 0, total_pages: 1, errors: [] },
  'a total that equals the rows': { data: listFailures(2), meta: { count: 2 } },
  'links without a next one': { data: [], links: [{ rel: 'self' }] },
  'headers without a next page': withHeaders({ 'x-total-count': '0', link: '</usage?page=1>; rel="first"' }),
  'the ID in a nested field': [{ id: 'failed_1', status: 'declined', source: { references: [ID] } }],
}

const INCOMPLETE = {
  has_more: { data: [], has_more: true },
  'ten rows': listFailures(10),
  'a foreign row': listFailures(1, 'order-8'),
  'a row whose field only contains the ID': listFailures(1, `${ID}9`),
  'a foreign row in a second array': { data: [], included: listFailures(1, 'order-8') },
  'a cursor for the next page': { data: [], meta: { next_cursor: 'abc' } },
  'a next link in a list': { data: [], links: [{ rel: 'next' }] },
  'a next link in an object': { data: [], links: { next: '/usage?page=2' } },
  'a next link in a header': withHeaders({ link: '</usage?page=2>; rel="next"' }),
  'a second page in total_pages': { data: [], total_pages: 2 },
  'a second page in meta.last_page': { data: [], meta: { last_page: '2' } },
  'a second page in pageCount': { data: [], meta: { pagination: { pageCount: 2 } } },
  'a higher total': { data: listFailures(2), total: 3 },
  'a higher totalCount as a string': { data: [], meta: { totalCount: '1' } },
  "Elasticsearch's higher total": { hits: { total: { value: 1 }, hits: [] } },
  'a higher X-Total-Count': withHeaders({ 'x-total-count': '1' }),
  'an error': { data: [], error: 'index unavailable' },
  'a list of errors': { data: [], errors: [{ message: 'shard failed' }] },
  'only an empty list of errors': { errors: [] },
  'success: false': { data: [], success: false },
  timed_out: { data: [], timed_out: true },
  IsTruncated: { data: [], IsTruncated: true },
  incomplete_results: { items: [], incomplete_results: true },
  LastEvaluatedKey: { Items: [], LastEvaluatedKey: { id: 'row_1' } },
  'an array three levels deep': { a: { b: { c: [] } } },
  'an empty object': {},
  null: null,
  'a 404 with an empty list': () => Response.json([], { status: 404 }),
  'a 404 that says not_found': () => Response.json({ error: { code: 'not_found' } }, { status: 404 }),
  'a 206': () => Response.json([], { status: 206 }),
  'a 204': () => new Response(null, { status: 204 }),
  'an HTML page': () => new Response('<html>[]</html>'),
}

async function loseUsageAt(response: unknown) {
  const shop = await openShop({ write: 'usage' })
  shop.api.searchFor(ID, typeof response === 'function' ? (response as () => Response) : () => response)
  await shop.loseAndRecover()
  return shop
}

describe('a list', () => {
  test.for(casesOfRun(Object.entries(COMPLETE), 2))('with %s proves that nothing was billed', async ([, response]) => {
    const shop = await loseUsageAt(response)

    await shop.expectEnd(COUNTED)
  })

  test.for(casesOfRun(Object.entries(INCOMPLETE), 3))('with %s proves nothing', async ([, response]) => {
    const shop = await loseUsageAt(response)

    await shop.expectEnd(UNKNOWN)
  })

  test('with a next page proves no success either, because that page may have a second payment', async () => {
    const shop = await openShop()
    shop.api.searchFor(ID, (rows) => ({ data: filterByOrder(rows, ID), has_more: true }))

    await shop.cutOffAndRecover()

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })

  test('that is empty proves nothing for an ID with a comma', async () => {
    const shop = await openShop()
    shop.api.search = (rows, text) => text.split(',').flatMap((order) => filterByOrder(rows, order))

    await shop.cutOffAndRecover({ id: 'desk,chair' })

    await shop.expectEnd(BILLED_BUT_UNKNOWN, { id: 'desk,chair' })
  })

  test.for(casesOfRun(['desk,chair', 'a&order=b #1/2+3%']))('finds the row of the ID %s', async (id) => {
    const shop = await openShop()

    await shop.cutOffAndRecover({ id })

    await shop.expectEnd(PAID, { id })
  })
})

describe('a paid row', () => {
  async function cutOffWith(fields: object, dialect = describeApi()) {
    const shop = await openShop({ client: { dialect } })
    await shop.cutOff()
    Object.assign(shop.api.rows.at(-1)!, fields)
    await shop.recover()
    return shop
  }

  test.for(
    casesOfRun([
      { refunded: true },
      { amountRefunded: '0.50' },
      { refunded_at: '2027-01-05T10:00:00Z' },
      { refund_amount: 100 },
      { refundDate: '2027-01-05' },
      { refunds: [{ id: 're_1' }] },
      { refunds: { data: [{ id: 're_1' }] } },
      { amountRefunded: { value: '10.00', currency: 'USD' } },
      { payment_status: 'REFUNDED' },
      { state: 'partially_refunded' },
      { captured: false },
      { refund_status: 'full' },
      { disputed: true },
      { chargebacks: [{ id: 'cb_1' }] },
      { voided_at: '2027-01-05T10:00:00Z' },
    ]),
  )('with %j ships nothing', async (fields) => {
    const shop = await cutOffWith(fields)

    await shop.expectEnd(BILLED_BUT_UNKNOWN)
  })

  test.for(
    casesOfRun([
      { refunded: false, amount_refunded: 0, refunded_at: null, refunds: [] },
      { amountRefunded: { value: '0.00', currency: 'USD' }, refunds: { object: 'list', data: [], total_count: 0 } },
      { refundable: true, refundable_amount: 5000 },
      { refund_status: 'none', disputed: false, voided_at: null },
    ]),
  )('with %j ships', async (fields) => {
    const shop = await cutOffWith(fields)

    await shop.expectEnd(PAID)
  })

  const rejectOthers: typeof read = (response) => read(response) ?? { status: 'rejected' }

  test.for(['refunded', 'disputed', 'in_review', 7])(
    'that is %s is not charged again if `read` rejects every other status',
    async (status) => {
      const shop = await cutOffWith({ status }, describeApi({ route: { read: rejectOthers } }))

      await shop.expectEnd(UNKNOWN)
    },
  )

  const rejectAbgelehnt: typeof read = (response) =>
    response.json.status === 'abgelehnt' ? { status: 'rejected' } : read(response)

  test.for([
    ['failed', rejectOthers],
    ['abgelehnt', rejectAbgelehnt],
  ] as const)('that is %s does not keep a lost charge from going on', async ([status, readRow]) => {
    const shop = await openShop({ client: { dialect: describeApi({ route: { read: readRow } }) } })
    shop.api.searchFor(ID, () => [{ id: 'row_0', order: ID, status, voided_at: '2027-01-05T10:00:00Z' }])

    await shop.loseAndRecover()

    await shop.expectEnd(PAID)
  })

  test('that `read` does not understand is not charged again', async () => {
    const shop = await cutOffWith({ status: 'settled' })

    await shop.expectEnd(UNKNOWN)
  })
})

describe('a write with a receipt', () => {
  test('takes only the row with its ID', async () => {
    const shop = await openShop()
    await shop.bill({ changes: { paymentMethod: 'debit' } })
    const debit = shop.api.rows.at(-1)!
    shop.api.searchFor(ID, () => [{ ...debit, id: 'row_0', status: 'paid' }, debit])

    await shop.wait(HOUR_MS)
    await shop.expectEnd({})

    debit.status = 'paid'
    await shop.wait(HOUR_MS)
    await shop.expectEnd({ billed: ['debit 5000'], calls: ['paid'] })
    expect(await shop.getEntry()).toMatchObject({ receipt: { id: debit.id } })
  })

  test("does not take the declined row 16 of order 17 for that order's open payment 17", async () => {
    const shop = await openShop()
    let nextId = 16
    shop.api.createId = () => nextId++
    await shop.bill({ id: '17', ...BAD_CARD })

    await shop.bill({ id: '17', changes: { paymentMethod: 'debit' } })
    await shop.wait(DAY_MS)

    expect((await shop.getEntry('17')).state).toBe('accepted')
    await shop.expectEnd({ calls: ['declined'] }, { id: '17' })
  })

  test('succeeds after 3-D Secure if its link came without an ID', async () => {
    const readWithoutId: typeof read = (response) =>
      response.json.status === 'paid' ? read(response) : { status: 'requires-action', url: 'https://bank.test/' }
    const shop = await openShop({ client: { dialect: describeApi({ route: { read: readWithoutId } }) } })
    await shop.bill({ changes: { paymentMethod: '3ds' } })

    shop.api.rows.at(-1)!.status = 'paid'
    await shop.wait(HOUR_MS)

    await shop.expectEnd({ billed: ['3ds 5000'], calls: ['confirm', 'paid'] })
  })

  test('raises an alert if its link came without an ID, and the search lacks its row', async () => {
    const readWithoutId: typeof read = () => ({ status: 'requires-action', url: 'https://bank.test/' })
    const shop = await openShop()
    await shop.deploy({ dialect: describeApi({ route: { read: readWithoutId } }) })
    shop.api.searchFor(ID, () => [])

    await shop.bill({ changes: { paymentMethod: '3ds' } })
    await shop.work()
    await shop.wait(2 * DAY_MS)

    await shop.expectEnd({ calls: ['confirm'], alerts: ['unknown look-up-failed'] })
  })
})
