/** Pauses background look-ups after a 429, because paying customers share the API's limit. */
import { parseRetryAfterMs } from '../model/response/response.ts'
import type { HttpResponse } from '../model/response/response.ts'
import { MINUTE_MS } from '../util/time.ts'
import type { Clock } from '../runtime.ts'

const MIN_PAUSE_MS = 1000
const MAX_PAUSE_MS = MINUTE_MS
/**
 * The longest remaining pause that a pass waits for. Pauses in a row double from one second, so this is the length of
 * the fifth, unless `Retry-After` asks for more. While more than this remains, the pass skips the look-ups that it has
 * not started, and leaves them to the next pass.
 */
const MAX_WAIT_MS = 16_000
/** How soon a waiting pass notices that its time is up. */
const POLL_MS = 250

export class LookUpPause {
  readonly #clock: Clock
  readonly #closing: AbortSignal
  readonly #maxRetryAfterMs: number
  #untilMs = 0
  #nextPauseMs = MIN_PAUSE_MS

  constructor(clock: Clock, closing: AbortSignal, maxRetryAfterMs: number = MAX_PAUSE_MS) {
    this.#clock = clock
    this.#closing = closing
    this.#maxRetryAfterMs = maxRetryAfterMs
  }

  get remainingMs(): number {
    return Math.max(0, this.#untilMs - this.#clock.monotonicMs())
  }

  /** Concurrent 429s share one pause. */
  recordResponse(response: HttpResponse): void {
    if (response.status !== 429) this.#nextPauseMs = MIN_PAUSE_MS
    else if (this.remainingMs === 0) {
      const askedMs = Math.min(parseRetryAfterMs(response) ?? 0, this.#maxRetryAfterMs)
      this.#untilMs = this.#clock.monotonicMs() + Math.max(Math.min(this.#nextPauseMs, MAX_PAUSE_MS), askedMs)
      this.#nextPauseMs *= 2
    }
  }

  /** Resolves to `true` when the pause has ended, or to `false` if the pass cannot wait that long. */
  async wait(isOver: () => boolean): Promise<boolean> {
    while (!isOver() && !this.#closing.aborted && this.remainingMs <= MAX_WAIT_MS) {
      if (this.remainingMs === 0) return true
      await this.#clock.sleep(POLL_MS, this.#closing)
    }
    return false
  }
}
