/** Runs the SQL of docs/guides/checkout/carts.md, and its block for card tokens, on PostgreSQL. */
import { createBillingClient, memoryJournal, NotFoundError, NotSucceededError } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { checkoutCom, checkoutRoutes } from 'billonce/checkout'
import type { CheckoutRoutes } from 'billonce/checkout'
import { defineInvoices } from 'billonce/invoices'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { FakeCheckoutCom, respondWith } from '../support/providers/index.ts'
import { findHeldPayments, GUIDE, TABLES } from './card-shop.ts'
import { findSql, PAGE, RETURN_URL, sendFromPage } from './cart-shop.ts'
import { runBlock } from './run-block.ts'

let database: PostgresServer
let pool: pg.Pool
beforeAll(async () => {
  database = await newDatabase()
  pool = new pg.Pool({ connectionString: database.url })
  await pool.query(`${TABLES} ALTER TABLE orders ADD goods jsonb; ${findSql('CREATE TABLE carts')}`)
}, 120_000)
afterAll(async () => {
  await pool?.end()
  await database?.stop()
})

describe('the writes of a frozen order', () => {
  const [store = '', makeCurrent = '', click = '', claim = ''] = findSql('INSERT INTO cart_orders').split(';')
  const run = async (sql: string, ...values: unknown[]) => (await pool.query(sql, ['cart', ...values])).rows[0]
  beforeEach(() => pool.query("TRUNCATE carts CASCADE; INSERT INTO carts VALUES ('cart', 'ada', 'tea')"))

  test('never change an order', async () => {
    await run(store, 'tea', { amount: 5000 })
    await run(store, 'tea', { amount: 7000 })
    expect((await pool.query('SELECT terms FROM cart_orders')).rows).toEqual([{ terms: { amount: 5000 } }])
  })

  test("record only the owner's clicks on the current order", async () => {
    expect(await run(click, 'tea', 'bob')).toBeUndefined()
    expect(await run(click, 'coffee', 'ada')).toBeUndefined()

    await run(click, 'tea', 'ada')
    await run(makeCurrent, 'coffee', 1)
    await run(click, 'coffee', 'ada')
    expect(await run(click, 'coffee', 'ada')).toMatchObject({ tried_order_ids: ['tea', 'coffee'], clicks: 3 })
  })

  test('keep the current order after an unseen click or a payment', async () => {
    await run(click, 'tea', 'ada')
    expect(await run(makeCurrent, 'coffee', 0)).toBeUndefined()

    await run(claim, 'tea', 'pay_1')
    expect(await run(makeCurrent, 'coffee', 1)).toBeUndefined()
  })

  test('give the cart to one of two concurrent payments, also on a repeat', async () => {
    const claimBoth = () => Promise.all(['coffee', 'cocoa'].map((id) => run(claim, id, `pay_${id}`)))
    const results = await claimBoth()
    const winners = results.filter(Boolean)
    expect(winners).toMatchObject([{ paid_by: `pay_${winners[0].order_id}` }])
    expect(await claimBoth()).toEqual(results)
  })
})

