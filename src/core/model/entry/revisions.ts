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
  const contradicted = revisions.find((other) => other.contradiction !== null)
  if (contradicted) return contradicted

  const isStopped = entry.state === 'canceled' || (entry.state === 'unknown' && entry.reason === 'superseded')
  const isOneTryRejected = entry.state === 'rejected' && entry.rejection.ofOneTry === true
  const mayBePaidBySession = entry.state !== 'succeeded' && revisions.some(isPaymentSession)
  const succeeded = revisions.find((other) => other.state === 'succeeded')
  if (succeeded && (isStopped || isOneTryRejected || mayBePaidBySession || isDeliverable(entry))) return succeeded

  const isUnsent = entry.state === 'pending' || entry.state === 'canceled'
  const isInconclusiveRejection =
    entry.state === 'rejected' && (mayBePaidBySession || (isOneTryRejected && !entry.rejection.behindKey))
  if (!isUnsent && !isInconclusiveRejection) return undefined

  // An accepted revision overrules a canceled or rejected entry, but not one that is still waiting to be sent.
  return revisions.find(
    ({ state }) => state === 'sending' || state === 'unknown' || (entry.state !== 'pending' && state === 'accepted'),
  )
}
