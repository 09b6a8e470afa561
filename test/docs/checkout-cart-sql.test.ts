/** Runs the SQL of docs/guides/checkout/carts.md, and its block for card tokens, on PostgreSQL. */
import { NotFoundError, NotSucceededError } from 'billonce'
import { checkoutCom } from 'billonce/checkout'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { FakeCheckoutCom, respondWith } from '../support/providers/index.ts'
import { CART_AS_ORDER_TABLES, findSql, openCheckout, PAGE, RETURN_URL, sendFromPage } from './cart-shop.ts'
import type { ChargeHandler } from './cart-shop.ts'
import { runBlock } from './run-block.ts'

let database: PostgresServer
let pool: pg.Pool
beforeAll(async () => {
  database = await newDatabase()
  pool = new pg.Pool({ connectionString: database.url })
  await pool.query(CART_AS_ORDER_TABLES + '\n' + findSql('CREATE TABLE carts'))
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
    ['made in cash', (provider) => (provider.expire(), pool.query("UPDATE orders SET paid_by = 'cash'"))],
  ])('keeps the cart if its payment is %s', async ([, arrange]) => {
    const { provider, click, change } = await openCart()
    await click('3ds')
    await arrange(provider)
    expect(await change('coffee', 5000)).toBe(false)
    expect(await findCart()).toMatchObject({ goods: { '5000 usd': ['tea'] } })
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

  test('charges once, for the old goods, if a click arrives between the check and the change', async () => {
    const { provider, routes, click, change, pay, calls } = await openCart()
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
    expect(calls).toEqual(['ship tea'])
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

  test.for(['canceled = true', "goods = '{}'"])('ends a cart whose payment goes to review after %s', async (set) => {
    const { provider, click, pay, calls } = await openCart()
    await click('3ds')
    await pool.query(`UPDATE orders SET ${set}`)
    await pay()
    expect(calls).toEqual([`review ${provider.latest.id}`])
    expect(await findCart()).toMatchObject({ paid_by: provider.latest.id })
  })
})

async function findCart() {
  return (await pool.query('SELECT * FROM orders')).rows[0]
}

interface TokenBlock {
  changeCart(id: string, goods: string[], amount: number, currency: string): Promise<boolean>
  settleCart: ChargeHandler
}

/** The cart has tea for 50 USD. */
async function openCart() {
  await pool.query("DELETE FROM orders; INSERT INTO orders (id, amount, currency) VALUES ('cart', 0, 'usd')")
  const provider = new FakeCheckoutCom()
  const { routes } = openCheckout(provider, checkoutCom({ returnUrl: () => RETURN_URL }), {
    order: findCart,
    charge: (outcome) => block.settleCart(outcome),
  })

  const calls: string[] = []
  const shipGoods = (_: string, goods: string[]) => calls.push(`ship ${goods.join()}`)
  const flagForReview = (_: string, paymentId: string) => calls.push(`review ${paymentId}`)
  const scope = { NotFoundError, routes, pool, shipGoods, flagForReview }
  const block: TokenBlock = await runBlock(PAGE, 'changeCart(', scope, '{ changeCart, settleCart }')

  const change = (item: string, amount: number) => block.changeCart('cart', [item], amount, 'USD')
  const click = (paymentMethod: string, amount = 5000) => sendFromPage(routes, 'cart', { amount, paymentMethod })
  const pay = async (): Promise<void> => {
    provider.pay()
    await routes.refresh('cart')
  }

  expect(await change('tea', 5000)).toBe(true)
  return { provider, routes, calls, change, click, pay }
}
