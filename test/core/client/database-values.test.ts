/** Parameters as a database row has them: empty columns and long decimals. */
import { jsonWrite } from 'billonce'
import { expect, test } from 'vitest'
import { readOperation } from '../../../src/core/model/operation/operation.ts'
import { meter } from '../../../src/usage/meter.ts'
import { coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const PARAMS = { charge: coffee, recordUsage: { meter: 'hours', quantity: 1 }, consumeCredits: { amount: 5 } }

test.for([
  ['charge', { description: '' }],
  ['charge', { description: null, metadata: null }],
  ['recordUsage', { metadata: null }],
  ['consumeCredits', { description: '' }],
  ['consumeCredits', { description: null, metadata: null }],
] as const)('%s with %j is the same operation as without it', async ([method, empty]) => {
  const withEmpty = { ...PARAMS[method], ...empty }
  const sent = []

  for (const calls of [
    [withEmpty, PARAMS[method]],
    [PARAMS[method], withEmpty],
  ]) {
    const { billing, fakeApi } = setUp()
    const write = billing[method] as (params: object, options: typeof order) => Promise<unknown>
    for (const params of calls) expect(await settled(write(params, order))).toMatchObject({ status: 'succeeded' })

    expect(fakeApi.ledger.effects).toHaveLength(1)
    sent.push(fakeApi.ledger.requests.map(({ key, body }) => ({ key, body })))
  }

  expect(sent[0]).toEqual(sent[1])
})

test("keeps empty values in a custom write's fingerprint, even if its body omits them", () => {
  const sale = jsonWrite({ kind: 'sale', path: 'sales', readParams: () => ({}) })
  const { fingerprint } = readOperation(sale, { description: '', metadata: null })
  expect(Object.keys(fingerprint)).toEqual(['description', 'metadata'])
})

test('a meter takes null as metadata, and a quantity with 20 decimals', async () => {
  const { billing, fakeApi } = setUp()
  const hours = meter(billing, 'hours', { metadata: null as never })
  await settled(hours.add('0.50000000000000000000'))
  await settled(hours.add(1))
  await settled(hours.flush())
  await settled(billing.resume())

  expect(fakeApi.ledger.effects.map(({ params }) => params)).toEqual([{ meter: 'hours', quantity: '1.5' }])
})

test.for([
  ['0.50000000000000000000', '0.500000000000000000'],
  ['0.500000000000000000', '0.500000000000000000'],
  ['0.50', '0.50'],
] as const)('sends the quantity %s as %s, and takes 0.5 as a repeat', async ([given, sent]) => {
  const { billing, fakeApi } = setUp()
  for (const quantity of [given, '0.5'])
    expect((await settled(billing.recordUsage({ meter: 'hours', quantity }, order))).status).toBe('succeeded')

  expect(fakeApi.ledger.effects).toMatchObject([{ params: { quantity: sent } }])
})

test.for(['0.33333333333333333333', '0.50000000000000000001', '0.50000000000000000010'])(
  'does not round %s, and names the limit',
  async (quantity) => {
    const { billing, fakeApi } = setUp()
    await expect(billing.recordUsage({ meter: 'hours', quantity }, order)).rejects.toThrow('18 after')
    expect(fakeApi.ledger.requests).toEqual([])
  },
)