describe('with card tokens', () => {
  test('ships an unseen payment instead of changing its goods', async () => {
    const { provider, click, change, calls } = await openCart()
    await click('3ds')
    provider.pay()
    expect(await change('coffee', 5000)).toBe(false)
    expect(calls).toEqual(['ship tea'])
  })

  test.for<[string, (provider: FakeCheckoutCom) => unknown]>([
    ['in 3-D Secure', () => {}],
    ['processing', (provider) => provider.authorize()],
    ['unknown', (provider) => (provider.pay(), (provider.latest.overrides = { amount: 1 }))],
    ['made in cash', (provider) => (provider.expire(), pool.query("UPDATE orders SET status = 'paid'"))],
  ])('keeps the cart if its payment is %s', async ([, arrange]) => {
    const { provider, click, change } = await openCart()
    await click('3ds')
    await arrange(provider)
    expect(await change('coffee', 5000)).toBe(false)
    expect(await findCart()).toMatchObject({ goods: ['tea'] })
  })

  test('keeps the cart during an outage, and changes it after 3-D Secure has expired', { tags: 'full' }, async () => {
    const { provider, click, change } = await openCart()
    await click('3ds')
    provider.onGet = respondWith(503)
    await expect(change('coffee', 7000)).rejects.toThrow(NotSucceededError)
    expect(await findCart()).toMatchObject({ amount: 5000 })

    provider.onGet = undefined
    provider.expire()
    expect(await change('coffee', 7000)).toBe(true)
  })

  test('charges once, and ships nothing, if a click arrives between the check and the change', async () => {
    const { provider, billing, routes, click, change, pay, calls } = await openCart()
    const { refresh } = routes
    vi.spyOn(routes, 'refresh').mockImplementationOnce(async (id) => {
      try {
        return await refresh(id)
      } finally {
        await click('3ds')
      }
    })
    expect(await change('coffee', 7000)).toBe(true)

    await click('ok', 7000)
    await pay()
    expect(provider.charges).toMatchObject([{ amount: 5000 }])
    expect(calls).toEqual([])
    expect(await findHeldPayments(billing)).toEqual([provider.latest.id])
  })

  test('rejects an old tab at another price, but sells it the new goods at the same price', async () => {
    const { click, change, pay, calls } = await openCart()
    await click('declined')
    await change('cocoa', 7000)
    expect(await click('ok')).toBe('price-changed')

    await change('coffee', 5000)
    await click('3ds')
    await pay()
    expect(calls).toEqual(['ship coffee'])
  })

  test("shows an old tab the 3-D Secure and the success of the changed cart's payment", async () => {
    const { provider, routes, click, change, pay, calls } = await openCart()
    await change('cocoa', 7000)
    await click('3ds', 7000)
    expect(await sendFromPage(routes, 'cart')).toBe('requires_action')

    await pay()
    expect(await sendFromPage(routes, 'cart')).toBe('succeeded')
    expect(provider.charges).toMatchObject([{ amount: 7000 }])
    expect(calls).toEqual(['ship cocoa'])
  })
})

async function findCart() {
  return (await pool.query('SELECT * FROM orders')).rows[0]
}

interface Server {
  readonly billing: BillingClient
  readonly routes: CheckoutRoutes
  readonly changeCart: (id: string, goods: string[], amount: number) => Promise<boolean>
}

/** The cart has tea for 50 USD. */
async function openCart() {
  await pool.query("DELETE FROM orders; INSERT INTO orders (id, amount, currency) VALUES ('cart', 0, 'usd')")
  const provider = new FakeCheckoutCom()
  const { baseUrl, credentials, fetch } = provider
  const calls: string[] = []
  const scope = {
    NotFoundError,
    checkoutRoutes,
    defineInvoices,
    createBillingClient: (options: BillingClientOptions) => createBillingClient({ ...options, fetch }),
    postgresJournal: () => memoryJournal(),
    Pool: function () {
      return pool
    },
    provider: { baseUrl, credentials, dialect: checkoutCom({ returnUrl: () => RETURN_URL }) },
    app: { all() {} },
    findOwnOrder: findCart,
    shipOrder: async () => calls.push(`ship ${(await findCart()).goods.join()}`),
  }
  const { billing, routes, changeCart } = await runBlock<Server>(
    [GUIDE, PAGE],
    ['checkoutRoutes(', 'changeCart('],
    scope,
    '{ billing, routes, changeCart }',
  )
  onTestFinished(() => billing.close({ withinMs: 0 }))

  const change = (item: string, amount: number) => changeCart('cart', [item], amount)
  const click = (paymentMethod: string, amount = 5000) => sendFromPage(routes, 'cart', { amount, paymentMethod })
  const pay = async (): Promise<void> => {
    provider.pay()
    await routes.refresh('cart')
  }

  expect(await change('tea', 5000)).toBe(true)
  return { provider, billing, routes, calls, change, click, pay }
}
