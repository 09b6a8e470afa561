/** Decides whether money in an entry is waiting for a person. alerts.ts applies these rules to a whole journal. */
import { decodeRevision, findPaid, FREE_PAYMENT_ID, isOrderEntry } from '../backend/stripe/order/state.ts'
import { decodeRefund, isCallbackDue, isRefundEntry } from '../backend/stripe/refund/state.ts'
import { JournalUnavailableError } from '../core/errors.ts'
import { isDeliverable } from '../core/model/entry.ts'
import type { Contradiction, JournalEntry } from '../core/model/entry.ts'
import { DAY_MS } from '../core/model/time.ts'

/**
 * Why an entry needs a person.
 *
 * - `contradicted`: two results contradict each other.
 * - `paid-twice`: two revisions of one operation took effect.
 * - `unknown`: it may have taken effect, and nothing more is sent.
 * - `rejected`: it was rejected, and no caller received the rejection.
 * - `expired`: it was canceled, because it could not be sent in time.
 * - `refund-failed`: the customer did not get a refund.
 * - `undelivered`: a write, a payment try, a refund or an expired Checkout Session still has no result.
 * - `callback-due`: `onPaid`, `onFailed`, `onRefundFailed` or `onReversed` has not succeeded.
 * - `still-processing`: the provider accepted it three weeks ago, and no result was recorded.
 */
export type EntryAlertReason =
  | 'contradicted'
  | 'paid-twice'
  | 'unknown'
  | 'rejected'
  | 'expired'
  | 'refund-failed'
  | 'undelivered'
  | 'callback-due'
  | 'still-processing'

export interface Problem {
  readonly reason: EntryAlertReason
  /** The cause, such as `unauthorized`, the rejection's code, the name of the callback, or the ID of a second payment. */
  readonly detail: string
  /** When it began, as a Unix time in milliseconds. */
  readonly sinceMs: number
}

/** The slowest bank debits take about 14 business days (https://docs.stripe.com/payments/sepa-debit). */
const MAX_PROCESSING_MS = 21 * DAY_MS
/**
 * A Checkout Session expires within 24 hours (https://docs.stripe.com/api/checkout/sessions/create). The rest is time
 * for the next poll, even that of a daily cron job.
 */
const MAX_SESSION_OPEN_MS = 3 * DAY_MS

/**
 * Finds the first problem of an entry that is old enough and not acknowledged.
 *
 * @param revisions all revisions of the operation. Only needed if {@link dependsOnRevisions}
 * @param olderThanMs how long open work counts as healthy
 */
export function findProblem(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
  nowMs: number,
  olderThanMs: number,
): Problem | undefined {
  const acknowledged = entry.notes?.acknowledged ?? []
  return listProblems(entry, revisions).find(({ reason, sinceMs }) => {
    if (acknowledged.some((one) => one.reason === reason && one.sinceMs === sinceMs)) return false
    if (reason === 'undelivered' || reason === 'callback-due') return nowMs - sinceMs >= olderThanMs
    return reason !== 'still-processing' || nowMs - sinceMs >= MAX_PROCESSING_MS
  })
}

/** Whether another revision can raise or end an alert for this entry. */
export function dependsOnRevisions(entry: JournalEntry): boolean {
  return entry.state === 'succeeded' ? entry.revision > 1 : isUnseenRejection(entry) || isExpired(entry)
}

/** Handles the error of reading an entry's revisions. One unreadable revision must not stop a scan of the journal. */
export function skipIfUnreadable(error: unknown): readonly JournalEntry[] {
  if (error instanceof JournalUnavailableError && (error.fault === 'damaged' || error.fault === 'newer-format'))
    return []
  throw error
}

/** Lists the problems of an entry, however young they are, and whether or not they are acknowledged. */
export function listProblems(entry: JournalEntry, revisions: readonly JournalEntry[]): readonly Problem[] {
  const { contradiction, namedAtMs } = entry
  if (contradiction) return listContradictions(entry, contradiction)
  if (entry.state === 'unknown') return [{ reason: 'unknown', detail: entry.reason, sinceMs: namedAtMs }]
  if (entry.state === 'succeeded') return listSecondPayments(entry, revisions)
  if (isRefundEntry(entry)) return listRefundProblems(entry)
  if (isOrderEntry(entry)) return listOrderProblems(entry)
  if (isDeliverable(entry)) {
    // Before the first attempt, `notBeforeMs` is the time until which a meter collects its batch.
    const sinceMs = Math.max(namedAtMs, entry.attemptsBegun === 0 ? entry.notBeforeMs : 0)
    return [{ reason: 'undelivered', detail: entry.reason, sinceMs }]
  }
  // With `requires_action`, the next step is the customer's, who is free to leave.
  if (entry.state === 'accepted')
    return entry.progress === 'processing'
      ? [{ reason: 'still-processing', detail: 'processing', sinceMs: namedAtMs }]
      : []

  // A later revision raises its own alert if it fails too.
  if (revisions.some((other) => other.revision > entry.revision || other.state === 'succeeded')) return []
  const sinceMs = entry.settledAtMs
  if (entry.state === 'rejected')
    return isUnseenRejection(entry)
      ? [{ reason: 'rejected', detail: entry.rejection.code ?? entry.rejection.kind, sinceMs }]
      : []
  return isExpired(entry) ? [{ reason: 'expired', detail: entry.by, sinceMs }] : []
}

