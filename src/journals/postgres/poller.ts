/** Polls for entries that are due and not leased. All watchers of a journal share one timer and one query. */
import { JournalUnavailableError } from '../../core/errors.ts'
import { callListener } from '../../core/events.ts'
import type { RunQueries } from './leases.ts'
import type { Statements } from './sql/statements.ts'

export interface Watcher {
  readonly endpoint: string
  /** Without a scope, all scopes of the endpoint are watched. */
  readonly scope?: string
  readonly kinds: () => readonly string[]
  readonly onDeliverable: (scope: string) => void
}

/** The row ID of each scope's newest due entry. */
type NewestDue = Map<string, unknown>

/** The upper limit of the polling interval, which grows when the query is slow. */
const MAX_POLL_MS = 30_000

export class Poller {
  readonly #run: RunQueries
  readonly #sql: Statements
  readonly #pollMs: number
  /** For each watcher, what its last poll found. */
  readonly #watchers = new Map<Watcher, NewestDue | undefined>()
  #timer: ReturnType<typeof setTimeout> | undefined
  #isPolling = false

  constructor(run: RunQueries, sql: Statements, pollMs: number) {
    this.#run = run
    this.#sql = sql
    this.#pollMs = pollMs
  }

  /** @returns a function that stops watching */
  watch(watcher: Watcher): () => void {
    this.#watchers.set(watcher, undefined)
    this.#schedule(this.#pollMs)
    return () => {
      this.#watchers.delete(watcher)
      if (this.#watchers.size === 0) this.stop()
    }
  }

  /**
   * The read may have been a watcher's scan, so the next poll reports the due entries again. It does not after a
   * timeout, because the scans of many tenants would keep the database overloaded.
   */
  recordFailedRead(error: unknown): void {
    if (error instanceof JournalUnavailableError && error.fault === 'timeout') return
    for (const watcher of this.#watchers.keys()) this.#watchers.set(watcher, undefined)
  }

  stop(): void {
    this.#watchers.clear()
    clearTimeout(this.#timer)
    this.#timer = undefined
  }

  #schedule(delayMs: number): void {
    if (this.#timer !== undefined || this.#isPolling || this.#watchers.size === 0) return
    this.#timer = setTimeout(() => void this.#poll(), delayMs)
    ;(this.#timer as { unref?: () => void }).unref?.()
  }

  async #poll(): Promise<void> {
    this.#timer = undefined
    this.#isPolling = true

    let tookMs = 0
    try {
      // A watcher must not be woken for a kind that it cannot send, so each set of kinds has its own query.
      const groups = Map.groupBy(this.#watchers.keys(), (watcher) => JSON.stringify(watcher.kinds()))
      for (const [kinds, watchers] of groups) tookMs += await this.#notify(JSON.parse(kinds) as string[], watchers)
    } catch {
      // Ignored: the next delivery run gets the same error and reports it.
    }

    this.#isPolling = false
    // Back off when the query is slow, so that polling uses at most about 5 % of a connection's time.
    this.#schedule(Math.max(this.#pollMs, Math.min(20 * tookMs, MAX_POLL_MS)))
  }

  /** @returns how long the statement took, in milliseconds */
  async #notify(kinds: readonly string[], watchers: readonly Watcher[]): Promise<number> {
    let tookMs = 0
    const rows = await this.#run(async (query) => {
      const beganAtMs = performance.now()
      const found = await query(this.#sql.dueScopes, [kinds])
      tookMs = performance.now() - beganAtMs
      return found
    })

    const byEndpoint = new Map<unknown, NewestDue>()
    for (const { id, endpoint, scope } of rows)
      byEndpoint.set(endpoint, (byEndpoint.get(endpoint) ?? new Map<string, unknown>()).set(String(scope), id))

    for (const watcher of watchers) {
      if (!this.#watchers.has(watcher)) continue
      const before = this.#watchers.get(watcher)
      const due = byEndpoint.get(watcher.endpoint)
      this.#watchers.set(watcher, due)
      if (!due) continue

      // In an outage, entries stay due. If each poll reported them, every tenant would scan the journal every second.
      for (const scope of watcher.scope === undefined ? due.keys() : [watcher.scope])
        if (due.has(scope) && due.get(scope) !== before?.get(scope)) callListener(watcher.onDeliverable, scope)
    }
    return tookMs
  }
}
