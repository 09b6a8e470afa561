/**
 * Enforces `maxBacklog`, so that background calls are rejected before the disk fills up. The count is refreshed from
 * the journal every few seconds; in between, this client adds its own new entries.
 */
import { BackpressureError } from '../errors.ts'
import type { Journal } from '../journal/journal.ts'
import { raceDeadline } from '../async.ts'
import { isDevice } from '../runtime.ts'

/** A nightly job queues several days of usage before most of it is sent. */
const DEFAULT_LIMIT = 1_000_000
/** A browser or a phone has less memory and storage. */
const DEFAULT_DEVICE_LIMIT = 100_000
/**
 * With the default limit, a client first counts the backlog after it has added this many entries. A count reads every
 * open entry, which a short-lived client, such as that of one serverless request, should not pay for.
 */
const UNCOUNTED_ENTRIES = 100

export class BacklogLimit {
  #count = 0
  #countedAtMs = -Infinity
  #countTookMs = 0
  #counting: Promise<void> | undefined
  #uncounted: number
  readonly #journal: Journal
  readonly #limit: number

  constructor(journal: Journal, limit: number | undefined) {
    this.#journal = journal
    this.#limit = limit ?? (isDevice() ? DEFAULT_DEVICE_LIMIT : DEFAULT_LIMIT)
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
    /** While the backlog is below half of the limit, a count is cached for this many times as long as it took. */
    const SLOW_COUNT_FACTOR = 20

    const { clock } = this.#journal
    const [before, limit] = [this.#count, this.#limit]
    const holdsMs = Math.max(HOLDS_MS, before < limit / 2 ? this.#countTookMs * SLOW_COUNT_FACTOR : 0)
    if (this.#uncounted > 0) this.#uncounted -= 1
    else if (limit < Infinity && clock.monotonicMs() - this.#countedAtMs > (before < limit ? holdsMs : PAUSE_MS)) {
      const countAgain = async (): Promise<void> => {
        const beganAtMs = clock.monotonicMs()
        // The query may miss the entries that were reserved while it ran. Add them, even if some are then counted
        // twice.
        this.#count = (await this.#journal.countWaiting()) + (this.#count - before)
        this.#countedAtMs = clock.monotonicMs()
        // One stalled query must not switch the counts off for long.
        this.#countTookMs = Math.min(this.#countedAtMs - beganAtMs, HOLDS_MS)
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
