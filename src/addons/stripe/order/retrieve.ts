/** Fetches the current state of a PaymentIntent or a Checkout Session. A session can take several requests. */
import { HOUR_MS, MINUTE_MS } from '../../../core/util/time.ts'
import { createdBetween, SEARCH_LAG_MS } from '../api/api.ts'
import type { IntentRef, StripeApi } from '../api/api.ts'
import { INTENTS_PATH, isSessionId, SESSIONS_PATH } from '../entry.ts'
import { INTENT_METADATA, parseIntent } from '../api/intent.ts'
import type { Intent } from '../api/intent.ts'
import { applyIntents, isIdle, MAX_SESSION_MS, parseSession } from '../api/session.ts'
import type { Session } from '../api/session.ts'
import { applySubscription } from '../api/subscription.ts'

export type Retrieved = Intent | Unindexed | 'missing' | 'unclear'

/**
 * The session has closed, but the account has more recent payments than we may read. Whether one of them is the
 * session's shows only once the search index has reached `closedByMs`, a time on Stripe's clock.
 */
interface Unindexed {
  readonly closedByMs: number
}

/** Limits the list that covers the lag of the search. */
export interface LagLimit {
  readonly maxPages: number
  /** From an earlier `Unindexed` result for this session. */
  readonly closedByMs?: number | undefined
}

/**
 * Retrieves a PaymentIntent or a Checkout Session. If the PaymentIntent belongs to one of our sessions, this returns
 * the session, because the session is what we store and expire.
 *
 * @param onPaidSession called with the PaymentIntent of a session that Stripe shows as paid, just before it is retrieved
 */
export async function retrieve(
  stripe: StripeApi,
  ref: IntentRef,
  limit?: LagLimit,
  onPaidSession?: (payment: IntentRef) => void,
): Promise<Retrieved> {
  const { intentId: id, account } = ref
  if (isSessionId(id)) {
    const session = await stripe.retrieve(account, SESSIONS_PATH, id, parseSession)
    return typeof session === 'string' ? session : await applyPayment(stripe, session, account, limit, onPaidSession)
  }

  const intent = await stripe.retrieve(account, INTENTS_PATH, id, parseIntent)
  if (typeof intent === 'string' || intent.checkoutDigest === '') return intent
  const session = await findSession(stripe, intent, account)
  if (session === 'unclear') return session
  // No Checkout Session: the merchant created this PaymentIntent and copied our metadata to it.
  if (session === 'none') return intent
  // Reuse the PaymentIntent only if it has succeeded, which is final. We read it before the session, so any other
  // status may be stale.
  if (intent.status === 'succeeded') return applyIntents(session, [intent])
  return await applyPayment(stripe, session, account)
}

/** Reads the payment of a session that Stripe has just returned. */
async function applyPayment(
  stripe: StripeApi,
  parsed: Session,
  account: string | undefined,
  limit?: LagLimit,
  onPaidSession?: (payment: IntentRef) => void,
): Promise<Retrieved> {
  if (parsed.status === 'succeeded') return parsed
  const { intentId, status, isSubscription, isUnpaid } = parsed.session
  if (intentId !== undefined) {
    if (!isUnpaid) onPaidSession?.({ intentId, account })
    const intent = await stripe.retrieve(account, INTENTS_PATH, intentId, parseIntent)
    return typeof intent === 'string' ? 'unclear' : applyIntents(parsed, [intent])
  }
  if (status === 'open') return parsed
  return await (isSubscription
    ? applySubscription(stripe, parsed, account)
    : applyUnlinkedIntent(stripe, parsed, account, limit ?? { maxPages: Infinity }))
}

/**
 * Looks for a PaymentIntent that a closed session has without naming it. Stripe does not document whether
 * `payment_intent` is set during 3-D Secure.
 */
async function applyUnlinkedIntent(
  stripe: StripeApi,
  parsed: Session,
  account: string | undefined,
  limit: LagLimit,
): Promise<Retrieved> {
  const { key, customer, createdAtMs, session } = parsed
  const apply = (intents: readonly Intent[] | undefined): Retrieved => {
    const own = intents?.filter((intent) => isSameRevision(intent, parsed))
    return own ? applyIntents(parsed, own) : 'unclear'
  }

  const unindexedFromMs = Math.max(createdAtMs, Date.now() - SEARCH_LAG_MS)
  const range = createdBetween(createdAtMs, limit.closedByMs ?? session.expiresAtMs + HOUR_MS)
  let page = await stripe.list(account, INTENTS_PATH, { ...range, customer }, 1)
  // If Stripe rejects the customer filter, list without it. The customer may have been deleted since.
  if (page.kind === 'rejected' && customer) page = await stripe.list(account, INTENTS_PATH, range, 1)
  if (page.kind !== 'cut-short') return apply(stripe.parseAll(page, parseIntent))

  // The account is too busy to read it all. Search instead, and list only what the search index may still lack.
  const searched = await stripe.search(account, INTENTS_PATH, [[INTENT_METADATA.key, key]])
  if (searched.kind === 'rejected' || (searched.kind === 'no-list' && !stripe.isLive))
    return apply(await stripe.listAll(account, INTENTS_PATH, range, parseIntent))

  const hits = stripe.parseAll(searched, parseIntent)
  const newest = stripe.parseAll({ ...page, kind: 'complete' }, parseIntent)
  if (!hits || !newest) return 'unclear'

  const known = [...hits, ...newest]
  const closedByMs = Math.min(newest[0]?.createdAtMs ?? Infinity, session.expiresAtMs + MINUTE_MS)
  const unreadToMs = Math.min(newest.at(-1)?.createdAtMs ?? Infinity, closedByMs)
  const isLive = known.some((intent) => isSameRevision(intent, parsed) && !isIdle(intent))
  if (isLive || unreadToMs < unindexedFromMs - 1000) return apply(known)

  const rest = await stripe.list(account, INTENTS_PATH, createdBetween(unindexedFromMs, unreadToMs), limit.maxPages)
  return rest.kind === 'cut-short' ? { closedByMs } : apply(stripe.parseAll(rest, parseIntent))
}

/**
 * Finds the Checkout Session that created a PaymentIntent. The session's `payment_intent` may be unset, so the fallback
 * lists sessions by time and compares our metadata.
 */
async function findSession(
  stripe: StripeApi,
  intent: Intent,
  account: string | undefined,
): Promise<Session | 'none' | 'unclear'> {
  const naming = await stripe.listAll(account, SESSIONS_PATH, { payment_intent: intent.id }, parseSession)
  const named = naming?.find(({ session }) => session.intentId === intent.id)
  if (named || !naming) return named ?? 'unclear'

  // Most customers pay within an hour, so read that hour first, and the rest of the session's lifetime only if needed.
  const paidAtMs = intent.createdAtMs + MINUTE_MS
  for (const ageMs of [HOUR_MS, MAX_SESSION_MS + HOUR_MS]) {
    const listed = await stripe.list(account, SESSIONS_PATH, createdBetween(paidAtMs - ageMs, paidAtMs), Infinity)
    const sessions = stripe.parseAll(listed, parseSession)
    const owner = sessions?.find(
      (one) => isSameRevision(one, intent) && (one.session.intentId ?? intent.id) === intent.id,
    )
    if (owner || !sessions) return owner ?? 'unclear'
  }

  return 'none'
}

function isSameRevision(one: Intent, other: Intent): boolean {
  return one.key === other.key && one.checkoutDigest === other.checkoutDigest
}
