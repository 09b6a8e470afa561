/** Prints how many of the tenants' internals survive a garbage collection, and what still works after it. */
import { setTimeout as sleep } from 'node:timers/promises'
import { memoryJournal } from 'billonce'
import { meter } from 'billonce/meter'
import { createTenants } from 'billonce/tenants'
import { createFakeApi } from 'billonce/testing'
import { getInternals } from '../../../src/core/client/internals.ts'

const tenants = createTenants({
  baseUrl: 'https://billing.test/',
  journal: memoryJournal(),
  credentials: ({ scope }) => ({ scope, headers: {} }),
  fetch: createFakeApi().fetch,
})
tenants.start()
const usage = { meter: 'tokens', quantity: 1 }
const clients = Array.from({ length: 100 }, (_, number) => tenants.client(`org_${number}`))
await Promise.all(
  clients.map((billing, number) => billing.recordUsage(usage, { operationId: 'job-1', background: number % 2 === 0 })),
)
const journals = clients.map((billing) => new WeakRef(getInternals(billing).journal))
const tokens = meter(tenants.client('metered'), 'tokens')
let events = 0
tenants.client('watched').subscribe(() => (events += 1))

const countAlive = (): number => journals.filter((journal) => journal.deref()).length
for (let round = 0; round < 50 && countAlive() > 0; round += 1) {
  await sleep(100)
  globalThis.gc?.()
}
const alive = countAlive()
const repeat = await clients[0]?.recordUsage(usage, { operationId: 'job-1' })
await tenants.client('watched').recordUsage(usage, { operationId: 'job-1' })
await tenants.close()
const afterClose = await tokens.add().catch((error: unknown) => (error as Error).name)
console.log(JSON.stringify({ alive, repeat: repeat?.source, hasEvents: events > 0, afterClose }))
