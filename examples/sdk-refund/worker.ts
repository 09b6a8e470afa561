/** Refunds 5.00 EUR with Stripe's official SDK. Its arguments are your own ID of the refund, and the PaymentIntent. */
import { journaledFetch, stripeApi } from 'billonce/fetch'
import Stripe from 'stripe'

const [refundId, paymentId] = process.argv.slice(2)
const { STRIPE_SECRET_KEY: secretKey, STRIPE_URL: baseUrl } = process.env
if (!refundId || !paymentId || !secretKey || !baseUrl)
  throw new Error('Pass both IDs, and set STRIPE_SECRET_KEY and STRIPE_URL.')

const { fetch, billing } = journaledFetch({
  api: stripeApi({ baseUrl }),
  scope: 'shop/test',
  credentials: { authorization: `Bearer ${secretKey}` },
  storedKeys: true, // every key comes from a stored ID, so a rerun sends the same key
})

const { hostname, port, protocol } = new URL(baseUrl)
const stripe = new Stripe(secretKey, {
  httpClient: Stripe.createFetchHttpClient(fetch),
  // Only a fake Stripe needs these three.
  host: hostname,
  port,
  protocol: protocol === 'http:' ? 'http' : 'https',
})

console.log(`worker  sends ${refundId}`)
const idempotencyKey = `refund:${refundId}`
const refund = await stripe.refunds.create({ payment_intent: paymentId, amount: 500 }, { idempotencyKey })
console.log(`worker  ${refund.id} ${refund.status}`)

await billing.close()
