/**
 * Limits how often a declined card is presented. Card networks fine more than ten attempts a day
 * (https://support.checkout.com/hc/en-us/articles/25482040901394).
 */
import { getExpiryMs, isCertainlyNotDone } from '../entry/entry.ts'
import type { Attempt, JournalEntry } from '../entry/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../../util/time.ts'

/**
 * When a card may be sent under a new key. Returns 0 if its last revision was not rejected.
 *
 * @param revisions those that have presented this card, oldest first
 */
export function getNextTryAtMs(revisions: readonly JournalEntry[]): number {
  /** Less than a day, because a daily job does not reach each invoice at the same hour. */
  const MIN_DAILY_GAP_MS = 20 * HOUR_MS
  const last = revisions.at(-1)
  if (last?.state !== 'rejected') return 0

  // A daily retry keeps within the daily limit by itself, so it does not lengthen the pause.
  const isDailyRetry = (revision: JournalEntry, index: number): boolean => {
    const previous = revisions[index - 1]
    if (revision.state !== 'rejected' || previous?.state !== 'rejected') return false
    return revision.settledAtMs - previous.settledAtMs >= MIN_DAILY_GAP_MS
  }
  return last.settledAtMs + getCardPauseMs(revisions.length - revisions.filter(isDailyRetry).length)
}

/** How long a card waits after this many rejections. That allows eight on the first day, and then two a day. */
function getCardPauseMs(rejections: number): number {
  const FIRST_PAUSE_MS = 10_000
  return Math.min(FIRST_PAUSE_MS * 4 ** (rejections - 1), 12 * HOUR_MS)
}

/**
 * When an open charge may be retried at a server that forgets rejections, where each retry presents the card again.
 * Returns 0 for other writes, and if the last attempt was not rejected.
 */
export function getCardPauseEndMs(entry: JournalEntry, nowMs: number): number {
  const { attempts, kind, namedAtMs } = entry
  const last = attempts.at(-1)
  if (kind !== 'charge' || !last || !mayBeDecline(last)) return 0

  // The response that was lost was probably a decline too. It counts only once, because an outage presents no card.
  const hasLostResponse = attempts.some((attempt) => !mayBeDecline(attempt) && !isCertainlyNotDone(attempt))
  const pauseMs = getCardPauseMs(attempts.filter(mayBeDecline).length + Number(hasLostResponse))

  // The cause may be repaired during the last pause, so end it early enough for a cron job to send once more.
  const LAST_RETRY_LEAD_MS = 15 * MINUTE_MS
  const expiryMs = getExpiryMs(entry)
  const lastRetryAtMs = Math.max(expiryMs - LAST_RETRY_LEAD_MS, (namedAtMs + expiryMs) / 2)
  return Math.min(nowMs + pauseMs, nowMs < lastRetryAtMs ? lastRetryAtMs : expiryMs)
}

function mayBeDecline({ result, status, why }: Attempt): boolean {
  return result === 'refused-unproven' || (status === 402 && why === 'unreadable-refusal')
}
