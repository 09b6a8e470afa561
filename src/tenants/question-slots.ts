/**
 * Limits how many calls of `isOwed` the scopes make at a time. They usually read one database, and would otherwise time
 * out in the queue of its pool.
 */
import type { Clock } from '../core/runtime.ts'
import { Slots } from './slots.ts'

/** There are slots for this many scopes, so that neither a slow function nor a few tenants that hang use them all. */
const SCOPES_AT_ONCE = 8
/** After this long without any answer, the limit is lifted. Charges that wait for it would hold up their scope's usage. */
const MAX_SILENCE_MS = 3000
const CHECK_EVERY_MS = 100

export class QuestionSlots {
  readonly #clock: Clock
  readonly #slots: Slots
  /** In monotonic time. An answer clears it. */
  #silentSinceMs: number | undefined
  /** Questions are numbered in the order in which they begin. */
  #lastBegun = 0
  #lastAnswered = 0

  /** @param concurrency that of one scope */
  constructor(clock: Clock, concurrency: number) {
    this.#clock = clock
    this.#slots = new Slots(clock, SCOPES_AT_ONCE * concurrency, CHECK_EVERY_MS)
  }

  get isFull(): boolean {
    return this.#slots.waitingCount > 0
  }

  /** @param ask rejects if it gets no answer */
  async run(ask: () => Promise<boolean>): Promise<boolean> {
    let number = 0
    const begin = (): Promise<boolean> => {
      number = this.#lastBegun += 1
      return ask()
    }

    const answer = await this.#slots.run(begin, () => {
      // If a later question has been answered, this one does not wait in the pool's queue. Its own database may hang.
      if (number < this.#lastAnswered) return false

      const nowMs = this.#clock.monotonicMs()
      this.#silentSinceMs ??= nowMs
      return nowMs < this.#silentSinceMs + MAX_SILENCE_MS
    })

    this.#lastAnswered = Math.max(this.#lastAnswered, number)
    this.#silentSinceMs = undefined
    return answer
  }
}
