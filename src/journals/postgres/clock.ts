/**
 * Estimates the database server's clock. The expiry times of leases and idempotency keys, and the retry times, are
 * compared across machines, whose own clocks differ.
 */
import type { JournalClock } from '../../core/journal/store.ts'
import { NOW_MS } from './sql/statements.ts'
import type { Query } from './connection/pool.ts'

const RESYNC_MS = 30_000

/**
 * Tracks the offset between our clock and the server's. The server reads its clock at some point during a query's round
 * trip, so each timestamp only gives a range of possible offsets. The offset is changed only if it is outside that
 * range. That way slow responses do not disturb it, and synchronized clocks keep an offset of 0.
 */
export class ServerClock implements JournalClock {
  readonly #requestSync: (clock: ServerClock) => Promise<void>
  #offsetMs = 0
  #syncedAtMs: number | undefined

  /** @param requestSync runs {@link sync} on a connection */
  constructor(requestSync: (clock: ServerClock) => Promise<void>) {
    this.#requestSync = requestSync
  }

  async look(): Promise<void> {
    if (this.#syncedAtMs === undefined || Math.abs(Date.now() - this.#syncedAtMs) > RESYNC_MS)
      await this.#requestSync(this)
  }

  atMs(localMs: number): number {
    return localMs + this.#offsetMs
  }

  async sync(query: Query): Promise<void> {
    const sentAtMs = Date.now()
    const [row] = await query(`SELECT ${NOW_MS}::text AS now_ms`)
    this.adjust(row?.['now_ms'], sentAtMs)
  }

  /** @param nowMs the server's time at a moment between `sentAtMs` and now */
  adjust(nowMs: unknown, sentAtMs: number): void {
    const atMs = Number(nowMs)
    if (!Number.isFinite(atMs)) return
    this.#offsetMs = Math.max(atMs - Date.now() - 1, Math.min(atMs - sentAtMs, this.#offsetMs))
    this.#syncedAtMs = Date.now()
  }
}
