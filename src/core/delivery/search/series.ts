/** The searches of one pass or round. They share their controls, and stop if the API is down. */
import { exponentialMs } from '../../backoff.ts'
import type { LookUpFinding } from '../../billing-api/billing-api.ts'
import type { JournalEntry } from '../../model/entry/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../../util/time.ts'
import type { WriteContext } from '../context.ts'
import { Controls, isSearchUnavailable } from './controls.ts'
import type { ControlCheck } from './controls.ts'
import { lookUpEntry } from './look-up.ts'

/** More than the searches that are in flight at once, so that one bad moment does not end a series. */
const MAX_FAILURES_IN_ROW = 16
/** The same, before any search has had a response. More than one, because an API may fail for a single ID. */
const MAX_FAILED_TESTS = 3
/** After this many empty searches for a write, passes back off. */
const MAX_PROMPT_MISSES = 3
const MAX_BACKOFF_MS = 4 * HOUR_MS

export class SearchSeries {
  /** The searches that have met an outage since the last response. */
  failuresInRow = 0
  #hasResponded = false
  #tests: Promise<unknown> = Promise.resolve()
  readonly #context: WriteContext
  readonly #controls: Controls

  constructor(context: WriteContext) {
    this.#context = context
    this.#controls = new Controls(context)
  }

  get isDown(): boolean {
    return this.failuresInRow >= (this.#hasResponded ? MAX_FAILURES_IN_ROW : MAX_FAILED_TESTS)
  }

  /** Whether a search for this entry is no hurry. A customer may be waiting for an `accepted` one. */
  covers(entry: JournalEntry): boolean {
    return entry.state === 'unknown' && this.#context.billingApi.hasSearch(entry)
  }

  /** Looks up any entry, also one without a search. */
  lookUp(entry: JournalEntry): Promise<LookUpFinding> {
    const lookingUp = lookUpEntry(this.#context, entry, { controls: this.#controls })
    if (!this.covers(entry)) return lookingUp

    return lookingUp.then((finding) => {
      if (isSearchUnavailable(finding)) this.#countFailure()
      else {
        this.failuresInRow = 0
        this.#hasResponded = true
      }
      return finding
    })
  }

  /** Like `lookUp`, but one search at a time until the API has responded. Otherwise each cron run in an outage sends a burst. */
  lookUpUnlessDown(entry: JournalEntry): Promise<LookUpFinding> {
    if (this.#hasResponded || !this.covers(entry)) return this.lookUp(entry)

    const testing = this.#tests.then(async (): Promise<LookUpFinding | undefined> => {
      if (this.#hasResponded) return undefined
      const isPaused = this.#context.billingApi.searchPause.remainingMs > 0
      return this.isDown || isPaused ? { found: 'unclear' } : await this.lookUp(entry)
    })
    this.#tests = testing.catch(() => {})
    return testing.then((finding) => finding ?? this.lookUp(entry))
  }

  /** @throws {JournalUnavailableError} the journal could not be read */
  async check(entry: JournalEntry): Promise<ControlCheck> {
    const check = await this.#controls.check(entry)
    if (check.kind === 'unavailable') this.#countFailure()
    return check
  }

  /** A rate limit has its own pause. */
  #countFailure(): void {
    if (this.#context.billingApi.searchPause.remainingMs === 0) this.failuresInRow += 1
  }

  /**
   * Whether a pass leaves the entry's search out. A cron job knows nothing of its last run, so the backoff goes by the
   * stored misses. Controls end it at once. Never rejects.
   *
   * @param isRepeat this pass has searched for the entry already
   * @param isOver ends the wait at a rate limit
   */
  async shouldSkip(entry: JournalEntry, isRepeat: boolean, isOver: () => boolean): Promise<boolean> {
    if (this.isDown || !(await this.#context.billingApi.searchPause.wait(isOver))) return true

    const waitMs = exponentialMs(MINUTE_MS, entry.misses - MAX_PROMPT_MISSES, MAX_BACKOFF_MS)
    const sinceMissMs = this.#context.journal.clock.nowMs() - (entry.evidence.at(-1)?.atMs ?? 0)
    const isInBackoff = entry.misses >= MAX_PROMPT_MISSES && sinceMissMs >= 0 && sinceMissMs < waitMs
    if (!isRepeat && !isInBackoff) return false

    // A journal's failure was emitted as an event.
    const check = await this.check(entry).catch(() => undefined)
    return check?.kind !== 'passed'
  }
}
