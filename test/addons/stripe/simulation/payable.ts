/** Reads from the fake Stripe what can take the customer's money. */
import type { CheckoutSession, Stripe, StripeEvent } from 'billonce/testing/stripe'

const LIVE = new Set(['requires_action', 'processing', 'succeeded'])

/**
 * The IDs of the sessions and intents that are paid, or can be paid without another request of the shop. A subscription
 * that is alive counts as paid, because its next invoice will be.
 *
 * @param urls the session URLs and client secrets that were handed out. A customer cannot reach any other session
 * @param isOfOrder selects the order's intents, if the account has others too
 */
export function listPayable(
  stripe: Stripe,
  urls: Iterable<string>,
  isOfOrder: (intent: StripeEvent['data']['object']) => boolean = () => true,
): string[] {
  const sessions = [...urls]
    .map((url) => stripe.session(url))
    .filter((session) => session.status === 'open' || isFree(session) || isSubscribed(stripe, session))
  const counted = new Set(sessions.map(({ id }) => stripe.sessionIntent(id)?.id))
  const intents = stripe.events
    .filter(({ type, data }) => type === 'payment_intent.created' && isOfOrder(data.object))
    .map(({ data }) => stripe.intent(String(data.object['id'])))
    .filter(({ id, status }) => LIVE.has(status) && !counted.has(id) && !hasTimedOut(stripe, id))
  return [...sessions, ...intents].map(({ id }) => id)
}

/**
 * Whether the intent is still in 3-D Secure an hour after its session has expired. Limit: billonce assumes that such a
 * challenge cannot be passed any more, so simulated customers do not pass it. abandoned-authentication.test.ts does.
 */
export function hasTimedOut(stripe: Stripe, intentId: string): boolean {
  if (stripe.intent(intentId).status !== 'requires_action') return false
  return stripe.events.some(
    ({ type, created, data: { object } }) =>
      type === 'checkout.session.expired' &&
      Date.now() / 1000 >= Math.min(created, Number(object['expires_at'])) + 3600 &&
      stripe.sessionIntent(String(object['id']))?.id === intentId,
  )
}

/** Whether the session has completed without a payment: for free, or as the start of a trial. */
export function isFree({
  status,
  amount_total,
}: {
  readonly status?: unknown
  readonly amount_total?: unknown
}): boolean {
  return status === 'complete' && amount_total === 0
}

function isSubscribed(stripe: Stripe, { subscription }: CheckoutSession): boolean {
  return subscription !== null && stripe.subscription(subscription).status !== 'canceled'
}
