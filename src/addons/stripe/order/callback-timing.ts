/**
 * Decides when `onFailed` and `onExpired` may run. A merchant acts on them: it releases stock, or asks for the money in
 * another way. So they wait while the order can still be paid, and a new way to pay waits for them.
 */
import { MINUTE_MS } from '../../../core/util/time.ts'
import { hasVoucherOut } from '../api/intent.ts'
import type { Intent } from '../api/intent.ts'
import { cancelIntent } from './cancel-intent.ts'
import { listOpen, update } from './situation.ts'
import type { Situation, Step } from './situation.ts'
import { findPaid, isClosed, isIn } from './state.ts'
import type { Revision } from './state.ts'

/** How long `onFailed` waits for another attempt's 3-D Secure. It is less than the 30 minutes until an alert. */
const MAX_HOLD_MS = 20 * MINUTE_MS

/** The revisions whose due callbacks may run now. */
export function listUnheld(revisions: readonly Revision[], intents: ReadonlyMap<string, Intent>): Revision[] {
  const open = revisions.filter((revision) => isIn(revision, 'open'))
  const isAwaitingAction = open.some(
    ({ state, session }) =>
      !session && (state.phase === 'awaiting-action' || intents.get(state.intentId)?.status === 'requires_action'),
  )
  const isPayableOrPaid = open.length > 0 || findPaid(revisions) !== undefined
  return revisions.filter(
    ({ failures, expiry }) => !(isAwaitingAction && failures.length > 0) && !(expiry && isPayableOrPaid),
  )
}

/** Cancels an abandoned 3-D Secure that keeps `onFailed` waiting. A voucher is left to be paid or to expire. */
export function releaseHeldFailures(situation: Situation): Step | undefined {
  const { revisions, stripe, nowMs } = situation
  if (revisions.every(({ failures }) => failures.length === 0)) return undefined
  const abandoned = listOpen(situation).find(({ entry, state, lastTryAtMs }) => {
    const intent = stripe.intents.get(state.intentId)
    const isAuthenticating = intent?.status === 'requires_action' && !hasVoucherOut(intent)
    return isAuthenticating && nowMs - (lastTryAtMs ?? entry.namedAtMs) > MAX_HOLD_MS
  })
  return abandoned && cancelIntent(abandoned, situation)
}

/**
 * Whether a callback that releases stock has to finish before the order becomes payable again. The caller then gets
 * `checking`, and reserves the stock again before its next call.
 */
export function isReleaseDue({ revisions, request, hasOnFailed }: Situation): boolean {
  const releasesOnFailed = hasOnFailed && request.kind === 'checkout'
  return revisions.some(({ expiry, failures }) => expiry?.heldBy === null || (releasesOnFailed && failures.length > 0))
}

/** Whether another process has released the stock during this `checkout`, after its caller had reserved it. */
export function hasJustReleased({ revisions, hasOnExpired, unreleasedKeys }: Situation): boolean {
  const last = revisions.findLast(({ state }) => state.kind === 'ended' && state.reason === 'canceled')
  const hasRunCallbacks = last !== undefined && !last.expiry && last.failures.length === 0
  return hasOnExpired && hasRunCallbacks && unreleasedKeys.has(last.entry.key)
}

/** Returns the next update of a callback that is due, or may become due, now that the order has moved on. */
export function tidyUpCallbacks(situation: Situation): Step | undefined {
  const { revisions, deadOwners, nowMs } = situation
  // The merchant's own PaymentIntent replaces a session only while it is processing. It then ends in a callback too.
  const isReplaced =
    findPaid(revisions) !== undefined ||
    listOpen(situation).some(({ terms, session, state }) => terms ?? session ?? state.phase === 'processing')
  // With `onExpired`, `onFailed` releases stock too. A payment that is under way needs that stock, and ends in a callback.
  const isStockNeeded = situation.hasOnExpired && listOpen(situation).some(({ state }) => state.phase === 'processing')

  for (const revision of revisions) {
    const { expiry, failures, lease } = revision
    // Leave a running callback alone. It is marked as done only if it is still due.
    if (lease && lease.untilMs > nowMs) continue

    if (isClosed(revisions) && failures.some((code) => code !== 'canceled'))
      return update({ ...revision, failures: failures.map(() => 'canceled') })
    if (isStockNeeded && failures.length > 0 && !isClosed(revisions)) return update({ ...revision, failures: [] })

    if (expiry && isReplaced) return update({ ...revision, expiry: undefined })
    const holder = expiry?.heldBy
    if (holder && (holder.untilMs <= nowMs || deadOwners.has(holder.owner)))
      return update({ ...revision, expiry: { ...expiry, heldBy: null } })
  }

  return undefined
}
