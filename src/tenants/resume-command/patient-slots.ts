/**
 * Slots for work whose usual duration is not known. Work that hangs gives up its slot. But if the other work is about as
 * slow, it does not hang, and starting more would only overload the server or the database.
 */
import type { Clock } from '../../core/runtime.ts'
import { Slots } from '../slots.ts'

/** Work that takes longer may hang. */
const HUNG_AFTER_MS = 3000
/** Work that has taken longer has probably timed out, and says nothing about the usual duration. */
const MAX_USUAL_MS = 25_000
/** Quick work lowers the usual duration only by this factor, because it may be of another kind than the slow work. */
const USUAL_DECAY = 0.9

export class PatientSlots {
  /** How long work takes that does not hang. */
  usualMs = 0
  readonly #clock: Clock
  readonly #slots: Slots

  constructor(clock: Clock, count: number) {
    this.#clock = clock
    this.#slots = new Slots(clock, count, HUNG_AFTER_MS)
  }

  get waitingCount(): number {
    return this.#slots.waitingCount
  }

  /** @param work gets a function that returns for how long it has been running */
  run(work: (getAgeMs: () => number) => Promise<void>): Promise<void> {
    let beganAtMs = 0
    const getAgeMs = (): number => this.#clock.monotonicMs() - beganAtMs
    const begin = (): Promise<void> => {
      beganAtMs = this.#clock.monotonicMs()
      return work(getAgeMs)
    }
    return this.#slots.run(begin, () => getAgeMs() < 2 * this.usualMs)
  }

  /** Like `run`, and learns `usualMs` from the work's duration. */
  runTimed(work: () => Promise<void>): Promise<void> {
    return this.run(async (getAgeMs) => {
      await work()
      if (getAgeMs() < MAX_USUAL_MS) this.usualMs = Math.max(getAgeMs(), USUAL_DECAY * this.usualMs)
    })
  }
}
