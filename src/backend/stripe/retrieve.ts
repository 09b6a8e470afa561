/** Fetches the current state of an intent or a Checkout Session. For a session, that can take several requests. */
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

/** For the intent of one of our sessions, this returns the session, because only a session may be expired or recorded. */
export async function retrieve(stripe: StripeApi, { intentId: id, account }: IntentRef): Promise<Retrieved> {
  if (isSessionId(id)) return await retrieveSession(stripe, id, account)
  const intent = await getObject(stripe, account, INTENTS_PATH, id, parseIntent)
  if (typeof intent === 'string' || intent.checkoutDigest === '') return intent
  const session = await findSession(stripe, intent, account)
  if (session === 'unclear') return session
  // The shop's own code has copied the metadata to an intent of its own.
  if (session === 'none') return intent
  // The intent was read before the session, so only a final status of it still holds.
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
  // Stripe does not document whether a session names an intent that is in 3-D Secure. Only the list can prove that there
  // is none, because the search lags behind.
  const range = createdBetween(parsed.createdAtMs, expiresAtMs + HOUR_MS)
  let listed = await stripe.list(account, INTENTS_PATH, { ...range, customer: parsed.customer })
  // The customer may have been deleted since.
  if (listed.kind === 'rejected' && parsed.customer) listed = await stripe.list(account, INTENTS_PATH, range)
  const intents = stripe.parseAll(listed, parseIntent)
  const own = intents?.filter(
    ({ key, checkoutDigest }) => key === parsed.key && checkoutDigest === parsed.checkoutDigest,
  )
  return own ? applyIntents(parsed, own) : 'unclear'
}

/** The session that created an intent. It may not name the intent, so the second list finds it by its key. */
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
