/** `deliverAll` on PostgreSQL, where other workers use the journal at the same time, and the server can restart. */
// @module-tag full
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { deliverAll } from 'billonce/admin'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import { createFakeApi, delay, status } from 'billonce/testing'
import pg from 'pg'
import { expect, onTestFinished, test, vi } from 'vitest'
import { expectNightlyJob } from '../../admin/nightly-job.ts'
import { isOurServer, newDatabase, startPostgres } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { BASE_URL, coffee, SCOPE } from '../../support/world.ts'

function createPool(server: PostgresServer): pg.Pool {
  const pool = new pg.Pool({ connectionString: server.url })
  onTestFinished(() => pool.end().then(() => server.stop()))
  return pool
}

test('bills a nightly job through an outage, and reports its bad row', async () => {
  await expectNightlyJob(postgresJournal({ pool: createPool(await newDatabase()), schema: 'jobs' }))
})

test.runIf(isOurServer)('outlasts a restart of the database', async () => {
  const server = await startPostgres()
  const journal = postgresJournal({ pool: createPool(server), schema: 'jobs' })
  const { fetch, ledger } = createFakeApi({ latencyMs: 300 })
  await using billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, fetch, journal, concurrency: 2 })
  for (let job = 0; job < 12; job += 1)
    await billing.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}`, background: true })

  async function restart(): Promise<void> {
    await server.crash()
    expect(ledger.effects.length, 'billed before the crash').toBeLessThan(12)
    await sleep(1000)
    await server.start()
  }
  await Promise.all([deliverAll(billing), restart()])

  expect(ledger.effects).toHaveLength(12)
})

test('does not wait for a wrong token, although start() leases untried writes', { timeout: 60_000 }, async () => {
  const journal = postgresJournal({ pool: createPool(await newDatabase()), schema: 'jobs' })
  const fetch = async () => new Response(null, { status: 401 })
  await using billing = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, fetch, journal })
  for (let job = 0; job < 100; job += 1)
    await billing.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}`, background: true })
  billing.start()
  await sleep(1000)

  await expect(deliverAll(billing)).rejects.toThrow('Alerts: 100 (undelivered)')
})

test('waits for a write that a handler has queued with enqueueIn', async () => {
  const pool = createPool(await newDatabase())
  const busy = status(429, { kind: 'usage', attempt: 1, headers: { 'retry-after': '1' } })
  const { fetch, ledger } = createFakeApi({ latencyMs: 200, faults: [busy] })

  async function charge(): Promise<void> {
    await sleep(200)
    const transaction = await pool.connect()
    await transaction.query('BEGIN')
    await enqueueIn(billing, transaction, 'usage', { meter: 'orders', quantity: 1 }, { operationId: 'order-1' })
    await transaction.query('COMMIT')
    transaction.release()
  }
  const options = { baseUrl: BASE_URL, scope: SCOPE, fetch, journal: postgresJournal({ pool, schema: 'jobs' }) }
  await using billing: BillingClient = createBillingClient({
    ...options,
    retry: { deadlineMs: 900 },
    onSettled: { charge },
  })

  await billing.charge(coffee, { operationId: 'order-1', background: true })
  await deliverAll(billing)

  expect(ledger.effects.map(({ kind }) => kind)).toEqual(['charge', 'usage'])
})

test("waits for another worker's lease, but not for what that worker keeps queueing", async () => {
  const pool = createPool(await newDatabase())
  const { fetch, ledger } = createFakeApi({ latencyMs: 100, faults: [delay(2000, { kind: 'charge' })] })
  const connect = () =>
    createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, fetch, journal: postgresJournal({ pool, schema: 'jobs' }) })
  await using worker = connect()
  await using script = connect()

  worker.start()
  await worker.charge(coffee, { operationId: 'order-1', background: true })
  await vi.waitUntil(() => ledger.requests.length > 0, 30_000)
  const stopping = new AbortController()
  const queueing = (async () => {
    for (let job = 0; !stopping.signal.aborted; job += 1) {
      await worker.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}`, background: true })
      await sleep(20)
    }
  })()

  for (const id of [1, 2, 3])
    await script.consumeCredits({ amount: 1 }, { operationId: `image-${id}`, background: true })
  await deliverAll(script).finally(() => stopping.abort())

  expect(await script.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({
    status: 'succeeded',
    attempts: 1,
  })
  expect(ledger.effects.filter(({ kind }) => kind === 'credits')).toHaveLength(3)
  await queueing
})
