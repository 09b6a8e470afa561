/** What an order's payment sessions mean for the page and for a new try, as pure functions. */
import { isPaymentSession } from '../../core/model/entry/checkout-try.ts'
import type { AcceptedEntry, JournalEntry } from '../../core/model/entry/entry.ts'
import { findField, isJsonObject } from '../../core/util/json.ts'
import { readActionUrl } from '../../core/model/outcome/outcome.ts'
import { parseReceived } from '../../core/util/parse-json.ts'
import { DAY_MS, MINUTE_MS } from '../../core/util/time.ts'
import { readNextAction } from '../../core/billing-api/dialects/api-response.ts'
import type { PageAnswer } from '../page/responses.ts'
import type { LookUp } from './open-payment.ts'
import { CHECKING, hasPrice } from './rules.ts'
import type { Price } from './rules.ts'

/**
 * A look-up closes a session after 34 days (core/billing-api/dialects/status-look-up.ts), so the customer has four days to pay
 * in it.
 */
const MAX_SESSION_REUSE_MS = 30 * DAY_MS

/** Long enough for most customers to pay, and too short for support to have refunded that payment too. */
const JUST_UNPAID_MS = 5 * MINUTE_MS

/** What the page passes as `paymentMethod` to get a session. */
export const HOSTED = 'hosted'

/**
 * By dialect, the field whose value the provider accepts only once (https://paystack.com/docs/api/transaction/,
 * https://razorpay.com/docs/api/orders/create/).
 */
const UNIQUE_FIELDS: ReadonlyMap<string, string> = new Map([
  ['paystack', 'reference'],
  ['razorpay', 'receipt'],
])

/**
 * Returns a sentence for the log if a reused value may be why the provider made no session, and otherwise `''`. It goes
 * by the request, because Razorpay has one error code for all bad input.
 */
export function explainUniqueField({ attempts, dialect, request }: JournalEntry): string {
  const field = UNIQUE_FIELDS.get(dialect.name)
  if (!field || attempts.at(-1)?.status !== 400 || !findField(parseReceived(request.body ?? ''), field)) return ''
  return ` Your body() sets ${field}, which has to be unique for each payment session. With the order's ID there, a changed cart cannot be paid.`
}

export function isOpenSession(entry: JournalEntry): entry is AcceptedEntry {
  return entry.state === 'accepted' && isPaymentSession(entry) && !entry.contradiction
}

/** Whether the session was created, or stored as unpaid, within the last few minutes. */
export function wasJustUnpaid({ namedAtMs, notes }: JournalEntry, nowMs: number): boolean {
  return nowMs < (notes?.unpaidAtMs ?? namedAtMs) + JUST_UNPAID_MS
}

/** Whether the customer can still pay in this session: it is open, or we have closed it, for its age or by evidence. */
export function isPayableSession(entry: JournalEntry): boolean {
  return (
    isOpenSession(entry) || (entry.state === 'rejected' && entry.rejection.formId !== undefined && !entry.contradiction)
  )
}

/**
 * Decides what the page hears about an order that has no paid or running try, except perhaps in a session.
 *
 * @param lookUps the request's look-ups, by key
 * @returns `undefined` if no session is for this price, and each open one was found unpaid
 */
export function answerSessions(
  revisions: readonly JournalEntry[],
  lookUps: ReadonlyMap<string, LookUp>,
  price: Price,
  nowMs: number,
): PageAnswer | undefined {
  const results = revisions.filter(isPayableSession).map(({ key }) => lookUps.get(key)?.result)
  if (results.some((result) => result?.kind === 'in-progress' && result.progress === 'processing'))
    return { status: 'processing' }
  const open = revisions.filter(isOpenSession)
  const reusable = open.findLast(
    (session) => hasPrice(session, price) && nowMs < session.namedAtMs + MAX_SESSION_REUSE_MS,
  )
  if (reusable) return toSessionAnswer(reusable)
  // A closed session without a status does not count. The provider may have deleted it, and no alert would free the
  // order.
  return open.every(({ key }) => lookUps.get(key)?.result.kind === 'in-progress') ? undefined : CHECKING
}

/** A session keeps its first link and data, because a look-up may have none. */
function toSessionAnswer({ nextAction, progress }: AcceptedEntry): PageAnswer {
  if (progress === 'processing') return { status: 'processing' }
  const action = readNextAction(nextAction)
  return {
    status: 'requires-action',
    url: readActionUrl(action),
    data: isJsonObject(action) ? action['data'] : undefined,
  }
}
