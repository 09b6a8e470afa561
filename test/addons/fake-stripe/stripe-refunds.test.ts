/** Refunds, disputes and the event list of the fake Stripe, called through the official package. */
import { createStripe } from 'billonce/testing/stripe'
import { Stripe } from 'stripe'
import { expect, test } from 'vitest'

async function paid() {
  const fake = createStripe()
  const stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch) })
  const card = { payment_method: 'pm_card_visa', confirm: true, return_url: 'https://shop.example' }
  const { id } = await stripe.paymentIntents.create({ amount: 5000, currency: 'eur', ...card })
  return { fake, stripe, payment_intent: id }
}

test('lists refunds by PaymentIntent per account, and puts the idempotency key in the event', async () => {
  const { fake, stripe, payment_intent } = await paid()
  await stripe.refunds.create({ payment_intent, amount: 500 }, { idempotencyKey: 'return-7' })
  expect(fake.ledger.refunds).toMatchObject([{ amount: 500, status: 'succeeded' }])
  expect((await stripe.refunds.list({ payment_intent })).data).toEqual(fake.ledger.refunds)
  for (const asked of [{ type: 'refund.*' }, { types: ['refund.created'] }])
    expect((await stripe.events.list(asked)).data).toMatchObject([{ request: { idempotency_key: 'return-7' } }])
  expect((await stripe.events.list({}, { stripeAccount: 'acct_2' })).data).toEqual([])
})

test('refunds only the remaining undisputed amount, and does not count failed refunds', async () => {
  const { fake, stripe, payment_intent } = await paid()

  await expect(stripe.refunds.create({ payment_intent, amount: 5001 })).rejects.toMatchObject({ param: 'amount' })

  const { id } = fake.refund(payment_intent)
  await expect(stripe.refunds.create({ payment_intent })).rejects.toMatchObject({ code: 'charge_already_refunded' })

  fake.settleRefund(id, 'failed', 'declined')
  expect(await stripe.refunds.retrieve(id)).toMatchObject({ status: 'failed', failure_reason: 'declined' })

  const dispute = fake.dispute(payment_intent)
  await expect(stripe.refunds.create({ payment_intent })).rejects.toMatchObject({ code: 'charge_disputed' })

  fake.closeDispute(dispute.id, 'won')
  expect(await stripe.refunds.create({ payment_intent })).toMatchObject({ amount: 5000 })
})
