/** Takes the checkout guide's server through outages and changed orders, with its tables on PGlite. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { checkoutCom, checkoutRoutes, mollie } from 'billonce/checkout'
import type { CheckoutRoutes, CheckoutRoutesOptions } from 'billonce/checkout'
import { defineInvoices } from 'billonce/invoices'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { getEmptyPglite } from '../support/pglite.ts'
import { FakeCheckoutCom, FakeMollie, loseResponse, respondWith } from '../support/providers/index.ts'
import type { FakeProvider } from '../support/providers/index.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { GUIDE, OLD_COPY, OLD_TABLES, TABLES } from './card-shop.ts'
import { RETURN_URL, sendFromPage } from './cart-shop.ts'
import { blocksOf, readFile } from './markdown.ts'
import { runBlock } from './run-block.ts'

const pglite = await getEmptyPglite()
await pglite.waitReady
virtualTime()
beforeEach(() => {
  vi.spyOn(console, 'error').mockImplementation(() => {})
  vi.spyOn(console, 'warn').mockImplementation(() => {})
  return () => void vi.restoreAllMocks()
})

const returnUrl = (): string => RETURN_URL

/** With either `paymentMethod`, the customer finishes the payment at the provider. */
const FLOWS = [
  { name: 'a hosted page', Fake: FakeMollie, dialect: mollie({ returnUrl }), paymentMethod: 'hosted' },
  { name: 'a card token', Fake: FakeCheckoutCom, dialect: checkoutCom({ returnUrl }), paymentMethod: '3ds' },
] as const
const [HOSTED, TOKEN] = FLOWS

describe.for(FLOWS)('with $name and no webhook', (flow) => {
  test('ships once after an outage of the provider', async () => {
    const { provider, click, expectShippedOnce, parcels } = await setUp(flow)
    await click()
    provider.pay()

    provider.onGet = respondWith(503)
    await advanceTime(120 * MINUTE_MS)
    expect(parcels).toEqual([])

    provider.onGet = undefined
    await advanceTime(120 * MINUTE_MS)
    await expectShippedOnce()
  })

  test.for(['SELECT', 'UPDATE'])('ships once after each %s has failed for an hour', async (statement) => {
    const { provider, database, click, expectShippedOnce, listAlerts } = await setUp(flow)
    await click()
    provider.pay()

    database.failing = statement
    await advanceTime(60 * MINUTE_MS)
    expect(await listAlerts()).toEqual(['callback-due'])

    database.failing = undefined
    await advanceTime(60 * MINUTE_MS)
    await expectShippedOnce()
  })

  test.for(["status = 'void'", "status = 'paid'", 'amount = 5400'])('holds a payment after %s', async (change) => {
    const { provider, click, parcels, listAlerts } = await setUp(flow)
    await click()

    await pglite.exec(`UPDATE orders SET ${change}`)
    provider.pay()
    await advanceTime(5 * MINUTE_MS)

    expect(parcels).toEqual([])
    expect(await listAlerts()).toEqual(['not-owed'])
    expect(await findOrder()).toMatchObject({ payment_id: null })
  })

  test('raises no alert for an abandoned payment, and takes the next one', async () => {
    const { provider, click, expectShippedOnce, listAlerts } = await setUp(flow)
    await click()
    provider.expire()
    await advanceTime(120 * MINUTE_MS)
    expect(await listAlerts()).toEqual([])

    await click()
    provider.pay()
    await advanceTime(5 * MINUTE_MS)
    await expectShippedOnce()
  })

  test('completes a free order without the provider', async () => {
    const { provider, click, parcels, listAlerts } = await setUp(flow)
    await pglite.exec('UPDATE orders SET amount = 0')

    expect(await click(undefined, 0)).toBe('succeeded')

    expect(parcels).toEqual(['991'])
    expect(await findOrder()).toMatchObject({ status: 'paid', payment_id: 'free' })
    expect(await listAlerts()).toEqual([])
    expect(provider.requests).toEqual([])
  })
})

