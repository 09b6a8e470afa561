/**
 * A history with a backlog and long-lasting faults, as data. The plans one folder up check that nothing is billed twice;
 * these check that everything is billed.
 */
import { seeded } from '../../support/seeded.ts'

export const MINUTE_MS = 60_000
export const HOUR_MS: number = 60 * MINUTE_MS
export const DAY_MS: number = 24 * HOUR_MS

/**
 * - `refused`: no connection opens. Only a server process can prove that nothing was sent.
 * - `silent`: requests time out without reaching the server.
 * - `lossy`: requests arrive, and their responses are lost.
 * - `portal`, `redirect`: something else responds to every request, with a 200 page or a redirect to a login.
 * - a status: the server or its gateway responds with it to every request.
 */
export const NETWORK_STATES = ['up', 'refused', 'silent', 'lossy', 'portal', 'redirect', 429, 500, 503, 504] as const

/**
 * Why a write never succeeds: it gets this status, its connection is reset, it hangs until the timeout, or it belongs
 * to a tenant of its own, for which the credentials provider hangs.
 */
export type Poison = 500 | 502 | 504 | 'reset' | 'hang' | 'no-credentials'

/**
 * How a cron run ends early: the host kills it after `limit` requests or milliseconds, its `fetch` throws after `limit`
 * requests (as in Cloudflare Workers), or `resume()` gets a time limit or a signal.
 */
export const CUTS = ['kill-after-requests', 'throw-after-requests', 'kill-after-ms', 'time-limit', 'signal'] as const

export interface Setting {
  readonly platform: 'server' | 'device'
  readonly operationIds: 'shared' | 'local'
  /** How long the server remembers a key, or 0 if it takes none. */
  readonly keyRetentionMs: number
  /** With more than one, the processes use `createTenants`. */
  readonly tenants: number
  /** The `fetch` option signs the body, and so throws for a request without one. */
  readonly signsBody: boolean
  /** `timer` calls `resume()` in one long-lived process, `cron` in a new process each time. */
  readonly runner: 'start' | 'timer' | 'cron'
  /** The number of long-lived processes on the journal, which take turns with the writes. The default is 1. */
  readonly workers?: number
  /** The server responds with 429 beyond this many requests a second, or while it works for the same customer. */
  readonly rateLimit?: number | 'per-customer'
  /** The status that it sends instead of that 429. */
  readonly limitStatus?: 503
  /** The `Retry-After` of that 429. */
  readonly retryAfterSeconds?: number
  /** How often a `timer` or `cron` runner calls `resume()`. The default is ten minutes. */
  readonly runEveryMs?: number
  readonly cut?: { readonly by: (typeof CUTS)[number]; readonly limit: number }
}

export interface Conditions {
  readonly network: (typeof NETWORK_STATES)[number]
  /** Those of the first tenant. With `expired` the server responds with 401; with `missing` the provider throws. */
  readonly credentials: 'valid' | 'expired' | 'missing'
  /** The duration of one journal statement. */
  readonly journalMs: number
  readonly isRunning: boolean
  /** The share of requests that get a 500, 502 or 504 by chance. */
  readonly errorRate: number
  /** The kind of write whose route responds with 502, while the other works. */
  readonly brokenRoute: WriteStep['kind'] | undefined
}

export const HEALTHY: Conditions = {
  network: 'up',
  credentials: 'valid',
  journalMs: 0,
  isRunning: true,
  errorRate: 0,
  brokenRoute: undefined,
}

export interface WriteStep {
  readonly do: 'write'
  readonly count: number
  readonly kind: 'usage' | 'charge'
  readonly tenant: number
  readonly background: boolean
  readonly poison?: Poison | undefined
  /** The number of customers who share the writes; bad writes belong to others. By default, each write has its own. */
  readonly customers?: number | undefined
}

/** Usage events at a steady rate. The step ends with the last one. */
export interface FlowStep {
  readonly do: 'flow'
  readonly ms: number
  readonly everyMs: number
  readonly background: boolean
  /** The number of writes that one customer makes each time. The default is 1. */
  readonly burst?: number
  readonly customers?: WriteStep['customers']
  /** The share of the writes that have the `poison`. */
  readonly badShare: number
  readonly poison: Poison
}

export type Step =
  | WriteStep
  | FlowStep
  | ({ readonly do: 'set' } & Partial<Conditions>)
  | { readonly do: 'wait'; readonly ms: number }

