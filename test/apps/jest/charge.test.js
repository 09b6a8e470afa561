const { createBillingClient } = require('billonce')
const { stripePayments } = require('billonce/stripe')
const { createFakeApi, loseResponse } = require('billonce/testing')
const { createStripe } = require('billonce/testing/stripe')

test('charges once after a lost response, on the default journal', async () => {
  const receiver = createFakeApi({ faults: [loseResponse({ attempt: 1 })] })
  const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop', fetch: receiver.fetch })
  const outcome = await billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-991' })
  await billing.close()
  expect(outcome).toMatchObject({ status: 'succeeded', durable: true })
  expect(receiver).toHaveOneEffect({ amount: 5000 })
}, 30_000)

test('pays an order at the fake Stripe', async () => {
  const stripe = createStripe()
  const payments = stripePayments({
    scope: 'shop',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.example',
    fetch: stripe.fetch,
    order: () => undefined,
  })
  const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')
  const answer = await payments.charge('rent', { amount: 900, currency: 'eur', customer: 'cus_1', paymentMethod })
  await payments.close()
  expect(answer.status).toBe('paid')
  expect(stripe).toHaveOneEffect({ amount: 900 })
}, 30_000)
