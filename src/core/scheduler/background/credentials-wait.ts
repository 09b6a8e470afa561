/** The backoff while a scope has no credentials. Without it, each queued entry would call the provider in a loop. */
import { exponentialMs } from '../../backoff.ts'
import type { Clock } from '../../runtime.ts'
import { getNextPollMs } from './poll.ts'

const FIRST_DELAY_MS = 1000

export class CredentialsWait {
  /** How often in a row the scope had no credentials. */
  #failures = 0
  /** When to ask again, in monotonic time. */
  #retryAtMs = 0
  /** The number of the server's responses when credentials were last missing. */
  #responses = 0
  readonly #clock: Pick<Clock, 'monotonicMs'>

  constructor(clock: Pick<Clock, 'monotonicMs'>) {
    this.#clock = clock
  }

  get isMissing(): boolean {
    return this.#failures > 0
  }

  /** How long until the next entry may ask for credentials. While they are missing, one asks at a time. */
  getWaitMs(inFlight: number): number {
    if (!this.isMissing) return 0
    return inFlight > 0 ? Infinity : Math.max(0, this.#retryAtMs - this.#clock.monotonicMs())
  }

  /** @param responses the number of the server's responses so far */
  recordMissing(responses: number): void {
    const nowMs = this.#clock.monotonicMs()
    this.#responses = responses

    // Concurrent requests for credentials count once.
    if (this.isMissing && nowMs < this.#retryAtMs) return

    // Every poll asks again, because the user may have signed in.
    this.#retryAtMs = Math.min(nowMs + exponentialMs(FIRST_DELAY_MS, this.#failures), getNextPollMs(nowMs))
    this.#failures += 1
  }

  /** Any caller's response shows that there are credentials again. This is checked when the main loop next wakes. */
  endIfResponded(responses: number): void {
    if (this.#responses < responses) this.end()
  }

  end(): void {
    this.#failures = 0
  }
}
