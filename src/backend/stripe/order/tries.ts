/**
 * Tracks the tries of an order. A try is stored before the first request to Stripe, and removed in the write that
 * precedes its caller's answer. So a try that stays behind belongs to a caller that died or got `checking`.
 */
import type { Answer } from '../answer.ts'
import { deriveTryId, findSavedCard } from './card.ts'
import type { Situation, Step } from './situation.ts'
import { isIn } from './state.ts'
import type { EndReason, Revision, Try } from './state.ts'

/** The ID of the try that this run's caller is waiting for. */
export function getOwnTryId({ request }: Situation): string | undefined {
  return 'card' in request ? deriveTryId(request.card) : undefined
}

export function isLeasedToThisRun(cardTry: Try, { lease }: Situation): boolean {
  return cardTry.lease.owner === lease.owner
}

/** Whether another call is working on the try right now. */
function isAttended(cardTry: Try, situation: Situation): boolean {
  const { lease, isReleased } = cardTry
  const isValid = !isReleased && lease.untilMs > situation.nowMs && !situation.deadOwners.has(lease.owner)
  return isValid && !isLeasedToThisRun(cardTry, situation)
}

/** Whether no caller will come for the result. A page repeats its request by itself, so it gets the whole lease. */
export function isAbandoned(cardTry: Try, situation: Situation): boolean {
  if (isLeasedToThisRun(cardTry, situation)) return situation.request.kind === 'resume'
  return cardTry.savedCard === undefined ? cardTry.lease.untilMs <= situation.nowMs : !isAttended(cardTry, situation)
}

/** The stored tries, without the one that this run is paying with. */
export function listOtherTries(situation: Situation): { readonly revision: Revision; readonly cardTry: Try }[] {
  const ownId = situation.request.kind === 'pay' ? getOwnTryId(situation) : undefined
  return situation.revisions.flatMap((revision) =>
    revision.tries.filter(({ id }) => id !== ownId).map((cardTry) => ({ revision, cardTry })),
  )
}

/** Whether an older version is trying a card. While a callback is due, the lease belongs to the callback instead. */
export function hasLegacyTry({ state, lease, failures }: Revision, nowMs: number): boolean {
  return state.kind === 'open' && failures.length === 0 && lease !== null && lease.untilMs > nowMs
}

/** Whether another call is in the middle of a try. */
export function hasRunningTry(situation: Situation): boolean {
  return (
    situation.revisions.some((revision) => hasLegacyTry(revision, situation.nowMs)) ||
    listOtherTries(situation).some(({ cardTry }) => cardTry.declineCode === undefined && isAttended(cardTry, situation))
  )
}

/** Whether another try could still move money without a new call: its confirm is unresolved, or its saved card is due. */
export function hasUnresolvedTry(situation: Situation): boolean {
  return listOtherTries(situation).some(
    ({ revision, cardTry }) =>
      isIn(revision, 'draft', 'open') &&
      cardTry.declineCode === undefined &&
      (cardTry.isSent || cardTry.savedCard !== undefined),
  )
}

/** Adds the try, or replaces the one with the same ID. */
export function withTry(revision: Revision, cardTry: Try): Revision {
  return { ...revision, tries: [...revision.tries.filter(({ id }) => id !== cardTry.id), cardTry] }
}

export function withoutTry(revision: Revision, { id, savedCard }: Try): Revision {
  const next = { ...revision, tries: revision.tries.filter((cardTry) => cardTry.id !== id) }
  // A draft's request cannot change under its key, and an older version would charge the card in it. So the draft ends.
  const isInDraft = isIn(revision, 'draft') && savedCard && savedCard === findSavedCard(revision.entry.request.body)
  return isInDraft ? endRevision(next, 'not-created') : next
}

/** Turns an abandoned try into a due `onFailed`. */
export function failTry(revision: Revision, cardTry: Try, code: string): Revision {
  const next = { ...withoutTry(revision, cardTry), failures: [...revision.failures, code] }
  return isIn(next, 'draft') ? endRevision(next, 'not-created') : next
}

export function endRevision(revision: Revision, reason: EndReason): Revision {
  return { ...revision, state: { kind: 'ended', reason } }
}

/** Ends the run. Every answer except `checking` also ends the caller's try. */
export function finish(situation: Situation, answer: Answer | undefined, error?: string): Step {
  const ownId = answer?.status === 'checking' ? undefined : getOwnTryId(situation)
  const updates = situation.revisions.flatMap((revision) => {
    const own = revision.tries.find(({ id }) => id === ownId)
    return own ? [withoutTry(revision, own)] : []
  })
  return { kind: 'finish', answer, updates, error }
}
