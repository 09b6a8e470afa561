/**
 * After a look-up has found a payment session unpaid, background look-ups skip it for an eighth of its age, or four
 * hours at most. Most sessions that stay unpaid were abandoned, and a cron job would otherwise ask for each in every
 * run.
 */
import { isPaymentSession } from '../entry/checkout-try.ts'
import type { JournalEntry } from '../entry/entry.ts'
import { HOUR_MS } from '../../util/time.ts'

export const BACKOFF_SHARE_OF_AGE = 0.125
export const MAX_SESSION_BACKOFF_MS: number = 4 * HOUR_MS

/** In Unix milliseconds. */
export interface Period {
  readonly fromMs: number
  readonly untilMs: number
}

export function isSessionInBackoff(entry: JournalEntry, nowMs: number): boolean {
  const backoff = findBackoff(entry)
  return backoff !== undefined && nowMs >= backoff.fromMs && nowMs < backoff.untilMs
}

/**
 * Returns the period in which the entry needs no look-up and can raise no alert; see `ListFilter.skipInBackoff`. The only
 * alert of such a payment session begins three days after the look-up. journals/postgres/sql/listing.ts has the same rule in
 * SQL.
 */
export function findSkippableBackoff(entry: JournalEntry): Period | undefined {
  const awaitsCustomer = entry.state === 'accepted' && entry.progress !== 'processing' && !entry.contradiction
  return awaitsCustomer && isPaymentSession(entry) ? findBackoff(entry) : undefined
}

function findBackoff({ namedAtMs, notes }: JournalEntry): Period | undefined {
  const fromMs = notes?.unpaidAtMs
  if (fromMs === undefined) return undefined

  return { fromMs, untilMs: fromMs + Math.min((fromMs - namedAtMs) * BACKOFF_SHARE_OF_AGE, MAX_SESSION_BACKOFF_MS) }
}
