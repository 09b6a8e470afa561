/** Fetches the current state of a PaymentIntent or a Checkout Session. A session can take several requests. */
import { DAY_MS, HOUR_MS } from '../../core/model/time.ts'
import { parseReceived } from '../../core/model/parse-json.ts'
import type { JsonValue } from '../../core/model/json.ts'
import { createdBetween } from './api.ts'
import type { IntentRef, StripeApi } from './api.ts'
import { INTENTS_PATH, isSessionId, SESSIONS_PATH } from './entry.ts'
import { parseIntent } from './intent.ts'
import type { Intent } from './intent.ts'
import { applyIntents, parseSession } from './session.ts'
import type { Session } from './session.ts'

export type Retrieved = Intent | 'missing' | 'unclear'

/**
 * Retrieves a PaymentIntent or a Checkout Session. If the PaymentIntent belongs to one of our sessions, this returns
 * the session, because the session is what we store and expire.
 */
export async function retrieve(stripe: StripeApi, { intentId: id, account }: IntentRef): Promise<Retrieved> {
  if (isSessionId(id)) return await retrieveSession(stripe, id, account)
  const intent = await getObject(stripe, account, INTENTS_PATH, id, parseIntent)
  if (typeof intent === 'string' || intent.checkoutDigest === '') return intent
  const session = await findSession(stripe, intent, account)
  if (session === 'unclear') return session
  // No Checkout Session: the merchant created this PaymentIntent and copied our metadata to it.
  if (session === 'none') return intent
  // Reuse the PaymentIntent only if it has succeeded, which is final. We read it before the session, so any other
  // status may be stale.
  if (intent.status === 'succeeded') return applyIntents(session, [intent])
  return await retrieveSession(stripe, session.id, account)
}

async function retrieveSession(stripe: StripeApi, id: string, account: string | undefined): Promise<Retrieved> {
  const parsed = await getObject(stripe, account, SESSIONS_PATH, id, parseSession)
  if (typeof parsed === 'string' || parsed.status === 'succeeded') return parsed
  const { intentId, status, expiresAtMs } = parsed.session
  if (intentId !== undefined) {
    const intent = await getObject(stripe, account, INTENTS_PATH, intentId, parseIntent)
    return typeof intent === 'string' ? 'unclear' : applyIntents(parsed, [intent])
  }
  if (status === 'open') return parsed
  // List PaymentIntents to see whether this session has one: Stripe does not document whether `payment_intent` is set
  // during 3-D Secure. A search could not prove that there is none, because the search index lags behind.
  const range = createdBetween(parsed.createdAtMs, expiresAtMs + HOUR_MS)
  let listed = await stripe.list(account, INTENTS_PATH, { ...range, customer: parsed.customer })
  // If Stripe rejects the customer filter, list without it. The customer may have been deleted since.
  if (listed.kind === 'rejected' && parsed.customer) listed = await stripe.list(account, INTENTS_PATH, range)
  const intents = stripe.parseAll(listed, parseIntent)
  const own = intents?.filter(
    ({ key, checkoutDigest }) => key === parsed.key && checkoutDigest === parsed.checkoutDigest,
  )
  return own ? applyIntents(parsed, own) : 'unclear'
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
  const isOwner = ({ key, checkoutDigest }: Session): boolean =>
    key === intent.key && checkoutDigest === intent.checkoutDigest
  const naming = await stripe.listAll(account, SESSIONS_PATH, { payment_intent: intent.id }, parseSession)
  const named = naming?.find(({ session }) => session.intentId === intent.id)
  if (named || !naming) return named ?? 'unclear'
  // A session is open for a day at most (https://docs.stripe.com/api/checkout/sessions/create).
  const query = createdBetween(intent.createdAtMs - DAY_MS - HOUR_MS, intent.createdAtMs + HOUR_MS)
  const owners = (await stripe.listAll(account, SESSIONS_PATH, query, parseSession))?.filter(isOwner)
  if (!owners) return 'unclear'
  return owners.find(({ session }) => (session.intentId ?? intent.id) === intent.id) ?? 'none'
}

async function getObject<T extends Intent>(
  stripe: StripeApi,
  account: string | undefined,
  path: string,
  id: string,
  parse: (json: JsonValue | undefined) => T | undefined,
): Promise<T | 'missing' | 'unclear'> {
  const reply = await stripe.get(account, `${path}/${encodeURIComponent(id)}`)
  if (reply.kind === 'lost') return 'unclear'
  if (reply.status === 404) return 'missing'
  const object = reply.status === 200 ? parse(parseReceived(reply.body)) : undefined
  return object?.id === id ? object : 'unclear'
}
