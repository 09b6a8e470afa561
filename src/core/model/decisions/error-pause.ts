/**
 * Limits how often a charge is resent after 500s. If a route throws after charging the card, and its middleware then
 * frees the key, every attempt charges again. An outage gives 500 too, so the charge is only slowed, and never stopped.
 */
import { getExpiryMs, getLastChanceMs, isDeliverable } from '../entry/entry.ts'
import type { Attempt, DeliverableEntry, JournalEntry } from '../entry/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../../util/time.ts'

/** As many as a call makes by default. */
const MAX_QUICK_ERRORS = 5
/** The last pause ends early enough for a cron job to send once more. */
const CRON_LEAD_MS = 15 * MINUTE_MS

/** The attempts that may each have charged the card. */
export function listChargeErrors({ attempts, kind }: JournalEntry): Attempt[] {
  return kind === 'charge' ? attempts.filter(({ status }) => status === 500) : []
}

/** Whether only a call may send the entry before its `nextAttemptAtMs`. */
export function isPausedForErrors(entry: JournalEntry): entry is DeliverableEntry {
  return isDeliverable(entry) && entry.notes?.pausedAfter === entry.attemptsBegun
}

/**
 * After its latest 500, a charge waits as long as it has been failing, from a minute up to an hour. A longer pause
 * after an outage of ten minutes could outlast the default time limit of `deliverAll`.
 *
 * @returns 0 if it has had too few of them
 */
export function getErrorPauseEndMs(charge: DeliverableEntry, nowMs: number): number {
  const errors = listChargeErrors(charge)
  if (!errors[0] || errors.length < MAX_QUICK_ERRORS) return 0

  const pauseMs = Math.min(Math.max(MINUTE_MS, nowMs - errors[0].beganAtMs), HOUR_MS)
  const expiryMs = getExpiryMs(charge)
  const cronAtMs = expiryMs - CRON_LEAD_MS
  return Math.min(nowMs + pauseMs, nowMs < cronAtMs ? cronAtMs : expiryMs, getLastChanceMs(charge))
}
