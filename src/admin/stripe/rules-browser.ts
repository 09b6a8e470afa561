/**
 * Replaces rules.ts in bundles for a page or app (`#stripe-rules` in package.json), whose journal never has an entry of
 * `stripePayments`. If it has one all the same, each function throws: under the rules of an ordinary write, an order
 * would raise wrong alerts, and pruning would delete what it still needs.
 */
import { throwInvalid } from '../../core/errors.ts'
import { isStripeOrder } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'

function assertOrdinary(entry: JournalEntry): undefined {
  if (isStripeOrder(entry) || /^stripe-(?:refunds|renewals|callbacks)$/.test(entry.endpoint))
    throwInvalid(
      'journal',
      'has entries of billonce/stripe, which a bundle for the browser cannot read. Bundle your server with the export condition node, workerd or edge-light',
    )
}

function isOrdinary(entry: JournalEntry): boolean {
  assertOrdinary(entry)
  return true
}

export {
  assertOrdinary as assertTakesEvidence,
  assertOrdinary as findStripePayment,
  assertOrdinary as listStripeProblems,
  isOrdinary as canLookUp,
  isOrdinary as canPruneBody,
  isOrdinary as hasAttemptLog,
  isOrdinary as isListed,
}

export function isSentByStripePayments(entry: JournalEntry): boolean {
  return !isOrdinary(entry)
}

export function prepareAcknowledgment(entry: JournalEntry): JournalEntry {
  assertOrdinary(entry)
  return { ...entry, version: entry.version + 1 }
}
