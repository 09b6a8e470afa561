/** One run of job.bench.ts: bills the rows with the manual's job or with a plain loop, and prints what that took. */
import { DatabaseSync } from 'node:sqlite'
import * as billonce from 'billonce'
import { deliverAll } from 'billonce/admin'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import pg from 'pg'
import { forEachConcurrent } from '../src/core/async.ts'
import { runBlock } from '../test/docs/run-block.ts'

export interface JobOptions {
  readonly program: 'job' | 'loop'
  readonly database: 'SQLite' | 'PostgreSQL'
  readonly rowCount: number
  /** The name of the run's schema or table. */
  readonly name: string
  readonly baseUrl: string
  readonly postgresUrl: string
  readonly sqlitePath: string
}

export interface JobResult {
  readonly seconds: number
  readonly cpuSeconds: number
  /** How much the job's heap had grown while this many writes were waiting. Absent if the run was too short. */
  readonly heap?: { readonly bytes: number; readonly waiting: number } | undefined
}

const CONCURRENCY = 8
/** By then, `deliverAll` has listed the backlog, and holds its keys. */
const MEASURE_HEAP_AFTER_MS = 30_000

const { program, database, rowCount, name, baseUrl, postgresUrl, sqlitePath } = JSON.parse(
  process.argv[2]!,
) as JobOptions
const pool = new pg.Pool({ connectionString: postgresUrl })
const rows = Array.from({ length: rowCount }, (_, id) => ({
  id,
  customer: `cus_${id % 1000}`,
  pages: 3,
  endedAt: new Date(),
}))

function startStopwatch(): () => JobResult {
  const [beganAtMs, cpuBefore] = [performance.now(), process.cpuUsage()]
  return () => {
    const { user, system } = process.cpuUsage(cpuBefore)
    return { seconds: (performance.now() - beganAtMs) / 1000, cpuSeconds: (user + system) / 1e6 }
  }
}

function measureHeap(): number {
  gc!()
  return process.memoryUsage().heapUsed
}

async function runJob(): Promise<JobResult> {
  const journal = database === 'SQLite' ? sqliteJournal({ path: sqlitePath }) : postgresJournal({ pool, schema: name })
  const billing = billonce.createBillingClient({
    baseUrl,
    scope: 'shop/live',
    journal,
    operationIds: 'local',
    concurrency: CONCURRENCY,
  })
  let waiting = rowCount
  billing.subscribe((event) => {
    if (event.type === 'state' && event.to === 'succeeded') waiting -= 1
  })

  let heap: JobResult['heap']
  const deliverAndMeasure: typeof deliverAll = (...args) => {
    setTimeout(() => (heap = { bytes: measureHeap() - heapBefore, waiting }), MEASURE_HEAP_AFTER_MS).unref()
    return deliverAll(...args)
  }
  const scope = { ...billonce, billing, pool, deliverAll: deliverAndMeasure, listExports: () => rows }
  const job = await runBlock<() => Promise<void>>(
    'docs/guides/worker/nightly-job.md',
    'listExports',
    scope,
    'job',
    (code) => `async function job() {${code}}`,
  )

  const heapBefore = measureHeap()
  const stop = startStopwatch()
  billing.start()
  await job()
  await journal.close()
  return { ...stop(), heap }
}

/** The baseline: one request for each row, and one durable update of its `billed` column. It never retries. */
async function runLoop(): Promise<JobResult> {
  const sqlite = database === 'SQLite' ? new DatabaseSync(sqlitePath) : undefined
  const execute = async (sql: string): Promise<unknown> => (sqlite ? sqlite.exec(sql) : await pool.query(sql))
  sqlite?.exec('PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL')
  await execute(`CREATE TABLE ${name} (id integer PRIMARY KEY, billed boolean DEFAULT false)`)
  await execute(`INSERT INTO ${name} (id) VALUES ${rows.map(({ id }) => `(${id})`).join()}`)

  const stop = startStopwatch()
  await forEachConcurrent(rows, CONCURRENCY, async ({ id, customer, pages }) => {
    const body = JSON.stringify({ meter: 'pages', quantity: pages, customer })
    const response = await fetch(`${baseUrl}/v1/usage`, {
      method: 'POST',
      headers: { 'idempotency-key': `export:${id}` },
      body,
    })
    await response.json()
    await execute(`UPDATE ${name} SET billed = true WHERE id = ${id}`)
  })
  await pool.end()
  return stop()
}

console.log(JSON.stringify(await (program === 'job' ? runJob() : runLoop())))
