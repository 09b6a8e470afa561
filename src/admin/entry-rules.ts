/**
 * The rules that differ for the entries of an add-on. No other file imports `stripe/`. The import is static,
 * because a monitor must find these entries' alerts without ever loading `billonce/stripe`.
 */
import { findStripePayment, hasAttemptLog, isSentByStripePayments, listStripeProblems } from '#stripe-rules'
import { readRequestedAmounts } from '../core/model/entry/amounts.ts'
import type { Amounts } from '../core/model/entry/amounts.ts'
import { isCheckoutTry } from '../core/model/entry/checkout-try.ts'
import type { JournalEntry } from '../core/model/entry/entry.ts'
import { listWriteProblems } from './write-problems.ts'
import type { Problem } from './write-problems.ts'

export { assertTakesEvidence, canLookUp, canPruneBody, isListed, prepareAcknowledgment } from '#stripe-rules'

/** Lists the problems that an entry's state shows, which leaves out those of `onSettled`. */
export function listStateProblems(entry: JournalEntry, revisions: readonly JournalEntry[]): readonly Problem[] {
  return listStripeProblems(entry, revisions) ?? listWriteProblems(entry, revisions)
}

/** Like `readRequestedAmounts`, but it gives what was charged if the entry records that. */
export function readAmounts(entry: JournalEntry): Amounts {
  const requested = readRequestedAmounts(entry)
  const payment = findStripePayment(entry)
  return {
    ...requested,
    amount: payment?.amount ?? requested.amount,
    currency: payment?.currency ?? requested.currency,
  }
}

/** Whether only the application's own code can send the entry again. */
export function isSentOnlyByApp(entry: JournalEntry): boolean {
  return isSentByStripePayments(entry) || isCheckoutTry(entry) || entry.endpoint.startsWith('sdk:')
}

/**
 * Whether this journal's processes have sent no request for the entry. It is `false` if the attempts cannot show that,
 * as for a pruned entry, which has lost them.
 */
export function isNeverSent(entry: JournalEntry): boolean {
  if (!hasAttemptLog(entry) || (entry.request.body === null && entry.attemptsBegun > 0)) return false
  return entry.droppedInDoubt === 0 && entry.attempts.every(({ result }) => result === 'not-sent')
}
