/** Runs the list of docs/offline.md. Its client is tested in bad-week.test.ts. */
import { standard } from 'billonce'
import { listEntries } from 'billonce/admin'
import { expect, test } from 'vitest'
import { setUp, settled, virtualTime } from '../support/world.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test('the documented list sums pending credits and finds rejected ones', async () => {
  const { billing, another } = setUp()
  await settled(billing.consumeCredits({ amount: 1 }, { operationId: 'spent' }))
  await settled(billing.consumeCredits({ amount: 2_000_000 }, { operationId: 'too-much' }))
  const fetch = () => Promise.reject(new TypeError('Failed to fetch'))
  const keyless = another({ fetch, dialect: standard({ withoutKey: ['credits'] }) })
  const lost = await settled(keyless.consumeCredits({ amount: 4000 }, { operationId: 'lost' }))
  expect(lost).toMatchObject({ status: 'unknown', delivery: 'ended' })
  const offline = another({ operationIds: 'local', fetch })
  for (const amount of [20, 300])
    await offline.consumeCredits({ amount }, { operationId: `queued-${amount}`, background: true })
  await settled(offline.close())
  expect(await runBlock('docs/offline.md', 'listEntries', { billing, listEntries }, '{ pending, rejected }')).toEqual({
    pending: 4320,
    rejected: ['too-much'],
  })
})
