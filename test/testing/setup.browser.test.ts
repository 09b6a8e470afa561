/** `billonce/testing/setup` in a browser: it deletes the default database of an earlier test file. */
import { createBillingClient } from 'billonce'
import { createFakeApi, type FakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'

async function payOrder(): Promise<FakeApi> {
  const fakeApi = createFakeApi()
  const billing = createBillingClient({
    baseUrl: 'https://api.test',
    scope: 'shop',
    credentials: {},
    fetch: fakeApi.fetch,
  })
  await billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-1' })
  return fakeApi
}

test('the setup file isolates journals, so an order from an earlier test file is charged again', async () => {
  await payOrder()
  expect((await payOrder()).ledger.effects).toHaveLength(0)
  localStorage.setItem('billonce:unstored:"billonce:journal"order-2', '')

  await import('billonce/testing/setup')

  expect(Object.keys(localStorage).join()).not.toContain('order-2')
  expect(await payOrder()).toHaveOneEffect()
})
