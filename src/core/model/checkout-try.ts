/**
 * A try is a revision of a charge that `checkoutRoutes` has opened for one click of a shopper. Every process on the journal
 * may send or settle it, so the core has to know these few rules. backend/checkout/ has the others.
 */
import { getEntryBase } from './entry.ts'
import type { CanceledEntry, JournalEntry, PendingEntry } from './entry.ts'

/** The field of the fingerprint that identifies a try. Older versions and pruning keep the fingerprint whole. */
export const TRY_FIELD = 'checkoutTry'

export function isCheckoutTry({ kind, fingerprint }: JournalEntry): boolean {
  return kind === 'charge' && TRY_FIELD in fingerprint
}

/**
 * Ends a try that has had no effect, so that the shopper is not charged after she has given up. Unlike `canceled`,
 * `rejected` allows the next revision. The version stays the same.
 */
export function rejectUnprocessed(entry: PendingEntry | CanceledEntry, nowMs: number): JournalEntry {
  const code = entry.state === 'pending' ? entry.reason : entry.by
  return {
    ...getEntryBase(entry),
    state: 'rejected',
    rejection: { kind: 'not-applied', code, status: 0, behindKey: true },
    settledAtMs: nowMs,
    // This raises the alert, because the cause is the shop's to fix.
    ...(code !== 'caller' && { notes: { ...entry.notes, unseen: true } }),
  }
}

/** Whether {@link rejectUnprocessed} has ended this try. */
export function isUnprocessedTry(entry: JournalEntry): boolean {
  const isNotApplied = entry.state === 'rejected' && entry.rejection.kind === 'not-applied'
  return isNotApplied && entry.lastAmbiguousAtMs === null && isCheckoutTry(entry)
}
