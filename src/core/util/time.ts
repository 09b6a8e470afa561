export const MINUTE_MS = 60_000
export const HOUR_MS = 3_600_000
export const DAY_MS = 86_400_000

/** Rounds up, so that a person who waits this long is not too early. */
export function describeWait(ms: number): string {
  if (ms > 2 * HOUR_MS) return `${Math.ceil(ms / HOUR_MS)} h`
  return ms > 2 * MINUTE_MS ? `${Math.ceil(ms / MINUTE_MS)} min` : `${Math.ceil(ms / 1000)} s`
}
