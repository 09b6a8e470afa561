/** Who may send what, and how often: API keys, the permissions of restricted keys, and rate limits. */
import { ApiError } from '../errors.ts'
import type { Charge } from '../payments/payments.ts'
import type { Route } from './routes.ts'

/** Limits on requests to the fake Stripe. All are off by default. */
export interface AccessOptions {
  /**
   * The permissions of restricted keys, such as `{ rk_test_1: ['payment_intent_write', 'event_read'] }`. The resources
   * are `payment_intent`, `checkout_session`, `charge` (which includes refunds), `dispute`, `event`, `subscription`,
   * `invoice`, `plan` (prices), `product`, `customer`, `customer_portal`, `payment_method`, `confirmation_token` and
   * `billing_meter_event`. `_write` includes `_read`. Any other request with such a key gets a 403.
   * @default every key may do everything
   */
  readonly restrictedKeys?: Readonly<Record<string, readonly string[]>>
  /**
   * Responds with 429 to more than 25 requests a second to one endpoint, and to more reads in 30 days than 500 for each
   * charge, or 10,000 if that is more (https://docs.stripe.com/rate-limits). Responds with 400 to a list of events with
   * more than 20 `types`, with both `type` and `types`, or with a cursor that is older than 30 days. A wildcard then
   * works only in `type` (https://docs.stripe.com/api/events/list).
   * @default false
   */
  readonly enforcesLimits?: boolean
}

const MAX_REQUESTS_PER_SECOND = 25
const READS_PER_CHARGE = 500
const MIN_READ_ALLOWANCE = 10_000
const READ_WINDOW_MS = 30 * 24 * 3_600_000

export class Access {
  /** The times of recent requests, oldest first, by account and endpoint, and of all reads by account. */
  private readonly recent = new Map<string, number[]>()
  private readonly charges: readonly Charge[]
  private readonly options: AccessOptions

  constructor(charges: readonly Charge[], options: AccessOptions) {
    this.charges = charges
    this.options = options
  }

  /**
   * Accepts Bearer or Basic authentication with any secret, restricted or sandbox key.
   *
   * @returns the permissions of a restricted key
   * @throws {ApiError} 401, or 403 if a restricted key may not use the route
   */
  checkKey(headers: Headers, route: Route | undefined): readonly string[] | undefined {
    const [scheme = '', value = ''] = (headers.get('authorization') ?? '').split(' ')
    const key = scheme.toLowerCase() === 'basic' ? atob(value).replace(/:.*/s, '') : value
    if (!/^(?:[sr]k|rkcs)_/.test(key)) {
      const message = key === '' ? 'You did not provide an API key.' : 'Invalid API Key provided.'
      throw new ApiError(401, { type: 'invalid_request_error', message })
    }

    const granted = this.options.restrictedKeys?.[key]
    if (!granted || !route) return granted
    const needed = `${route.resource}_${route.method === 'GET' ? 'read' : 'write'}`
    if (granted.includes(needed) || granted.includes(`${route.resource}_write`)) return granted

    // As at Stripe, only the message names the permission, and it quotes the end of the key.
    const shown = `${key.slice(0, 8)}********${key.slice(8).slice(-4)}`
    const message = `The provided key '${shown}' lacks the permission 'rak_${needed}', which this endpoint requires.`
    throw new ApiError(403, { type: 'invalid_request_error', message })
  }

  /** @throws {ApiError} 429 */
  checkLimits(route: Route, account: string, nowMs: number): void {
    if (!this.options.enforcesLimits || route.kind === 'usage') return
    this.count(`${account} ${route.kind}`, nowMs, 1000, MAX_REQUESTS_PER_SECOND, 'endpoint-rate')
    if (route.method !== 'GET') return
    const charges = this.charges.filter((charge) => charge.account === account && charge.atMs > nowMs - READ_WINDOW_MS)
    const allowance = Math.max(MIN_READ_ALLOWANCE, charges.length * READS_PER_CHARGE)
    this.count(account, nowMs, READ_WINDOW_MS, allowance, 'global-rate')
  }

  private count(name: string, nowMs: number, windowMs: number, max: number, reason: string): void {
    const times = this.recent.get(name) ?? []
    this.recent.set(name, times)
    while ((times[0] ?? Infinity) <= nowMs - windowMs) times.shift()
    if (times.length >= max) {
      const body = { type: 'invalid_request_error', code: 'rate_limit', message: 'Too many requests.' } as const
      throw new ApiError(429, body, { 'stripe-rate-limited-reason': reason })
    }
    times.push(nowMs)
  }
}
