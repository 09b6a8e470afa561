/**
 * Compares the nightly job of docs/guides/worker/nightly-job.md with a plain loop that marks each row as billed. It
 * runs in real time, for over half an hour. The programs mostly wait for the API, so they all run at once, each in its
 * own process.
 */
import assert from 'node:assert/strict'
import { execFile } from 'node:child_process'
import { mkdtemp, rm } from 'node:fs/promises'
import { createServer as createHttpServer } from 'node:http'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { text } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import { promisify } from 'node:util'
import { nodeArguments } from '../test/support/node-program.ts'
import { startPostgres } from '../test/support/postgres.ts'
import type { JobOptions, JobResult } from './job-child.ts'
import { listen, ROUND_TRIP_MS, startDelayProxy } from './network.ts'
import { report } from './report.ts'
import { sized } from './size.ts'

const LARGE = Number(process.env['BENCH_ROWS'] ?? sized(100_000, 200))
const SMALL = LARGE / 10
const API_MS = 100

const folder = await mkdtemp(join(tmpdir(), 'billonce-job-'))
const postgres = await startPostgres()
const postgresUrl = await startDelayProxy(postgres.url)

async function measure(
  program: JobOptions['program'],
  database: JobOptions['database'],
  rowCount: number,
): Promise<JobResult> {
  const keys = new Set<unknown>()
  const api = createHttpServer((request, response) => {
    const id = request.headers['idempotency-key']
    keys.add(id)
    void Promise.all([text(request), sleep(API_MS)]).then(([body]) =>
      response.setHeader('content-type', 'application/json').end(JSON.stringify({ ...JSON.parse(body), id })),
    )
  })

  const name = `${program}_${rowCount}`
  const baseUrl = `http://${await listen(api)}`
  const options: JobOptions = {
    program,
    database,
    rowCount,
    name,
    baseUrl,
    postgresUrl,
    sqlitePath: join(folder, name),
  }
  const child = [join(import.meta.dirname, 'job-child.ts'), JSON.stringify(options)]
  const { stdout } = await promisify(execFile)(process.execPath, [...nodeArguments, '--expose-gc', ...child])

  assert.equal(keys.size, rowCount, `the rows that the ${program} billed on ${database}`)
  return JSON.parse(stdout) as JobResult
}

async function compare(database: JobOptions['database'], rowCount: number) {
  const [job, loop] = await Promise.all([measure('job', database, rowCount), measure('loop', database, rowCount)])
  return { ...job, row: [database, rowCount, loop.seconds, job.seconds, job.seconds / loop.seconds, job.cpuSeconds] }
}

async function compareSizes(database: JobOptions['database']) {
  const [small, large] = await Promise.all([compare(database, SMALL), compare(database, LARGE)])
  const figures = [{ name: `${database}: CPU for ten times the rows`, measured: large.cpuSeconds / small.cpuSeconds }]

  // The difference leaves out what every run needs, such as compiled code.
  if (small.heap && large.heap) {
    const measured = (large.heap.bytes - small.heap.bytes) / (large.heap.waiting - small.heap.waiting)
    figures.push({ name: `${database}: bytes of heap for each waiting write`, measured })
  }

  return { rows: [small.row, large.row], figures }
}

try {
  const results = await Promise.all([compareSizes('SQLite'), compareSizes('PostgreSQL')])

  const title = `New rows, at an API that takes ${API_MS} ms. PostgreSQL is ${ROUND_TRIP_MS} ms away`
  const head = ['', 'rows', 'loop, s', 'job, s', 'job / loop', "job's CPU, s"]
  report({
    name: 'job',
    tables: [{ title, head, rows: results.flatMap(({ rows }) => rows) }],
    summary: results.flatMap(({ figures }) => figures),
  })
} finally {
  await postgres.stop()
  await rm(folder, { recursive: true, force: true })
}
