/** `./dev simulate --compare <commit>`: shows whether a change to `src` has changed what is sent, or when. */
import { execFileSync } from 'node:child_process'
import { join } from 'node:path'
import { copyTree } from '../../support/files.ts'
import { loadBundled, loadPackage } from '../../support/load-bundled.ts'
import { linkOldKy } from '../../support/releases.ts'
import { generatePlan } from '../liveness/plan.ts'
import { listScenarios } from './scenarios.ts'

type Tracer = typeof import('./trace.ts')

const ROOT = join(import.meta.dirname, '../../..')
const TRACER = './test/simulation/compare/trace.ts'
const CONTEXT_LINES = 3

/**
 * Plays every scenario and one random plan for each seed, on the commit and on the working tree. Prints the first
 * difference.
 *
 * @returns whether all traces are identical
 */
export async function compareWith(commit: string, firstSeed: number, seeds: number): Promise<boolean> {
  if (!Number.isInteger(firstSeed) || !Number.isInteger(seeds) || seeds < 1)
    throw new Error('--seed must be an integer, and --seeds a positive integer.')

  const [old, current] = await Promise.all([loadCommit(commit), loadBundled<Tracer>(join(ROOT, TRACER))])

  for (let seed = firstSeed; seed < firstSeed + seeds; seed += 1) {
    const plans = [...listScenarios(seed), ['a random plan', generatePlan(seed)] as const]
    let lines = 0

    for (const [name, plan] of plans) {
      const before = await old.tracePlan(plan)
      const difference = describeDifference(before, await current.tracePlan(plan))
      if (difference) {
        console.log(`Seed ${seed} differs in "${name}" (- ${commit}, + working tree):\n${difference}`)
        return false
      }
      lines += before.length
    }

    console.log(`Seed ${seed}: ${plans.length} traces with ${lines} lines are identical.`)
  }

  return true
}

/** Returns the first line that differs, after the lines that lead to it. */
export function describeDifference(before: readonly string[], after: readonly string[]): string | undefined {
  const longer = before.length > after.length ? before : after
  const index = longer.findIndex((_, at) => before[at] !== after[at])
  if (index < 0) return undefined

  const context = before.slice(Math.max(0, index - CONTEXT_LINES), index).map((line) => `  ${line}`)
  return [...context, `- ${before[index] ?? '(end)'}`, `+ ${after[index] ?? '(end)'}`].join('\n')
}

/** Both sides use the simulation and the dependencies of the working tree, so only the library and its ky differ. */
async function loadCommit(commit: string): Promise<Tracer> {
  const input = execFileSync('git', ['archive', commit, 'package.json', 'src'], { cwd: ROOT, maxBuffer: 2 ** 26 })

  const write = (folder: string): void => {
    execFileSync('tar', ['-x', '-C', folder], { input })
    linkOldKy(folder)
    for (const path of ['test/simulation', 'test/support/seeded.ts']) copyTree(join(ROOT, path), join(folder, path))
  }
  return await loadPackage<Tracer>(write, [TRACER])
}
