/** Every write that is accepted gets billed, once the faults have stopped. `./dev simulate --liveness` runs more. */
import { expect, test } from 'vitest'
import { isFull, isLong, SEED } from '../support/length.ts'
import { CUTS, DAY_MS, generatePlan, HOUR_MS, MINUTE_MS } from './liveness/plan.ts'
import type { Plan, Setting, Step } from './liveness/plan.ts'
import { SERVER, set, wait, write } from './liveness/steps.ts'
import { explain, runLivenessPlan } from './bundled.ts'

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
  'the writes of a long outage, between many older failing ones and a newer one': [
    {},
    [
      ...write(40, { poison: 500 }),
      wait(HOUR_MS),
      set({ network: 'refused' }),
      ...write(5),
      wait(4 * HOUR_MS),
      set({ network: 'up' }),
      ...write(1, { poison: 500 }),
    ],
    5,
  ],
  'a write from an outage, beside twelve that have long been reset': [
    { operationIds: 'shared' },
    [...write(12, { poison: 'reset' }), wait(2 * HOUR_MS), set({ network: 'refused' }), ...write(1), wait(MINUTE_MS)],
    1,
  ],
  'the writes of a long outage, behind newer ones that are always reset': [
    { operationIds: 'shared' },
    [set({ network: 'refused' }), ...write(2), wait(HOUR_MS), ...write(12, { poison: 'reset' })],
    2,
  ],
  'the writes of an outage, beside many that have long got a 504': [
    { operationIds: 'shared' },
    [...write(60, { poison: 504 }), wait(HOUR_MS), set({ network: 'refused' }), ...write(40), wait(40 * MINUTE_MS)],
    40,
  ],
  'the writes that a device holds through two hours of 504s, without a flood of retries': [
    { platform: 'device' },
    [
      set({ network: 503 }),
      ...write(10),
      wait(HOUR_MS),
      set({ network: 504 }),
      wait(10 * MINUTE_MS),
      ...write(5),
      wait(2 * HOUR_MS),
    ],
    15,
  ],
  'the writes of a device that has left a portal, between others that always get a 504': [
    { platform: 'device' },
    [set({ network: 'portal' }), ...write(4, { poison: 504 }), ...write(5), ...write(4, { poison: 504 })],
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

test('does not send requests in pairs during a lasting 504', async () => {
  expect((await runLivenessPlan(generatePlan(249_277_763))).broken).toEqual([])
})

test.runIf(isFull).each([
  ["a tenant's bad writes take their share of each pass", 110],
  ["a device's new bad write meets the retries of an outage", 969_244_058],
  ['many keys expire during an outage', 846],
  ['hanging writes delay the recovery from a long outage', 537],
  ['hanging writes delay the recovery from an outage of 22 minutes', 354_473_401],
  ['writes that are reset delay the recovery from a long outage', 8_000_340],
  ['many 502s and 504s from an outage prolong the recovery', 7_000_499],
  ['a retry waits behind a backlog of bad writes', 7_000_442],
  ['a cron job is killed before the same response three times', 7_000_420],
])('stays within the limits when %s', { timeout: 60_000 }, async (_, seed) => {
  expect((await runLivenessPlan(generatePlan(seed))).broken).toEqual([])
})

test(
  'under random faults, each write is billed or raises an explained alert',
  { timeout: 900_000 },
  async ({ signal }) => {
    for (let seed = SEED; seed < SEED + (isLong ? 500 : isFull ? 10 : 2); seed += 1) {
      // After a timeout, the loop would go on beside the next files of this worker, and make them fail too.
      signal.throwIfAborted()
      const plan: Plan = generatePlan(seed)
      const { broken } = await runLivenessPlan(plan)
      if (broken[0] !== undefined) expect.fail(await explain(runLivenessPlan, plan, broken[0]))
    }
  },
)
