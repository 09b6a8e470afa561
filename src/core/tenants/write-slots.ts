/** One `concurrency` for the writes of several scopes, which neither lets those that hang use it up nor floods a slow server. */
import type { DeliveryResult } from '../delivery/waiters.ts'
import { isSettledByResponse } from '../model/entry/entry.ts'
import type { Clock } from '../runtime.ts'
import { Slots } from './slots.ts'

type Send = () => Promise<DeliveryResult | undefined>

export class WriteSlots {
  readonly #clock: Clock
  readonly #all: Slots
  /**
   * A write without a key also takes one of these, and keeps it to its end. More such requests could overload a slow
   * server, and each that times out ends as `unknown`.
   */
  readonly #withoutKey: Slots
  /** How long the server's latest response took. */
  #responseMs = 0

  constructor(clock: Clock, count: number, hungAfterMs: number) {
    this.#clock = clock
    this.#all = new Slots(clock, count, hungAfterMs)
    this.#withoutKey = new Slots(clock, count, Infinity)
  }

  get waitingCount(): number {
    return this.#all.waitingCount + this.#withoutKey.waitingCount
  }

  run(send: Send, hasKey: boolean): Promise<void> {
    return hasKey ? this.#runInSlot(send) : this.#withoutKey.run(() => this.#runInSlot(send))
  }

  #runInSlot(send: Send): Promise<void> {
    const clock = this.#clock
    let beganAtMs = 0

    const work = async (): Promise<void> => {
      beganAtMs = clock.monotonicMs()
      const result = await send()
      const attempt = result?.hasSent && isSettledByResponse(result.entry) && result.entry.attempts.at(-1)
      if (attempt) this.#responseMs = clock.nowMs() - attempt.beganAtMs
    }

    // If the other writes are about as slow, this one does not hang, and more requests would only slow them all.
    return this.#all.run(work, () => clock.monotonicMs() - beganAtMs < 2 * this.#responseMs)
  }
}
