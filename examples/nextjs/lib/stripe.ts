import Stripe from 'stripe'

/** Stripe's SDK, for requests that charge nothing. A function, because `next build` runs without the key. */
export function createStripeClient() {
  const url = process.env['STRIPE_URL'] && new URL(process.env['STRIPE_URL'])
  const fake = url ? ({ host: url.hostname, port: url.port, protocol: 'http' } as const) : {}
  return new Stripe(process.env['STRIPE_SECRET_KEY'] ?? '', fake)
}
