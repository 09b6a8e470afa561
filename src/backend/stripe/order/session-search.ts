/** Lists the Checkout Sessions that may belong to an order. Stripe has no search for sessions. */
import { DAY_MS, HOUR_MS } from '../../../core/model/time.ts'
import { createdBetween } from '../api.ts'
import type { StripeApi } from '../api.ts'
import { SESSIONS_PATH } from '../entry.ts'
import { parseSession } from '../session.ts'
import type { Session } from '../session.ts'
import { findCreatedAtMs, findSearchStartMs, isFirstTry } from './recovery.ts'
import type { Situation } from './situation.ts'

/**
 * The longest that a session can be open: one day (https://docs.stripe.com/api/checkout/sessions/create), plus an hour
 * as a safety margin.
 */
const MAX_OPEN_MS = DAY_MS + HOUR_MS
/** How many pages of sessions of any status we read while a customer waits. Above that, we read only the open ones. */
const MAX_FULL_PAGES = 10

export interface SessionList {
  readonly sessions: readonly Session[]
  /**
   * Whether the list has every session created during the order's life. If not, the search for PaymentIntents finds the
   * sessions that are paid or processing.
   */
  readonly isWhole: boolean
}

/**
 * Whether the run has to find every open Checkout Session of the order. It does if it may charge a card, create a
 * session or close the order, because none of these is safe while another session is payable.
 */
export function needsAllOpenSessions({ request: { kind }, revisions }: Situation): boolean {
  if (kind === 'resume') return revisions.some(({ tries }) => tries.length > 0)
  return kind !== 'find' && kind !== 'webhook'
}

/**
 * @param isExpected whether Stripe has shown that the journal has lost a PaymentIntent or a session of this order
 * @returns the sessions that may belong to the order; `undefined` if a required list could not be read in full
 */
export async function listSessions(
  stripe: StripeApi,
  situation: Situation,
  account: string | undefined,
  isExpected: boolean,
): Promise<SessionList | undefined> {
  const { request, revisions, nowMs, journalSinceMs } = situation
  const list = (query: Readonly<Record<string, string | undefined>>): Promise<readonly Session[] | undefined> =>
    stripe.listAll(account, SESSIONS_PATH, query, parseSession)
  const startMs = findSearchStartMs(situation)
  const firstPage = await stripe.list(account, SESSIONS_PATH, createdBetween(startMs), 1)
  const all = stripe.parseAll(firstPage, parseSession)
  if (firstPage.kind !== 'cut-short') return all && { sessions: all, isWhole: true }

  // The account has too many sessions to read them all while a customer waits. Keep the first page, and list only this
  // customer's sessions and the open ones.
  const newest = firstPage.items.flatMap((item) => parseSession(item) ?? [])
  const asked = request.kind === 'checkout' ? request.checkout : request.order?.terms
  const stored = revisions
    .filter((revision) => revision.account === account)
    .map((revision) => revision.session ?? revision.terms)
  const customers = [...(asked && asked.account === account ? [asked] : []), ...stored].map((terms) => terms?.customer)
  const customer = customers.find(Boolean)
  const ofCustomer = customer === undefined ? undefined : await list({ customer })
  const isOneCustomer = ofCustomer && customers.every((other) => other === customer)
  const isOnlyYoung = isFirstTry(situation) && asked && findCreatedAtMs(situation) === undefined
  // List open sessions of all customers too, because a lost session may belong to a guest who has signed in since. If
  // we only suspect that a new journal has replaced a lost one, list only up to the new journal's creation, because any
  // lost session is older than that.
  const toMs = !isExpected && (isOneCustomer || isOnlyYoung) ? journalSinceMs : Infinity
  const fromMs = Math.max(startMs, nowMs - MAX_OPEN_MS)
  const isNeeded = fromMs <= toMs && (isExpected || needsAllOpenSessions(situation))
  const range = createdBetween(fromMs, toMs + HOUR_MS)
  // If a session is known to be missing, try to list every status. It may have completed for free, and then it has no
  // PaymentIntent that a search could find.
  const ofAnyStatus = isExpected ? await stripe.list(account, SESSIONS_PATH, range, MAX_FULL_PAGES) : undefined
  if (ofAnyStatus && ofAnyStatus.kind !== 'cut-short') {
    const sessions = stripe.parseAll(ofAnyStatus, parseSession)
    return sessions && { sessions: [...sessions, ...(ofCustomer ?? []), ...newest], isWhole: false }
  }
  const open = isNeeded ? await list({ status: 'open', ...range }) : []
  // Put the results of later requests first: their statuses are newer, and the caller keeps the first of each ID.
  return open && { sessions: [...open, ...(ofCustomer ?? []), ...newest], isWhole: false }
}
