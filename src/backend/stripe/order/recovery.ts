/**
 * Decides when Stripe may know more about an order than the journal does, and updates the journal to match. The journal
 * may have been lost, restored from a backup, or edited by hand with the support tools of billonce 0.1.0.
 */
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../core/model/time.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import { adoptFound } from './adopt.ts'
import { getAskedCreatedAtMs, SEARCH, update } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import { findPaid, isIn } from './state.ts'
import { endRevision } from './tries.ts'

/** For orders without `createdAt`, we assume that a journal younger than this may have replaced a lost journal. */
const YOUNG_JOURNAL_MS: number = 30 * DAY_MS

/** The order's `createdAt`, from the caller or from the journal. */
export function findCreatedAtMs({ request, revisions }: Situation): number | undefined {
  return getAskedCreatedAtMs(request) ?? revisions.find(({ entry }) => entry.eventAtMs)?.entry.eventAtMs ?? undefined
}

/**
 * The time from which we must list Stripe's objects to find every payment of the order. Without `createdAt`, assume an
 * age of 30 days.
 */
export function findSearchStartMs(situation: Situation): number {
  const firstTryAtMs = situation.revisions[0]?.entry.namedAtMs ?? situation.nowMs
  return Math.min(findCreatedAtMs(situation) ?? firstTryAtMs - YOUNG_JOURNAL_MS, firstTryAtMs) - HOUR_MS
}

/** Whether the journal has nothing for the order, except perhaps the draft of its first revision. */
export function isFirstTry({ revisions }: Situation): boolean {
  return revisions.every(({ entry, state }) => entry.revision === 1 && state.kind === 'draft')
}

/**
 * Whether the journal can be trusted to know every payment attempt of the order. The order must be younger than the
 * journal, and young enough that Stripe still remembers its idempotency keys.
 */
export function canJournalVouch(situation: Situation): boolean {
  const { revisions, nowMs, journalSinceMs } = situation
  const firstTryAtMs = revisions[0]?.entry.namedAtMs ?? nowMs
  const createdAtMs = findCreatedAtMs(situation)
  if (nowMs - Math.min(firstTryAtMs, createdAtMs ?? Infinity) > KEY_WINDOW_MS) return false
  return createdAtMs === undefined ? firstTryAtMs - journalSinceMs >= YOUNG_JOURNAL_MS : createdAtMs >= journalSinceMs
}

/**
 * Whether we have to search Stripe before we create a PaymentIntent, complete a free order, close the order, or report
 * it as not paid. This is the only place that decides it. For a typical new order, the result is `false`.
 */
export function needsSearch(situation: Situation, before: 'create' | 'no'): boolean {
  const { revisions, request, stripe, nowMs } = situation
  // One search per run is enough. An order with an open PaymentIntent needs no search, because a later PaymentIntent is
  // created only after the open one is canceled.
  if (stripe.found || revisions.some((revision) => isIn(revision, 'open'))) return false
  if (stripe.hasSeenLatest) return before === 'create' && !canJournalVouch(situation)
  // Search if the order has earlier revisions, because a journal restored from a backup may lack the later ones. Also
  // search if the caller passed no order, because the order's age is then unknown.
  if (!isFirstTry(situation) || !(request.order || request.kind === 'checkout')) return true
  // Also search for a free order that is more than a minute old. For other orders, Stripe would reveal an earlier
  // PaymentIntent by replaying the create request, but a free order sends no create request.
  const isFree = before === 'create' && request.order?.terms.amount === 0
  return !canJournalVouch(situation) || (isFree && nowMs - (findCreatedAtMs(situation) ?? nowMs) > MINUTE_MS)
}

/** The next step that brings the journal in line with Stripe, if one is needed. */
export function recover(situation: Situation): Step | undefined {
  const { revisions, request, stripe } = situation
  const overruled = revisions.find((revision) => isIn(revision, 'overruled'))
  const conflicted = revisions.find(
    ({ entry, state }) =>
      state.kind === 'draft' && entry.key === stripe.created?.key && stripe.created.result.kind === 'key-conflict',
  )

  // Look for the PaymentIntent's ID in the receipt that support entered, or else in `order.intent`. A PaymentIntent
  // that the merchant created has no key of ours, so a search would not find it.
  const namedId = overruled?.state.payment?.id ?? (overruled?.entry.revision === 1 && request.order?.ownIntentId)
  if (overruled && namedId && namedId.startsWith('pi_') && !stripe.missing.has(namedId)) {
    const intent = stripe.intents.get(namedId)
    if (!intent) return { kind: 'retrieve', ref: { intentId: namedId, account: overruled.account }, mayBeMissing: true }
    if (!overruled.state.payment || intent.status === 'succeeded')
      return update({ ...overruled, state: { kind: 'open', intentId: namedId, phase: 'unpaid' } })
  } else if ((overruled ?? conflicted) && !stripe.found) return { kind: 'search', isExpected: true }

  const adoption = adoptFound(situation)
  if (adoption) return adoption
  if (conflicted) return update(endRevision(conflicted, 'not-created'))
  if (overruled && !overruled.state.payment) return update(endRevision(overruled, 'not-created'))

  // If the PaymentIntent was already canceled when this run first saw it, the journal may have lost a later one. Search
  // before recording the cancellation, because `resume` never revisits a revision that has ended.
  const latest = revisions.at(-1)
  const isCanceled = isIn(latest, 'open') && stripe.intents.get(latest.state.intentId)?.status === 'canceled'
  return isCanceled && !stripe.hasSeenLatest && !stripe.found && !findPaid(revisions) ? SEARCH : undefined
}
