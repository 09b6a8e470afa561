/** Random histories of `billonce/invoices`. `./dev simulate --invoices` runs more. */
import { expect, test } from 'vitest'
import { checksCoverage, isFull, shareOf } from '../support/length.ts'
import { forEachSeed } from '../support/replay.ts'
import { explain, runCollectPlan } from './bundled.ts'
import { CHANGES, generatePlan } from './collect/plan.ts'

/** A run proves nothing about a case that it has not reached. */
const CASES = [
  ...CHANGES.map((how) => `change ${how}`),
  ...['not-owed', 'unknown', 'rejected', 'action-required', 'undelivered'].map((reason) => `alert ${reason}`),
  ...['records applied', 'records not applied', 'bills by hand', 'retries', 'refunds a payment'].map(
    (act) => `support ${act}`,
  ),
  ...['paid', 'declined', 'requires_action'].flatMap((status) => [`checkout ${status}`, `saved card ${status}`]),
  'onPaid',
  'onDeclined',
  'onActionRequired',
  'job concurrent',
  'webhook marks paid',
  'key reused after attempts without effect',
  'declined card sent after mayRetryAt',
]

test(
  'no invoice is paid twice, sent when closed, or left open unnoticed, and no declined card is sent again unasked',
  { timeout: 900_000 },
  async () => {
    const happened = new Set<string>()

    await forEachSeed(isFull ? shareOf(3000) : 10, async (seed) => {
      const plan = generatePlan(seed)
      const { world, broken } = await runCollectPlan(plan)
      if (broken[0] !== undefined) expect.fail(await explain(runCollectPlan, plan, broken[0]))
      for (const name of world.happened) happened.add(name)
    })

    // The default run has too few histories to reach every case.
    expect(isFull && checksCoverage ? CASES.filter((name) => !happened.has(name)) : []).toEqual([])
  },
)
