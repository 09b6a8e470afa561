/**
 * Virtual time: one event queue for the whole simulation, and machines with their own clocks, sleep and connectivity.
 * Each event runs, together with the promises that it resolves, before the next one starts.
 */

/** 2030-01-01, so that nothing depends on today. */
export const START_MS: number = Date.UTC(2030, 0, 1)

interface Event {
  readonly atMs: number
  readonly run: () => void
}

export class Timeline {
  nowMs: number = START_MS
  /** Sorted in reverse, so that the next event is the last element. */
  readonly #events: Event[] = []

  /** @returns a function that cancels the event */
  after(ms: number, run: () => void): () => void {
    const event: Event = { atMs: this.nowMs + Math.max(0, ms), run }
    let index = this.#events.length
    while (index > 0 && (this.#events[index - 1]?.atMs ?? Infinity) <= event.atMs) index -= 1
    this.#events.splice(index, 0, event)
    return () => {
      const at = this.#events.indexOf(event)
      if (at >= 0) this.#events.splice(at, 1)
    }
  }

  /**
   * Puts the global clocks and timers on this timeline, and replaces `Math.random`.
   *
   * @returns a function that restores them
   */
  replaceGlobals(random: () => number): () => void {
    const real = { setTimeout, clearTimeout }
    const { now } = Date
    const { random: realRandom } = Math
    Date.now = () => this.nowMs
    performance.now = () => this.nowMs - START_MS
    Math.random = random
    Object.assign(globalThis, {
      setTimeout: (run: () => void, ms = 0) => this.after(ms, run),
      clearTimeout: (stop?: () => void) => stop?.(),
    })
    return () => {
      Object.assign(globalThis, real)
      Reflect.deleteProperty(performance, 'now')
      Date.now = now
      Math.random = realRandom
    }
  }

  /** Advances time and runs the events that become due. Stops early once `isDone` returns `true`. */
  async pass(ms: number, isDone: () => boolean = () => false): Promise<void> {
    const untilMs = this.nowMs + ms
    await settle()
    while (!isDone()) {
      const next = this.#events.at(-1)
      if (!next || next.atMs > untilMs) {
        this.nowMs = untilMs
        return
      }
      this.#events.pop()
      this.nowMs = Math.max(this.nowMs, next.atMs)
      next.run()
      await settle()
    }
  }
}

const realImmediate = globalThis.setImmediate

/** Waits one turn of the real event loop, so that all pending promise callbacks have run. */
async function settle(): Promise<void> {
  await new Promise<void>((resolve) => realImmediate(resolve))
}

/** A computer or phone. Its clock may be wrong, and while it sleeps its timers pause and it receives nothing. */
export class Machine {
  isOnline = true
  /** How far its wall clock is ahead. */
  clockErrorMs = 0
  #sleptMs = 0
  #awakeAtMs = 0
  #asleepSinceMs = Infinity
  readonly #line: Timeline
  readonly #listeners = new Set<() => void>()

  constructor(line: Timeline) {
    this.#line = line
  }

  get wallMs(): number {
    return this.#line.nowMs + this.clockErrorMs
  }

  get monotonicMs(): number {
    return Math.min(this.#line.nowMs, this.#asleepSinceMs) - this.#sleptMs
  }

  get isAsleep(): boolean {
    return this.#line.nowMs < this.#awakeAtMs
  }

  sleep(ms: number): void {
    if (this.isAsleep) return
    this.#awakeAtMs = this.#line.nowMs + ms
    this.#asleepSinceMs = this.#line.nowMs
    this.#line.after(ms, () => {
      this.#sleptMs += ms
      this.#asleepSinceMs = Infinity
      this.wake()
    })
  }

  wake(): void {
    for (const listener of this.#listeners) listener()
  }

  onWake(listener: () => void): () => void {
    this.#listeners.add(listener)
    return () => this.#listeners.delete(listener)
  }

  /** A timer on this machine's monotonic clock, which pauses during sleep. */
  timer(ms: number, run: () => void): () => void {
    const dueMs = this.monotonicMs + ms
    let stop = (): void => {}
    const look = (): void => {
      const leftMs = this.isAsleep ? this.#awakeAtMs - this.#line.nowMs + 1 : dueMs - this.monotonicMs
      if (leftMs <= 0) run()
      else stop = this.#line.after(leftMs, look)
    }
    stop = this.#line.after(ms, look)
    return () => stop()
  }

  /** Handles an incoming event now, or when the machine wakes up. */
  receive(run: () => void): void {
    if (this.isAsleep) this.#line.after(this.#awakeAtMs - this.#line.nowMs + 1, () => this.receive(run))
    else run()
  }
}
