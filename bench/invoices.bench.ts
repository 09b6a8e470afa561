/**
 * Collects invoices with `billonce/invoices` and `deliverAll`, beside a worker that calls `charge` and has an `isOwed` and
 * a handler of its own. The invoices are in the same kind of database as the journal.
 */
import assert from 'node:assert/strict'
import { mkdtemp, rm } from 'node:fs/promises'
import { createServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { json } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { createBillingClient } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { deliverAll } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice } from 'billonce/invoices'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import pg from 'pg'
import { forEachConcurrent } from '../src/core/async.ts'
import { startPostgres } from '../test/support/postgres.ts'
import { listen } from './network.ts'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const SIZES = sized([1000, 10_000], [10, 20])
const API_MS = Number(process.env['BENCH_API_MS'] ?? 20)
/** As in the worker guide. */
const JOB_CONCURRENCY = 10

type Query = (sql: string, values?: (string | number)[]) => Promise<Record<string, unknown>[]>
type Program = (options: BillingClientOptions, query: Query, ship: () => void) => Worker
interface Worker {
  readonly billing: BillingClient
  readonly runJob: (id: string) => Promise<unknown>
}

const LOAD = `SELECT status, amount, currency, payment_method AS "paymentMethod", payment_id AS "paymentId"
  FROM invoices WHERE id = $1`
const MARK_PAID = `UPDATE invoices SET status = 'paid', payment_id = $2
  WHERE id = $1 AND status = 'open' AND amount = $3 RETURNING id`

const withLayer: Program = (options, query, ship) => {
  const invoices = defineInvoices({
    load: async (id) => (await query(LOAD, [id]))[0] as Invoice | undefined,
    markPaid: (id, { paymentId, amount }) => query(MARK_PAID, [id, paymentId, amount]),
    onPaid: ship,
  })
  const billing = createBillingClient({ ...options, invoices })
  return { billing, runJob: (id) => invoices.collect(billing, id, { background: true }) }
}

/** The queries and calls that such a worker makes for a healthy invoice. */
const byHand: Program = (options, query, ship) => {
  const load = async (id: string) => (await query(LOAD, [id]))[0] as { status: string; amount: number }
  const billing = createBillingClient({
    ...options,
    isOwed: async ({ operationId }) => (await load(operationId)).status === 'open',
    onSettled: {
      async charge(outcome) {
        assert(outcome.status === 'succeeded')
        if ((await query(MARK_PAID, [outcome.operationId, outcome.receipt.id, outcome.amount])).length > 0) ship()
      },
    },
  })

  async function runJob(id: string): Promise<void> {
    const { amount } = await load(id)
    const charge = { amount, currency: 'usd', paymentMethod: 'card', metadata: { invoice: id } }
    await billing.charge(charge, { operationId: id, deadlineMs: 15_000, sendBeforeMs: 23 * 3_600_000 })
    assert.equal((await load(id)).status, 'paid')
  }
  return { billing, runJob }
}

const folder = await mkdtemp(join(tmpdir(), 'billonce-invoices-'))
const postgres = await startPostgres()
const pool = new pg.Pool({ connectionString: postgres.url })
let runs = 0

const DATABASES: Record<string, (name: string) => { journal: JournalStore; query: Query }> = {
  SQLite(name) {
    const database = new DatabaseSync(join(folder, `${name}-app`))
    database.exec('PRAGMA journal_mode = WAL')
    return {
      journal: sqliteJournal({ path: join(folder, name) }),
      query: async (sql, values = []) => database.prepare(sql.replaceAll('$', '?')).all(...values),
    }
  },
  PostgreSQL: (name) => ({
    journal: postgresJournal({ pool, schema: name }),
    query: async (sql, values) => (await pool.query<Record<string, unknown>>(sql, values)).rows,
  }),
}

let requests = 0
const api = createServer((request, response) => {
  const id = `pay_${(requests += 1)}`
  void Promise.all([json(request), API_MS > 0 && sleep(API_MS)]).then(([body]) =>
    response
      .setHeader('content-type', 'application/json')
      .end(JSON.stringify({ ...Object(body), id, status: 'succeeded' })),
  )
})
const baseUrl = `http://${await listen(api)}`

/** @returns the seconds from the first job until every invoice has shipped */
async function measure(program: Program, open: (typeof DATABASES)[string], count: number): Promise<number> {
  const { journal, query } = open(`run_${(runs += 1)}`)
  await query('DROP TABLE IF EXISTS invoices')
  await query(`CREATE TABLE invoices (id text PRIMARY KEY, amount integer, currency text, status text,
    payment_method text, payment_id text)`)
  await query(`WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < ${count})
    INSERT INTO invoices SELECT 'inv-' || i, 1000 + i, 'usd', 'open', 'card', NULL FROM n`)
  const ids = Array.from({ length: count }, (_, index) => `inv-${index + 1}`)

  let shipped = 0
  requests = 0
  const options = { baseUrl, scope: 'bench/test', journal, operationIds: 'local' } as const
  const { billing, runJob } = program(options, query, () => void (shipped += 1))
  billing.start()

  const beganAtMs = performance.now()
  await forEachConcurrent(ids, JOB_CONCURRENCY, async (id) => void (await runJob(id)))
  await deliverAll(billing)
  const seconds = (performance.now() - beganAtMs) / 1000

  await billing.close()
  await journal.close()
  assert.deepEqual({ requests, shipped }, { requests: count, shipped: count })
  return seconds
}

try {
  const rows = []
  for (const [database, open] of Object.entries(DATABASES)) {
    for (const program of [byHand, withLayer]) await measure(program, open, sized(300, 1))

    for (const count of SIZES) {
      const [hand, layer]: [number[], number[]] = [[], []]
      for (let round = 0; round < roundsOr(1); round += 1) {
        progress(`${database}, ${count} invoices, round ${round + 1}`)
        hand.push(await measure(byHand, open, count))
        layer.push(await measure(withLayer, open, count))
      }
      rows.push([database, count, median(hand), median(layer), median(ratios(layer, hand))])
    }
  }
  progress()

  const head = ['', 'invoices', 'by hand, s', 'collect, s', 'collect / by hand']
  report({ name: 'invoices', tables: [{ title: `Healthy invoices, at an API that takes ${API_MS} ms`, head, rows }] })
} finally {
  api.close()
  await pool.end()
  await postgres.stop()
  await rm(folder, { recursive: true, force: true })
}
