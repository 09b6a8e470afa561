/**
 * Throttles background delivery while the server is failing. It has no clock or timers; background.ts applies it.
 * bench/herd.bench.ts simulates ten thousand such clients against a recovering server.
 *
 * A client has one back-off exponent for its server, not one per entry, so a hundred entries cause no more traffic than
 * one. Failures raise the exponent, and clear responses lower it. Above zero, entries are sent one at a time, with a
 * random delay that doubles with the exponent. At zero, they are still sent one at a time until enough clear responses
 * have arrived in a row. After that, each clear response raises the concurrency by one.
 *
 * Many clients may start at the same moment, after a deploy or when a network returns. So each client also spreads its
 * startup backlog over a few seconds.
 */
import { exponentialMs, fullJitterMs } from '../backoff.ts'

export interface ThrottlePolicy {
  /** After the first failure, the delay is random between 0 and twice this. It doubles with each further failure. */
  readonly baseMs: number
  /** The maximum delay, unless the outage is long. */
  readonly capMs: number
  /** The maximum delay in a long outage. */
  readonly longestMs: number
  /** The maximum number of concurrent attempts. */
  readonly maxConcurrency: number
}

/** A background attempt in flight. */
export interface TrackedAttempt {
  readonly number: number
  /** Whether the server was considered healthy (back-off exponent 0) when the attempt began. */
  readonly wasOpen: boolean
  /** When the previous attempt of this entry began, in wall time. */
  readonly previousAtMs: number | undefined
}

/**
 * After an outage, requests are sent one at a time until enough clear responses have arrived in a row: this many for
 * each step that the back-off exponent rose, so 8, 16 or at most 24. Clients with a short backlog finish before that.
 * Concurrent requests would overload a server that is still working on timed-out ones. In the benchmark, a maximum of
 * 16 was too low.
 */
const SERIAL_RESPONSES_PER_STEP = 8

/**
 * The error budget: each clear response earns one credit, a failure costs this many, and a client can save up enough
 * for two failures. The back-off starts only when the credit does not cover a failure. So a healthy server can fail
 * about one request in fifty without triggering it, and an outage is detected by its third failure.
 */
const FAILURE_COST = 10

/**
 * If one entry fails more often than this while others get through, its further failures do not slow the others down.
 */
const MAX_SHARED_FAILURES = 2

/** Once the delay has reached `capMs`, it takes this many failures to double it again. */
const FAILURES_PER_SLOW_DOUBLING = 12

/** The maximum number of entries whose failures are counted individually. */
const MAX_TRACKED_ENTRIES = 1000

/** The maximum random delay before the first attempt after a start or wake-up. */
const MAX_START_DELAY_MS = 2000

/** The maximum random delay between two entries of a startup backlog. */
const MAX_GAP_MS = 1000

/** The entries found at startup are sent within roughly this time. The more there are, the shorter the gaps. */
const SPREAD_MS = 10_000

/**
 * A startup backlog with more entries than this indicates a busy worker. It is not spread out; only its first entry is
 * delayed.
 */
const MAX_SPREAD_ENTRIES = 250

export class Throttle {
  /**
   * The back-off exponent: zero while the server is healthy. Each failure adds 1, or only a fraction once the delay has
   * reached `capMs`.
   */
  exponent = 0
  readonly maxConcurrency: number
  #begun = 0
  /**
   * The results of attempts up to this sequence number are ignored. They were already in flight when another attempt
   * failed, and one outage should count only once.
   */
  #ignoreUpTo = 0
  #streak = 0
  /** Consecutive clear responses needed before concurrency may rise above one. */
  #requiredStreak = 0
  #concurrency = 1
  /** Earned by clear responses and spent on failures; see `FAILURE_COST`. */
  #credit = 0
  #answeredAtMs = -Infinity
  /** The startup backlog: its remaining entries, the maximum delay between them, and when spreading ends. */
  #backlog = 0
  #gapMs = 0
  #spreadUntilMs = 0
  readonly #policy: ThrottlePolicy
  /** The back-off exponents at which the delay reaches `capMs` and `longestMs`. */
  readonly #capExponent: number
  readonly #maxExponent: number
  /** For each key, how often that entry failed while others got through. */
  readonly #failures = new Map<string, number>()
  readonly #inFlight = new Map<string, TrackedAttempt>()

  constructor(policy: ThrottlePolicy) {
    const toExponent = (ms: number): number => Math.max(1, Math.ceil(Math.log2(ms / Math.max(1, policy.baseMs))))
    this.#policy = policy
    this.maxConcurrency = policy.maxConcurrency
    this.#capExponent = toExponent(policy.capMs)
    this.#maxExponent = Math.max(this.#capExponent, toExponent(policy.longestMs))
  }

  /** Whether entries are sent one at a time, with a delay between them. */
  get isSlow(): boolean {
    return this.#isFailing || this.isSpreading
  }

  /** Whether a startup backlog is being spread out. */
  get isSpreading(): boolean {
    return this.#backlog > 0
  }