test.for(['old', 'new'])('names the payment that has shipped, if the %s session is paid first', async (first) => {
  const { provider, click, parcels, listAlerts, read } = await setUp(HOSTED)
  await click()
  await pglite.exec('UPDATE orders SET amount = 5400')
  await click('hosted', 5400)

  for (const session of first === 'old' ? provider.payments : provider.payments.toReversed()) {
    provider.pay(session)
    await advanceTime(10 * MINUTE_MS)
  }

  expect(parcels).toEqual(['991'])
  expect(await listAlerts()).toEqual(['not-owed'])
  expect(await read()).toMatchObject({ status: 'succeeded', amount: 5400, payment: provider.latest.id })
})

test('does not show a held payment as paid when its order is open again, until support keeps it', async () => {
  const { provider, click, parcels } = await setUp(HOSTED)
  await click()
  await pglite.exec("UPDATE orders SET status = 'void'")
  provider.pay()
  await advanceTime(5 * MINUTE_MS)

  await pglite.exec("UPDATE orders SET status = 'open'")
  expect(await click()).toBe('other-payment')

  await pglite.exec("UPDATE orders SET status = 'paid'")
  expect(await click()).toBe('succeeded')
  expect(provider.payments).toHaveLength(1)
  expect(parcels).toEqual([])
})

describe('a card that meets an outage', () => {
  test('is charged once after a decline and a lost response', async () => {
    const { provider, click, expectShippedOnce } = await setUp(TOKEN)
    expect(await click('declined')).toBe('declined')

    provider.onPost = loseResponse
    await click('ok')
    await advanceTime(10 * MINUTE_MS)
    provider.onPost = undefined
    await advanceTime(30 * MINUTE_MS)

    await expectShippedOnce()
  })

  test.for(["status = 'void'", "status = 'paid'"])('is not charged after %s', async (change) => {
    const { provider, click, parcels } = await setUp(TOKEN)
    provider.onPost = respondWith(503)
    await click('ok')
    await advanceTime(10 * MINUTE_MS)

    await pglite.exec(`UPDATE orders SET ${change}`)
    provider.onPost = undefined
    await advanceTime(120 * MINUTE_MS)

    expect(provider.charges).toEqual([])
    expect(parcels).toEqual([])
  })
})

describe('a copy with isOwed and onSettled', () => {
  test.for([
    ['ships an unchanged order', 'canceled = false', ['991'], 0],
    ['flags the payment of a canceled order', 'canceled = true', [], 1],
  ] as const)('%s', async ([, change, expected, reviews]) => {
    const { provider, click, parcels, flagForReview } = await setUp(HOSTED, OLD_COPY)
    await click()

    await pglite.exec(`UPDATE orders SET ${change}`)
    provider.pay()
    await advanceTime(5 * MINUTE_MS)

    expect(parcels).toEqual(expected)
    expect(flagForReview).toHaveBeenCalledTimes(reviews)
  })

  test.for(['open', 'paid but unshipped', 'shipped'])('moves to invoices with an order that is %s', async (state) => {
    const { provider, click, shipOrder, deploy, expectShippedOnce } = await setUp(HOSTED, OLD_COPY)
    await click()
    if (state === 'paid but unshipped') shipOrder.mockRejectedValue(new Error('The warehouse is down.'))
    if (state !== 'open') {
      provider.pay()
      await advanceTime(5000)
      await click()
      expect(shipOrder).toHaveBeenCalledWith('991')
    }

    const step = blocksOf(readFile('docs/upgrading.md'), 'sql').find(({ code }) => code.includes('DROP canceled'))
    await deploy(GUIDE, step!.code)
    shipOrder.mockReset()
    if (state === 'open') provider.pay()
    await advanceTime(30 * MINUTE_MS)

    await expectShippedOnce()
    expect(await click()).toBe('succeeded')
  })
})

