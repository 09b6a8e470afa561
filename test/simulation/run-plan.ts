/** Runs a plan of one of the simulations and returns the invariants that it violated. */
import { findViolations as findCollectViolations } from './collect/invariants.ts'
import type { Plan as CollectPlan } from './collect/plan.ts'
import { World as CollectWorld } from './collect/world.ts'
import { findViolations } from './invariants.ts'
import { findExceededBounds, findViolations as findLivenessViolations } from './liveness/invariants.ts'
import type { Plan as LivenessPlan } from './liveness/plan.ts'
import { World as LivenessWorld } from './liveness/world.ts'
import { shrink } from './plan.ts'
import type { Plan } from './plan.ts'
import { World } from './world.ts'

interface Result<W> {
  readonly world: W
  readonly broken: readonly string[]
}

export async function runPlan(plan: Plan): Promise<Result<World>> {
  const world = new World(plan)
  await world.play()
  return { world, broken: await findViolations(world) }
}

export async function runLivenessPlan(plan: LivenessPlan): Promise<Result<LivenessWorld>> {
  const world = new LivenessWorld(plan)
  await world.play()
  return { world, broken: findLivenessViolations(world) }
}

export async function runCollectPlan(plan: CollectPlan): Promise<Result<CollectWorld>> {
  const world = new CollectWorld(plan)
  await world.play()
  return { world, broken: findCollectViolations(world) }
}

/** Also checks delay, cost and fairness, which a new seed may exceed by chance. */
export async function runPinnedPlan(plan: LivenessPlan): Promise<Result<LivenessWorld>> {
  const { world, broken } = await runLivenessPlan(plan)
  return { world, broken: [...broken, ...findExceededBounds(world)] }
}

/** Shrinks a failing plan and prints the shortest scenario that violates the same invariant. */
export async function explain<P extends Plan | LivenessPlan | CollectPlan>(
  run: (plan: P) => Promise<Result<{ readonly history: readonly string[] }>>,
  plan: P,
  broken: string,
): Promise<string> {
  const rule = broken.slice(0, broken.indexOf(':'))
  const isBroken = async (shorter: P): Promise<boolean> =>
    (await run(shorter)).broken.some((text) => text.startsWith(`${rule}:`))
  const short = await shrink(plan, isBroken)
  const { world, broken: left } = await run(short)
  return [`Seed ${plan.seed}, ${JSON.stringify(short.setting)}`, ...world.history, ...left].join('\n')
}
