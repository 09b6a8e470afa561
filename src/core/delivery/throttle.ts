/**
 * Slows background delivery down while the server is failing. It has no timers; background.ts applies it, and
 * bench/herd.bench.ts simulates ten thousand such clients against a recovering server.
 *
 * First attempts and retries have separate lanes, so that entries that keep failing delay only each other. Each lane has
 * one back-off for all its entries. A series of failures starts it: entries are then sent one at a time, with a random
 * delay that each failure doubles and each success halves. A success is any response that ends an entry's delivery.
 */
import { exponentialMs, fullJitterMs } from '../backoff.ts'
import type { Attempt } from '../model/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../model/time.ts'
import type { Runtime } from '../runtime.ts'
import { MAX_BACKGROUND_DELAY_MS, mayBeFaultOfWrite } from './retry-schedule.ts'
import type { ServerHealth } from './retry-schedule.ts'

export interface ThrottlePolicy {
  /** After the first failure, the delay is random between 0 and twice this. It doubles with each further failure. */
  readonly baseMs: number
  /** The maximum number of concurrent attempts. */
  readonly maxConcurrency: number
}

export type Lane = 'first' | 'retry'

type FailedAttempt = Pick<Attempt, 'beganAtMs' | 'status'>

/**
 * A lane backs off after this many errors in a row that a bad write can cause, or a third as many other failures. If a
 * fifth of all writes are bad, that happens once in two million writes.
 */
const MAX_STRIKES = 9
/**
 * After an outage, requests stay serial for this many successes for each doubling of the delay, so 8, 16 or at most 24.
 * Concurrent requests would overload a server that is still working on timed-out ones. In the benchmark, a maximum of
 * 16 was too low.
 */
const SERIAL_SUCCESSES_PER_STEP = 8
/** The maximum delay, unless the outage is long. */
const MAX_DELAY_MS = 30_000
/** Once the delay has reached `MAX_DELAY_MS`, it takes this many failures to double it again. */
const FAILURES_PER_SLOW_DOUBLING = 12

class LaneState {
  /** Zero while the server is healthy. */
  exponent = 0
  /** The successes that are needed before concurrency may rise above one. */
  serialLeft = 0
  /** A new client has not seen the server work, so its first failure starts the back-off. */
  strikes: number = MAX_STRIKES
  concurrency = 1
  inFlight = 0
  /** This and the following times are monotonic. */
  notBeforeMs = 0
  beganAtMs = 0
  failedAtMs: number = -Infinity
}

export class Throttle implements ServerHealth {
  readonly maxConcurrency: number
  readonly first: LaneState = new LaneState()
  readonly retry: LaneState = new LaneState()
  succeededAtMs = 0
  steadySinceMs = 0
  #changedAtMs = 0
  /** The wall time of the last failure that no bad write can cause. */
  #downAtMs = 0
  /** Until when the startup backlog is spread, in monotonic time, and the maximum delay between its entries. */
  #spreadUntilMs = 0
  #gapMs = 0
  readonly #baseMs: number
  readonly #runtime: Pick<Runtime, 'nowMs' | 'monotonicMs' | 'random'>

  constructor(policy: ThrottlePolicy, runtime: Pick<Runtime, 'nowMs' | 'monotonicMs' | 'random'>) {
    this.#baseMs = policy.baseMs
    this.#runtime = runtime
    this.maxConcurrency = policy.maxConcurrency
  }

