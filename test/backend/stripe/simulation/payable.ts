/** Reads from the fake Stripe what can take the customer's money. */
import type { Stripe } from 'billonce/testing/stripe'

const LIVE = new Set(['requires_action', 'processing', 'succeeded'])

/**
 * The IDs of the sessions and intents that are paid, or can be paid without another request of the shop.
 *
 * @param urls the session URLs that were handed out. A customer cannot reach any other session
 */
export function listPayable(stripe: Stripe, urls: Iterable<string>): string[] {
  const sessions = [...urls]
    .map((url) => stripe.session(url))
    .filter(({ status, payment_status }) => status === 'open' || payment_status === 'no_payment_required')
  const counted = new Set(sessions.map(({ id }) => stripe.sessionIntent(id)?.id))
  const intents = stripe.events
    .filter(({ type }) => type === 'payment_intent.created')
    .map(({ data }) => stripe.intent(String(data.object['id'])))
    .filter(({ id, status }) => LIVE.has(status) && !counted.has(id))
  return [...sessions, ...intents].map(({ id }) => id)
}
