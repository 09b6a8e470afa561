/** Steady flows of writes, some of which always fail. */
import { expect, test, TestRunner } from 'vitest'
import { isHunt, isLong, isReplay } from '../../support/length.ts'
import { forEachSeed } from '../../support/replay.ts'
import { runLivenessPlan, runPinnedPlan } from '../bundled.ts'
import { MINUTE_MS } from './plan.ts'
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

/** Plays the steps with a pinned seed, and returns that world. The long run also checks the invariants with a new seed. */
export async function expectAllBilled(setting: Partial<Setting>, steps: readonly Step[]): Promise<World> {
  const plan = { seed: 1, setting: { ...SERVER, ...setting }, steps }
  if (isLong || isHunt || isReplay)
    await forEachSeed(1, async (seed) => expect((await runLivenessPlan({ ...plan, seed })).broken).toEqual([]))
  if (isHunt) TestRunner.getCurrentTest()?.context.skip('The new seed passed, and a hunt leaves out the pinned one.')

  const { world, broken } = await runPinnedPlan(plan)
  expect(broken).toEqual([])
  expect([...world.writes.values()].filter(({ poison, billed }) => billed !== (poison ? 0 : 1))).toEqual([])
  return world
}

/** The time within which this share of the good writes was billed. */
export function getDelayMs({ writes }: World, share = 1): number {
  const delays = [...writes.values()]
    .flatMap(({ poison, calledAtMs, billedAtMs = Infinity }) => (poison ? [] : billedAtMs - calledAtMs))
    .sort((a, b) => a - b)
  return delays[Math.ceil(share * delays.length) - 1]!
}

/** These are slow, so two files share them, and run side by side. */
export function testFlowsWith(workerCount: 1 | 2): void {
  const ms = 15 * MINUTE_MS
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
      const world = await expectAllBilled({ operationIds, workers }, steps)
      const { requests, writes } = world
      expect(getDelayMs(world, 0.99)).toBeLessThan(MINUTE_MS)
      const bad = [...writes.values()].filter(({ poison }) => poison)
      // A bad write backs off, and is still retried.
      expect(requests.filter(({ write }) => write?.poison).length).toBeLessThan(15 * bad.length)
      expect(bad[0]?.entry?.attemptsBegun).toBeGreaterThan(3)
    },
  )
}
