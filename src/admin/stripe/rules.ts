/** What `billonce/admin` may list and change of the entries of `stripePayments`. Each function takes any entry. */
import { throwInvalid } from '../../core/errors.ts'
import type { ListFilter } from '../../core/journal/store.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import type { EvidenceSource } from '../../core/model/response/evidence.ts'
import type { Payment } from '../../addons/stripe/answer.ts'
import {
  decodeRevision,
  findPaid,
  isCallbackRecord,
  isChangedByPruning,
  isOrderEntry,
  toNextVersion,
} from '../../addons/stripe/order/state.ts'
import { getRefundFacts, isRefundEntry } from '../../addons/stripe/refund/state.ts'
import { isRenewalEntry, isSweepEntry, isTrackedEntry } from '../../addons/stripe/renewals/state.ts'
import { isWaitingGrantEntry } from '../../addons/stripe/renewals/waiting-grant-state.ts'

export { listStripeProblems } from './problems.ts'

/** Omits Stripe's internal records and other scopes' objects. An alert can name the sweep, so a search finds that. */
export function isListed(entry: JournalEntry, { keyPrefix, kind, operationId }: ListFilter): boolean {
  if (isSweepEntry(entry)) return (keyPrefix ?? operationId) !== undefined
  // A waiting grant has its payment's ID, which without a kind has to find only the payment.
  if (isWaitingGrantEntry(entry)) return (keyPrefix ?? kind) !== undefined
  return !isCallbackRecord(entry) && !(isTrackedEntry(entry) && entry.state === 'canceled')
}

/** What Stripe has charged for a paid order. A discount may have made it less than the order asked for. */
export function findStripePayment(entry: JournalEntry): Payment | undefined {
  return isOrderEntry(entry) ? findPaid([decodeRevision(entry)])?.payment : undefined
}

/** Whether the entry is an order or a refund, whose requests only `stripePayments` can send. */
export function isSentByStripePayments(entry: JournalEntry): boolean {
  return isOrderEntry(entry) || isRefundEntry(entry)
}

/** Whether the entry's `attempts` are its requests. Orders, refunds and renewals record theirs in other ways. */
export function hasAttemptLog(entry: JournalEntry): boolean {
  return !isSentByStripePayments(entry) && !isRenewalEntry(entry)
}

/** Whether `reconcile` may ask about the entry. Refunds and renewals take no evidence from a look-up. */
export function canLookUp(entry: JournalEntry): boolean {
  return !getRefundFacts(entry) && !isRenewalEntry(entry)
}

/** @throws {InvalidInputError} the entry is a refund or belongs to a renewal, and takes no such evidence */
export function assertTakesEvidence(entry: JournalEntry, evidence: EvidenceSource | undefined): void {
  if (isRenewalEntry(entry))
    throwInvalid('evidence', 'does not apply to this entry, which only Stripe decides. Run payments.resume()')

  const refund = getRefundFacts(entry)
  if (!refund) return

  const hasStripeResult = 'code' in refund
  if (hasStripeResult || evidence?.source !== 'decision')
    throwInvalid(
      'evidence',
      "about a refund must have source: 'decision', and is accepted only while Stripe has given no result",
    )
}

/** Whether the entry still means the same without its body and receipt. */
export function canPruneBody(entry: JournalEntry): boolean {
  return !isChangedByPruning(entry)
}

/** The entry's next version, to which the caller adds the acknowledgment of the alert `reason`. */
export function prepareAcknowledgment(entry: JournalEntry, reason: string): JournalEntry {
  const isAboutFailure = reason === 'payment-failed' || reason === 'refund-failed'
  return {
    ...toNextVersion(entry),
    // For an order, a contradiction is an unexpected payment. `recordEvidence` cannot resolve it, so acknowledging the
    // alert clears it.
    contradiction: isOrderEntry(entry) ? null : entry.contradiction,
    notes: { ...entry.notes, ...(isAboutFailure && { unseen: undefined }) },
  }
}
