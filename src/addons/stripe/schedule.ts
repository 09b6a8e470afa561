/**
 * When an open order or refund is next checked in the background, and in which order. All functions here are pure.
 *
 * A check is either owed work, where we have to run a callback or finish a request, or a poll, where we ask Stripe
 * whether the customer or a bank has acted.
 */
import type { EntryNotes, JournalEntry } from '../../core/model/entry/entry.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../core/util/time.ts'
import { toNextVersion } from './order/state.ts'

/** Owed work that has failed for longer loses its priority, so that it cannot starve the polls. */
const MAX_PRIORITY_MS = 15 * MINUTE_MS
/** Owed work gets its priority back when its idempotency key has less time left. */
const KEY_END_PRIORITY_MS = 3 * HOUR_MS
const MAX_OWED_DELAY_MS = HOUR_MS
/** For a request that has failed for this long, such as one for a seller who has left. */
const MAX_DELAY_MS = DAY_MS
/** The costliest poll. A check that takes more has also searched, which the next one will not. */
const MAX_POLL_READS = 4
/** Owed work waits at most this share of the time that it has been failing, and of the time that its key has left. */
const RETRY_DELAY_SHARE = 0.25
/** While a bank has to act, the next poll waits this share of the time that the entry has been idle. */
const BANK_POLL_SHARE = 0.25
/** While a person has to act, the idle time must grow by this factor for each request that the last poll took. */
const IDLE_GROWTH_PER_READ = 1.5

const RANK = { owed: 0, due: 1, notDue: 2 } as const

/** What an open entry is waiting for. */
export type Waiting =
  /** A callback has to run. */
  | { readonly kind: 'callback' }
  /** We have to finish a payment attempt or a refund. After `keyEndsAtMs`, its request may no longer be sent. */
  | { readonly kind: 'request'; readonly keyEndsAtMs: number }
  /**
   * The customer or a bank has to act. `nextAtMs` is the time of the poll that follows one made now, or `Infinity`.
   * `isOldDecline`: the order was declined long ago, and only a payment outside billonce could change it.
   */
  | { readonly kind: 'poll'; readonly nextAtMs: number; readonly isOldDecline: boolean }

/**
 * The content of `notes.schedule`. No rule about money depends on it: an entry without a valid schedule is due now.
 */
export interface Schedule {
  /**
   * The version of the entry that this schedule was stored in. Any other write makes the entry due, also one by a
   * release that knows no schedule.
   */
  readonly version: number
  /** When the last check began. */
  readonly checkedAtMs: number
  /** `null`: the entry is left to webhooks and `find`. */
  readonly dueAtMs: number | null
  /** When the first check began that has failed or was cut off, unless a later one has succeeded. */
  readonly failingSinceMs?: number | undefined
  /**
   * The last check began without a head start over the other checks of its run, and has stored no result. The next run
   * may give it a head start.
   */
  readonly isCutOff?: boolean | undefined
}

type Notes = EntryNotes & { readonly schedule?: Schedule }

/** The entry's place in a background run. */
export interface Priority {
  readonly isDue: boolean
  /** A value of `RANK`. Lower ranks go first. */
  readonly rank: 0 | 1 | 2
  /** Within a rank, the earliest goes first. */
  readonly waitingSinceMs: number
}

/** The entry's schedule. If the entry was written since, the result says that it is due since that write. */
export function readSchedule(entry: JournalEntry, nowMs: number): Schedule {
  const { version, highestWallMs } = entry
  const { schedule: stored }: Notes = entry.notes ?? {}
  // Ignore a schedule from the future, which a wrong clock has left behind.
  const schedule = stored && stored.checkedAtMs <= nowMs + MINUTE_MS ? stored : undefined
  if (schedule?.version === version) return schedule

  const checkedAtMs = schedule?.checkedAtMs ?? 0
  // A callback's lease changes the version but not `highestWallMs`. The callback is then still failing.
  const failingSinceMs = checkedAtMs >= highestWallMs ? schedule?.failingSinceMs : undefined
  return { version, checkedAtMs, dueAtMs: Math.min(nowMs, Math.max(highestWallMs, checkedAtMs)), failingSinceMs }
}

