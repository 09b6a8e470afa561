/** The order of retries and of tenants, which lets a pass continue where the last one was cut off. */
import { getWaitingSinceMs } from '../../model/entry/entry.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'

/** An attempt that took this long was sent and hung. A host that has cut the run off fails a request at once. */
const MIN_HANG_MS = 1000

/** Since when an entry has waited, in wall time. */
export interface WaitTimes {
  /** Its last attempt, or else its creation. */
  readonly sinceMs: number
  /** Its last attempt that got a response or waited for one, or else its creation. */
  readonly triedAtMs: number
}

export function getWaitTimes(entry: JournalEntry): WaitTimes {
  const real = entry.attempts.findLast(
    ({ status, beganAtMs, endedAtMs = beganAtMs }) => status !== undefined || endedAtMs - beganAtMs >= MIN_HANG_MS,
  )
  return { sinceMs: getWaitingSinceMs(entry), triedAtMs: real?.beganAtMs ?? entry.namedAtMs }
}

/**
 * Gives every second place to the item that has had no real attempt for the longest time. Some hosts cut a run off by making
 * `fetch` throw, as Cloudflare does after its limit of subrequests. Every entry then has a recent attempt, and the next
 * pass would repeat the order of the last.
 *
 * @param items sorted by `sinceMs`
 */
export function orderFairly<T extends WaitTimes>(items: readonly T[]): T[] {
  const byRealAttempt = [...items].sort((a, b) => a.triedAtMs - b.triedAtMs)
  return interleave(items, byRealAttempt)
}

/** The entry with the fewest attempts, which is most likely a good one, alternates with the order of `orderFairly`. */
export function orderRetries<T extends WaitTimes & { readonly attempts: number }>(items: readonly T[]): T[] {
  const fair = orderFairly([...items].sort((a, b) => a.sinceMs - b.sinceMs))
  const byAttempts = [...fair].sort((a, b) => a.attempts - b.attempts)
  return interleave(fair, byAttempts)
}

/** Takes from both lists in turn. An item that is in both keeps its earlier place. */
export function interleave<T>(first: readonly T[], second: readonly T[]): T[] {
  return [...new Set([...first.flatMap((item, index) => [item, second[index] ?? item]), ...second])]
}
