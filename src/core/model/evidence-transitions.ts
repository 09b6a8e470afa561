/** How evidence changes an entry. Only transitions.ts calls this, and sets the next version. */
import { isCheckoutTry } from './checkout-try.ts'
import { addContradiction, getStoredReceipt, isDifferentEffect, mayBePaidLater } from './contradiction.ts'
import { getEntryBase, isFinal, withoutUnseen, withUnseen } from './entry.ts'
import type { EntryBase, JournalEntry } from './entry.ts'
import { toEvidenceRecord } from './evidence.ts'
import type { Evidence, EvidenceRecord } from './evidence.ts'
import type { Receipt, Rejection } from './verdict.ts'

/**
 * Applies what a webhook, a lookup or a person says about the operation's result. An open entry becomes `succeeded` or
 * `rejected`. A result that conflicts with a final entry is stored as a contradiction, which only a person can resolve.
 */
export function applyEvidenceEvent(
  entry: JournalEntry,
  evidence: Evidence,
  take: 'applied' | 'not-applied' | 'miss',
  nowMs: number,
): JournalEntry {
  // Webhooks are delivered at least once. A duplicate must neither undo a manual decision nor be recorded twice.
  const record = toEvidenceRecord(evidence)
  const isKnown = (earlier: EvidenceRecord): boolean =>
    earlier.found === record.found && earlier.receiptId === record.receiptId
  const decisionIndex = entry.evidence.findLastIndex((earlier) => earlier.source === 'decision')
  const wasKnownBeforeDecision = entry.evidence.slice(0, Math.max(0, decisionIndex)).some(isKnown)
  const isOverruled = record.source !== 'decision' && take !== 'miss' && wasKnownBeforeDecision
  if (isOverruled) return entry

  const last = entry.evidence.at(-1)
  const isRepeat =
    record.found !== 'nothing' && record.source !== 'decision' && last?.source === record.source && isKnown(last)
  const records = isRepeat ? entry.evidence : trimEvidence([...entry.evidence, record])
  if (isRepeat && isFinal(entry)) return entry

  const noted = { ...entry, evidence: records, misses: take === 'miss' ? entry.misses + 1 : entry.misses }
  if (take === 'miss') return noted

  // Evidence must not silently replace a final result, and only a person's decision clears a contradiction.
  const reported = toReportedResult(evidence)
  const isPaidLater = reported.receipt !== null && mayBePaidLater(entry)
  const isContradicted = entry.contradiction
    ? evidence.source !== 'decision'
    : isFinal(entry) && !isPaidLater && !isSameResult(entry, reported)
  if (isContradicted) return addContradiction(noted, null, reported, nowMs)

  // The money is still owed after "not applied", so raise an alert. Only a webhook handler is trusted to act on a failed
  // payment by itself, and a customer whose payment at the checkout has failed owes nothing.
  const isHandled = (evidence.source === 'webhook' && entry.kind !== 'usage') || isCheckoutTry(entry)
  const confirmsFinalState = isFinal(entry) && !isPaidLater && !entry.contradiction
  if (confirmsFinalState) {
    // A look-up may find the failure seconds before its webhook comes, and the alert must not depend on which is first.
    const isAfterLookUp = isHandled && last?.source === 'look-up'
    return confirmRejection(isAfterLookUp ? withoutUnseen(noted) : noted, reported)
  }

  const base = { ...getEntryBase(noted), contradiction: null }
  let rejectedBase: EntryBase = base
  // An entry that was rejected already keeps its `unseen` flag as it is, or one failure would raise a second alert.
  if (entry.state !== 'rejected') rejectedBase = isHandled ? withoutUnseen(base) : withUnseen(base)
  if (entry.state === 'accepted')
    rejectedBase = { ...rejectedBase, notes: { ...rejectedBase.notes, failedId: entry.receipt.id } }

  const next: JournalEntry = reported.receipt
    ? { ...withoutUnseen(base), state: 'succeeded', receipt: reported.receipt, settledAtMs: nowMs }
    : { ...rejectedBase, state: 'rejected', rejection: reported.rejection, settledAtMs: nowMs }

  // Two different receipts may mean a double charge, which needs a manual decision.
  const stored = getStoredReceipt(entry)
  const isSecondEffect =
    evidence.source !== 'decision' &&
    stored !== null &&
    reported.receipt !== null &&
    isDifferentEffect(entry, stored, reported.receipt)
  return isSecondEffect
    ? addContradiction(next, null, { word: 'accepted', receipt: stored, rejection: null }, nowMs)
    : next
}

/**
 * A stored rejection may cover only this device's attempts. If evidence confirms it for the idempotency key, set
 * `behindKey`, which means that it covers the attempts of all devices.
 */
function confirmRejection(entry: JournalEntry, { rejection }: ReportedResult): JournalEntry {
  return entry.state === 'rejected' && rejection?.behindKey
    ? { ...entry, rejection: { ...entry.rejection, behindKey: true } }
    : entry
}

type ReportedResult =
  | { readonly word: 'succeeded'; readonly receipt: Receipt; readonly rejection: null }
  | { readonly word: 'refused'; readonly receipt: null; readonly rejection: Rejection }

function toReportedResult(evidence: Evidence): ReportedResult {
  if (evidence.found === 'applied') return { word: 'succeeded', receipt: evidence.receipt, rejection: null }
  // Finding nothing does not rule out that another device's request with this key still succeeds. So the rejection is
  // not marked as covering all attempts (`behindKey`).
  const rejection = evidence.found === 'nothing' ? { status: 0, behindKey: false } : evidence.rejection
  return { word: 'refused', receipt: null, rejection: { ...rejection, kind: 'not-applied' } }
}

function isSameResult(entry: JournalEntry, reported: ReportedResult): boolean {
  if (entry.state === 'succeeded')
    return reported.receipt !== null && !isDifferentEffect(entry, entry.receipt, reported.receipt)
  return reported.receipt === null
}

export function trimEvidence(records: readonly EvidenceRecord[]): readonly EvidenceRecord[] {
  /** Manual decisions are kept even beyond this limit. */
  const MAX_LISTED_EVIDENCE = 20
  let surplus = records.length - MAX_LISTED_EVIDENCE
  return records.filter(({ source }) => source === 'decision' || surplus-- <= 0)
}
