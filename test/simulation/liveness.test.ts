/** Every write that is accepted gets billed, once the faults have stopped. `./dev simulate --liveness` runs more. */
import { describe, expect, test } from 'vitest'
import { isLong, SEED } from '../support/length.ts'
import { CUTS, DAY_MS, generatePlan, HOUR_MS, MINUTE_MS } from './liveness/plan.ts'
import type { Conditions, FlowStep, Plan, Setting, Step, WriteStep } from './liveness/plan.ts'
import type { World } from './liveness/world.ts'
import { explain, runLivenessPlan } from './run-plan.ts'

const set = (conditions: Partial<Conditions>): Step => ({ do: 'set', ...conditions })
const wait = (ms: number): Step => ({ do: 'wait', ms })
const write = (count: number, more: Partial<WriteStep> = {}): Step[] => [
  { do: 'write', count, kind: 'usage', tenant: 0, background: true, ...more },
  wait(MINUTE_MS),
]
const SERVER: Setting = {
  platform: 'server',
  operationIds: 'local',
  keyRetentionMs: 30 * DAY_MS,
  tenants: 1,
  signsBody: false,
  runner: 'start',
}
const oneUncertain = [set({ network: 'lossy' }), ...write(1)]
const behindPoison = [...write(32, { poison: 500 }), set({ credentials: 'missing' }), ...write(5)]

/** Histories that random plans seldom reach, with the number of writes that have to be billed. */
const HISTORIES: Readonly<Record<string, readonly [Partial<Setting>, readonly Step[], billed: number]>> = {
  'charges that are queued in a two-hour outage': [
    { runner: 'timer', keyRetentionMs: 0 },
    [...oneUncertain, set({ network: 'refused' }), ...write(5, { kind: 'charge' }), wait(2 * HOUR_MS)],
    6,
  ],
  'two hours of 401 after a weekend': [
    { runner: 'cron' },
    [...oneUncertain, set({ isRunning: false }), wait(3 * DAY_MS)].concat(
      set({ network: 'up', credentials: 'expired', isRunning: true }),
      wait(4 * HOUR_MS),
    ),
    1,
  ],
  'a worker whose fetch option signs the body': [
    { signsBody: true, keyRetentionMs: 0 },
    [...oneUncertain, ...write(5), set({ network: 'up' })],
    6,
  ],
  'a slow journal while connections are refused': [
    {},
    [set({ network: 'refused', journalMs: 300 }), ...write(5), ...write(1, { background: false }), wait(HOUR_MS)],
    6,
  ],
  'a device that cannot probe, before its charge expires': [
    { platform: 'device', signsBody: true },
    [set({ network: 'portal' }), ...write(30), ...write(1, { kind: 'charge' }), wait(20 * MINUTE_MS)],
    31,
  ],
  'a service worker behind a captive portal': [
    { platform: 'device', runner: 'cron' },
    [set({ network: 'refused' }), ...write(1), ...write(10), set({ network: 'portal' }), wait(2 * HOUR_MS)],
    11,
  ],
  'good writes behind failing ones, when an outage ends shortly before their keys expire': [
    { operationIds: 'shared', keyRetentionMs: 4 * HOUR_MS },
    [set({ network: 'refused' }), write(60, { poison: 500 })[0]!, ...write(5), wait(2.5 * HOUR_MS)],
    5,
  ],
  'good writes behind failing ones, soon after a long outage': [
    {},
    [set({ network: 'refused' }), write(60, { poison: 500 })[0]!, ...write(5), wait(4 * HOUR_MS)],
    5,
  ],
  'the charges of a device on which one write is always reset': [
    { platform: 'device' },
    [...write(1, { poison: 'reset' }), wait(10 * MINUTE_MS), ...write(3, { kind: 'charge' }), wait(HOUR_MS)],
    3,
  ],
  'a tenant behind others whose credentials provider hangs': [
    { runner: 'cron', tenants: 3, cut: { by: 'time-limit', limit: 10_000 } },
    [...write(24, { poison: 'no-credentials' }), set({ credentials: 'missing' }), ...write(5)],
    5,
  ],
  ...Object.fromEntries(
    CUTS.map((by) => [
      `good writes behind failing ones, in a cron job that ends by ${by}`,
      [{ runner: 'cron', cut: { by, limit: by.endsWith('requests') ? 20 : 2000 } }, behindPoison, 5],
    ]),
  ),
}

test.each(Object.entries(HISTORIES))('bills %s', async (_, [setting, steps, billed]) => {
  const { world, broken } = await runLivenessPlan({ seed: 1, setting: { ...SERVER, ...setting }, steps })
  expect(broken, world.history.slice(-100).join('\n')).toEqual([])
  expect([...world.writes.values()].filter((one) => one.billed === 1)).toHaveLength(billed)
})

