/**
 * Keeps `tenants.start()` from using up the backlogs of many small tenants in an outage. Each scope notices an outage only
 * after a few of its own writes have stopped (`StopStreak`), which may be all that it has. So once the writes of
 * several scopes have stopped in a row, all scopes share one pause. A server that hangs stops no write until the first
 * timeout, so the scopes also share one limit on unanswered writes.
 */
import { equalJitterMs } from '../core/backoff.ts'
import { drawPauseMs } from '../core/scheduler/background/stop-streak.ts'
import { MAX_STOPS_IN_A_ROW } from '../core/scheduler/outage.ts'
import { UnansweredWrites } from '../core/scheduler/unanswered-writes.ts'
import type { SharedPause } from '../core/scheduler/background/stop-streak.ts'
import type { BillingEvent } from '../core/events.ts'
import type { Runtime } from '../core/runtime.ts'

/** The scopes whose writes have stopped may have a fault of their own, so any other tests the server first. */
const SUSPECT_DELAY_MS = 1000
/** After a response, this many scopes try to send. Waking all would take quadratic time, because only a few may. */
const WAKE_UPS_PER_RESPONSE = 16
/** A scope that no response has woken checks again within this time, because writes also end without a response. */
const MAX_RECHECK_MS = 4000

export class OutageGate {
  readonly #runtime: Runtime
  /** The scopes whose writes have stopped since the last success. */
  readonly #stopped = new Set<string>()
  readonly #unanswered = new UnansweredWrites()
  /** The scopes that the limit on unanswered writes holds back, in the order in which they began to wait. */
  readonly #waitingForResponse = new Set<SharedPause>()
  readonly #takesKey: (kind: string) => boolean
  /** In monotonic time. */
  #pausedUntilMs = 0

  constructor(runtime: Runtime, takesKey: (kind: string) => boolean) {
    this.#runtime = runtime
    this.#takesKey = takesKey
  }

  observe(event: BillingEvent, scope: string): void {
    if (event.type === 'attempt-began' && !this.#takesKey(event.kind)) this.#unanswered.begin(event.key, scope)
    const hasResponded = event.type === 'attempt-ended' && this.#unanswered.end(event.key, event.status)
    if (hasResponded) this.#wakeLongestWaiting()

    const result = event.type === 'attempt-ended' ? event.result : undefined
    if (result === 'succeeded' || result === 'accepted' || result === 'refused') return this.#stopped.clear()

    const isUnread = event.type === 'attempt-ended' && result === 'receipt-differs' && event.why === 'not-a-receipt'
    if (!isUnread && !(event.type === 'state' && event.reason === 'takes-no-key')) return

    this.#stopped.add(scope)
    this.#pause()
  }

  forScope(scope: string): SharedPause {
    const pause: SharedPause = {
      getWaitMs: () => {
        if (this.#stopped.size >= MAX_STOPS_IN_A_ROW) {
          const untilMs = this.#pausedUntilMs + (this.#stopped.has(scope) ? SUSPECT_DELAY_MS : 0)
          return Math.max(0, untilMs - this.#runtime.monotonicMs())
        }

        if (!this.#unanswered.isFullFor(scope)) {
          this.#waitingForResponse.delete(pause)
          return 0
        }

        this.#waitingForResponse.add(pause)
        // A write is counted only once its attempt is stored, so scopes that checked at the same moment would all send.
        return equalJitterMs(MAX_RECHECK_MS, this.#runtime.random)
      },
      // One write tests the server, and the others wait for its result.
      recordAttempt: () => this.#pause(),
    }
    return pause
  }

  #wakeLongestWaiting(): void {
    let left = WAKE_UPS_PER_RESPONSE
    for (const pause of this.#waitingForResponse) {
      this.#waitingForResponse.delete(pause)
      pause.onEnded?.()
      left -= 1
      if (left === 0) return
    }
  }

  #pause(): void {
    if (this.#stopped.size >= MAX_STOPS_IN_A_ROW)
      this.#pausedUntilMs = this.#runtime.monotonicMs() + drawPauseMs(this.#runtime)
  }
}
