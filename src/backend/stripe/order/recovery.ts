/**
 * Decides when Stripe may know more about an order than the journal does, and brings the journal in line.
 * The journal may have been lost, restored from a backup, or edited by a person with version 0.1.0.
 */
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../../core/model/time.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import { adoptFound } from './adopt.ts'
import { getAskedCreatedAtMs, SEARCH, update } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import { findPaid, isIn } from './state.ts'
import { endRevision } from './tries.ts'

/** A journal younger than this may have replaced a lost one. It matters for orders without `createdAt`. */
const YOUNG_JOURNAL_MS: number = 30 * DAY_MS

/** The order's `createdAt`, from the caller or from the journal. */
export function findCreatedAtMs({ request, revisions }: Situation): number | undefined {
  return getAskedCreatedAtMs(request) ?? revisions.find(({ entry }) => entry.eventAtMs)?.entry.eventAtMs ?? undefined
}

/** How far back a list has to go to cover the order's life. Without `createdAt`, that is a guess of 30 days. */
export function findSearchStartMs(situation: Situation): number {
  const firstTryAtMs = situation.revisions[0]?.entry.namedAtMs ?? situation.nowMs
  return Math.min(findCreatedAtMs(situation) ?? firstTryAtMs - YOUNG_JOURNAL_MS, firstTryAtMs) - HOUR_MS
}

/** Whether the journal has nothing for the order, except perhaps the draft of its first revision. */
export function isFirstTry({ revisions }: Situation): boolean {
  return revisions.every(({ entry, state }) => entry.revision === 1 && state.kind === 'draft')
}

/** Whether the order is younger than the journal, and than Stripe's memory of its keys. */
export function canJournalVouch(situation: Situation): boolean {
  const { revisions, nowMs, journalSinceMs } = situation
  const firstTryAtMs = revisions[0]?.entry.namedAtMs ?? nowMs
  const createdAtMs = findCreatedAtMs(situation)
  if (nowMs - Math.min(firstTryAtMs, createdAtMs ?? Infinity) > KEY_WINDOW_MS) return false
  return createdAtMs === undefined ? firstTryAtMs - journalSinceMs >= YOUNG_JOURNAL_MS : createdAtMs >= journalSinceMs
}

/**
 * Whether Stripe has to be searched before we create an intent, complete a free order, close the order, or report it as
 * not paid. This is the only place that decides it. On the usual path of a new order, it is `false`.
 */
export function needsSearch(situation: Situation, before: 'create' | 'no'): boolean {
  const { revisions, request, stripe, nowMs } = situation
  // While an intent is open, no later one can exist.
  if (stripe.found || revisions.some((revision) => isIn(revision, 'open'))) return false
  if (stripe.hasSeenLatest) return before === 'create' && !canJournalVouch(situation)
  // A restored backup may end with a revision that had successors. And without the shop's order, its age is unknown.
  if (!isFirstTry(situation) || !(request.order || request.kind === 'checkout')) return true
  // A create would reveal an earlier intent through its key, but a free order sends none.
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

  // A person's receipt may name the intent. So does the order, for an intent of the shop's own code, which has no key.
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

  // An intent that was canceled without this run seeing it alive may have a successor that the journal has lost. Search
  // before recording the cancel, because the background never comes back to a revision that has ended.
  const latest = revisions.at(-1)
  const isCanceled = isIn(latest, 'open') && stripe.intents.get(latest.state.intentId)?.status === 'canceled'
  return isCanceled && !stripe.hasSeenLatest && !stripe.found && !findPaid(revisions) ? SEARCH : undefined
}
