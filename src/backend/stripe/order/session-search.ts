/** Lists the Checkout Sessions that may belong to an order. Stripe has no search for sessions. */
import { DAY_MS, HOUR_MS } from '../../../core/model/time.ts'
import { createdBetween } from '../api.ts'
import type { StripeApi } from '../api.ts'
import { SESSIONS_PATH } from '../entry.ts'
import { parseSession } from '../session.ts'
import type { Session } from '../session.ts'
import { findCreatedAtMs, findSearchStartMs, isFirstTry } from './recovery.ts'
import type { Situation } from './situation.ts'

/** A session is open for a day at most (https://docs.stripe.com/api/checkout/sessions/create). */
const MAX_OPEN_MS = DAY_MS + HOUR_MS

/**
 * The result includes every session of the order that is still open. An older one that is paid or processing may be
 * missing, because the search for intents finds it.
 *
 * @param isExpected Stripe has shown that the journal has lost something of this order
 * @returns `undefined` if Stripe gave no complete list
 */
export async function listSessions(
  stripe: StripeApi,
  situation: Situation,
  account: string | undefined,
  isExpected: boolean,
): Promise<readonly Session[] | undefined> {
  const { request, revisions, nowMs, journalSinceMs } = situation
  const list = (query: Readonly<Record<string, string | undefined>>): Promise<readonly Session[] | undefined> =>
    stripe.listAll(account, SESSIONS_PATH, query, parseSession)
  const startMs = findSearchStartMs(situation)
  const firstPage = await stripe.list(account, SESSIONS_PATH, createdBetween(startMs), 1)
  if (firstPage.kind === 'complete') return stripe.parseAll(firstPage, parseSession)
  if (firstPage.kind !== 'cut-short') return undefined

  // The account has too many sessions to read them all while a customer waits.
  const newest = firstPage.items.flatMap((item) => parseSession(item) ?? [])
  const asked = request.kind === 'checkout' ? request.checkout : request.order?.terms
  const customer = asked?.account === account ? asked?.customer : undefined
  const wasAlwaysCustomer = revisions.every(({ terms, session }) => (session ?? terms)?.customer === customer)
  const ofCustomer = customer === undefined ? undefined : await list({ customer })
  const isOneCustomer = ofCustomer && wasAlwaysCustomer && !isExpected
  // A lost session may be a guest's, who has signed in since. If the journal has simply been replaced, that session is
  // older than the journal.
  const isOnlyYoung = isFirstTry(situation) && !isExpected && asked && findCreatedAtMs(situation) === undefined
  const [fromMs, toMs] = [
    Math.max(startMs, nowMs - MAX_OPEN_MS),
    isOneCustomer || isOnlyYoung ? journalSinceMs : Infinity,
  ]
  const byTime = toMs < fromMs ? [] : await list(createdBetween(fromMs, toMs + HOUR_MS))
  // A later read has the newer status, so it comes first.
  return byTime && [...byTime, ...(ofCustomer ?? []), ...newest]
}