export interface Plan {
  readonly seed: number
  readonly setting: Setting
  readonly steps: readonly Step[]
}

export function generatePlan(seed: number): Plan {
  const random = seeded(seed)
  // Skip the first random numbers, which are similar for neighboring seeds.
  for (let turn = 0; turn < 5; turn += 1) random()
  const chance = (share: number): boolean => random() < share
  const oneOf = <const T>(all: readonly T[]): T => all[Math.floor(random() * all.length)]!
  const isDevice = chance(0.35)
  const runner = oneOf(isDevice ? ['start', 'start', 'cron'] : ['start', 'timer', 'cron', 'cron'])
  const by = oneOf(runner === 'cron' ? CUTS : ['time-limit', 'signal'])
  const setting: Setting = {
    platform: isDevice ? 'device' : 'server',
    operationIds: oneOf(['shared', 'local']),
    // A short retention lets a key expire without simulating a day of polls.
    keyRetentionMs: oneOf([0, 4 * HOUR_MS, 4 * HOUR_MS, DAY_MS, 30 * DAY_MS, 30 * DAY_MS]),
    tenants: !isDevice && chance(0.25) ? 3 : 1,
    signsBody: chance(0.2),
    runner,
    ...(!isDevice &&
      runner !== 'start' &&
      chance(0.6) && { cut: { by, limit: by.endsWith('requests') ? 20 : 10_000 } }),
  }

  const customers = oneOf([undefined, 1, 5, 20])
  const write = (): WriteStep => {
    if (chance(0.04))
      return { do: 'write', count: oneOf([200, 300]), kind: 'charge', tenant: 0, background: true, customers }
    const poison: WriteStep['poison'] =
      chance(0.25) && setting.keyRetentionMs > 0
        ? oneOf([500, 502, 504, 'reset', 'hang', setting.tenants > 1 ? 'no-credentials' : 500])
        : undefined
    const background = chance(0.7)
    return {
      do: 'write',
      count:
        poison === 'reset' || poison === 'hang' ? 1 : oneOf(poison ? [1, 24] : background ? [1, 5, 5, 30] : [1, 2]),
      kind: oneOf(['usage', 'usage', 'charge']),
      tenant: Math.floor(random() * setting.tenants),
      background,
      customers,
      ...(poison && { poison }),
    }
  }
  const steps: Step[] = []
  if (runner === 'start' && setting.keyRetentionMs > 0 && !setting.signsBody && chance(0.4)) {
    const poison = oneOf([500, 502, 504, 'reset', 'hang'])
    const badShare = typeof poison === 'number' ? 0.2 : 0.02
    steps.push({ do: 'flow', ms: 3 * MINUTE_MS, everyMs: 1000, background: chance(0.8), badShare, poison, customers })
    steps.push({ do: 'wait', ms: 6 * MINUTE_MS })
  }
  for (let phases = oneOf([1, 2, 2, 3]); phases > 0; phases -= 1) {
    const network = chance(0.7) ? oneOf(NETWORK_STATES) : 'up'
    const credentials = network === 'up' || chance(0.1) ? oneOf(['valid', 'expired', 'missing']) : 'valid'
    const brokenRoute =
      network === 'up' && credentials === 'valid' && chance(0.6) ? oneOf(['usage', 'charge']) : undefined
    const journalMs = chance(0.15) ? 300 : 0
    steps.push({ do: 'set', network, credentials, brokenRoute, journalMs, errorRate: oneOf([0, 0, 0.05]) })
    for (let writes = oneOf([0, 1, 2, 2, 3]); writes > 0; writes -= 1)
      steps.push(write(), { do: 'wait', ms: oneOf([1000, 40_000, 3 * MINUTE_MS]) })
    steps.push({ do: 'wait', ms: oneOf([MINUTE_MS, 20 * MINUTE_MS, 45 * MINUTE_MS, 2 * HOUR_MS, 3.5 * HOUR_MS]) })
    if (chance(0.3)) {
      const gap = { do: 'wait', ms: oneOf([30 * MINUTE_MS, 2 * HOUR_MS, 3 * DAY_MS]) } as const
      steps.push({ do: 'set', isRunning: false }, gap, { do: 'set', isRunning: true })
    }
  }
  return { seed, setting, steps }
}
