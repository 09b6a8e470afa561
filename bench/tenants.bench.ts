/**
 * What 10,000 tenants cost on PostgreSQL, compared with one: idle queries, memory, and the first call after `start()`.
 * Every tenant has made one call, and the bench keeps all their clients.
 */
import assert from 'node:assert/strict'
import { setTimeout as sleep } from 'node:timers/promises'
import { setFlagsFromString } from 'node:v8'
import { runInNewContext } from 'node:vm'
import { postgresJournal } from 'billonce/postgres'
import { createTenants } from 'billonce/tenants'
import pg from 'pg'
import { startPostgres } from '../test/support/postgres.ts'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const MANY = sized(10_000, 50)
/** Covers the journal's poll, which runs every second, and one count of the open entries, which runs every 30 s. */
const IDLE_MS = sized(31_500, 200)
const ROUNDS = roundsOr(51)
const CALLS_AT_A_TIME = 50

setFlagsFromString('--expose-gc')
const collectGarbage = runInNewContext('gc') as () => void

async function measureHeapMb(): Promise<number> {
  // Finalizers run in a later task than the collection, and free more.
  for (let round = 0; round < 3; round += 1) {
    await sleep(50)
    collectGarbage()
  }
  return process.memoryUsage().heapUsed / 1e6
}

const server = await startPostgres()
const pool = new pg.Pool({ connectionString: server.url, idleTimeoutMillis: 0 })
let queries = 0
pool.on('connect', (client) => {
  const query = client.query.bind(client) as (...args: unknown[]) => unknown
  Object.assign(client, { query: (...args: unknown[]) => ((queries += 1), query(...args)) })
})

async function measure(count: number, schema: string, idleMs: number) {
  progress(`${count} tenants`)
  const journal = postgresJournal({ pool, schema })
  let requests = 0
  const tenants = createTenants({
    baseUrl: 'https://billing.test/',
    journal,
    credentials: ({ scope }) => ({ scope, headers: { authorization: `Bearer ${scope}` } }),
    // Not the test kit's server, whose ledger would count as memory.
    fetch: () => Promise.resolve(Response.json({ id: `cr_${(requests += 1)}`, amount: 1 })),
  })
  const clients = Array.from({ length: count }, (_, number) => tenants.client(`org_${number}`))
  const debit = async (number: number, operationId: string): Promise<void> => {
    const outcome = await clients[number % count]?.consumeCredits({ amount: 1 }, { operationId })
    assert.equal(outcome?.status, 'succeeded')
  }
  const stopDelivery = tenants.start()
  for (let first = 0; first < count; first += CALLS_AT_A_TIME)
    await Promise.all(clients.slice(first, first + CALLS_AT_A_TIME).map((_, offset) => debit(first + offset, 'first')))
  await sleep(sized(2000, 0))
  const queriesBefore = queries
  await sleep(idleMs)
  const idleQueries = ((queries - queriesBefore) / idleMs) * 1000
  const heapMb = await measureHeapMb()
  stopDelivery()

  const firstCallMs: number[] = []
  return {
    count,
    idleQueries,
    heapMb,
    firstCallMs,
    async measureFirstCall(round: number): Promise<void> {
      const beganAtMs = performance.now()
      const stop = tenants.start()
      await debit(round, `round-${round}`)
      firstCallMs.push(performance.now() - beganAtMs)
      stop()
    },
    async close(): Promise<void> {
      assert.equal(requests, count + firstCallMs.length, 'requests')
      assert.deepEqual(await journal.countOpen(), [])
      await tenants.close()
      await journal.close()
    },
  }
}

try {
  await (await measure(sized(1000, 1), 'warm_up', 1)).close()
  const one = await measure(1, 'one', IDLE_MS)
  const many = await measure(MANY, 'many', IDLE_MS)
  for (let round = 0; round < ROUNDS; round += 1) for (const worker of [one, many]) await worker.measureFirstCall(round)
  for (const worker of [one, many]) await worker.close()
  progress()
  report({
    name: 'tenants',
    tables: [
      {
        title: 'One createTenants() on PostgreSQL',
        head: ['tenants', 'idle queries/s', 'heap, MB', 'first call after start(), ms'],
        rows: [one, many].map(({ count, idleQueries, heapMb, firstCallMs }) => [
          count,
          idleQueries,
          heapMb,
          median(firstCallMs),
        ]),
      },
    ],
    summary: [
      { name: 'idle queries, to one tenant', measured: many.idleQueries / one.idleQueries },
      { name: 'more memory than one tenant, MB', measured: many.heapMb - one.heapMb },
      {
        name: 'first call after start(), to one tenant',
        measured: median(ratios(many.firstCallMs, one.firstCallMs)),
      },
    ],
  })
} finally {
  await pool.end()
  await server.stop()
}
