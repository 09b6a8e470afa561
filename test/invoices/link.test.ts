/** The link for 3-D Secure reaches the customer, and no more often than it has to. */
import { apiDialect } from 'billonce'
import { acknowledgeAlert, deliverAll, findAlerts } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import type { Invoice } from 'billonce/invoices'
import { createTenants } from 'billonce/tenants'
import { expect, test } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, virtualTime } from '../support/world.ts'
import { BY, ID, Shop } from './shop.ts'
import type { ShopOptions } from './shop.ts'

virtualTime()

const fail = (): never => {
  throw new Error('The mail server is busy.')
}
const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

/** @param send gets the number of the try, from 1 */
function openShop(send: (tries: number) => unknown = () => {}, client: ShopOptions['client'] = {}) {
  const notices: string[] = []
  const shop = new Shop({ client, table: { onActionRequired: (_id, { noticeId }) => send(notices.push(noticeId)) } })
  shop.giveCard('3ds')
  return { shop, notices }
}

test.for([
  ['is missing', undefined],
  ['throws', fail],
  ['hangs', () => new Promise(() => {})],
] as const)('3-D Secure raises action-required if onActionRequired %s', async ([, onActionRequired]) => {
  const shop = new Shop({ table: { onActionRequired } })
  shop.update({ paymentMethod: '3ds' })

  await shop.job({})
  await shop.work(1)

  expect(await shop.listAlerts()).toEqual(['action-required requires_action'])
})

test('a job passes on a link that has not reached the customer', async () => {
  let isDown = true
  const shop = new Shop({ table: { onActionRequired: () => (isDown ? fail() : shop.calls.push('link')) } })
  shop.update({ paymentMethod: '3ds' })
  await shop.job()

  isDown = false
  await shop.job()

  expect(shop.calls).toEqual(['link'])
  expect(await shop.listAlerts()).toEqual([])
})

test('sends no link that would confirm an old price', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: '3ds' })
  shop.api.onPayment = () => shop.update({ amount: 4000 })

  await shop.job()
  await shop.work(1)

  expect(shop.calls).toEqual([])
  expect(await shop.listAlerts()).toEqual(['action-required requires_action'])
})

test.for([
  ['throws', fail],
  ['hangs', () => new Promise(() => {})],
] as const)('start() sends the link again, as the same notice, if onActionRequired %s once', async ([, failOnce]) => {
  const { shop, notices } = openShop((tries) => tries > 1 || failOnce())

  await shop.job()
  await shop.work(2)
  expect(await shop.listAlerts()).toEqual([])
  await shop.work(30)

  expect(notices).toEqual([notices[0], notices[0]])
  expect(shop.api.requests).toBe(1)
})

test('start() also does that if only a webhook ends the payment', async () => {
  const read = ({ json }: { json: { id: string } }) =>
    ({ status: 'requires-action', id: json.id, url: 'https://b.test' }) as const
  const dialect = apiDialect({
    name: 'cards',
    key: { header: 'Idempotency-Key' },
    writes: { charge: { path: '/payments', read } },
  })
  const { shop, notices } = openShop((tries) => tries > 1 || fail(), { dialect })

  await shop.job()
  await shop.work(2)

  expect(notices).toHaveLength(2)
  expect(await shop.listAlerts()).toEqual([])
})

test('a script that ends with deliverAll does not fail for one failed mail', async () => {
  const { shop, notices } = openShop((tries) => tries > 1 || fail())
  const client = shop.openClient()

  await shop.wait(shop.invoices.collect(client, ID))
  await shop.wait(deliverAll(client))

  expect(notices).toHaveLength(2)
})

test('sends the link after its process was killed', async () => {
  const { shop, notices } = openShop((tries) => tries > 1 || new Promise(() => {}))
  await shop.job()

  await shop.restart()
  await shop.work(2)

  expect(notices).toHaveLength(2)
  expect(await shop.listAlerts()).toEqual([])
})

test.for([5000, 25_000])('a mail that takes %i ms is not repeated by other workers or jobs', async (ms) => {
  const { shop, notices } = openShop(() => sleep(ms))
  const other = shop.openClient()
  await shop.job()

  for (let second = 0; second < 40; second += 1) {
    await shop.wait(Promise.all([other.resume(), shop.invoices.collect(other, ID)]))
    await advanceTime(1000)
  }

  expect(notices).toHaveLength(1)
  expect(await shop.listAlerts()).toEqual([])
})

test('after a failed mail, only one of three workers sends the link', async () => {
  const { shop, notices } = openShop((tries) => (tries > 1 ? sleep(2000) : fail()))
  await shop.job()

  await shop.wait(Promise.all([1, 2, 3].map(() => shop.openClient().resume())))

  expect(notices).toHaveLength(2)
})

