/** Random histories with a search by operation ID. `./dev simulate --search any` runs more. */
import { expect, test } from 'vitest'
import { casesOfRun, checksCoverage, isLong } from '../support/length.ts'
import { forEachSeed } from '../support/replay.ts'
import { explain, runCollectPlan } from './bundled.ts'
import { SEARCHES } from './collect/plan.ts'
import type { Plan } from './collect/plan.ts'
import { generateSearchPlan } from './collect/search-plan.ts'

/** A run proves nothing about a case that it has not reached. */
const CASES = [
  ...SEARCHES.map((search) => `search ${search}`),
  ...['charge', 'credits'].map((kind) => `look-up makes ${kind} rejected`),
  ...['pending', 'canceled'].map((state) => `look-up makes invoice ${state}`),
  ...['pending', 'succeeded'].map((state) => `look-up makes usage ${state}`),
  ...['bills', 'ships'].map((act) => `support only acknowledges, and ${act} by hand`),
  'support records not applied',
  'api 500-after-charge',
  'saved card processing',
  'cancel leaves sending',
]

/** Histories in which a rule matters: each violates an invariant if that rule is removed. */
const PINNED = [
  ['the later control', 4, 'stalls'],
  ['the earlier control', 4, 'forgets'],
  ['the note of a refused cancel', 13, 'right'],
  ['sending cleared usage', 12, 'right'],
  ['sending no cleared credits', 17, 'right'],
  ['distrusting a 500', 22, 'right'],
  ["skipping another tenant's row", 24, 'right'],
  ["rejecting another ID's row", 12, 'matches-prefix'],
  ['waiting for an open payment', 37, 'right'],
  ['sending nothing that support has acknowledged', 41, 'right'],
  ['shipping nothing that support has acknowledged', 83, 'right'],
] as const

/** @returns the cases that the history has reached */
async function playAndCheck(plan: Plan): Promise<readonly string[]> {
  const { world, broken } = await runCollectPlan(plan)
  if (broken[0] !== undefined) expect.fail(await explain(runCollectPlan, plan, broken[0]))
  return world.happened
}

test.for(casesOfRun(PINNED, 3))(
  'holds in a history that depends on %s',
  { timeout: 120_000 },
  async ([, seed, search]) => {
    expect(await playAndCheck(generateSearchPlan(seed, search))).toContain(`search ${search}`)
  },
)

test(
  'with any search, no write is billed twice, shipped unpaid, sent when given up, or left unbilled unnoticed',
  { tags: ['full', 'seeded'], timeout: 900_000 },
  async () => {
    const happened = new Set<string>()

    await forEachSeed(isLong ? 400 : 20, async (seed) => {
      for (const name of await playAndCheck(generateSearchPlan(seed))) happened.add(name)
    })

    // A shorter run has too few histories to reach every case.
    expect(isLong && checksCoverage ? CASES.filter((name) => !happened.has(name)) : []).toEqual([])
  },
)
