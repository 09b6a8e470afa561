/** The real client and the global fetch, against the fake server mounted as msw handlers. */
import { createBillingClient, memoryJournal } from 'billonce'
import { createFakeApi, cutBody, loseResponse, resetBefore, stall, status } from 'billonce/testing'
import { handlers } from 'billonce/testing/msw'
import { setupServer } from 'msw/node'
import { afterAll, afterEach, beforeAll, expect, test } from 'vitest'
import { expectIdenticalRequests } from '../delivery/fault-injection.ts'
import { casesOfRun } from '../../support/length.ts'
import { BASE_URL, coffee, SCOPE } from '../../support/world.ts'

const fakeApi = createFakeApi()
const server = setupServer(...handlers(fakeApi, { baseUrl: BASE_URL }))
// Created before msw starts, which works because the client looks up fetch for each request.
const billing = createBillingClient({
  baseUrl: BASE_URL,
  scope: SCOPE,
  journal: memoryJournal(),
  credentials: { authorization: 'Bearer sk_test' },
  retry: { baseDelayMs: 1, attemptTimeoutMs: 400 },
})

beforeAll(() => server.listen({ onUnhandledFrame: 'error' }))
afterEach(() => fakeApi.reset())
afterAll(() => server.close())

test('charges, records usage and consumes credits through msw', { tags: 'full' }, async () => {
  const outcomes = [
    await billing.charge(coffee, { operationId: 'msw-1' }),
    await billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: 'msw-1' }),
    await billing.consumeCredits({ amount: 5 }, { operationId: 'msw-1' }),
  ]
  expect(outcomes.map((outcome) => outcome.status)).toEqual(['succeeded', 'succeeded', 'succeeded'])
  expect(fakeApi.ledger.effects.map((effect) => effect.kind)).toEqual(['charge', 'usage', 'credits'])
})

test.each(
  casesOfRun([
    ['lost', loseResponse({ attempt: 1 })],
    ['reset', resetBefore({ attempt: 1 })],
    ['cut', cutBody({ attempt: 1 })],
    ['cut off between chunks', cutBody({ attempt: 1, framing: 'chunked' })],
    ['a 502 after the effect', status(502, { attempt: 1, afterEffect: true })],
    ['silence', stall({ attempt: 1 })],
    ['stalled after the headers', stall({ attempt: 1, after: 'headers' })],
  ]),
)('retries and charges once if the response is %s', async (what, fault) => {
  fakeApi.faults.add(fault)
  const outcome = await billing.charge(coffee, { operationId: `msw-${what}` })
  expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('reports a declined card as rejected', async () => {
  const outcome = await billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'msw-declined' })
  expect(outcome).toMatchObject({ status: 'rejected', rejection: { code: 'card_declined' } })
  expect(fakeApi.ledger.effects).toHaveLength(0)
})
