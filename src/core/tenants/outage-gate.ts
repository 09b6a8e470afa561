/**
 * Keeps `tenants.start()` from using up the backlogs of many small tenants in an outage. Each scope notices an outage only
 * after a few of its own writes have stopped (`StopStreak`), which may be all that it has. So once the writes of
 * several scopes have stopped in a row, all scopes share one pause.
 */
import { drawPauseMs } from '../scheduler/background/stop-streak.ts'
import { MAX_STOPS_IN_A_ROW } from '../scheduler/outage.ts'
import type { SharedPause } from '../scheduler/background/stop-streak.ts'
import type { BillingEvent } from '../events.ts'
import type { Runtime } from '../runtime.ts'

/** The scopes whose writes have stopped may have a fault of their own, so any other tests the server first. */
const SUSPECT_DELAY_MS = 1000

export class OutageGate {
  readonly #runtime: Runtime
  /** The scopes whose writes have stopped since the last success. */
  readonly #stopped = new Set<string>()
  /** In monotonic time. */
  #pausedUntilMs = 0

  constructor(runtime: Runtime) {
    this.#runtime = runtime
  }

  observe(event: BillingEvent, scope: string): void {
    const result = event.type === 'attempt-ended' ? event.result : undefined
    if (result === 'succeeded' || result === 'accepted' || result === 'refused') return this.#stopped.clear()

    const isUnread = event.type === 'attempt-ended' && result === 'receipt-differs' && event.why === 'not-a-receipt'
    if (!isUnread && !(event.type === 'state' && event.reason === 'takes-no-key')) return

    this.#stopped.add(scope)
    this.#pause()
  }

  forScope(scope: string): SharedPause {
    return {
      getWaitMs: () => {
        if (this.#stopped.size < MAX_STOPS_IN_A_ROW) return 0
        const untilMs = this.#pausedUntilMs + (this.#stopped.has(scope) ? SUSPECT_DELAY_MS : 0)
        return Math.max(0, untilMs - this.#runtime.monotonicMs())
      },
      // One write tests the server, and the others wait for its result.
      recordAttempt: () => this.#pause(),
    }
  }

  #pause(): void {
    if (this.#stopped.size >= MAX_STOPS_IN_A_ROW)
      this.#pausedUntilMs = this.#runtime.monotonicMs() + drawPauseMs(this.#runtime)
  }
}
