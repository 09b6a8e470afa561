/** Limits how fast a background run or a restore sends requests to Stripe. */
import { raceDeadline } from '../../../core/async.ts'
import type { Clock } from '../../../core/runtime.ts'
import type { StripeApi } from '../api/api.ts'

const MAX_CONCURRENCY = 8
/** A slow item holds back the next one for this long at most, until `MAX_CONCURRENCY` items are running. */
const RAMP_UP_MS = 250
/** The pauses after 429s that follow each other. One more 429 ends the run. */
const PAUSES_MS = [1000, 2000, 4000, 8000, 16_000]
/** After this many items without a 429, one more may run at a time. A restore can take hours. */
const RECOVERY_COUNT = 100

export class Pacer {
  readonly #stripe: StripeApi
  readonly #clock: Clock
  readonly #signal: AbortSignal
  /**
   * Starts at 1. A host that ends each run after a few requests would otherwise cut off eight checks in the middle, and
   * none would ever finish.
   */
  #concurrency = 1
  #maxConcurrency = MAX_CONCURRENCY
  #seenRateLimits: number
  #pausesInARow = 0
  #unlimitedInARow = 0

  constructor(stripe: StripeApi, clock: Clock, signal: AbortSignal) {
    this.#stripe = stripe
    this.#clock = clock
    this.#signal = signal
    this.#seenRateLimits = stripe.rateLimitedCount
  }

  /** Whether the signal has fired, or Stripe keeps responding with 429. No more items are started then. */
  get isStopped(): boolean {
    return this.#signal.aborted || this.#pausesInARow > PAUSES_MS.length
  }

  /**
   * Runs `work` for each item, in order, and resolves when all that were started have ended. `work` must not reject.
   *
   * @param headStartMs how long the pacer's first item may run alone
   */
  async forEach<T>(
    items: Iterable<T>,
    work: (item: T) => Promise<void>,
    headStartMs: number = RAMP_UP_MS,
  ): Promise<void> {
    const clock = this.#clock
    const running = new Set<Promise<void>>()
    let waitMs = headStartMs

    for (const item of items) {
      while (running.size >= this.#concurrency && !this.isStopped) {
        await raceDeadline(clock, Promise.race(running), clock.monotonicMs() + waitMs, this.#signal)
        waitMs = RAMP_UP_MS
        this.#concurrency = Math.min(this.#concurrency + 1, this.#maxConcurrency)
      }

      await this.#pauseIfRateLimited(running)
      if (this.isStopped) break

      const rateLimits = this.#stripe.rateLimitedCount
      const task: Promise<void> = work(item).finally(() => {
        running.delete(task)
        if (this.#stripe.rateLimitedCount > rateLimits) return
        this.#pausesInARow = 0
        if (++this.#unlimitedInARow % RECOVERY_COUNT === 0)
          this.#maxConcurrency = Math.min(this.#maxConcurrency + 1, MAX_CONCURRENCY)
      })
      running.add(task)
    }

    await Promise.all(running)
  }

  /**
   * Stripe's limits are per account (https://docs.stripe.com/rate-limits). So a 429 for any request of this process
   * slows the run down, which leaves the capacity to paying customers.
   */
  async #pauseIfRateLimited(running: ReadonlySet<Promise<void>>): Promise<void> {
    if (this.#stripe.rateLimitedCount === this.#seenRateLimits || this.isStopped) return
    await raceDeadline(this.#clock, Promise.all(running), this.#clock.monotonicMs() + RAMP_UP_MS, this.#signal)
    this.#concurrency = 1
    this.#unlimitedInARow = 0
    this.#maxConcurrency = Math.ceil(this.#maxConcurrency / 2)
    const pauseMs = PAUSES_MS[this.#pausesInARow]
    this.#pausesInARow += 1
    if (pauseMs !== undefined) await this.#clock.sleep(pauseMs, this.#signal)
    this.#seenRateLimits = this.#stripe.rateLimitedCount
  }
}
