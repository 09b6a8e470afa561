/**
 * Tries every order in which the results of one charge can arrive, on the pure model. Read servers.ts, steps.ts and
 * invariants.ts for what is searched, and limits.ts for the exceptions.
 */
import { describe, expect, test } from 'vitest'
import { casesOfRun, isLong } from '../../support/length.ts'
import { STATE_FAULTS, STEP_FAULTS } from './invariants.ts'
import type { Fault } from './invariants.ts'
import { LIMITS } from './limits.ts'
import { SERVERS } from './servers.ts'
import type { Server } from './servers.ts'
import { createState, identify } from './state.ts'
import { listSteps } from './steps.ts'
import type { Conditions } from './steps.ts'

/** After one of these, every later state would repeat the fault. */
const LASTING_FAULTS: readonly Fault[] = ['a false success', 'a false "no"', 'the outcome is not handled once']

function findFaults<Input>(checks: Record<string, (input: Input) => boolean>, input: Input): Fault[] {
  return Object.keys(checks).filter((fault) => checks[fault]!(input)) as Fault[]
}

/** Searches breadth-first, so a fault is first met in its shortest history. Yields it with the limit that excuses it. */
function* search(server: Server, conditions: Conditions) {
  const seen = new Set<string>()
  const queue = [{ state: createState(server), history: [JSON.stringify(server)] }]

  for (const { state, history: earlier } of queue) {
    for (const step of listSteps(state, conditions)) {
      const history = [...earlier, step.title]
      const id = identify(step.after)
      const isNew = !seen.has(id)
      seen.add(id)

      const faults = findFaults(STEP_FAULTS, step)
      if (isNew && !faults.some((fault) => LASTING_FAULTS.includes(fault))) queue.push({ state: step.after, history })
      if (isNew && !step.after.entry.contradiction) faults.push(...findFaults(STATE_FAULTS, step.after))

      for (const fault of faults) {
        const [limit] =
          Object.entries(LIMITS).find(([, one]) => one.faults.includes(fault) && one.applies(step, state)) ?? []
        yield { fault, history, limit }
      }
    }
  }
}

function searchAll(servers: readonly Server[], conditions: Conditions) {
  const shortestHistories: Partial<Record<Fault, string[]>> = {}
  const usedLimits = new Set<string>()

  for (const server of servers) {
    for (const { fault, history, limit } of search(server, conditions)) {
      if (limit) usedLimits.add(limit)
      else if (history.length < (shortestHistories[fault]?.length ?? Infinity)) shortestHistories[fault] = history
    }
  }

  return { shortestHistories, usedLimits: [...usedLimits] }
}

test('results may arrive in any order at two processes, if payments have IDs of their own', () => {
  const servers = SERVERS.filter(({ ids, replays }) => ids === 'distinct' && replays === 'first')

  const { shortestHistories } = searchAll(casesOfRun(servers), { hasTwoProcesses: true })

  expect(shortestHistories).toEqual({})
})

describe('at each server', { tags: 'full' }, () => {
  const allConditions: Conditions[] = [
    { losesResponses: true },
    { losesResponses: true, hasTwoProcesses: true },
    { hasTwoProcesses: true, freezes: true },
  ]
  const searches = SERVERS.map((server) => {
    let results: ReturnType<typeof searchAll>[] | undefined
    return [server, () => (results ??= allConditions.map((conditions) => searchAll([server], conditions)))] as const
  })

  // A quarter of them has each kind of ID, an odd 200 and a hosted page.
  const searchesOfRun = searches.filter((_, index) => isLong || index % 4 === 0)

  test.for(searchesOfRun)('results may arrive in any order: %j', ([, getResults]) => {
    for (const { shortestHistories } of getResults()) expect(shortestHistories).toEqual({})
  })

  test('each limit still occurs', { tags: 'long' }, () => {
    const used = searches.flatMap(([, getResults]) => getResults()).flatMap(({ usedLimits }) => usedLimits)

    expect(new Set(used)).toEqual(new Set(Object.keys(LIMITS)))
  })
})
