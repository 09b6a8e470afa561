import type { Clock } from '../../../core/runtime.ts'

/** A map whose values expire. It needs no timers, so it keeps no process alive. */
export class ExpiringCache<Value> {
  readonly #clock: Clock
  readonly #lifetimeMs: number
  /** Oldest first. */
  readonly #items = new Map<string, { readonly value: Value; readonly untilMs: number }>()

  constructor(clock: Clock, lifetimeMs: number) {
    this.#clock = clock
    this.#lifetimeMs = lifetimeMs
  }

  get(key: string): Value | undefined {
    const nowMs = this.#clock.monotonicMs()
    for (const [oldKey, { untilMs }] of this.#items) {
      if (untilMs > nowMs) break
      this.#items.delete(oldKey)
    }
    return this.#items.get(key)?.value
  }

  set(key: string, value: Value): Value {
    this.#items.delete(key)
    this.#items.set(key, { value, untilMs: this.#clock.monotonicMs() + this.#lifetimeMs })
    return value
  }

  delete(key: string): void {
    this.#items.delete(key)
  }
}
