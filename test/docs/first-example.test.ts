/** Runs the first example of the README and of docs/results.md, and counts charges and shipped orders. */
import { memoryJournal, standard, type BillingClient } from 'billonce'
import { createFakeApi, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { MINUTE_MS } from '../../src/core/model/time.ts'
import { pass, settled, virtualTime } from '../support/world.ts'
import { createKillable } from './killable.ts'
import { runBlock } from './run-block.ts'

virtualTime()

describe.each([
  ['an outage', 503, 1],
  ['a decline', 402, 0],
])('after %s', (_, code, charges) => {
  async function run(page: string, scope: object): Promise<void> {
    const api = createFakeApi({ faults: [status(code, { kind: 'charge', times: 6, body: { error: { code: 'no' } } })] })
    const { createBillingClient } = createKillable(memoryJournal(), api.fetch)
    const given = { ...scope, createBillingClient, standard, createFakeApi: () => api }
    const marker = page === 'README.md' ? 'createFakeApi()' : 'onSettled'
    const billing = await settled(runBlock<BillingClient>(page, marker, given, 'billing'))
    if (page !== 'README.md')
      await settled(billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-991' }))
    await pass(10 * MINUTE_MS)
    await settled(billing.close())
    expect(api.ledger.effectsOf({ kind: 'charge' })).toHaveLength(charges)
  }

  test('the first example of the README logs each result once', async () => {
    const lines: string[] = []
    await run('README.md', { console: { log: (...words: unknown[]) => lines.push(words.join(' ')) } })
    const order = `order-991 ${charges ? 'succeeded' : 'rejected'}`
    expect(lines.toSorted()).toEqual(['billed: 2', 'image-12 succeeded', 'job-7 succeeded', order])
  })

  test('the first example of results.md acts on the order', async () => {
    const [shipOrder, markUnpaid] = [vi.fn(), vi.fn()]
    await run('docs/results.md', { shipOrder, markUnpaid })
    expect(charges ? shipOrder : markUnpaid).toHaveBeenCalledExactlyOnceWith('order-991')
    expect(charges ? markUnpaid : shipOrder).not.toHaveBeenCalled()
  })
})
