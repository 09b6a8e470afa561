/** Decides what an invoice needs next, from its present values and its stored revisions. */
import { isCheckoutTry, isPaymentSession } from '../core/model/entry/checkout-try.ts'
import { isCertainlyNotDone, isDeliverable, isOpen, isPastSendBefore } from '../core/model/entry/entry.ts'
import type { JournalEntry, PendingEntry, RejectedEntry } from '../core/model/entry/entry.ts'
import { isStillWanted, matches } from './invoice.ts'
import type { InvoiceFacts, OpenInvoice } from './invoice.ts'

export type NextStep =
  /** The invoice is closed, or its charge is being stopped. The entry gives the outcome. */
  | { readonly kind: 'report'; readonly entry: JournalEntry | undefined }
  /** Send the stored revision, check its status, or run its handler. */
  | { readonly kind: 'continue'; readonly entry: JournalEntry }
  /** The stored revision has had no effect, and is out of date. */
  | { readonly kind: 'cancel'; readonly entry: PendingEntry }
  /** The invoice is open, but there is nothing to send. */
  | { readonly kind: 'no-card' | 'zero-amount'; readonly entry: JournalEntry | undefined }
  /** The billing API has rejected this revision, and would get the same card again. */
  | { readonly kind: 'rejected'; readonly entry: RejectedEntry }
  /** Store the invoice's values under this revision. `decideOpening` checks that this is safe. */
  | { readonly kind: 'send'; readonly invoice: OpenInvoice; readonly revision: number }

/** @param revisions oldest first */
export function decideNextStep(revisions: readonly JournalEntry[], invoice: InvoiceFacts, nowMs: number): NextStep {
  const deciding =
    revisions.find(({ contradiction }) => contradiction) ?? revisions.find(({ state }) => state === 'succeeded')
  if (deciding) return { kind: 'continue', entry: deciding }

  const latest = revisions.at(-1)
  if (latest && isDeliverable(latest) && !isCheckoutTry(latest) && !isStillWanted(latest, invoice))
    return latest.state === 'pending' ? { kind: 'cancel', entry: latest } : { kind: 'report', entry: latest }

  // The dialect's path may have been corrected since, and only a charge that is stored again gets the new one.
  if (latest?.state === 'pending' && latest.reason === 'misrouted' && latest.notes?.isCollected)
    return { kind: 'cancel', entry: latest }
  if (latest && isOpen(latest) && !isPastSendBefore(latest, nowMs)) return { kind: 'continue', entry: latest }

  const isWithdrawn = latest?.state === 'canceled' && latest.by === 'caller'
  if (invoice.status !== 'open' || isWithdrawn) return { kind: 'report', entry: latest }
  if (invoice.params.amount <= 0) return { kind: 'zero-amount', entry: latest }
  if (!invoice.card) return { kind: 'no-card', entry: latest }

  // A checkout or `charge` may have tried other cards since the invoice's own was declined. That is no new card.
  const rejections = revisions.filter(mayBeRejectedByServer)
  const ownIndex = rejections.findLastIndex(({ notes }) => notes?.isCollected)
  const rejected = rejections.slice(Math.max(ownIndex, 0)).findLast((one) => !mayTryAgain(one, invoice, nowMs))
  if (rejected) return { kind: 'rejected', entry: rejected }

  // A canceled revision has had no effect, so it keeps its key.
  return { kind: 'send', invoice, revision: latest ? latest.revision + Number(latest.state === 'rejected') : 1 }
}

function mayTryAgain(rejected: RejectedEntry, invoice: OpenInvoice, nowMs: number): boolean {
  const { mayRetryAtMs = Infinity, params } = invoice

  // Each value of `mayRetryAt` allows one try, because the next decline comes after it.
  if (rejected.settledAtMs < mayRetryAtMs && mayRetryAtMs <= nowMs) return true

  // A new price may correct an invalid request, but is no reason to present a declined card again.
  if (!mayBeDecline(rejected)) return !matches(rejected, invoice, ['amount', 'currency', 'customer', 'paymentMethod'])
  return !matches(rejected, invoice, params.paymentMethod ? ['paymentMethod'] : ['customer', 'paymentMethod'])
}

/** Whether the card may be at fault. An invalid request is the application's to correct. */
export function mayBeDecline(entry: JournalEntry): entry is RejectedEntry {
  return mayBeRejectedByServer(entry) && entry.rejection.kind !== 'invalid'
}

/** `false` if no attempt got a result, and a person, empty look-ups or the checkout have ended the charge. */
function mayBeRejectedByServer(entry: JournalEntry): entry is RejectedEntry {
  // A payment session that has ended unpaid was about no card.
  if (entry.state !== 'rejected' || isPaymentSession(entry)) return false

  const { attempts, evidence, lastAmbiguousAtMs, rejection, request } = entry
  if (rejection.kind !== 'not-applied') return true

  const wasReportedFailed = evidence.some(({ source, found }) => source !== 'decision' && found === 'not-applied')
  const gotResult = attempts.some(
    (attempt) =>
      !isCertainlyNotDone(attempt) && !['unclear', 'unrecorded', 'busy'].includes(attempt.result ?? 'unrecorded'),
  )
  // Pruning has removed the attempts, so assume the case in which nothing is sent.
  const isUnknowable = request.body === null && lastAmbiguousAtMs !== null
  return wasReportedFailed || gotResult || isUnknowable
}