test("the webhook's insert stores a payment once, and skips one that has paid an order", async () => {
  await createTables(TABLES)
  await pglite.exec("INSERT INTO orders (id, amount, currency, payment_id) VALUES ('old', 4900, 'gbp', 'pay_old')")
  const scope = {
    checkoutWebhook: (_: unknown, options: object) => options,
    billing: {},
    app: { post() {} },
    pool: pglite,
  }
  const load = (env: object) =>
    runBlock<(payment: object) => Promise<void>>(
      GUIDE,
      'checkoutWebhook(',
      { ...scope, process: { env } },
      'webhook.onUnknownPayment',
    )

  await expect(load({})).rejects.toThrow('Set WEBHOOK_TOKEN')

  const report = await load({ WEBHOOK_TOKEN: 'token' })
  for (const id of ['pay_old', 'pay_lost', 'pay_lost']) await report({ id, amount: 4900, currency: 'gbp' })
  expect((await pglite.query('SELECT * FROM unknown_payments')).rows).toEqual([
    { id: 'pay_lost', order_id: null, amount: 4900, currency: 'gbp' },
  ])
})

function createTables(sql: string) {
  return pglite.exec(`DROP TABLE IF EXISTS orders, unknown_payments; ${sql}`)
}

function createToken(card: string): string {
  return card === 'hosted' ? card : `${card}_${crypto.randomUUID()}`
}

async function findOrder() {
  return (await pglite.query('SELECT * FROM orders')).rows[0]
}

/** The order 991 costs 49 USD. */
async function setUp({ Fake, dialect, paymentMethod }: (typeof FLOWS)[number], page = GUIDE) {
  const provider: FakeProvider = new Fake()
  const { baseUrl, credentials, fetch } = provider
  const journal = memoryJournal()
  const parcels: string[] = []
  const shipOrder = vi.fn<(id: string) => Promise<unknown>>(async (id) => parcels.push(id))
  const flagForReview = vi.fn<() => void>()
  const database = { failing: undefined as string | undefined }
  const pool = {
    async query(sql: string, values: unknown[]) {
      if (database.failing && sql.startsWith(database.failing)) throw new Error('The database is down.')
      const { rows, affectedRows } = await pglite.query(sql, values)
      return { rows, rowCount: affectedRows || rows.length }
    },
  }
  const scope = {
    createBillingClient: (options: BillingClientOptions) => createBillingClient({ ...options, fetch }),
    // The guide describes `free` in words.
    checkoutRoutes: (billing: BillingClient, { order }: CheckoutRoutesOptions) =>
      checkoutRoutes(billing, {
        async order(...args) {
          const found = await order(...args)
          return found && { ...found, free: true }
        },
      }),
    defineInvoices,
    postgresJournal: () => journal,
    pool,
    Pool: function () {
      return pool
    },
    provider: { baseUrl, credentials, dialect },
    app: { all() {} },
    findOwnOrder: findOrder,
    shipOrder,
    flagForReview,
  }

  let server: { readonly billing: BillingClient; readonly routes: CheckoutRoutes } | undefined
  const stop = async () => await server?.billing.close({ withinMs: 0 })
  onTestFinished(stop)
  async function deploy(path: string, sql: string): Promise<void> {
    await settled(stop())
    await pglite.exec(sql)
    server = await runBlock(path, 'checkoutRoutes(', scope, '{ billing, routes }')
  }

  await createTables(page === GUIDE ? TABLES : OLD_TABLES)
  await deploy(page, "INSERT INTO orders (id, amount, currency) VALUES ('991', 4900, 'usd')")

  const click = (card: string = paymentMethod, amount = 4900) =>
    settled(sendFromPage(server!.routes, '991', { amount, paymentMethod: createToken(card) }))
  const read = async () =>
    (await settled(server!.routes.handle(new Request('https://shop.example/charges/991')))).json()
  const listAlerts = async () => (await settled(findAlerts(server!.billing))).map(({ reason }) => reason)
  async function expectShippedOnce(): Promise<void> {
    expect(parcels).toEqual(['991'])
    expect(provider.charges).toMatchObject([{ amount: 4900 }])
    expect(await findOrder()).toMatchObject({ status: 'paid', payment_id: provider.charges[0]?.id })
    expect(await listAlerts()).toEqual([])
  }
  return { provider, database, parcels, shipOrder, flagForReview, deploy, click, read, listAlerts, expectShippedOnce }
}
