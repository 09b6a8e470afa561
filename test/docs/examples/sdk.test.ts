/** The demo imitates the official `stripe` package. Here both meet the same faults. */
// @module-tag full
import { delay, type Fault, loseResponse, savedFailure, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import OfficialStripe from 'stripe'
import { expect, test } from 'vitest'
import { createPaymentIntent, createSession } from '../../../examples/demo/stripe/sdk.ts'

const card = { amount: 4800, currency: 'usd', customer: 'cus_1' }

async function official(url: string, paymentMethod: string, idempotencyKey?: string): Promise<string> {
  const { hostname: host, port } = new URL(url)
  const stripe = new OfficialStripe('sk_test_demo', { host, port, protocol: 'http' })
  try {
    const { status: state } = await stripe.paymentIntents.create(
      { ...card, payment_method: paymentMethod, off_session: true, confirm: true },
      idempotencyKey === undefined ? {} : { idempotencyKey },
    )
    return state === 'succeeded' ? 'paid' : state
  } catch (error) {
    return error instanceof OfficialStripe.errors.StripeCardError ? 'not paid' : 'unknown'
  }
}

const imitated: typeof official = (url, paymentMethod, key) => createPaymentIntent(url, { ...card, paymentMethod }, key)

interface Case {
  readonly name: string
  readonly faults?: readonly Fault[]
  readonly paymentMethod?: string
  readonly key?: string
  readonly calls?: number
}

test.for<Case>([
  { name: 'two calls', calls: 2 },
  { name: 'two calls with a fixed key', calls: 2, key: 'order-991' },
  { name: 'a fixed key in use', calls: 2, key: 'order-991', faults: [delay(300)] },
  { name: 'a lost response', faults: [loseResponse({ times: 1 })] },
  { name: 'no response at all', faults: [loseResponse()] },
  { name: 'a saved 500', faults: [savedFailure(500, { times: 1 })] },
  { name: 'a 503 with advice not to retry', faults: [status(503, { headers: { 'stripe-should-retry': 'false' } })] },
  { name: 'a declined card', paymentMethod: 'pm_card_chargeDeclined' },
])('$name: the same requests, charges and answer', async ({ faults, paymentMethod, key, calls = 1 }) => {
  const play = async (program: typeof official): Promise<object> => {
    const stripe = createStripe({ faults: faults ?? [] })
    const server = await startServer(stripe)
    const says = await Promise.all(
      Array.from({ length: calls }, () => program(server.url, paymentMethod ?? 'pm_card_visa', key)),
    )
    await server.close()
    const { requests, charges } = stripe.ledger
    const keys = new Set(requests.map((request) => request.key))
    return { says, requests: requests.length, keys: keys.size, charges: charges.length }
  }

  const [theirs, ours] = await Promise.all([play(official), play(imitated)])
  expect(ours).toStrictEqual(theirs)
})

test.for([undefined, 'order-991'])(
  'creates a Checkout Session with the same parameters, with the key %s',
  async (key) => {
    const stripe = createStripe({ prices: { price_pen: { amount: 4800, currency: 'usd' } } })
    const httpClient = OfficialStripe.createFetchHttpClient(stripe.fetch)
    const server = await startServer(stripe)
    const theirs = await new OfficialStripe('sk_test_demo', { httpClient }).checkout.sessions.create(
      { mode: 'payment', success_url: 'https://shop.example', line_items: [{ price: 'price_pen', quantity: 1 }] },
      key === undefined ? {} : { idempotencyKey: key },
    )
    const ours = await createSession(server.url, 'price_pen', key)

    await server.close()
    const [theirParams, ourParams] = stripe.ledger.requests.map(({ body }) => [...new URLSearchParams(body)])
    expect(ourParams).toStrictEqual(theirParams)
    expect(stripe.ledger.sessions.map(({ id }) => id)).toStrictEqual(key ? [ours?.id] : [theirs.id, ours?.id])
  },
)
