/** How long an idempotency key may be resent. After that the server may have forgotten it, and would bill again. */
import { HOUR_MS } from '../model/time.ts'
import type { Dialect } from './dialect.ts'

/** Assumed for servers that do not publish how long they remember a key. */
const UNPUBLISHED_RETENTION_MS = 12 * HOUR_MS

/** Subtracted from the server's key retention, because a request may arrive late and clocks differ. */
export function getWindowMarginMs({ windowMarginMs: marginMs = HOUR_MS, longestRequestMs }: Dialect): number {
  return Math.max(marginMs, longestRequestMs)
}

/** How long after the start of its window a key may still be sent. */
export function getKeyWindowMs(dialect: Dialect, kind: string): number {
  const retentionMs = dialect.keyRetentionMs(kind)
  return (retentionMs === 'unpublished' ? UNPUBLISHED_RETENTION_MS : retentionMs) - getWindowMarginMs(dialect)
}
