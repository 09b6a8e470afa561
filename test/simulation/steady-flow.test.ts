/** In a steady flow of writes, those that always fail do not delay the others. */
import { describe, expect, test } from 'vitest'
import { isLong, SEED } from '../support/length.ts'
import { HOUR_MS, MINUTE_MS } from './liveness/plan.ts'
import type { FlowStep, Setting, Step } from './liveness/plan.ts'
import { SERVER, set, wait, write } from './liveness/steps.ts'
import type { World } from './liveness/world.ts'
import { runLivenessPlan } from './run-plan.ts'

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
