/** A server responds with 426 until its app is updated. That says nothing about the write, so the queue must wait. */
import { apiDialect, standard } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { status } from 'billonce/testing'
import { beforeEach, expect, test, vi } from 'vitest'
import { explainReason } from '../../../src/cli/explain/entry.ts'
import { adviseOnWaiting } from '../../../src/cli/explain/waiting-write.ts'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()
beforeEach(() => {
  const warned = vi.spyOn(console, 'warn').mockReturnValue()
  return () => warned.mockRestore()
})

const order = { operationId: 'order-1' }
const TOO_OLD = { body: { error: { code: 'app_too_old' } } }

function openOldApp(client: Partial<BillingClientOptions> = {}, response: object = TOO_OLD) {
  return setUp({ fakeApi: { faults: [status(426, response)] }, client: { operationIds: 'local', ...client } })
}

test.each([
  ['a JSON error', TOO_OLD, false],
  ['no body', {}, false],
  ['a JSON error, in batches', TOO_OLD, true],
])('bills the queue once the app is updated, three days after a 426 with %s', async (_, response, isBatched) => {
  const { anotherClient, fakeApi } = openOldApp({}, response)
  const options = { fetch: isBatched ? fetchInBatches(standardBatches(), { fetch: fakeApi.fetch }) : fakeApi.fetch }
  const old = anotherClient(options)
  for (const operationId of ['tour-1', 'tour-2', 'tour-3'])
    await settled(old.recordUsage({ meter: 'stops', quantity: 4 }, { operationId, background: true }))
  await settled(old.resume())
  await settled(old.close())

  await advanceTime(3 * DAY_MS)
  fakeApi.faults.clear()
  await settled(anotherClient(options).resume())

  expect(fakeApi.ledger.effects).toHaveLength(3)
})

test('blames the version instead of the URL, in the hint and in the command line', async () => {
  const { billing, journal } = openOldApp()

  const outcome = await settled(billing.charge(coffee, order))

  expect(outcome).toMatchObject({ status: 'deferred', hint: 'The server requires a newer version of the app (426).' })
  const [entry] = (await journal.list({}, 1)).entries
  const advice = JSON.stringify([explainReason(entry!), adviseOnWaiting(entry!, 'misrouted')])
  expect(advice).toContain('Update the app')
  expect(advice).not.toMatch(/URL|path/i)
})

test.each([
  ['the server stores it under the key', standard({ recordedRefusals: { credits: [402, 426] } })],
  [
    'read says so',
    apiDialect({
      name: 'shop',
      key: { header: 'Idempotency-Key' },
      writes: { credits: { read: ({ status }) => (status === 426 ? { status: 'rejected' } : undefined) } },
    }),
  ],
])('takes a 426 for a rejection if %s', async (_, dialect) => {
  const { billing } = openOldApp({ dialect })

  expect(await settled(billing.consumeCredits({ amount: 5 }, order))).toMatchObject({ status: 'rejected' })
})
