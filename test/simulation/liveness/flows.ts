/** Steady flows of writes, some of which always fail. */
import { expect, test } from 'vitest'
import { isLong, SEED } from '../../support/length.ts'
import { runLivenessPlan } from '../bundled.ts'
import { HOUR_MS, MINUTE_MS } from './plan.ts'
import type { FlowStep, Setting, Step } from './plan.ts'
import { SERVER } from './steps.ts'
import type { World } from './world.ts'

export const flow = (ms: number, poison: FlowStep['poison'], badShare: number, more: Partial<FlowStep> = {}): Step => ({
  do: 'flow',
  ms,
  everyMs: 1000,
  background: true,
  poison,
  badShare,
  ...more,
})

/** @param waived an invariant that the history cannot keep, and that the caller replaces with a bound of its own */
export async function expectAllBilled(
  setting: Partial<Setting>,
  steps: readonly Step[],
  waived?: 'Delayed',
  seed: number = SEED,
): Promise<World> {
  const { world, broken } = await runLivenessPlan({ seed, setting: { ...SERVER, ...setting }, steps })
  expect(broken.filter((violation) => violation.split(':')[0] !== waived)).toEqual([])
  expect([...world.writes.values()].filter(({ poison, billed }) => billed !== (poison ? 0 : 1))).toEqual([])
  return world
}

/** These take minutes each in the long run, so two files share them, and run side by side. */
export function testFlowsWith(workerCount: 1 | 2): void {
  const ms = isLong ? 6 * HOUR_MS : 15 * MINUTE_MS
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
    SETTINGS.filter(([, count], at) => count === workerCount && (isLong || at === index % 4)).map(
      ([ids, workers]) => [name, ids, workers, steps] as const,
    ),
  )

  test.each(cases)(
    'a flow %s is billed in time (%s IDs, %i workers)',
    { timeout: 900_000 },
    async (_, operationIds, workers, steps) => {
      const { requests, writes } = await expectAllBilled({ operationIds, workers }, steps)
      const bad = [...writes.values()].filter(({ poison }) => poison)
      // A bad write backs off, and is still retried.
      expect(requests.filter(({ write }) => write?.poison).length).toBeLessThan((isLong ? 30 : 15) * bad.length)
      expect(bad[0]?.entry?.attemptsBegun).toBeGreaterThan(3)
    },
  )
}
