/** Stripe's own SDK, for what moves no money: customers, the portal and cancellations. */
import Stripe from 'stripe'

const secretKey = process.env['STRIPE_SECRET_KEY'] ?? 'unset' // `next build` runs without it
const fake = URL.parse(process.env['STRIPE_URL'] ?? '')

export const stripe = new Stripe(secretKey, fake ? { host: fake.hostname, port: fake.port, protocol: 'http' } : {})

/** Safe to repeat. */
export async function cancelSubscription(id: string) {
  const { status } = await stripe.subscriptions.retrieve(id)
  if (status !== 'canceled') await stripe.subscriptions.cancel(id)
}
