/** Starts the work of many scopes gradually. */
import { raceDeadline } from '../async.ts'
import type { Clock } from '../runtime.ts'

const SLOTS = 8
/** Work that takes longer continues without a slot, so that a slow tenant cannot hold up the others. */
const MAX_SLOT_MS = 100

/**
 * Without it, a restart with thousands of backlogs would flood the server, and fill the journal's queue in front of a
 * customer's call.
 */
export class Stagger {
  readonly #clock: Clock
  readonly #waiting: (() => void)[] = []
  #freeSlots = SLOTS

  constructor(clock: Clock) {
    this.#clock = clock
  }

  /** Runs `work` when a slot is free, in the order of the calls. */
  async run<T>(work: () => Promise<T>): Promise<T> {
    if (this.#freeSlots > 0) this.#freeSlots -= 1
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))
    const working = work()
    await raceDeadline(this.#clock, Promise.allSettled([working]), this.#clock.monotonicMs() + MAX_SLOT_MS)
    const next = this.#waiting.shift()
    if (next) next()
    else this.#freeSlots += 1
    return await working
  }
}
