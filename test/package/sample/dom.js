/** A user's test of a page. */
import { createBillingClient } from 'billonce'
import { createFakeApi, loseResponse } from 'billonce/testing'
import { afterEach, expect, test, vi } from 'vitest'

afterEach(() => void vi.useRealTimers())

async function pay(operationId) {
  const fakeApi = createFakeApi({ faults: [loseResponse({ attempt: 1 })] })
  const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop', fetch: fakeApi.fetch })
  const { status } = await billing.charge({ amount: 5000, currency: 'usd' }, { operationId })
  await billing.close()
  return [status, fakeApi.ledger.effects.length]
}

test('a page pays once', async () => {
  expect(document.body).toBeTruthy()
  expect(await pay('order-1')).toEqual(['succeeded', 1])
})

test('with fake timers too', async () => {
  vi.useFakeTimers({ shouldAdvanceTime: true })
  expect(await pay('order-2')).toEqual(['succeeded', 1])
})
