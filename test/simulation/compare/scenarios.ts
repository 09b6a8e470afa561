/** Short histories that reach the scheduler's mechanisms. Random plans take longer, and have no rate limit. */
import { HOUR_MS, MINUTE_MS } from '../liveness/plan.ts'
import type { Plan, Setting, Step, WriteStep } from '../liveness/plan.ts'
import { SERVER, set, wait, write } from '../liveness/steps.ts'

const RUNNERS: Readonly<Record<string, Partial<Setting>>> = {
  'start()': {},
  'start() in two workers': { workers: 2, operationIds: 'shared' },
  'start() on a device': { platform: 'device' },
  'tenants.start()': { tenants: 4 },
  'resume() on a timer': { runner: 'timer' },
  'resume() on a device': { runner: 'cron', platform: 'device' },
  'cron with a time limit': { runner: 'cron', operationIds: 'shared', cut: { by: 'time-limit', limit: 10_000 } },
  'tenants.resume()': { runner: 'cron', tenants: 4 },
}

/** Queues four times `count` writes at once. They belong to four tenants if the runner has any, and a quarter are charges. */
function burst(count: number): WriteStep[] {
  return [0, 1, 2, 3].map((tenant) => {
    return { do: 'write', count, kind: tenant === 3 ? 'charge' : 'usage', tenant, background: true, customers: 5 }
  })
}

/** Leaves the writes in the journal, for the next process to find. */
function leaveBacklog(writes: readonly Step[]): Step[] {
  return [
    set({ network: 'refused' }),
    ...writes,
    wait(1000),
    set({ isRunning: false }),
    set({ network: 'up', isRunning: true }),
  ]
}

const FAULTS: Readonly<Record<string, readonly [Partial<Setting>, readonly Step[]]>> = {
  'a long outage': [{}, [set({ network: 'refused' }), ...burst(2), wait(HOUR_MS)]],
  'a long backlog in a slow journal': [{}, [...leaveBacklog(burst(20)), set({ journalMs: 300 }), wait(10 * MINUTE_MS)]],
  'missing credentials': [{}, [set({ credentials: 'missing' }), ...burst(4), wait(12 * MINUTE_MS), ...write(1)]],
  'a rate limit': [{ rateLimit: 3 }, leaveBacklog(burst(12))],
  'a rate limit with 503 and Retry-After': [
    { rateLimit: 2, limitStatus: 503, retryAfterSeconds: 2 },
    leaveBacklog(burst(5)),
  ],
  'an outage without keys': [
    { keyRetentionMs: 0 },
    [...leaveBacklog(burst(8)), set({ network: 500 }), wait(12 * MINUTE_MS)],
  ],
  'a broken route': [{}, [set({ brokenRoute: 'charge' }), ...burst(3), wait(12 * MINUTE_MS), ...write(2)]],
  'bad writes': [
    {},
    [...write(3, { poison: 500 }), ...write(1, { poison: 'hang' }), ...burst(2), wait(12 * MINUTE_MS)],
  ],
}

/** Every runner with every fault, by name. The seed decides the latencies and the jitter. */
export function listScenarios(seed: number): [name: string, plan: Plan][] {
  return Object.entries(RUNNERS).flatMap(([runner, base]) =>
    Object.entries(FAULTS).map(([fault, [setting, steps]]): [string, Plan] => [
      `${runner}, ${fault}`,
      { seed, setting: { ...SERVER, ...base, ...setting }, steps },
    ]),
  )
}
