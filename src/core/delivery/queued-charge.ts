/** The time limit of a charge that was queued with `background`. */
import { isDevice } from '../device.ts'
import { getExpiryMs, getKeyExpiryMs } from '../model/entry/entry.ts'
import type { JournalEntry } from '../model/entry/entry.ts'
import { CHARGE_SEND_BEFORE_MS, MAX_SEND_BEFORE_MS } from '../model/operation/builtin-writes.ts'

/** The fields of a `Call` that decide the limit. */
interface ChargeCall {
  readonly calledAtMs: () => number
  readonly sendBeforeMs: number | undefined
}

/**
 * Sets how long a queued charge may wait for its first attempt. In a server's queue, no customer is waiting for it, and a
 * long job or a cron job needs more than an hour. The limit is also stored as a duration, so that a later retry can apply
 * it again. It cannot be derived from `sendBeforeAtMs`, which can move.
 */
export function markIfQueuedCharge(entry: JournalEntry, { calledAtMs, sendBeforeMs }: ChargeCall): JournalEntry {
  if (entry.kind !== 'charge') return entry
  if (sendBeforeMs !== undefined) return { ...entry, notes: { ...entry.notes, sendBeforeMs } }
  // The user of a device does not expect a charge hours after the click.
  if (isDevice()) return entry

  // End with the key window at the latest. The charge is then `canceled`, where a later limit would leave it `unknown`.
  const limitMs = Math.min(entry.window.lengthMs, MAX_SEND_BEFORE_MS)
  const sendBeforeAtMs = Math.min(calledAtMs() + limitMs, getKeyExpiryMs(entry) ?? Infinity)
  if (sendBeforeAtMs <= (entry.sendBeforeAtMs ?? Infinity)) return entry

  return { ...entry, sendBeforeAtMs, notes: { ...entry.notes, isExtended: true, sendBeforeMs: limitMs } }
}

/** Gives an untried charge with the note `mayExtend` the limit of a charge that is queued today. */
export function migrateQueuedCharge(entry: JournalEntry, nowMs: number): JournalEntry {
  const { mayExtend, ...notes } = entry.notes ?? {}
  const { sendBeforeAtMs } = entry
  if (!mayExtend || entry.state !== 'pending' || entry.attemptsBegun > 0 || sendBeforeAtMs === null) return entry
  // An expired charge already counts as canceled, and a caller may have been told so.
  if (nowMs >= getExpiryMs(entry)) return entry

  const call = { calledAtMs: () => sendBeforeAtMs - CHARGE_SEND_BEFORE_MS, sendBeforeMs: undefined }
  const next = markIfQueuedCharge({ ...entry, version: entry.version + 1, notes }, call)
  return next.sendBeforeAtMs === sendBeforeAtMs ? entry : next
}
