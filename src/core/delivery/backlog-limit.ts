/**
 * Enforces `maxBacklog`, so that background calls are rejected before the disk fills up. The count is refreshed from
 * the journal every few seconds; in between, this client adds its own new entries.
 */
import { BackpressureError } from '../errors.ts'
import type { Journal } from '../journal/journal.ts'
import { raceDeadline } from '../async.ts'

/** A nightly job queues several days of usage before most of it is sent. */
const DEFAULT_LIMIT = 1_000_000
/**
 * With the default limit, a client first counts the backlog after it has added this many entries. A count reads every
 * open entry, which a short-lived client, such as that of one serverless request, should not pay for.
 */
const UNCOUNTED_ENTRIES = 100

export class BacklogLimit {
  #count = 0
  #countedAtMs = -Infinity
  #counting: Promise<void> | undefined
  #uncounted: number
  readonly #journal: Journal
  readonly #limit: number

  constructor(journal: Journal, limit: number | undefined) {
    this.#journal = journal
    this.#limit = limit ?? DEFAULT_LIMIT
    this.#uncounted = limit === undefined ? UNCOUNTED_ENTRIES : 0
  }

  /**
   * Reserves a place for one more entry.
   *
   * @throws {BackpressureError} the backlog is full
   */
  async reserve(): Promise<void> {
    /** How long a count is cached while the backlog is below the limit. */
    const HOLDS_MS = 5000
    /** How long a count is cached while the backlog is full. */
    const PAUSE_MS = 250

    const { clock } = this.#journal
    const [before, limit] = [this.#count, this.#limit]
    if (this.#uncounted > 0) this.#uncounted -= 1
    else if (limit < Infinity && clock.monotonicMs() - this.#countedAtMs > (before < limit ? HOLDS_MS : PAUSE_MS)) {
      const countAgain = async (): Promise<void> => {
        // The query may miss the entries that were reserved while it ran. Add them, even if some are then counted
        // twice.
        this.#count = (await this.#journal.countWaiting()) + (this.#count - before)
        this.#countedAtMs = clock.monotonicMs()
      }
      // If the query hangs, continue with the old count. Otherwise all background calls would hang too.
      this.#counting ??= raceDeadline(clock, countAgain(), clock.monotonicMs() + HOLDS_MS).finally(() => {
        this.#counting = undefined
      })
      await this.#counting
    }

    if (this.#count >= limit) {
      const why = `The backlog has reached maxBacklog (${limit} operations). This call stored and sent nothing; call again later, or raise maxBacklog.`
      throw new BackpressureError(why, limit)
    }
    this.#count += 1
  }

  /** Undoes one `reserve` whose entry was not inserted. */
  release(): void {
    this.#count -= 1
  }
}
