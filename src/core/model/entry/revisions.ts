/** Decides which revision speaks for an operation. */
import { isPaymentSession } from './checkout-try.ts'
import { isDeliverable } from './entry.ts'
import type { JournalEntry } from './entry.ts'

/**
 * Finds another revision whose outcome the caller must get instead of this one's, so that a paid operation is never
 * reported as failed. In order of precedence:
 *
 * 1. A contradicted revision.
 * 2. A succeeded revision, if this one is still deliverable, canceled, superseded, or has a rejection that
 *    applies to one payment attempt and not to the whole order (`ofOneTry`).
 * 3. A revision that may have taken effect, if this one was never sent or if its `ofOneTry` rejection does not
 *    prove that earlier payment attempts failed.
 *
 * A checkout's older payment sessions can be paid beside this revision, so 2 and 3 also apply to an order that has any.
 */
export function chooseDecidingRevision(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
): JournalEntry | undefined {
  const isOfOneTry = entry.state === 'rejected' && entry.rejection.ofOneTry === true
  const isStopped = entry.state === 'canceled' || (entry.state === 'unknown' && entry.reason === 'superseded')
  const isUnsent = entry.state === 'pending' || entry.state === 'canceled'
  const mayHaveWorked = (other: JournalEntry): boolean =>
    other.state === 'sending' || other.state === 'unknown' || (entry.state !== 'pending' && other.state === 'accepted')
  const isBesideSessions = entry.state !== 'succeeded' && revisions.some(isPaymentSession)
  const isPartialNo = entry.state === 'rejected' && (isBesideSessions || (isOfOneTry && !entry.rejection.behindKey))
  return (
    revisions.find((other) => other.contradiction !== null) ??
    (isStopped || isOfOneTry || isBesideSessions || isDeliverable(entry)
      ? revisions.find((other) => other.state === 'succeeded')
      : undefined) ??
    (isUnsent || isPartialNo ? revisions.find(mayHaveWorked) : undefined)
  )
}
