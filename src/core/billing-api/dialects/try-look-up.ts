/**
 * What a look-up of a checkout's try changes beyond the evidence that settles any write. The core reaches
 * these rules through `apiDialect`, so that a page's client does not bundle them.
 */
import { PRUNED } from '../../model/entry/amounts.ts'
import { awaitsDecision, isCheckoutTry, isPaymentSession } from '../../model/entry/checkout-try.ts'
import { getEntryBase, isFinal } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { toEvidenceRecord } from '../../model/response/evidence.ts'
import type { Evidence } from '../../model/response/evidence.ts'
import type { JsonObject } from '../../util/json.ts'
import { matchesRequest } from '../../model/response/receipt.ts'
import type { OpenFinding } from '../dialect.ts'

/** Returns the next version, or the entry itself. */
export function applyLookUpToTry(entry: JournalEntry, finding: Evidence | OpenFinding, nowMs: number): JournalEntry {
  if (finding.found !== 'unclear') return stopIfReceiptDiffers(entry, finding)
  const isUnpaid = finding.open?.progress === 'requires_action' && entry.state === 'accepted' && isPaymentSession(entry)
  return isUnpaid ? { ...entry, version: entry.version + 1, notes: { ...entry.notes, unpaidAtMs: nowMs } } : entry
}

/**
 * Ends a try as `unknown` if a look-up shows that it was paid with another amount or currency, as a first response would.
 * Otherwise it would stay open, and the shop would not learn of the money.
 */
function stopIfReceiptDiffers(entry: JournalEntry, evidence: Evidence): JournalEntry {
  const isPayable = entry.state === 'rejected' ? entry.rejection.formId : !isFinal(entry)
  if (evidence.found !== 'applied' || !isCheckoutTry(entry) || !isPayable || awaitsDecision(entry)) return entry
  // A closed payment session can be paid after it was pruned.
  const expected = (entry.expected[PRUNED] as JsonObject | undefined) ?? entry.expected
  if (matchesRequest(expected, evidence.receipt)) return entry
  return {
    ...getEntryBase(entry),
    version: entry.version + 1,
    expected,
    evidence: [...entry.evidence, toEvidenceRecord(evidence)],
    state: 'unknown',
    reason: 'receipt-differs',
    receipt: { ...evidence.receipt, status: 'succeeded' },
  }
}
