/**
 * Measures the gain from batching. Usage events are queued in an SQLite journal and delivered in the background,
 * alternately with one request each and through `fetchInBatches`. The server responds at once, or after a delay that
 * simulates network latency.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(5)
const EVENTS = sized(2000, 100)
/** Rounds that warm up the JIT and are not counted. */
const WARM_UP_ROUNDS = sized(1, 0)
const CONCURRENCIES = sized([8, 100], [100])
const DELAYS_MS = sized([0, 20], [20])

/**
 * The server runs in its own process, so that its CPU time is not counted. The first path segment sets its delay. On an
 * IPC message, it reports how many keys it has seen.
 */
const SERVER = `
  const { createServer } = require('node:http')
  const keys = new Set()
  const replyOf = ({ key }) => '{"key":' + JSON.stringify(key) + ',"status":200,"body":{"id":"us_1"}}'
  createServer(async (request, response) => {
    let body = ''
    for await (const part of request) body += part
    const [, delayMs, ...path] = request.url.split('/')
    const items = path.at(-1) === 'batch' ? JSON.parse(body).items : undefined
    for (const key of items?.map((item) => item.key) ?? [request.headers['idempotency-key']]) keys.add(key)
    const text = items ? '{"items":[' + items.map(replyOf) + ']}' : '{"id":"us_1"}'
    const answer = () => response.setHeader('content-type', 'application/json').end(text)
    if (delayMs === '0') answer()
    else setTimeout(answer, Number(delayMs))
  }).listen(0, '127.0.0.1', function () { process.send(this.address().port) })
  process.on('message', () => process.send(keys.size))
  process.on('disconnect', () => process.exit())`

interface Figures {
  readonly rate: number[]
  readonly cpuUs: number[]
  readonly requests: number[]
}
interface Case {
  readonly delayMs: number
  readonly concurrency: number
  readonly alone: Figures
  readonly inBatches: Figures
}

const none = (): Figures => ({ rate: [], cpuUs: [], requests: [] })
const cases: readonly Case[] = DELAYS_MS.flatMap((delayMs) =>
  CONCURRENCIES.map((concurrency) => ({ delayMs, concurrency, alone: none(), inBatches: none() })),
)

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const server = spawn(process.execPath, ['-e', SERVER], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] })
const [port] = (await once(server, 'message')) as [number]
let runs = 0

/** Measures from the first call to the last journal write. */
async function deliver(
  { delayMs, concurrency }: Case,
  isBatched: boolean,
  figures: Figures | undefined,
): Promise<void> {
  runs += 1
  let requests = 0
  const counted: typeof fetch = async (input, init) => {
    requests += 1
    return await fetch(input, init)
  }
  const journal = sqliteJournal({ path: join(folder, `${runs}.sqlite`) })
  const billing = createBillingClient({
    baseUrl: `http://127.0.0.1:${port}/${delayMs}`,
    scope: 'bench',
    credentials: { authorization: 'Bearer sk_test' },
    journal,
    concurrency,
    fetch: isBatched ? fetchInBatches(standardBatches(), { fetch: counted }) : counted,
  })
  let left = EVENTS
  const done = new Promise<void>((resolve, reject) => {
    billing.subscribe((event) => {
      if (event.type !== 'delivery-ended' || ['pending', 'sending'].includes(event.state)) return
      if (event.state !== 'succeeded') reject(new Error(`An operation ended as ${event.state}.`))
      left -= 1
      if (left === 0) resolve()
    })
  })
  const cpuBefore = process.cpuUsage()
  const began = performance.now()
  billing.start()
  const queued = Array.from({ length: EVENTS }, (_, number) =>
    billing.recordUsage(
      { meter: 'exports', quantity: 1 + (number % 9), customer: `cus_${number % 200}` },
      { operationId: `bench-${runs}-${number}`, background: true },
    ),
  )
  await Promise.all(queued)
  await done
  const ms = performance.now() - began
  const { user, system } = process.cpuUsage(cpuBefore)
  await billing.close()
  await journal.close()
  figures?.rate.push((EVENTS / ms) * 1000)
  figures?.cpuUs.push((user + system) / EVENTS)
  figures?.requests.push(requests / EVENTS)
}

try {
  for (let round = 1 - WARM_UP_ROUNDS; round <= ROUNDS; round += 1) {
    for (const benchCase of cases) {
      // Alternate which variant runs first.
      for (const isBatched of round % 2 ? [false, true] : [true, false]) {
        await deliver(benchCase, isBatched, round < 1 ? undefined : isBatched ? benchCase.inBatches : benchCase.alone)
        progress(
          `round ${round} of ${ROUNDS}, ${benchCase.concurrency} at a time, ${benchCase.delayMs} ms${isBatched ? ', batches' : ''}`,
        )
      }
    }
  }
  progress()
  server.send('keys')
  const [keys] = (await once(server, 'message')) as [number]
  assert.equal(keys, runs * EVENTS, 'keys that the server has seen')
  const ratio = ({ alone, inBatches }: Case, metric: keyof Figures): number =>
    median(ratios(inBatches[metric], alone[metric]))
  report({
    name: 'batch',
    tables: [
      {
        title: `${EVENTS} events queued together and delivered; batches to one request each`,
        head: [
          '',
          'events/s alone',
          'in batches',
          'ratio',
          'CPU us alone',
          'in batches',
          'ratio',
          'requests for an event',
        ],
        rows: cases.map((benchCase) => [
          `${benchCase.concurrency} at a time, a server that takes ${benchCase.delayMs} ms`,
          median(benchCase.alone.rate),
          median(benchCase.inBatches.rate),
          ratio(benchCase, 'rate'),
          median(benchCase.alone.cpuUs),
          median(benchCase.inBatches.cpuUs),
          ratio(benchCase, 'cpuUs'),
          median(benchCase.inBatches.requests),
        ]),
      },
    ],
    summary: cases.map((benchCase) => ({
      name: `${benchCase.concurrency} at a time, ${benchCase.delayMs} ms: batches / single events`,
      measured: ratio(benchCase, 'rate'),
    })),
    details: { cases },
  })
} finally {
  server.kill()
  await rm(folder, { recursive: true, force: true })
}
