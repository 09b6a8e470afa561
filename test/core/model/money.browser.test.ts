/** Each engine has its own list of currencies. */
import { createBillingClient, memoryJournal } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'

test.each(['xcg', 'zwg', 'sle'])('charges in %s', async (currency) => {
  const { fetch, ledger } = createFakeApi()
  const billing = createBillingClient({
    baseUrl: 'https://billing.test',
    scope: 'shop/test',
    credentials: {},
    journal: memoryJournal(),
    fetch,
  })

  await billing.charge({ amount: 5000, currency }, { operationId: 'order-1' })

  expect(ledger.effects).toMatchObject([{ params: { currency } }])
})
