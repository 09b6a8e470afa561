/** One night of a script that ends with `deliverAll`, in real time, for each durable journal. */
import { createBillingClient } from 'billonce'
import { deliverAll } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { meter } from 'billonce/meter'
import { createFakeApi, loseResponse, status } from 'billonce/testing'
import { expect } from 'vitest'
import { BASE_URL, SCOPE } from '../support/world.ts'

/** Queues five rows, of which the server rejects one, and a count. A 503 and a lost response get in their way. */
export async function expectNightlyJob(journal: JournalStore): Promise<void> {
  const badRow = status(400, { body: { error: { code: 'no_customer' } }, when: ({ body }) => body.includes('cus_4') })
  const { fetch, ledger } = createFakeApi({
    faults: [badRow, status(503, { request: 1 }), loseResponse({ request: 2 })],
  })
  const handled = new Set<string>()
  await using billing = createBillingClient({
    baseUrl: BASE_URL,
    scope: SCOPE,
    fetch,
    journal,
    onSettled: { usage: ({ key }) => void handled.add(key) },
  })

  for (let row = 0; row < 5; row += 1) {
    const usage = { meter: 'sms', quantity: 1, customer: `cus_${row}` }
    await billing.recordUsage(usage, { operationId: `job-${row}`, background: true })
  }
  await meter(billing, 'calls', { flushEveryMs: 3_600_000 }).add(7)

  await expect(deliverAll(billing)).rejects.toMatchObject({ alerts: [{ reason: 'rejected', operationId: 'job-4' }] })
  expect(ledger.effects).toHaveLength(5)
  expect(handled.size).toBe(6)
}
