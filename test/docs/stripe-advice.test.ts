/** The behavior behind the Stripe guides' advice on `find`, `cancel` and `createdAt`. */
import { memoryJournal } from 'billonce'
import type { StripePaymentsOptions } from 'billonce/stripe'
import { expect, test, vi } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { chairs, openShop, order } from '../addons/stripe/shop.ts'
import type { Shop } from '../addons/stripe/shop.ts'
import { settled, virtualTime } from '../support/world.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test('find returns undefined for an order without a payment attempt', async () => {
  expect(await openShop().payments.find('order-991')).toBeUndefined()
})

test('cancel throws in an outage, even for an order without a payment attempt', async () => {
  const shop = openShop()
  const cutOff = shop.newBackend({ fetch: () => Promise.resolve(new Response(null, { status: 503 })) })
  const result = cutOff.cancel('order-991').catch((error: unknown) => error)
  await vi.advanceTimersByTimeAsync(5 * MINUTE_MS)

  expect(await result).toBeInstanceOf(Error)
  expect(await shop.payments.cancel('order-991')).toBe('canceled')
})

test('without search, only an old createdAt costs a request for every 100 payments', { tags: 'full' }, async () => {
  const shop = openShop({ stripe: { hasSearch: false } })
  const signedUpAt = new Date()
  await payAndCountRequests(shop, 'first', signedUpAt)

  const counts: number[][] = []
  for (const day of [1, 2]) {
    for (let sold = 0; sold < 400; sold += 1) {
      await shop.stripe.fetch('https://api.stripe.com/v1/payment_intents', {
        method: 'POST',
        headers: { authorization: 'Bearer sk_test_1', 'content-type': 'application/x-www-form-urlencoded' },
        body: 'amount=500&currency=eur',
      })
    }
    await vi.advanceTimersByTimeAsync(DAY_MS)
    counts.push([
      await payAndCountRequests(shop, `sign-up-${day}`, signedUpAt),
      await payAndCountRequests(shop, `own-${day}`, new Date()),
    ])
  }
  expect(counts).toEqual([
    [9, 2],
    [13, 2],
  ])
})

test("without search, the order's own time finds its payment after the journal is lost", async () => {
  const shop = openShop({ stripe: { hasSearch: false } })
  const createdAt = new Date()
  await payAndCountRequests(shop, order.operationId, createdAt)

  vi.setSystemTime(Date.now() + 40 * DAY_MS)
  shop.payments = shop.newBackend({ journal: memoryJournal() })
  await payAndCountRequests(shop, order.operationId, createdAt)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('the order callback of addons/stripe/card-payments.md prevents a second charge after the journal is lost', async () => {
  const shop = openShop()
  const findOrder = await loadOrderCallback({ total: 5000, created_at: new Date() })
  const payOrder = async (operationId: string, payments: Shop['payments']): Promise<void> => {
    const body = JSON.stringify({ operationId, amount: 5000, currency: 'eur', paymentMethod: 'pm_card_visa' })
    const headers = { 'content-type': 'application/json', 'idempotency-key': 'click' }
    const request = new Request('https://shop.example/billing/charges', { method: 'POST', headers, body })

    const response = await settled(payments.handle(request))
    expect(await response.json()).toMatchObject({ status: 'succeeded' })
  }
  await payOrder('old', shop.newBackend({ order: findOrder }))

  // A new journal searches Stripe even without createdAt, so use this one and let it age. Stripe forgets its keys too.
  const afterLoss = shop.newBackend({ order: findOrder, journal: memoryJournal() })
  await payOrder('other', afterLoss)
  vi.setSystemTime(Date.now() + 40 * DAY_MS)

  await payOrder('old', afterLoss)
  expect(shop.stripe.ledger.charges).toHaveLength(2)
})

/** Returns `order` as addons/stripe/card-payments.md prints it, on a database that has this row for every order. */
async function loadOrderCallback(row: object): Promise<StripePaymentsOptions['order']> {
  const given = {
    Pool: class {
      query = () => ({ rows: [row] })
    },
    Hono: class {
      all = () => {}
    },
    getUser: () => ({ id: 'anna' }),
    postgresJournal: () => {},
    stripePayments: (options: object) => ({ ...options, start: () => {} }),
  }

  return await runBlock('docs/addons/stripe/card-payments.md', 'stripePayments({', given, 'payments.order')
}

async function payAndCountRequests(shop: Shop, operationId: string, createdAt: Date): Promise<number> {
  const before = shop.stripe.ledger.requests.length
  shop.orders.set(operationId, { ...chairs, createdAt })
  const outcome = await shop.newPage().charge({ ...chairs, paymentMethod: 'pm_card_visa' }, { operationId })
  expect(outcome.status).toBe('succeeded')
  return shop.stripe.ledger.requests.length - before
}
