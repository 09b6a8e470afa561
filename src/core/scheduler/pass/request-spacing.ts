/** The gap between the requests of a pass, or of one of its scopes, which adapts to a rate limit. See pacer.ts. */
import type { Clock } from '../../runtime.ts'

/** A 429 or 503 widens the gap between requests, and a success narrows it. It settles where one in four is limited. */
const GAP_GROWTH = 1.2
const GAP_DECAY = 0.94
export const MAX_GAP_MS = 3000
/** A limited request right after a success was only a little early, so the next waits for this share of the gap. */
const NEAR_MISS_SHARE = 0.25
const MAX_NEAR_MISS_GAP_MS = 250
/** After this many successes in a row, the limit has room again, as at the start of a new window. */
const MIN_STREAK = 4

/** All times are monotonic. */
export class RequestSpacing {
  readonly #clock: Clock
  readonly #beganAtMs: number
  #gapMs = 0
  #sentAtMs = -Infinity
  #succeededAtMs: number
  #isNearMiss = false
  #successes = 0
  #streak = 0
  #lastTurn: Promise<void> = Promise.resolve()
  /** Makes the request whose turn is next compute its wait again. */
  #wake: (() => void) | undefined

  /** @param beganAtMs when the pass began */
  constructor(clock: Clock, beganAtMs: number) {
    this.#clock = clock
    this.#beganAtMs = beganAtMs
    this.#succeededAtMs = beganAtMs
  }

  /**
   * Resolves a gap after the previous turn, in the order of the calls.
   *
   * @param sleepUntil returns `true` if `changed` has ended the sleep
   * @param waitFurther a further wait, during which the request keeps its turn
   */
  waitForTurn(
    sleepUntil: (atMs: number, changed: Promise<true>) => Promise<boolean>,
    waitFurther?: () => Promise<void>,
  ): Promise<void> {
    this.#lastTurn = this.#lastTurn.then(async () => {
      for (;;) {
        const turnAtMs = this.#sentAtMs + Math.floor(this.#gapMs * (this.#isNearMiss ? NEAR_MISS_SHARE : 1))
        if (!(await sleepUntil(turnAtMs, new Promise((resolve) => (this.#wake = () => resolve(true)))))) break
      }

      await waitFurther?.()
      this.#sentAtMs = this.#clock.monotonicMs()
      this.#isNearMiss = false
    })
    return this.#lastTurn
  }

  /** Call it when the gap or the sleep may have changed. */
  wake(): void {
    this.#wake?.()
  }

  speedUp(): void {
    this.#succeededAtMs = this.#clock.monotonicMs()
    this.#successes += 1
    this.#streak += 1

    this.#gapMs *= GAP_DECAY
    if (this.#streak >= MIN_STREAK) this.#gapMs = Math.min(this.#gapMs, Math.max(this.#meanGapMs, this.#gapMs / 2))
  }

  /** @param isRepeat whether the entry may always get a 429. Those must not slow the good ones among them to a crawl */
  slowDown(isRepeat: boolean): void {
    this.#isNearMiss = this.#streak > 0
    this.#streak = 0

    // The gap grows only as far as the successes have been apart. Otherwise the 429s of one round of concurrent requests,
    // which is large with many scopes, would widen it to seconds at once.
    const breakMs = isRepeat ? 0 : this.#clock.monotonicMs() - this.#succeededAtMs
    const maxMs = Math.min(this.#isNearMiss ? MAX_NEAR_MISS_GAP_MS : MAX_GAP_MS, this.#meanGapMs + breakMs)
    if (this.#gapMs < maxMs) this.#gapMs = Math.min(maxMs, this.#gapMs * GAP_GROWTH + 1)
  }

  /** The mean time for one success in this pass. */
  get #meanGapMs(): number {
    return (this.#clock.monotonicMs() - this.#beganAtMs) / Math.max(1, this.#successes)
  }
}
