/** The rate limit of the simulated server. */
import type { Setting } from './plan.ts'

/** How long the server works on one event of a customer. */
const BUSY_MS = 100

export class RateLimiter {
  readonly #setting: Setting
  readonly #busyUntilMs = new Map<number, number>()
  /** A token bucket that holds the requests of one second. */
  #tokens = 0
  #filledAtMs = 0

  constructor(setting: Setting) {
    this.#setting = setting
  }

  /** Counts a request, and returns the response if it is over the limit. */
  check(customer: number, nowMs: number): Response | undefined {
    const { limitStatus = 429, rateLimit, retryAfterSeconds } = this.#setting
    if (rateLimit === undefined) return undefined
    if (rateLimit === 'per-customer' ? this.#lock(customer, nowMs) : this.#takeToken(rateLimit, nowMs)) return undefined
    return new Response('', {
      status: limitStatus,
      headers: retryAfterSeconds ? { 'retry-after': `${retryAfterSeconds}` } : {},
    })
  }

  #lock(customer: number, nowMs: number): boolean {
    if (nowMs < (this.#busyUntilMs.get(customer) ?? 0)) return false
    this.#busyUntilMs.set(customer, nowMs + BUSY_MS)
    return true
  }

  #takeToken(perSecond: number, nowMs: number): boolean {
    this.#tokens = Math.min(perSecond, this.#tokens + ((nowMs - this.#filledAtMs) * perSecond) / 1000)
    this.#filledAtMs = nowMs
    if (this.#tokens < 1) return false
    this.#tokens -= 1
    return true
  }
}
