/** The problems of orders, refunds and renewals, from which `findAlerts` makes its alerts. */
import { isReplaced, listSecondPayments } from '../write-problems.ts'
import type { Problem } from '../write-problems.ts'
import type { Contradiction, JournalEntry } from '../../core/model/entry/entry.ts'
import { DAY_MS } from '../../core/util/time.ts'
import {
  decodeRevision,
  findPaid,
  findRefundedPaymentId,
  FREE_PAYMENT_ID,
  isOrderEntry,
} from '../../addons/stripe/order/state.ts'
import { decodeRefund, isCallbackDue, isRefundEntry } from '../../addons/stripe/refund/state.ts'
import { isRenewalEntry, listRenewalProblems } from '../../addons/stripe/renewals/state.ts'

/**
 * How long a Checkout Session may stay open before it raises an alert. It expires within 24 hours
 * (https://docs.stripe.com/api/checkout/sessions/create). The other two days leave time for the next poll to notice
 * that, even if only a daily cron job polls.
 */
const MAX_SESSION_OPEN_MS = 3 * DAY_MS

/** @returns `undefined` if the rules for an ordinary write apply to the entry */
export function listStripeProblems(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
): readonly Problem[] | undefined {
  if (isRenewalEntry(entry)) return listRenewalProblems(entry)
  if (entry.contradiction) return isOrderEntry(entry) ? [toOrderConflict(entry, entry.contradiction)] : undefined
  if (entry.state === 'unknown') return undefined
  if (isOrderEntry(entry)) return listOrderProblems(entry, revisions)
  return isRefundEntry(entry) && entry.state !== 'succeeded' ? listRefundProblems(entry) : undefined
}

/** An order stores its latest contradiction, not its first, so its evidence has no later payment to add. */
function toOrderConflict(entry: JournalEntry, { atMs, receipt, word }: Contradiction): Problem {
  const isRefunded = receipt !== null && receipt.id === findRefundedPaymentId(entry)
  return {
    reason: decodeRevision(entry).isSecondPayment ? 'paid-twice' : 'contradicted',
    detail: isRefunded ? `refunded ${receipt.id}` : (receipt?.id ?? word),
    sinceMs: atMs,
  }
}

function hasSecondPaymentAlert(entry: JournalEntry): boolean {
  return decodeRevision(entry).isSecondPayment && Boolean(entry.contradiction ?? entry.notes?.acknowledged)
}

function findPaymentId(entry: JournalEntry): string | undefined {
  const id = findPaid([decodeRevision(entry)])?.payment.id
  return id === FREE_PAYMENT_ID ? undefined : id
}

/** Lists the problems of an order. Being unpaid is not one, because a customer may abandon a checkout. */
function listOrderProblems(entry: JournalEntry, revisions: readonly JournalEntry[]): Problem[] {
  // A revision that is flagged as a second payment raises its own alert, so do not add another. Comparing the payments
  // covers old entries, which lack that flag and may have lost their contradiction.
  if (entry.state === 'succeeded')
    return revisions.some(hasSecondPaymentAlert) ? [] : listSecondPayments(entry, revisions, findPaymentId)

  const { state, session, tries, failures, expiry, subscriptionId, lastTryAtMs } = decodeRevision(entry)
  const phase = 'phase' in state ? state.phase : undefined
  const problems: Problem[] = []

  const callbacks = { onPaid: state.kind === 'paid', onFailed: failures.length > 0, onExpired: expiry !== undefined }
  const [callback] = Object.entries(callbacks).find(([, isDue]) => isDue) ?? []
  if (callback) problems.push({ reason: 'callback-due', detail: callback, sinceMs: entry.highestWallMs })

  // The customer has a subscription that is not paid, and cannot sign up again while it is active.
  if (subscriptionId !== undefined && phase === 'unpaid')
    problems.push({ reason: 'payment-failed', detail: subscriptionId, sinceMs: entry.namedAtMs })

  const hasUnseenFailure = entry.notes?.unseen === true && !isReplaced(entry, revisions)
  // Do not report a failure while a later payment is under way, or the customer may be asked to pay twice.
  if (hasUnseenFailure && (phase === undefined || phase === 'unpaid'))
    problems.push({ reason: 'payment-failed', detail: 'onFailed', sinceMs: lastTryAtMs ?? entry.namedAtMs })

  for (const { isSent, beganAtMs, firstBeganAtMs = beganAtMs } of tries) {
    if (!isSent || phase !== 'awaiting-action')
      problems.push({ reason: 'undelivered', detail: 'payment-try', sinceMs: firstBeganAtMs })
  }

  // Alert if the Checkout Session's result is still not recorded long after it expired: the customer may have paid.
  if (session && phase === 'awaiting-action') {
    const sinceMs = Math.max(entry.namedAtMs, lastTryAtMs ?? 0) + MAX_SESSION_OPEN_MS
    problems.push({ reason: 'undelivered', detail: 'checkout-session', sinceMs })
  }

  if (phase === 'processing')
    problems.push({ reason: 'still-processing', detail: phase, sinceMs: lastTryAtMs ?? entry.namedAtMs })
  return problems
}

function listRefundProblems(entry: JournalEntry): Problem[] {
  const refund = decodeRefund(entry)
  const { state, isOwn } = refund
  if (entry.state === 'rejected' && entry.notes?.unseen)
    return [{ reason: 'refund-failed', detail: entry.rejection.code ?? 'failed', sinceMs: entry.settledAtMs }]
  if (entry.state !== 'accepted') return []
  if (isCallbackDue(refund))
    return [{ reason: 'callback-due', detail: isOwn ? 'onRefundFailed' : 'onReversed', sinceMs: entry.highestWallMs }]
  if (state.kind !== 'made') return [{ reason: 'undelivered', detail: 'checking', sinceMs: entry.namedAtMs }]
  // A dispute raises no `still-processing` alert: it stays open for months, and `onReversed` has already reported it.
  return isOwn ? [{ reason: 'still-processing', detail: state.status, sinceMs: entry.namedAtMs }] : []
}
