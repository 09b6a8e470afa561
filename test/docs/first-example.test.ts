/** Runs the first example of the README and of docs/results.md, and counts charges and shipped orders. */
import { memoryJournal, type BillingClient } from 'billonce'
import { createFakeApi, status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/model/time.ts'
import { pass, settled, virtualTime } from '../support/world.ts'
import { createKillable } from './killable.ts'
import { runBlock } from './run-block.ts'

virtualTime()

test.each([
  ['README.md', 'an outage', 503, 1],
  ['README.md', 'a decline', 402, 0],
  ['docs/results.md', 'an outage', 503, 1],
  ['docs/results.md', 'a decline', 402, 0],
])('the first example of %s acts on the order after %s', async (page, _, code, charges) => {
  const api = createFakeApi({ faults: [status(code, { kind: 'charge', times: 6, body: { error: { code: 'no' } } })] })
  const { createBillingClient } = createKillable(memoryJournal(), api.fetch)
  const [shipOrder, markUnpaid] = [vi.fn(), vi.fn()]
  const scope = { createBillingClient, shipOrder, markUnpaid, closeJob: vi.fn(), unlock: vi.fn() }

  const billing = await settled(runBlock<BillingClient>(page, 'onSettled', scope, 'billing'))
  if (page !== 'README.md')
    await settled(billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-991' }))
  await pass(10 * MINUTE_MS)
  await settled(billing.close())

  expect(api.ledger.effectsOf({ kind: 'charge' })).toHaveLength(charges)
  expect(charges ? shipOrder : markUnpaid).toHaveBeenCalledExactlyOnceWith('order-991')
  expect(charges ? markUnpaid : shipOrder).not.toHaveBeenCalled()
  if (page !== 'README.md') return
  expect(scope.closeJob).toHaveBeenCalledExactlyOnceWith('job-7')
  expect(scope.unlock).toHaveBeenCalledExactlyOnceWith('image-12')
})