const flow = (ms: number, poison: FlowStep['poison'], badShare: number, more: Partial<FlowStep> = {}): Step => ({
  do: 'flow',
  ms,
  everyMs: 1000,
  background: true,
  poison,
  badShare,
  ...more,
})

async function expectAllBilled(setting: Partial<Setting>, steps: readonly Step[]): Promise<World> {
  const { world, broken } = await runLivenessPlan({ seed: SEED, setting: { ...SERVER, ...setting }, steps })
  expect(broken).toEqual([])
  expect([...world.writes.values()].filter(({ poison, billed }) => billed !== (poison ? 0 : 1))).toEqual([])
  return world
}

describe('a steady flow', { timeout: 900_000 }, () => {
  const ms = isLong ? 6 * HOUR_MS : 30 * MINUTE_MS
  const FLOWS: Readonly<Record<string, readonly Step[]>> = {
    'of which 20 % get a 500': [flow(ms, 500, 0.2)],
    'of which 20 % get a 504': [flow(ms, 504, 0.2)],
    'of which 2 % are reset': [flow(ms, 'reset', 0.02)],
    'of which 2 % hang': [flow(ms, 'hang', 0.02)],
    'in which 1,000 writes in a row get a 500': [
      flow(MINUTE_MS, 500, 0),
      flow(1_000_000, 500, 1),
      flow(12 * MINUTE_MS, 500, 0),
    ],
  }
  const SETTINGS = [
    ['shared', 1],
    ['local', 2],
    ['local', 1],
    ['shared', 2],
  ] as const
  // The short run gives each flow one of the settings.
  const cases = Object.entries(FLOWS).flatMap(([name, steps], index) =>
    SETTINGS.filter((_, at) => isLong || at === index % 4).map(
      ([ids, workers]) => [name, ids, workers, steps] as const,
    ),
  )

  test.each(cases)('%s is billed in time (%s IDs, %i workers)', async (_, operationIds, workers, steps) => {
    const { requests, writes } = await expectAllBilled({ operationIds, workers }, steps)
    const bad = [...writes.values()].filter(({ poison }) => poison)
    // A bad write backs off, and is still retried.
    expect(requests.filter(({ write }) => write?.poison).length).toBeLessThan((isLong ? 30 : 15) * bad.length)
    expect(bad[0]?.entry?.attemptsBegun).toBeGreaterThan(3)
  })

  const SHORT_MS = isLong ? HOUR_MS : 3 * MINUTE_MS
  test.each<[string, Partial<Setting>, readonly Step[]]>([
    ['of calls that wait', {}, [flow(SHORT_MS, 502, 0.2, { background: false })]],
    ['of a tenant', { tenants: 3 }, [flow(SHORT_MS, 502, 0.2)]],
    ['of twenty writes a second', {}, [flow(SHORT_MS / 10, 502, 0.2, { everyMs: 50 })]],
    ['of a write every ten minutes', {}, [flow(30 * SHORT_MS, 502, 0.2, { everyMs: 10 * MINUTE_MS })]],
    ['with errors by chance', {}, [set({ errorRate: 0.05 }), flow(SHORT_MS, 'hang', 0.02), wait(MINUTE_MS)]],
    ['of a device with one broken meter', { platform: 'device' }, [flow(SHORT_MS, 'reset', 0.5)]],
    [
      'after a restart with many bad writes',
      {},
      [
        ...write(isLong ? 3000 : 100, { poison: 500 }),
        set({ isRunning: false }),
        set({ isRunning: true }),
        flow(SHORT_MS, 500, 0.2),
      ],
    ],
    ...([429, 500, 503, 'refused'] as const).map((network): [string, Partial<Setting>, Step[]] => [
      `through an outage (${network})`,
      {},
      [flow(MINUTE_MS, 500, 0.2), set({ network }), flow(SHORT_MS, 500, 0.2)],
    ]),
  ])('%s is billed in time', async (_, setting, steps) => {
    await expectAllBilled(setting, steps)
  })
})

test('under random faults, each write is billed or raises an explained alert', { timeout: 900_000 }, async () => {
  for (let seed = SEED; seed < SEED + (isLong ? 500 : 20); seed += 1) {
    const plan: Plan = generatePlan(seed)
    const { broken } = await runLivenessPlan(plan)
    if (broken[0] !== undefined) expect.fail(await explain(runLivenessPlan, plan, broken[0]))
  }
})