test('a function that keeps failing runs at each look-up, until a person acknowledges its alert', async () => {
  const { shop, notices } = openShop(fail)
  await shop.job()
  await shop.work(60)
  const tries = notices.length
  expect(tries).toBeGreaterThan(15)
  expect(tries).toBeLessThan(25)

  const [alert] = await shop.wait(findAlerts(shop.client))
  expect(alert).toMatchObject({ reason: 'action-required' })
  await shop.wait(acknowledgeAlert(shop.client, alert as EntryAlert, BY))
  await shop.work(60)
  expect(notices).toHaveLength(tries)

  shop.giveCard('3ds')
  await shop.job()
  await shop.work(1)
  expect(await shop.wait(findAlerts(shop.client)), 'a minute after the customer has asked').toEqual([])
  await shop.work(30)
  expect(await shop.wait(findAlerts(shop.client))).toMatchObject([{ reason: 'action-required' }])
})

test.for<[string, (shop: Shop) => unknown]>([
  ['the invoice is void', (shop) => shop.update({ status: 'void' })],
  ['the invoice has a new price', (shop) => shop.update({ amount: 4000 })],
  ['the payment has succeeded', (shop) => (shop.api.payments[0]!.status = 'paid')],
  ['the payment is processing', (shop) => (shop.api.payments[0]!.status = 'processing')],
])('does not send the link again once %s', async ([, change]) => {
  const { shop, notices } = openShop(fail)
  await shop.job()

  change(shop)
  await shop.work()

  expect(notices).toHaveLength(1)
})

test('a customer who gives the same card again gets one new notice, and no second payment', async () => {
  const { shop, notices } = openShop(() => sleep(1000))
  await shop.job()
  await shop.work(5)
  await shop.job()
  expect(notices, 'after a job that only repeats').toHaveLength(1)

  for (const links of [2, 3]) {
    shop.giveCard('3ds')
    await shop.wait(Promise.all([1, 2, 3].map(() => shop.invoices.collect(shop.openClient(), ID))))
    await shop.work(5)
    await shop.job()

    expect(notices).toHaveLength(links)
    expect(new Set(notices).size).toBe(links)
  }
  expect(shop.api.requests).toBe(1)
  expect(await shop.listAlerts()).toEqual([])
})

test.for([
  [5000, 2],
  [60 * MINUTE_MS, 1],
])('two jobs for a mayRetryAt that is %i ms ahead lead to %i links in all', async ([aheadMs, links]) => {
  const { shop, notices } = openShop()
  await shop.job()
  await shop.work(1)

  shop.update({ mayRetryAt: new Date(Date.now() + aheadMs!) })
  for (const _ of [1, 2]) await shop.job()

  expect(notices).toHaveLength(links!)
})

test.for([
  ['declined', ['declined declined']],
  ['paid', ['paid']],
  ['processing', []],
] as const)('the same card gets no link for a payment that is %s since its last check', async ([status, calls]) => {
  const { shop, notices } = openShop()
  await shop.job()
  await shop.work(45)

  shop.api.payments[0]!.status = status
  shop.giveCard('3ds')
  await shop.job()
  await shop.work(0.1)

  expect(notices).toHaveLength(1)
  expect(shop.calls).toEqual(calls)
})

test('the same card gets its link although the status check hangs', async () => {
  const fetch: typeof globalThis.fetch = (input, init) =>
    new Request(input, init).method === 'GET' ? new Promise(() => {}) : shop.api.fetch(input, init)
  const { shop, notices }: ReturnType<typeof openShop> = openShop(undefined, { fetch })
  await shop.job()
  await advanceTime(1000)

  shop.giveCard('3ds')
  await shop.job()

  expect(notices).toHaveLength(2)
})

test.for(['a client', 'tenants'])(
  'while the mail server hangs, a short run of %s still ships every paid invoice, and later ones send the links',
  async (runner) => {
    const ids = Array.from({ length: 60 }, (_, index) => `inv-${index}`)
    const rows = new Map<string, Partial<Invoice>>()
    const [shipped, mailed] = [new Set<string>(), new Set<string>()]
    let mail: (id: string) => unknown = fail
    const shop: Shop = new Shop({
      table: {
        load: (id) => ({ ...shop.invoice, paymentMethod: '3ds', ...rows.get(id) }),
        markPaid: (id, { paymentId }) => rows.set(id, { status: 'paid', paymentId }),
        onPaid: (id) => shipped.add(id),
        onActionRequired: (id) => mail(id),
      },
    })
    const { scope: _scope, ...shared } = shop.options
    const tenants = createTenants({ ...shared, credentials: ({ scope }) => ({ scope, headers: {} }) })
    const client = shop.openClient()
    const resume = () => shop.wait((runner === 'tenants' ? tenants : client).resume({ timeLimitMs: 20_000 }))
    const collect = (id: string) => shop.invoices.collect(runner === 'tenants' ? tenants.client(id) : client, id)
    await shop.wait(Promise.all(ids.map(collect)))

    mail = () => new Promise(() => {})
    for (const payment of shop.api.payments.slice(0, 20)) payment.status = 'paid'
    const beganAtMs = Date.now()
    await resume()
    expect(shipped.size).toBe(20)
    expect(Date.now() - beganAtMs, 'the run waits for one timeout').toBeLessThan(11_000)

    mail = (id) => sleep(2000).then(() => mailed.add(id))
    await advanceTime(5 * MINUTE_MS)
    await resume()
    await shop.wait(tenants.close())

    expect(mailed.size).toBe(40)
  },
)
