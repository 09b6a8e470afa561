/** Thousands of operations in a simulated world. `./dev simulate` plays as many as you like. */
import { expect, test } from 'vitest'
import { SEED, shareOf } from '../support/length.ts'
import { explain, play } from './play.ts'
import { planOf } from './plan.ts'
import { Tally } from './tally.ts'

const OPERATIONS = shareOf(10_000)

test(
  'whatever goes wrong, an operation takes effect once and nobody is told anything else',
  { timeout: 900_000 },
  async () => {
    const tally = new Tally()
    for (let seed = SEED, operations = 0; operations < OPERATIONS; seed += 1) {
      const plan = planOf(seed)
      const { world, broken } = await play(plan)
      if (broken[0] !== undefined) expect.fail(await explain(plan, broken[0]))
      tally.add(world)
      operations += plan.setting.kinds.length
    }
    expect(tally.missing).toEqual([])
  },
)
