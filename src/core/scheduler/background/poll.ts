/** How often background work reads the journal. */

/** Scan the journal this often even if nothing is due, because other processes may have added entries. */
export const POLL_INTERVAL_MS = 30_000
/** The minimum time between two scans. */
export const MIN_POLL_INTERVAL_MS = 250

/** Clients align their polls to the same moment, so that they share one query that counts the open entries. */
export function getNextPollMs(nowMs: number): number {
  return nowMs + POLL_INTERVAL_MS - (nowMs % POLL_INTERVAL_MS)
}