  /** Whether the server is failing or has only just recovered. */
  get #isFailing(): boolean {
    return this.exponent > 0 || this.#streak < this.#requiredStreak
  }

  /** How many attempts may be in flight now. */
  get concurrency(): number {
    return this.isSlow ? 1 : this.#concurrency
  }

  /**
   * Starts to spread the backlog after a start or wake-up. While the server is failing, the outage delays apply
   * instead.
   *
   * @param waiting the size of the backlog
   * @returns the delay before the first attempt, in milliseconds
   */
  wake(waiting: number, nowMs: number, random: () => number): number {
    if (waiting === 0) return 0
    const firstMs = fullJitterMs(MAX_START_DELAY_MS, random)
    if (this.#isFailing) return firstMs
    this.#concurrency = 1
    this.#backlog = waiting > MAX_SPREAD_ENTRIES ? 0 : waiting
    this.#gapMs = Math.min(MAX_GAP_MS, (2 * SPREAD_MS) / waiting)
    this.#spreadUntilMs = nowMs + firstMs + SPREAD_MS
    return firstMs
  }

  /** Called when no entry of the startup backlog is left to send. */
  stopSpreading(): void {
    this.#backlog = 0
  }

  /**
   * Records the start of an attempt.
   *
   * @param previousAtMs when the entry's previous attempt began
   */
  begin(key: string, previousAtMs: number | undefined): void {
    this.#begun += 1
    this.#inFlight.set(key, { number: this.#begun, wasOpen: this.exponent === 0, previousAtMs })
  }

  /**
   * The failure count for the entry's own back-off, assuming that this attempt fails too. Returns 0 during an outage,
   * when the throttle delays all entries, and `undefined` if this is not a background attempt.
   */
  countFailures(key: string): number | undefined {
    const begun = this.#inFlight.get(key)
    return begun && (this.#isEntrySpecific(begun) ? (this.#failures.get(key) ?? 0) + 1 : 0)
  }

  /** Records the end of an attempt. `none` means that no request was sent. */
  end(key: string, result: 'failed' | 'answered' | 'none', nowMs: number): void {
    const begun = this.#inFlight.get(key)
    this.#inFlight.delete(key)
    if (!begun || result === 'none') return
    if (result === 'answered') this.#failures.delete(key)
    else if (this.#isEntrySpecific(begun)) {
      const failures = (this.#failures.get(key) ?? 0) + 1
      // Bound the memory use by starting over. The forgotten entries are then retried a little more often.
      if (this.#failures.size >= MAX_TRACKED_ENTRIES) this.#failures.clear()
      this.#failures.set(key, failures)
      if (failures > MAX_SHARED_FAILURES) return
    }
    if (begun.number > this.#ignoreUpTo) this.recordResult(result, nowMs)
  }

  /** Updates the throttle with the result of an attempt by any client on this journal. */
  recordResult(result: 'failed' | 'answered', nowMs: number): void {
    if (result === 'failed') {
      this.#ignoreUpTo = this.#begun
      if (!this.#isFailing && this.#credit >= FAILURE_COST) {
        this.#credit -= FAILURE_COST
        this.#concurrency = Math.ceil(this.#concurrency / 2)
        return
      }
      this.#backlog = 0
      this.#credit = 0
      this.#streak = 0
      this.#concurrency = 1
      this.exponent = Math.min(
        this.#maxExponent,
        this.exponent + (this.exponent < this.#capExponent ? 1 : 1 / FAILURES_PER_SLOW_DOUBLING),
      )
      this.#requiredStreak = Math.max(
        this.#requiredStreak,
        SERIAL_RESPONSES_PER_STEP * Math.min(3, Math.ceil(this.exponent)),
      )
      return
    }
    this.#answeredAtMs = nowMs
    this.exponent = Math.max(0, Math.min(Math.floor(this.exponent), this.#capExponent) - 1)
    this.#streak += 1
    this.#backlog = nowMs < this.#spreadUntilMs ? Math.max(0, this.#backlog - 1) : 0
    if (this.#isFailing) return
    this.#requiredStreak = 0
    this.#credit = Math.min(2 * FAILURE_COST, this.#credit + 1)
    this.#concurrency = Math.min(this.maxConcurrency, this.#concurrency + 1)
  }

  /**
   * The delay before the next entry, in milliseconds.
   *
   * @param isCapped whether to stay within `capMs` even in a long outage
   */
  waitMs(random: () => number, isCapped = false): number {
    if (!this.#isFailing) return this.isSpreading ? fullJitterMs(this.#gapMs, random) : 0
    const { baseMs, capMs, longestMs } = this.#policy
    const exponent = Math.floor(this.exponent)
    const maxMs = exponent > this.#capExponent && !isCapped ? longestMs : capMs
    return fullJitterMs(exponentialMs(baseMs, exponent, maxMs), random)
  }

  /**
   * Whether the failure is specific to this entry: the server was healthy, or has responded to others since the entry's
   * last attempt.
   */
  #isEntrySpecific({ wasOpen, previousAtMs }: TrackedAttempt): boolean {
    return wasOpen || (previousAtMs !== undefined && this.#answeredAtMs > previousAtMs)
  }
}

export interface QueueItem {
  readonly key: string
  /** The entry may have taken effect, so it must be retried before the server forgets its key. */
  readonly isInDoubt: boolean
  /** When its last attempt began, in wall time; 0 if there was none. */
  readonly sinceMs: number
  /** How far its last attempt got: 2 for the server's own 5xx, 1 for a gateway's (502 to 504), and otherwise 0. */
  readonly errorDepth?: number
}

/**
 * Returns the first `maxCount` entries in send order. Entries that may already have taken effect (`isInDoubt`) have
 * priority, because they must be retried before their idempotency keys expire. They alternate with the other entries,
 * which would otherwise starve behind entries that always fail. Within each group, the least recently tried entry goes
 * first.
 */
export function orderQueue(items: readonly QueueItem[], maxCount: number): QueueItem[] {
  const sorted = [...items].sort((a, b) => Number(b.isInDoubt) - Number(a.isInDoubt) || a.sinceMs - b.sinceMs)
  const others = sorted.filter(({ isInDoubt }) => !isInDoubt)
  return interleave(sorted, others).slice(0, maxCount)
}

/** Takes from both lists in turn. An item that is in both keeps its earlier place. */
export function interleave<T>(first: readonly T[], second: readonly T[]): T[] {
  return [...new Set([...first.flatMap((item, index) => [item, second[index] ?? item]), ...second])]
}
