/** How long an idempotency key may be resent. After that the server may have forgotten it, and would bill again. */
import { HOUR_MS } from '../util/time.ts'
import type { Dialect } from './dialect.ts'

/** Assumed for servers that do not publish how long they remember a key. */
const UNPUBLISHED_RETENTION_MS = 12 * HOUR_MS

/**
 * The safety margin that is subtracted from the server's key retention, because a request may arrive late and clocks
 * differ.
 */
export function getWindowMarginMs({ windowMarginMs: marginMs = HOUR_MS, longestRequestMs }: Dialect): number {
  return Math.max(marginMs, longestRequestMs)
}

/** How long an idempotency key may be resent: the server's key retention minus the safety margin. */
export function getKeyWindowMs(dialect: Dialect, kind: string): number {
  const retentionMs = dialect.keyRetentionMs(kind)
  return (retentionMs === 'unpublished' ? UNPUBLISHED_RETENTION_MS : retentionMs) - getWindowMarginMs(dialect)
}
