/** A user's test with node:test, the default journal and a fake on loopback. */
import assert from 'node:assert/strict'
import { test } from 'node:test'
import { createBillingClient } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'

await test('charges an order', async () => {
  const server = await startServer(createFakeApi())
  const billing = createBillingClient({ baseUrl: server.url, scope: 'shop/test' })
  try {
    const outcome = await billing.charge({ amount: 900, currency: 'eur' }, { operationId: 'order-1' })
    assert.equal(outcome.status, 'succeeded')
  } finally {
    await billing.close()
    await server.close()
  }
})