/** An entry stores only its first contradiction. A further payment is in its evidence, and is a problem of its own. */
function listContradictions(entry: JournalEntry, { atMs, receipt, word }: Contradiction): Problem[] {
  const reason = isSecondPayment(entry) ? 'paid-twice' : 'contradicted'
  const problems: Problem[] = [{ reason, detail: receipt?.id ?? word, sinceMs: atMs }]
  // An order stores its latest contradiction instead.
  if (isOrderEntry(entry)) return problems
  const known = new Set([entry.key, receipt?.id, 'receipt' in entry ? entry.receipt?.id : undefined])
  for (const { receiptId, atMs: sinceMs } of entry.evidence) {
    if (receiptId === null || known.has(receiptId)) continue
    known.add(receiptId)
    if (sinceMs > atMs) problems.push({ reason, detail: receiptId, sinceMs })
  }
  return problems
}

function isUnseenRejection(entry: JournalEntry): boolean {
  return entry.state === 'rejected' && entry.notes?.unseen === true
}

/** An entry is only pruned once its alert has ended, or by a version without alerts. */
function isExpired(entry: JournalEntry): boolean {
  const isLate = entry.state === 'canceled' && (entry.by === 'send-before' || entry.by === 'too-late')
  return isLate && entry.request.body !== null
}

/** The later revision raises the alert, whichever was paid first. */
function listSecondPayments(
  entry: JournalEntry & { state: 'succeeded' },
  revisions: readonly JournalEntry[],
): Problem[] {
  // Such a revision raises the alert itself. Older versions do not mark it, and may clear its contradiction.
  if (revisions.some((other) => isSecondPayment(other) && (other.contradiction ?? other.notes?.acknowledged))) return []
  const earlier = revisions.filter(({ revision }) => revision < entry.revision).map(findPaymentId)
  const id = earlier.length > 0 ? findPaymentId(entry) : undefined
  const other = earlier.find((one) => one !== undefined && one !== id)
  return id && other ? [{ reason: 'paid-twice', detail: `${other}, ${id}`, sinceMs: entry.settledAtMs }] : []
}

function isSecondPayment(entry: JournalEntry): boolean {
  return isOrderEntry(entry) && decodeRevision(entry).isSecondPayment
}

function findPaymentId(entry: JournalEntry): string | undefined {
  if (!isOrderEntry(entry)) return entry.state === 'succeeded' ? entry.receipt.id : undefined
  const id = findPaid([decodeRevision(entry)])?.payment.id
  return id === FREE_PAYMENT_ID ? undefined : id
}

/** An order that is merely unpaid has no problem, because its customer is free to leave. */
function listOrderProblems(entry: JournalEntry): Problem[] {
  const { state, session, tries, failures, lastTryAtMs } = decodeRevision(entry)
  const phase = 'phase' in state ? state.phase : undefined
  const problems: Problem[] = []
  const callback = state.kind === 'paid' ? 'onPaid' : failures.length > 0 ? 'onFailed' : undefined
  if (callback) problems.push({ reason: 'callback-due', detail: callback, sinceMs: entry.highestWallMs })
  for (const { isSent, beganAtMs, firstBeganAtMs = beganAtMs } of tries) {
    if (!isSent || phase !== 'awaiting-action')
      problems.push({ reason: 'undelivered', detail: 'payment-try', sinceMs: firstBeganAtMs })
  }
  // No process has learned how the session ended, so it may be paid.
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
  if (entry.state === 'rejected' && isUnseenRejection(entry))
    return [{ reason: 'refund-failed', detail: entry.rejection.code ?? 'failed', sinceMs: entry.settledAtMs }]
  if (entry.state !== 'accepted') return []
  if (isCallbackDue(refund))
    return [{ reason: 'callback-due', detail: isOwn ? 'onRefundFailed' : 'onReversed', sinceMs: entry.highestWallMs }]
  if (state.kind !== 'made') return [{ reason: 'undelivered', detail: 'checking', sinceMs: entry.namedAtMs }]
  // A dispute stays open for months, and `onReversed` has reported it.
  return isOwn ? [{ reason: 'still-processing', detail: state.status, sinceMs: entry.namedAtMs }] : []
}
