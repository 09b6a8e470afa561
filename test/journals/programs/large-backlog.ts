/** Queues large writes during an outage, or sends them. Prints how many it has sent. */
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'

const [step, path, count, bytes] = process.argv.slice(2)

let sent = 0
const billing = createBillingClient({
  baseUrl: 'https://api.test',
  scope: 'shop',
  journal: sqliteJournal({ path }),
  fetch: async () => (step === 'queue' ? new Response(null, { status: 503 }) : Response.json({ id: `us_${++sent}` })),
})

if (step === 'queue') {
  for (let index = 0; index < Number(count); index++) {
    const usage = { meter: 'tokens', quantity: 1, metadata: { prompt: 'a'.repeat(Number(bytes)) } }
    await billing.recordUsage(usage, { operationId: `job-${index}`, background: true })
  }
  await billing.close()
} else if (step === 'resume') {
  await billing.resume()
} else {
  billing.start()
  while (sent < Number(count)) await new Promise((resolve) => setTimeout(resolve, 50))
}

console.log(sent)
process.exit()
