/** Sends the backend's requests with Node's `fetch` over real sockets, to catch what an in-memory fake cannot. */
import { memoryJournal } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'

test('cancels an order over HTTP, although the request has an empty body', async () => {
  const stripe = createStripe()
  await using server = await startServer(stripe)
  const order = { amount: 5000, currency: 'eur', customer: 'cus_1' }
  const payments = stripePayments({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.example/thanks',
    baseUrl: server.url,
    journal: memoryJournal(),
    order: () => order,
  })
  const paymentMethod = stripe.saveCard('pm_card_visa_chargeDeclined', 'cus_1')

  expect(await payments.charge('order-991', { ...order, paymentMethod })).toMatchObject({ status: 'declined' })
  expect(await payments.cancel('order-991')).toBe('canceled')
  expect(stripe.events.at(-1)?.type).toBe('payment_intent.canceled')
  await payments.close()
})
