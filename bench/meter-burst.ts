/** Part of meter.bench.ts: many counters begin a sum in the same tick, in a new journal on a distant database. */
import assert from 'node:assert/strict'
import type { JournalStore } from 'billonce/extend'
import { createFakeApi } from 'billonce/testing'
import mongoose from 'mongoose'
import pg from 'pg'
import { newMongoUrl } from '../test/support/mongodb.ts'
import type { MongoServer } from '../test/support/mongodb.ts'
import type { PostgresServer } from '../test/support/postgres.ts'
import { ROUND_TRIP_MS, startDelayProxy } from './network.ts'
import { progress } from './report.ts'
import type { Cell, Table } from './report.ts'
import { countQueries, measureHeapMb } from './resources.ts'
import { sized } from './size.ts'
import { loadVersion, VERSIONS } from './versions.ts'
import type { Library } from './versions.ts'

const COUNTERS = sized(10_000, 50)

interface Database {
  readonly journal: JournalStore
  readonly getQueries: () => number
  readonly close: () => Promise<void>
}

async function openPostgres({ postgresJournal }: Library, server: PostgresServer): Promise<Database> {
  const pool = new pg.Pool({ connectionString: await startDelayProxy(server.url) })
  const journal = postgresJournal({ pool, schema: `burst_${Date.now()}` })
  return { journal, getQueries: countQueries(pool), close: () => pool.end() }
}

async function openMongo({ mongoJournal }: Library, server: MongoServer): Promise<Database> {
  const url = await startDelayProxy(newMongoUrl(server))
  const client = await new mongoose.mongo.MongoClient(url, { monitorCommands: true }).connect()
  let commands = 0
  client.on('commandStarted', () => (commands += 1))
  return { journal: mongoJournal(client.db()), getQueries: () => commands, close: () => client.close() }
}

async function measureBurst(library: Library, { journal, getQueries, close }: Database): Promise<Cell[]> {
  const { fetch, ledger } = createFakeApi()
  const options = { baseUrl: 'https://billing.test', scope: 'bench', journal, fetch, concurrency: 100 }
  const billing = library.createBillingClient(options)

  const heapBeforeMb = await measureHeapMb()
  const customers = Array.from({ length: COUNTERS }, (_, number) => `cus_${number}`)
  const counters = customers.map((customer) => library.meter(billing, 'exports', { customer, flushEveryMs: 300_000 }))

  const [beganAtMs, queriesBefore] = [performance.now(), getQueries()]
  const results = await Promise.allSettled(counters.map((counter) => counter.add()))
  const [tookMs, queries] = [performance.now() - beganAtMs, getQueries() - queriesBefore]
  const heapMb = (await measureHeapMb()) - heapBeforeMb

  await library.deliverAll(billing)
  await billing.close()
  await journal.close()
  await close()

  const billed = new Set(ledger.effects.map(({ params }) => params['customer']))
  assert.equal(billed.size, ledger.effects.length, 'effects')
  for (const [index, result] of results.entries()) {
    const isUnknown = result.status === 'rejected' && result.reason.counted === 'perhaps'
    if (!isUnknown) assert.equal(billed.has(customers[index]), result.status === 'fulfilled', 'billed if counted')
  }

  return [results.filter(({ status }) => status === 'rejected').length, queries, tookMs / 1000, heapMb]
}

export async function measureBursts(postgres: PostgresServer, mongo: MongoServer): Promise<Table> {
  const rows: Cell[][] = []
  for (const version of VERSIONS) {
    progress(`${COUNTERS} counters: ${version}`)
    const library = await loadVersion(version)
    rows.push([`PostgreSQL, ${version}`, ...(await measureBurst(library, await openPostgres(library, postgres)))])
    rows.push([`MongoDB, ${version}`, ...(await measureBurst(library, await openMongo(library, mongo)))])
  }

  return {
    title: `${COUNTERS} counters begin a sum together, with the database ${ROUND_TRIP_MS} ms away`,
    head: ['', 'failed add()', 'queries', 'time, s', 'more heap, MB'],
    rows,
  }
}
