/**
 * A minimal worker for the lifecycle tests: it calls start() and queues usage. With `drain`, it installs the SIGTERM
 * handler from docs/guides/worker/invoices.md. With `stay`, it stays alive for a minute.
 *
 * node life.ts <journal> <url> <operations> [drain|stay]
 */
import { writeSync } from 'node:fs'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'

const [path = '', baseUrl = '', operations = '1', how] = process.argv.slice(2)
const billing = createBillingClient({
  baseUrl,
  scope: 'org_42/test',
  credentials: {},
  journal: sqliteJournal({ path }),
  // With `drain`, a stalled request outlasts the test, so only `withinMs` can end the wait for it.
  retry: { attemptTimeoutMs: how === 'drain' ? 600_000 : 1500 },
})
if (how === 'drain') {
  process.once('SIGTERM', () => {
    void billing.close({ withinMs: 500 }).then(() => process.exit(0))
  })
}
billing.start()
for (let number = 1; number <= Number(operations); number += 1) {
  await billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId: `job-${number}`, background: true })
}
writeSync(1, 'queued\n')
if (how === 'stay') setTimeout(() => {}, 60_000)
