/** The retry loop as a caller sees it. */
import { cutBody, loseRequest, loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { coffee, setUp, settled, virtualTime } from '../../support/world.ts'

virtualTime()

test('a successful charge sends one request and charges once', async () => {
  const { billing, fakeApi } = setUp()
  const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  expect(outcome).toMatchObject({ status: 'succeeded', revision: 1, attempts: 1, source: 'receiver', durable: false })
  expect(fakeApi.ledger.requests).toHaveLength(1)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('retries a lost response with the same key', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2, markedReplay: true })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('keeps the same key through a 503, a reset and a success', async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [status(503, { attempt: 1 }), loseRequest({ attempt: 2 })] },
  })

  const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  expect(outcome.status).toBe('succeeded')

  const { requests } = fakeApi.ledger
  expect(requests).toHaveLength(3)
  expect(new Set(requests.map((request) => request.key)).size).toBe(1)
  expect(new Set(requests.map((request) => request.body)).size).toBe(1)
})

test('does not treat a truncated response as a success', async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [cutBody({ attempt: 1 }), cutBody({ attempt: 2, framing: 'chunked' })] },
  })
  const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  expect(outcome).toMatchObject({ status: 'succeeded', attempts: 3 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('two concurrent calls share one request, and a third is answered from the journal', async () => {
  const { billing, fakeApi } = setUp()
  const options = { operationId: 'order-1' }
  const [one, two] = await settled(Promise.all([billing.charge(coffee, options), billing.charge(coffee, options)]))
  expect(one).toEqual(two)
  const three = await settled(billing.charge(coffee, options))
  expect(three).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})
