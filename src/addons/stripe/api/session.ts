/**
 * Parses Checkout Sessions. The state machine of an order sees a session as an `Intent` that has the session's ID:
 * `requires_action` while it is open, and `canceled` once it can never be paid.
 */
import { isJsonObject } from '../../../core/util/json.ts'
import type { JsonValue } from '../../../core/util/json.ts'
import { DAY_MS, HOUR_MS } from '../../../core/util/time.ts'
import { FREE_PAYMENT_ID } from '../answer.ts'
import { INTENT_METADATA, parseMetadata } from './intent.ts'
import type { Intent, SessionDetails } from './intent.ts'
import { getId, getString } from './response.ts'

export type Session = Intent & { readonly session: SessionDetails }

/** The longest that a session can be open (https://docs.stripe.com/api/checkout/sessions/create), and its default. */
export const MAX_SESSION_MS: number = DAY_MS

/**
 * How long after its session has expired a PaymentIntent in 3-D Secure still blocks the order. Stripe says that an
 * expired session cannot be completed (https://docs.stripe.com/api/checkout/sessions/expire), and a challenge lasts
 * about ten minutes.
 */
export const MAX_AUTHENTICATION_MS: number = HOUR_MS

const OWN_METADATA: readonly string[] = Object.values(INTENT_METADATA)

/**
 * Parses a Checkout Session. A session that is no longer open counts as `processing` until `applyIntents` has derived
 * its status from its PaymentIntents.
 */
export function parseSession(json: JsonValue | undefined): Session | undefined {
  if (!isJsonObject(json) || json['object'] !== 'checkout.session') return undefined

  const { id, amount_total: amount, created, expires_at: expiresAt, metadata } = json
  if (typeof id !== 'string') return undefined
  if (typeof created !== 'number' || typeof expiresAt !== 'number') return undefined

  // A list may include old sessions, whose status is null.
  const status = getString(json, 'status')
  const paymentStatus = getString(json, 'payment_status')

  const isSubscription = json['mode'] === 'subscription'
  const subscription = getId(json, 'subscription')
  // Identify a trial by its subscription, so that a second trial is not mistaken for the first.
  const freeId = isSubscription ? subscription : FREE_PAYMENT_ID
  const costsNothing = paymentStatus === 'no_payment_required' || amount === 0
  const isFree = status === 'complete' && costsNothing && freeId !== undefined

  const customer = getString(json, 'customer') || undefined
  const shopMetadata = Object.entries(isJsonObject(metadata) ? metadata : {})
    .filter(([name]) => !OWN_METADATA.includes(name))
    .map(([name]) => [name, getString(metadata, name)] as const)

  return {
    id,
    status: isFree ? 'succeeded' : status === 'open' ? 'requires_action' : 'processing',
    // Default to 0: a list also includes sessions of other modes than `payment`, which may have no amount.
    amount: typeof amount === 'number' ? amount : 0,
    currency: getString(json, 'currency'),
    actionType: 'checkout',
    // Withhold the URL here. Only `payments.checkout` may hand it out, after checking that the parameters still match.
    actionUrl: undefined,
    declineCode: undefined,
    hasFailedDebit: false,
    // Ignore a customer that Stripe created for a guest, because that ID does not identify the merchant's customer.
    customer: getString(json, 'customer_creation') === '' ? customer : undefined,
    createdAtMs: created * 1000,
    ...parseMetadata(metadata),
    session: {
      status,
      isUnpaid: paymentStatus === 'unpaid' || (paymentStatus === 'no_payment_required' && !isFree),
      url: getString(json, 'url') || undefined,
      clientSecret: getString(json, 'client_secret') || undefined,
      expiresAtMs: expiresAt * 1000,
      intentId: isFree ? freeId : getId(json, 'payment_intent'),
      intentStatus: undefined,
      isSubscription,
      invoiceId: getId(json, 'invoice'),
      checkout: { id, customer, metadata: Object.fromEntries(shopMetadata), ...(subscription && { subscription }) },
    },
  }
}

/**
 * Derives a session's real status from its PaymentIntents. `complete` does not mean paid, because a debit may still
 * fail, and `expired` does not mean unpaid, because 3-D Secure may still finish.
 *
 * @param intents the session's `payment_intent`, or else every PaymentIntent that carries the session's key
 */
export function applyIntents(parsed: Session, intents: readonly Intent[]): Session {
  const { session } = parsed
  const paid = intents.find(({ status }) => status === 'succeeded')
  if (paid) {
    // Use the session's total only if the session is complete and refers to this PaymentIntent. Otherwise the total may
    // not reflect what the customer chose, such as a promotion code.
    const { amount, currency } = paid.id === session.intentId && session.status === 'complete' ? parsed : paid
    return { ...parsed, status: 'succeeded', amount, currency, session: { ...session, intentId: paid.id } }
  }
  const live = listLive(intents)[0]
  if (live) return { ...parsed, session: { ...session, intentStatus: live.status } }
  const isDead = (session.status === 'expired' || session.status === 'complete') && session.isUnpaid
  return isDead ? { ...parsed, status: 'canceled', declineCode: intents[0]?.declineCode } : parsed
}

/** The PaymentIntents that are not idle. Those in 3-D Secure come last, because they block an order only for a while. */
export function listLive(intents: readonly Intent[]): Intent[] {
  const rank = ({ status }: Intent): number => Number(status === 'requires_action')
  return intents.filter((intent) => !isIdle(intent)).toSorted((a, b) => rank(a) - rank(b))
}

/** Whether the session has expired, and Stripe has left its PaymentIntent in 3-D Secure. We cannot cancel that one. */
export function isExpiredInAuthentication({ session }: Intent): boolean {
  return session?.status === 'expired' && session.intentStatus === 'requires_action'
}

/** Whether a session's PaymentIntent moves no money unless the customer confirms it again on the session's page. */
export function isIdle({ status }: Intent): boolean {
  return status === 'canceled' || status === 'requires_payment_method'
}
