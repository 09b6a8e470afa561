/**
 * Keeps background delivery from using up its backlog in an outage. Most writes survive a failed attempt, but some stop
 * and need a person: see `isStoppedWithoutResult`. The throttle's first delays are too short for those, because every
 * request costs a write. pass/brake.ts does the same for `resume()` and `retryAll`.
 */
import type { Throttle } from '../../delivery/throttle.ts'
import type { Runtime } from '../../runtime.ts'
import { MAX_STOPS_IN_A_ROW } from '../outage.ts'
import type { FaultDomain } from '../outage.ts'

/** Two minutes of an outage then cost four writes at most, besides the ten or so that are sent before it is noticed. */
const MIN_PAUSE_MS = 25_000
const PAUSE_JITTER_MS = 10_000

/** How many of the latest stops and failed first attempts make their kind, meter and customer a suspect. */
const MAX_SUSPECTS = 8

export function drawPauseMs({ random }: Runtime): number {
  return MIN_PAUSE_MS + Math.floor(random() * PAUSE_JITTER_MS)
}

/** A pause that the clients of all tenants share. */
export interface SharedPause {
  getWaitMs(): number
  /** Called when a background attempt begins. */
  recordAttempt(): void
  /** Set by the client, and called if its wait ends sooner than `getWaitMs` has said. */
  onEnded?: () => void
}

export class StopStreak {
  readonly #shared: SharedPause | undefined
  readonly #throttle: Throttle
  readonly #runtime: Runtime
  /** When the attempts of the latest stops began, in wall time. */
  #stopsAtMs: number[] = []
  #suspects: FaultDomain[] = []
  /** `untilMs` is monotonic. `succeededAtMs` is the time of the last success, so a new success ends the pause. */
  #pause: { readonly untilMs: number; readonly succeededAtMs: number } | undefined
  #isAvoidingSuspects = false

  constructor(throttle: Throttle, runtime: Runtime, shared: SharedPause | undefined) {
    this.#shared = shared
    this.#throttle = throttle
    this.#runtime = runtime
  }

  /** How long until the next write may be sent. */
  get waitMs(): number {
    const untilMs = this.#pause?.succeededAtMs === this.#throttle.succeededAtMs ? this.#pause.untilMs : 0
    return Math.max(untilMs - this.#runtime.monotonicMs(), this.#shared?.getWaitMs() ?? 0)
  }

  /**
   * Set from a streak of stops until its pause is over and no first attempt is due. Writes that resemble the stopped ones go
   * last meanwhile, because each return to them would cost a pause.
   */
  get isAvoidingSuspects(): boolean {
    return this.#isAvoidingSuspects
  }

  updateAvoidance(isFirstAttemptDue: boolean): void {
    this.#isAvoidingSuspects &&= isFirstAttemptDue || this.waitMs > 0
  }

  /**
   * How much a write resembles those that have failed: 0 for another kind, and more if it shares their meter or customer.
   * If only one of these is broken, the test after a pause must not be spent on it again. The customer weighs more than
   * the meter, or the tests would go to the other meters of a customer who always fails.
   */
  readonly getSuspicion = ({ kind, subject, customer }: FaultDomain): number => {
    const ofKind = this.#suspects.filter((one) => one.kind === kind)
    if (ofKind.length === 0) return 0

    const sharesMeter = ofKind.some((one) => one.subject === subject)
    const sharesCustomer = ofKind.some((one) => one.customer === customer)
    return 1 + Number(sharesMeter) + 2 * Number(sharesCustomer)
  }

  recordAttempt(): void {
    this.#shared?.recordAttempt()
  }

  /** Takes note of a write that has stopped, or whose first attempt has failed. */
  addSuspect(domain: FaultDomain): void {
    this.#suspects = [...this.#suspects, domain].slice(-MAX_SUSPECTS)
  }

  /**
   * Counts a write that has stopped without a result.
   *
   * @param beganAtMs when its attempt began, in wall time
   * @returns whether the streak shows an outage
   */
  recordStop(beganAtMs: number): boolean {
    const { succeededAtMs, successBeganAtMs } = this.#throttle
    // Count in the order of the requests, because the last receipts from before an outage arrive after its first errors.
    this.#stopsAtMs = [...this.#stopsAtMs, beganAtMs].filter((ms) => ms >= successBeganAtMs).slice(-MAX_STOPS_IN_A_ROW)
    if (this.#stopsAtMs.length < MAX_STOPS_IN_A_ROW) return false

    this.#pause = { untilMs: this.#runtime.monotonicMs() + drawPauseMs(this.#runtime), succeededAtMs }
    this.#isAvoidingSuspects = true
    return true
  }

  /** Lets the next write test the server at once. */
  endPause(): void {
    this.#pause = undefined
  }
}
