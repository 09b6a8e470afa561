/**
 * A worker for crash tests that reports usage to Stripe. Every run starts at the first job, like a queue that
 * redelivers everything, and exits when all jobs are reported.
 *
 * node usage.ts <journal> <url> <jobs>
 */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { stripeUsage } from 'billonce/stripe'

const [path = '', baseUrl = '', count = '1'] = process.argv.slice(2)
const journal = sqliteJournal({ path })
const billing = createBillingClient({
  baseUrl,
  scope: 'shop/test',
  credentials: { authorization: 'Bearer sk_test_1' },
  dialect: stripeUsage(),
  operationIds: 'local',
  journal,
})
const jobs = Array.from({ length: Number(count) }, (_, index) => index + 1).values()
const work = async (): Promise<void> => {
  for (const job of jobs) {
    const usage = { meter: 'exports', quantity: 1, customer: `cus_${job % 100}` }
    const options = { operationId: `export:job-${job}` }
    while ((await billing.recordUsage(usage, options)).status !== 'succeeded');
  }
}
await Promise.all(Array.from({ length: 100 }, work))
await billing.close()
await journal.close()
