/** One `concurrency` for the writes of several scopes, which neither lets those that hang use it up nor floods a slow server. */
import type { DeliveryResult } from '../../core/delivery/waiters.ts'
import { isSettledByResponse } from '../../core/model/entry/entry.ts'
import type { JournalEntry } from '../../core/model/entry/entry.ts'
import type { Clock } from '../../core/runtime.ts'
import { PatientSlots } from './patient-slots.ts'
import { ScopeShares } from './scope-shares.ts'
import { Slots } from '../slots.ts'

export class WriteSlots {
  /** How many calls of `run` wait for a slot. */
  waitingCount = 0
  readonly #clock: Clock
  readonly #all: PatientSlots
  /**
   * A write without a key also takes one of these, and keeps it to its end. More such requests could overload a slow
   * server, and each that times out ends as `unknown`.
   */
  readonly #withoutKey: Slots
  /** Keeps one scope whose writes hang from taking all of `#withoutKey`. */
  readonly #shares: ScopeShares

  constructor(clock: Clock, count: number, share: number) {
    this.#clock = clock
    this.#all = new PatientSlots(clock, count)
    this.#withoutKey = new Slots(clock, count, Infinity)
    this.#shares = new ScopeShares(clock, share, Infinity)
  }

  run(send: () => Promise<DeliveryResult | undefined>, { keyed, scope }: JournalEntry): Promise<void> {
    const work = async (): Promise<void> => {
      this.waitingCount -= 1
      const result = await send()
      const attempt = result?.hasSent && isSettledByResponse(result.entry) && result.entry.attempts.at(-1)
      if (!attempt) return

      // Only the response counts, and not a wait for credentials or for the brake.
      this.#all.usualMs = this.#clock.nowMs() - attempt.beganAtMs
      if (!keyed) this.#shares.recordSuccess(scope)
    }
    const runInSlot = (): Promise<void> => this.#all.run(work)

    this.waitingCount += 1
    return keyed ? runInSlot() : this.#shares.run(scope, () => this.#withoutKey.run(runInSlot))
  }
}
