/** A concurrency limit that work which hangs cannot use up. */
import { raceDeadline } from '../core/async.ts'
import type { Clock } from '../core/runtime.ts'
import { Deque } from '../core/scheduler/deque.ts'

export class Slots {
  readonly #clock: Clock
  readonly #maxSlotMs: number
  readonly #waiting = new Deque<() => void>()
  #freeSlots: number

  /** @param maxSlotMs after this time, work gives its slot to the next in line, and continues without one */
  constructor(clock: Clock, count: number, maxSlotMs: number) {
    this.#clock = clock
    this.#freeSlots = count
    this.#maxSlotMs = maxSlotMs
  }

  get waitingCount(): number {
    return this.#waiting.length
  }

  /** Lifts the limit permanently. */
  open(): void {
    this.#freeSlots = Infinity
    while (this.#waiting.length > 0) this.#waiting.shift()?.()
  }

  /**
   * Runs `work` when a slot is free, in the order of the calls.
   *
   * @param mustKeepSlot extends the time for as long as it returns `true`
   */
  async run<T>(work: () => Promise<T>, mustKeepSlot?: () => boolean): Promise<T> {
    if (this.#freeSlots > 0) this.#freeSlots -= 1
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))

    const working = work()
    const ended = Promise.allSettled([working])
    while (!(await raceDeadline(this.#clock, ended, this.#clock.monotonicMs() + this.#maxSlotMs)))
      if (!mustKeepSlot?.()) break

    const next = this.#waiting.shift()
    if (next) next()
    else this.#freeSlots += 1

    return await working
  }
}
