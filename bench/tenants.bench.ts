/**
 * What 10,000 tenants cost on PostgreSQL, compared with one: idle queries, memory, and the first call after `start()`.
 * Every tenant has made one call, and the bench keeps all their clients. Then takes 100 and 1,000 tenants through an
 * outage of their billing API.
 */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { postgresJournal } from 'billonce/postgres'
import { createTenants } from 'billonce/tenants'
import pg from 'pg'
import { nodeArguments } from '../test/support/node-program.ts'
import { startPostgres } from '../test/support/postgres.ts'
import { ROUND_TRIP_MS, startDelayProxy } from './network.ts'
import { median, progress, quantile, ratios, report } from './report.ts'
import { countQueries, measureHeapMb } from './resources.ts'
import { roundsOr, sized } from './size.ts'
import type { OutageOptions, OutageResult } from './tenants-child.ts'
import { VERSIONS } from './versions.ts'
import type { Version } from './versions.ts'

const MANY = sized(10_000, 50)
/** Covers the journal's poll, which runs every second, and one count of the open entries, which runs every 30 s. */
const IDLE_MS = sized(31_500, 200)
const ROUNDS = roundsOr(51)
const CALLS_AT_A_TIME = 50
const IN_OUTAGE = sized(1000, 10)
const OUTAGE_MS = sized(300_000, 500)

const server = await startPostgres()
const pool = new pg.Pool({ connectionString: server.url, idleTimeoutMillis: 0 })
const getQueries = countQueries(pool)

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
  const queriesBefore = getQueries()
  await sleep(idleMs)
  const idleQueries = ((getQueries() - queriesBefore) / idleMs) * 1000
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

async function runOutage(version: Version, count: number): Promise<OutageResult> {
  const options: OutageOptions = { version, count, outageMs: OUTAGE_MS, url: await startDelayProxy(server.url) }
  const child = [join(import.meta.dirname, 'tenants-child.ts'), JSON.stringify(options)]
  const { stdout } = await promisify(execFile)(process.execPath, [...nodeArguments, ...child])
  return JSON.parse(stdout) as OutageResult
}

/** The processes mostly wait for the database, so they run at once. */
async function compareOutages(version: Version) {
  const [few, many] = await Promise.all([runOutage(version, IN_OUTAGE / 10), runOutage(version, IN_OUTAGE)])
  return {
    rows: [few, many].map((result) => [
      version,
      result.count,
      result.queriesPerSecond,
      result.heapMb,
      median(result.callMs),
      quantile(result.callMs, 1),
      result.failedCalls,
      result.recoverySeconds,
    ]),
    growth: {
      name: `${version}: queries for ten times the tenants`,
      measured: many.queriesPerSecond / few.queriesPerSecond,
    },
  }
}

try {
  await (await measure(sized(1000, 1), 'warm_up', 1)).close()
  const one = await measure(1, 'one', IDLE_MS)
  const many = await measure(MANY, 'many', IDLE_MS)
  for (let round = 0; round < ROUNDS; round += 1) for (const worker of [one, many]) await worker.measureFirstCall(round)
  for (const worker of [one, many]) await worker.close()

  progress('the outage')
  const outages = await Promise.all(VERSIONS.map(compareOutages))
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
      {
        title: `${OUTAGE_MS / 1000} s of 503, with PostgreSQL ${ROUND_TRIP_MS} ms away`,
        head: ['', 'tenants', 'queries/s', 'heap, MB', 'new call, ms', 'slowest', 'calls that threw', 'recovery, s'],
        rows: outages.flatMap(({ rows }) => rows),
      },
    ],
    summary: [
      ...outages.map(({ growth }) => growth),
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
