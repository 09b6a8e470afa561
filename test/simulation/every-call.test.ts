/**
 * Injects every journal fault into every journal call of each public function, combined with every network and server
 * fault. Each call must end, and its outcome must be true.
 */
import { expect, test, vi } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { JOURNAL_FAULTS } from './journal.ts'
import { NETWORK_FAULTS, SERVER_FAULTS } from './network.ts'
import { runPlan } from './bundled.ts'
import type { Plan, Step, UserStep } from './plan.ts'
import type { World } from './world.ts'

// Each test runs thousands of scenarios.
vi.setConfig({ testTimeout: 600_000 })

const who = 0
const what = 0
const call = (changes: Partial<Extract<UserStep, { do: 'call' }>> = {}): Step => ({
  do: 'call',
  who,
  what,
  card: 'good',
  as: 'first',
  background: false,
  ...changes,
})
const later: Step = { do: 'wait', ms: 3000 }
const fault = (place: 'journal' | 'network' | 'server', how: string, skip = 0): Step => ({
  do: 'fault',
  who,
  place,
  how,
  skip,
})
const refused = [call({ card: 'declined' }), later]
const queued = [fault('server', '429'), call(), later]
const lost = [fault('network', 'reply-lost'), call({ deadlineMs: 5000 }), { do: 'wait', ms: 130_000 }] as const

/** What happens before a call, and the call. */
const sending: Readonly<Record<string, readonly [before: readonly Step[], call: Step]>> = {
  'a first call': [[], call()],
  'a call in the background': [[], call({ background: true })],
  'a call with the next revision': [refused, call({ as: 'next' })],
  'a call for what waits': [queued, call()],
  'retryRejected()': [refused, { do: 'retry-rejected', who, what }],
  'resume()': [queued, { do: 'resume', who }],
  'enqueueIn()': [[], { do: 'enqueue', who, what, as: 'committed' }],
}
const silent: typeof sending = {
  'cancel()': [queued, { do: 'cancel', who, what }],
  'reconcile()': [lost, { do: 'reconcile', who, slowMs: 10 }],
  'recordEvidence()': [lost, { do: 'webhook', who, what, lateMs: 0 }],
  'find(), entries(), prune() and journalHealth()': [refused, { do: 'look', who, what }],
}
const replies: readonly Step[] = [
  ...NETWORK_FAULTS.map((how) => fault('network', how)),
  ...SERVER_FAULTS.map((how) => fault('server', how)),
]

/** Runs `step` with each fault in each of its journal calls, alone and together with each of `withReplies`. */
async function disturb(before: readonly Step[], step: Step, withReplies: readonly Step[]): Promise<void> {
  const setting = {
    platform: 'node',
    places: 1,
    operationIds: 'shared',
    keepsRejections: true,
    takesKeys: true,
  } as const
  const run = async (...faults: Step[]): Promise<World> => {
    const steps = [...before, ...faults, step, later, { ...call(), who: 1 }]
    const plan: Plan = { seed: 1, setting: { ...setting, isBatched: false, kinds: ['charge'] }, steps }
    const { world, broken } = await runPlan(plan)
    expect(broken, world.history.join('\n')).toEqual([])
    return world
  }
  /** Journal faults after which the process sends nothing. They play the same with every fault of a request. */
  const sendsNothing = new Set<string>()
  for (const reply of [[], ...withReplies.map((one) => [one])]) {
    for (let skip = 0, isHit = true; isHit; skip += 1) {
      for (const how of JOURNAL_FAULTS) {
        if (sendsNothing.has(`${how} ${skip}`)) continue
        const { happened, history } = await run(fault('journal', how, skip), ...reply)
        // No journal call was left to hit, whatever the fault.
        isHit = happened.includes(`journal ${how}`)
        if (!isHit) break
        const sinceFault = history.slice(history.findIndex((line) => line.includes('place journal')))
        if (reply.length === 0 && !sinceFault.some((line) => line.includes('A1: sends')))
          sendsNothing.add(`${how} ${skip}`)
      }
    }
  }
}

for (const [name, [before, step]] of Object.entries(sending)) {
  const tags = name === 'resume()' ? [] : ['full']
  test.each([name])('%s', { tags }, () => disturb(before, step, replies))
}

test.each(casesOfRun(Object.entries(silent)))('%s', (_, [before, step]) => disturb(before, step, []))