/** The next version of the entry, in which only the schedule differs. */
export function withSchedule(entry: JournalEntry, times: Omit<Schedule, 'version'>): JournalEntry {
  const next = toNextVersion(entry)
  const dueAtMs = times.dueAtMs === Infinity ? null : times.dueAtMs
  const notes: Notes = { ...entry.notes, schedule: { ...times, dueAtMs, version: next.version } }
  return { ...next, notes }
}

/** The entry without its schedule, so that it is due now, and earlier failures no longer delay it. */
export function withoutSchedule(entry: JournalEntry): JournalEntry {
  const { schedule: _outdated, ...notes }: Notes = entry.notes ?? {}
  return { ...entry, notes }
}

export function getPriority(schedule: Schedule, waiting: Waiting, nowMs: number): Priority {
  const { checkedAtMs, failingSinceMs = nowMs } = schedule
  const dueAtMs = schedule.dueAtMs ?? Infinity
  const isDue = dueAtMs <= nowMs

  const keyLeftMs = waiting.kind === 'request' ? waiting.keyEndsAtMs - nowMs : Infinity
  const hasPriority = nowMs - failingSinceMs < MAX_PRIORITY_MS || (keyLeftMs > 0 && keyLeftMs < KEY_END_PRIORITY_MS)
  if (waiting.kind !== 'poll' && hasPriority) return { isDue, rank: RANK.owed, waitingSinceMs: checkedAtMs }

  return isDue
    ? { isDue, rank: RANK.due, waitingSinceMs: dueAtMs }
    : { isDue, rank: RANK.notDue, waitingSinceMs: checkedAtMs }
}

/**
 * The priority in a process that lacks the entry's due callback. The entry stays due for the process that has it, and
 * this one only polls it.
 */
export function getPollOnlyPriority(schedule: Schedule, { highestWallMs }: JournalEntry, nowMs: number): Priority {
  const { checkedAtMs } = schedule
  const pollAtMs = getNextPollAtMs(highestWallMs, checkedAtMs, { waitsFor: 'person', reads: 1 })
  const hasChangedSinceCheck = checkedAtMs < highestWallMs

  // A stored due time can only postpone this poll. So `null` does not mean "never" here, as it does in `getPriority`.
  const dueAtMs = Math.max(schedule.dueAtMs ?? 0, hasChangedSinceCheck ? 0 : pollAtMs)
  return getPriority({ ...schedule, dueAtMs }, { kind: 'poll', nextAtMs: pollAtMs, isOldDecline: false }, nowMs)
}

/** How long to wait before trying again, after checks have failed for `failingMs`. */
export function getRetryDelayMs(waiting: Waiting, failingMs: number, nowMs: number): number {
  if (waiting.kind === 'poll') return Math.min(failingMs, waiting.nextAtMs - nowMs)

  // Try ever more often towards the end of the key's window, so that no backoff outlasts it.
  const keyLeftMs = waiting.kind === 'request' && waiting.keyEndsAtMs > nowMs ? waiting.keyEndsAtMs - nowMs : Infinity
  const maxMs = waiting.kind === 'request' && failingMs > MAX_DELAY_MS ? MAX_DELAY_MS : MAX_OWED_DELAY_MS
  return Math.min(failingMs * RETRY_DELAY_SHARE, maxMs, keyLeftMs * RETRY_DELAY_SHARE)
}

/** What a poll has shown. */
export interface Poll {
  readonly waitsFor: 'bank' | 'person'
  /** How many requests it took. */
  readonly reads: number
}

/**
 * The time of the poll that follows one made now. The longer the entry has been idle, the longer the wait.
 *
 * Suppose that it has been idle for 4 hours. If a bank has to act, the wait is 1 hour. If a person has to act, it is
 * 2 hours after a poll of one request, and 5 hours after a poll of two. Because costlier polls are rarer, waiting for a
 * person takes about 27 requests in 30 days, and 39 in ten years.
 */
export function getNextPollAtMs(idleSinceMs: number, nowMs: number, { waitsFor, reads }: Poll): number {
  const countedReads = Math.min(Math.max(reads, 1), MAX_POLL_READS)
  const share = waitsFor === 'bank' ? BANK_POLL_SHARE : IDLE_GROWTH_PER_READ ** countedReads - 1
  return nowMs + Math.max(MINUTE_MS, Math.round((nowMs - idleSinceMs) * share))
}
