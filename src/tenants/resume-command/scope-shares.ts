/** Limits each scope to its share of some slots until its work has once succeeded, so that a few cannot hang in all of them. */
import type { Clock } from '../../core/runtime.ts'
import { Slots } from '../slots.ts'

export class ScopeShares {
  /** `undefined` for a scope that has succeeded. */
  readonly #byScope = new Map<string, Slots | undefined>()
  readonly #createSlots: () => Slots

  /** @param maxSlotMs after this time, the scope may start more work beside the one that hangs */
  constructor(clock: Clock, share: number, maxSlotMs: number) {
    this.#createSlots = () => new Slots(clock, share, maxSlotMs)
  }

  run(scope: string, work: () => Promise<void>): Promise<void> {
    if (!this.#byScope.has(scope)) this.#byScope.set(scope, this.#createSlots())
    return this.#byScope.get(scope)?.run(work) ?? work()
  }

  recordSuccess(scope: string): void {
    this.#byScope.get(scope)?.open()
    this.#byScope.set(scope, undefined)
  }
}
