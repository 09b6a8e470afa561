/** Other customers of the same Stripe account. */
import type { Stripe } from 'billonce/testing/stripe'
import { settled } from '../../../support/world.ts'

/** The header of a request that stands for Stripe's own work, or for another shop process. No fault hits it. */
export const INTERNAL = 'x-inside-stripe'
/** The `client_reference_id` of the sessions of other orders. */
export const OTHER_ORDER = 'other-order'

const SESSION = new URLSearchParams({
  mode: 'payment',
  client_reference_id: OTHER_ORDER,
  'line_items[0][quantity]': '1',
  'line_items[0][price_data][currency]': 'eur',
  'line_items[0][price_data][unit_amount]': '900',
  'line_items[0][price_data][product]': 'prod_1',
}).toString()

/** Sends a POST that does not come from the code under test. */
export async function postToStripe(stripe: Stripe, path: string, body: string, account?: string): Promise<void> {
  const headers = {
    authorization: 'Bearer sk_test_1',
    [INTERNAL]: 'true',
    ...(account && { 'stripe-account': account }),
  }
  await stripe.handle({ method: 'POST', url: `https://api.stripe.com/v1/${path}`, headers: new Headers(headers), body })
}

/** Creates more sessions than fit on one page of Stripe's list. */
export async function addTraffic(stripe: Stripe, account?: string): Promise<void> {
  const create = async (): Promise<void> => await postToStripe(stripe, 'checkout/sessions', SESSION, account)
  await settled(Promise.all(Array.from({ length: 101 }, create)))
}