  /**
   * When the server may last have recovered, in wall time: at a wake-up, a success, or its first own error after other
   * failures, and at most an hour ago. An entry that was not attempted since then may succeed, whatever the others get.
   */
  get changedAtMs(): number {
    return Math.max(this.#changedAtMs, this.#runtime.nowMs() - HOUR_MS)
  }

  /** Whether the lane's entries are sent with a delay between them. */
  isSlow(lane: Lane): boolean {
    return this[lane].serialLeft > 0 || this.#runtime.monotonicMs() < this.#spreadUntilMs
  }

  /** How long until the lane may begin an attempt; `Infinity` if it has no free slot. */
  getWaitMs(lane: Lane): number {
    const MAX_SERIAL_WAIT_MS = 10_000
    const own = this[lane]
    const other = this[lane === 'first' ? 'retry' : 'first']
    if (own.inFlight >= own.concurrency || own.inFlight + other.inFlight >= this.maxConcurrency) return Infinity
    // While both lanes are serial, they also wait for each other, though not for the timeout of a write that hangs.
    const freeAtMs = own.serialLeft && other.serialLeft && other.inFlight ? other.beganAtMs + MAX_SERIAL_WAIT_MS : 0
    return Math.max(0, Math.max(own.notBeforeMs, freeAtMs) - this.#runtime.monotonicMs())
  }

  /**
   * Ends the current delay after a start or wake-up. Many clients may start at the same moment, after a deploy or when
   * a network returns, so each spreads its backlog over about ten seconds.
   *
   * @returns the delay before the first attempt
   */
  wake(backlog: number): number {
    const MAX_START_DELAY_MS = 2000
    /** A longer backlog is that of a busy worker, and is not spread. */
    const MAX_SPREAD_ENTRIES = 250
    const delayMs = backlog > 0 ? fullJitterMs(MAX_START_DELAY_MS, this.#runtime.random) : 0
    const startAtMs = this.#runtime.monotonicMs() + delayMs
    this.#gapMs = Math.min(1000, 20_000 / backlog)
    this.#spreadUntilMs = backlog > MAX_SPREAD_ENTRIES ? 0 : startAtMs + (backlog * this.#gapMs) / 2
    this.#changedAtMs = this.#runtime.nowMs()
    for (const state of [this.first, this.retry]) state.notBeforeMs = startAtMs
    return delayMs
  }

  begin(lane: Lane): void {
    const nowMs = this.#runtime.monotonicMs()
    this[lane].inFlight += 1
    this[lane].beganAtMs = nowMs
    if (nowMs >= this.#spreadUntilMs) return
    const atMs = nowMs + fullJitterMs(this.#gapMs, this.#runtime.random)
    for (const state of [this.first, this.retry]) state.notBeforeMs = Math.max(state.notBeforeMs, atMs)
  }

  end(lane: Lane): void {
    this[lane].inFlight -= 1
  }

  /** @param beganAtMs when the attempt began, in wall time */
  recordSuccess(beganAtMs: number): void {
    const nowMs = this.#runtime.nowMs()
    if (this.first.serialLeft > 0 || nowMs - this.succeededAtMs > MINUTE_MS) this.steadySinceMs = nowMs
    this.#changedAtMs = this.succeededAtMs = nowMs
    const chance = this.#runtime.random()
    for (const state of [this.first, this.retry]) {
      if (this.#isStale(state, beganAtMs)) continue
      state.strikes = 0
      state.exponent = Math.max(0, Math.min(Math.floor(state.exponent), this.#toExponent(MAX_DELAY_MS)) - 1)
      if (state.serialLeft > 0)
        this.#delay(
          state,
          --state.serialLeft > 0 ? chance * exponentialMs(this.#baseMs, state.exponent, MAX_DELAY_MS) : 0,
        )
      // Retries get half the slots at most, because each may hang until its timeout.
      const maxConcurrency = state === this.first ? this.maxConcurrency : Math.max(1, this.maxConcurrency >> 1)
      if (state.serialLeft === 0) state.concurrency = Math.min(maxConcurrency, state.concurrency + 1)
    }
  }

  /**
   * @param previous the entry's attempt before this one, if there was one
   * @param isHeld the entry was held back instead of sent, which must not delay the retries that test the network
   */
  recordFailure({ beganAtMs, status }: FailedAttempt, previous?: FailedAttempt, isHeld = false): void {
    const { first, retry } = this
    const isResponding = mayBeFaultOfWrite(status)
    if (isResponding && this.#downAtMs > this.#changedAtMs) this.#changedAtMs = beganAtMs
    // A held entry was not sent, so it shows nothing about the server.
    if (!isResponding && !isHeld) this.#downAtMs = beganAtMs
    // Early in a recovery, an error that a bad write or an overload may cause is more likely a sign of overload. But
    // each write that has waited through an outage of another kind may show once that it is a bad one.
    const isRecovering = first.serialLeft > SERIAL_SUCCESSES_PER_STEP
    const isGatewayBusy =
      isRecovering && (status === 502 || status === 504) && (!previous || previous.beganAtMs > this.#downAtMs)
    const mayBeOwn = isResponding && !isGatewayBusy
    // A retry slows first attempts only if the server asks for that, and is not taking other writes as usual.
    const isOfAll = previous
      ? (status === 429 || status === 503) && (isRecovering || previous.beganAtMs >= this.succeededAtMs)
      : !mayBeOwn && !isHeld
    // After a change, each entry gets one retry that does not count, so that good ones are found among the bad.
    const isFree = mayBeOwn && previous !== undefined && previous.beganAtMs < this.changedAtMs
    // While the server responds, the next write that was never sent may be a good one.
    const maxMs = isResponding && !previous ? MAX_DELAY_MS : MAX_BACKGROUND_DELAY_MS
    const chance = this.#runtime.random()
    for (const state of isOfAll ? [first, retry] : [previous ? retry : first]) {
      if (isFree || this.#isStale(state, beganAtMs)) continue
      state.strikes += mayBeOwn ? 1 : state.serialLeft > 0 ? MAX_STRIKES : MAX_STRIKES / 3
      if (state.strikes < MAX_STRIKES) continue
      const capExponent = this.#toExponent(MAX_DELAY_MS)
      const step = state.exponent < capExponent ? 1 : 1 / FAILURES_PER_SLOW_DOUBLING
      state.exponent = Math.min(this.#toExponent(maxMs), state.exponent + step)
      state.serialLeft = Math.max(state.serialLeft, SERIAL_SUCCESSES_PER_STEP * Math.min(3, Math.ceil(state.exponent)))
      state.concurrency = 1
      state.failedAtMs = this.#runtime.monotonicMs()
      const exponent = Math.floor(state.exponent)
      this.#delay(state, chance * exponentialMs(this.#baseMs, exponent, exponent > capExponent ? maxMs : MAX_DELAY_MS))
    }
  }

  /** Whether the attempt was already in flight at the lane's last failure. One outage should count only once. */
  #isStale({ failedAtMs }: LaneState, beganAtMs: number): boolean {
    // One millisecond allows for the rounding of wall times.
    return this.#runtime.nowMs() - beganAtMs > this.#runtime.monotonicMs() - failedAtMs + 1
  }

  #delay(state: LaneState, ms: number): void {
    state.notBeforeMs = this.#runtime.monotonicMs() + Math.floor(ms)
  }

  /** The back-off exponent at which the delay reaches `ms`. */
  #toExponent(ms: number): number {
    return Math.max(1, Math.ceil(Math.log2(ms / this.#baseMs)))
  }
}
