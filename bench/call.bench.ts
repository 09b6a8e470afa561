/**
 * Measures one call, layer by layer, against alternatives that have no journal. All variants take turns against the
 * same local server. Compare the ratios, because absolute times vary by machine and load.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import axios from 'axios'
import axiosRetry from 'axios-retry'
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { undiciFetch } from 'billonce/undici'
import ky from 'ky'
import pRetry from 'p-retry'
import Stripe from 'stripe'
import { rawFlushes } from './raw-flush.ts'
import { median, progress, quantile, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
const CALLS = sized({ 1: 150, 64: 960 }, { 1: 5, 64: 64 })
/** Rounds that warm up the JIT and are not counted. */
const WARM_UP_ROUNDS = sized(4, 0)
const CONCURRENCIES = [1, 64] as const
type Concurrency = (typeof CONCURRENCIES)[number]

/**
 * The server runs in its own process, so that its CPU time is not counted. On an IPC message, it reports how many keys
 * it has seen.
 */
const SERVER = `
  const { createServer } = require('node:http')
  const keys = new Set()
  createServer((request, response) => {
    keys.add(request.headers['idempotency-key'])
    request.resume()
    request.on('end', () => response.setHeader('content-type', 'application/json').end('{"id":"us_1","standing":1}'))
  }).listen(0, '127.0.0.1', function () { process.send(this.address().port) })
  process.on('message', () => process.send(keys.size))
  process.on('disconnect', () => process.exit())`

type Call = (number: number) => Promise<unknown>

interface Subject {
  readonly name: string
  readonly call: Call
  /** One value per round: median latency in ms, calls per second, and CPU time of all threads in µs per call. */
  readonly rounds: Record<Concurrency, { p50Ms: number[]; rate: number[]; cpuUs: number[] }>
}

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const server = spawn(process.execPath, ['-e', SERVER], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] })
const [port] = (await once(server, 'message')) as [number]
const baseUrl = `http://127.0.0.1:${port}`
const url = `${baseUrl}/v1/usage`
const headers = { 'content-type': 'application/json', authorization: 'Bearer sk_test' }

/** Typical usage: one meter, small quantities, many customers. */
const buildBody = (number: number): { meter: string; quantity: number; customer: string } => ({
  meter: 'exports',
  quantity: 1 + (number % 9),
  customer: `cus_${number % 2000}`,
})
const buildOperationId = (number: number): string => `bench-${number}`

const plain: Call = async (number) => {
  const body = JSON.stringify(buildBody(number))
  const response = await fetch(url, {
    method: 'POST',
    body,
    headers: { ...headers, 'idempotency-key': buildOperationId(number) },
  })
  return await response.json()
}
const withKy: Call = (number) => {
  const keyedHeaders = { ...headers, 'idempotency-key': buildOperationId(number) }
  return ky.post(url, { json: buildBody(number), retry: 0, timeout: false, headers: keyedHeaders }).json()
}
const retrying = axios.create({ adapter: 'http' })
axiosRetry(retrying, { retries: 3, retryCondition: () => true })
const withAxios: Call = async (number) =>
  (
    await retrying.post<unknown>(url, buildBody(number), {
      headers: { ...headers, 'idempotency-key': buildOperationId(number) },
    })
  ).data
const flush = rawFlushes(join(folder, 'raw'))
/** The simplest equally durable alternative: one blocking write before the request and one after. */
const byHand: Call = async (number) => {
  flush.take(1)
  const receipt = await withKy(number)
  flush.take(1)
  return receipt
}
type StripeHttpClient = NonNullable<NonNullable<ConstructorParameters<typeof Stripe>[1]>['httpClient']>
const withStripe = (httpClient: StripeHttpClient): Call => {
  const stripe = new Stripe('sk_test', {
    host: '127.0.0.1',
    port,
    protocol: 'http',
    telemetry: false,
    httpClient,
  })
  return (number) => {
    const { meter, quantity, customer } = buildBody(number)
    const payload = { stripe_customer_id: customer, value: String(quantity) }
    return stripe.billing.meterEvents.create(
      { event_name: meter, payload },
      { idempotencyKey: buildOperationId(number) },
    )
  }
}
const billonce = (journal: JournalStore, options?: Partial<BillingClientOptions>): Call => {
  const billing = createBillingClient({
    baseUrl,
    scope: 'bench',
    credentials: { authorization: 'Bearer sk_test' },
    journal,
    ...options,
  })
  return async (number) => {
    const { status } = await billing.recordUsage(buildBody(number), { operationId: buildOperationId(number) })
    assert.equal(status, 'succeeded')
  }
}
/**
 * Recreated each round, because garbage collection over a growing in-memory journal would distort the cost of a call.
 */
let inMemory: Call = () => Promise.reject(new Error('No round has begun'))
const durable = sqliteJournal({ path: join(folder, 'journal.sqlite') })
const lazy = sqliteJournal({ path: join(folder, 'lazy.sqlite'), settle: 'lazy' })
const busy = sqliteJournal({ path: join(folder, 'busy.sqlite') })
const handled = sqliteJournal({ path: join(folder, 'handled.sqlite') })

const subject = (name: string, call: Call): Subject => ({
  name,
  call,
  rounds: { 1: { p50Ms: [], rate: [], cpuUs: [] }, 64: { p50Ms: [], rate: [], cpuUs: [] } },
})
const BASE = 'ky (retry 0) + p-retry'
const [rawFetch, kyAlone, base, between, engine, sqlite, withHandler, lazySettle, byUndici, stripeFetch, ...others] = [
  subject('fetch', plain),
  subject('ky, retry 0', withKy),
  subject(BASE, (number) => pRetry(() => withKy(number))),
  subject('ky between two raw flushes', byHand),
  subject('billonce, memory journal', (number) => inMemory(number)),
  subject('billonce, SQLite journal', billonce(durable)),
  subject('billonce, SQLite, empty onSettled', billonce(handled, { onSettled: { usage() {} } })),
  subject('billonce, SQLite, settle lazy', billonce(lazy)),
  subject('billonce, SQLite, billonce/undici', billonce(busy, { fetch: undiciFetch() })),
  subject('stripe, fetch client', withStripe(Stripe.createFetchHttpClient())),
  subject('stripe, node:http client', withStripe(Stripe.createNodeHttpClient())),
  subject('axios + axios-retry', withAxios),
] as const
const subjects: readonly Subject[] = [
  rawFetch,
  kyAlone,
  base,
  between,
  engine,
  sqlite,
  withHandler,
  lazySettle,
  byUndici,
  stripeFetch,
  ...others,
]

try {
  let number = 0
  const flushMs: number[] = []
  for (let round = 1 - WARM_UP_ROUNDS; round <= ROUNDS; round += 1) {
    for (const concurrency of CONCURRENCIES) {
      inMemory = billonce(memoryJournal())
      // Rotate the order, so that no variant always runs after the same one.
      const turn = (round + WARM_UP_ROUNDS) % subjects.length
      for (const { name, call, rounds } of [...subjects.slice(turn), ...subjects.slice(0, turn)]) {
        const calls = CALLS[concurrency]
        const tookMs: number[] = []
        let left = calls
        const cpuBefore = process.cpuUsage()
        const began = performance.now()
        await Promise.all(
          Array.from({ length: concurrency }, async () => {
            while (left > 0) {
              left -= 1
              number += 1
              const startMs = performance.now()
              await call(number)
              tookMs.push(performance.now() - startMs)
            }
          }),
        )
        const ms = performance.now() - began
        const { user, system } = process.cpuUsage(cpuBefore)
        if (round < 1) continue
        rounds[concurrency].p50Ms.push(median(tookMs))
        rounds[concurrency].rate.push((calls / ms) * 1000)
        rounds[concurrency].cpuUs.push((user + system) / calls)
        progress(`round ${round} of ${ROUNDS}, ${concurrency} at a time: ${name}`)
      }
    }
    if (round > 0) flushMs.push(median(flush.take(100)))
  }
  progress()
  server.send('keys')
  const [keys] = (await once(server, 'message')) as [number]
  assert.equal(keys, number, 'keys that the server has seen')

  const ratioTo = (
    measured: Subject,
    concurrency: Concurrency,
    metric: 'p50Ms' | 'cpuUs' | 'rate',
    below: Subject = base,
  ): number => median(ratios(measured.rounds[concurrency][metric], below.rounds[concurrency][metric]))
  const sum = kyAlone.rounds[1].p50Ms.map((ms, round) => ms + 2 * (flushMs[round] ?? Number.NaN))
  const layers: readonly (readonly [string, Subject, Subject | undefined])[] = [
    ['request, p-retry and engine, on the memory journal', engine, undefined],
    ['+ the SQLite journal, two flushes', sqlite, engine],
    ["for comparison: Node's fetch alone", rawFetch, undefined],
    ['for comparison: the same by ky', kyAlone, undefined],
  ]
  const difference = (
    metric: 'p50Ms' | 'cpuUs',
    concurrency: Concurrency,
    measured: Subject,
    baseline?: Subject,
  ): number =>
    median(
      measured.rounds[concurrency][metric].map(
        (value, round) => value - (baseline?.rounds[concurrency][metric][round] ?? 0),
      ),
    )

  report({
    name: 'call',
    tables: [
      ...CONCURRENCIES.map((concurrency) => ({
        title: `${concurrency === 1 ? 'One at a time' : `${concurrency} at a time`}; ratios to ${BASE}, which writes nothing down`,
        head: ['client', 'p50 ms', 'ratio', 'CPU us', 'ratio', 'calls/s', 'ratio'],
        rows: subjects.map((measured) => [
          measured.name,
          median(measured.rounds[concurrency].p50Ms),
          ratioTo(measured, concurrency, 'p50Ms'),
          median(measured.rounds[concurrency].cpuUs),
          ratioTo(measured, concurrency, 'cpuUs'),
          median(measured.rounds[concurrency].rate),
          ratioTo(measured, concurrency, 'rate'),
        ]),
      })),
      {
        title: 'What each layer adds',
        head: ['layer', 'ms alone', 'CPU us alone', 'CPU us at 64'],
        rows: [
          ...layers.map(([name, measured, baseline]) => [
            name,
            difference('p50Ms', 1, measured, baseline),
            difference('cpuUs', 1, measured, baseline),
            difference('cpuUs', 64, measured, baseline),
          ]),
          ['a raw flush of 512 bytes right after another', median(flushMs), '', ''],
          ['a raw flush between calls, when the disk had a rest', difference('p50Ms', 1, between, kyAlone) / 2, '', ''],
        ],
      },
    ],
    summary: [
      { name: '64 at a time: p50 / ky + p-retry', measured: ratioTo(sqlite, 64, 'p50Ms') },
      { name: '64 at a time: CPU / ky + p-retry', measured: ratioTo(sqlite, 64, 'cpuUs') },
      { name: '64, billonce/undici: p50 / ky + p-retry', measured: ratioTo(byUndici, 64, 'p50Ms') },
      { name: '64, billonce/undici: CPU / ky + p-retry', measured: ratioTo(byUndici, 64, 'cpuUs') },
      {
        name: "64 at a time: rate / stripe's fetch client",
        measured: ratioTo(sqlite, 64, 'rate', stripeFetch),
      },
      { name: 'alone, empty onSettled: p50 / without', measured: ratioTo(withHandler, 1, 'p50Ms', sqlite) },
      { name: '64, empty onSettled: rate / without', measured: ratioTo(withHandler, 64, 'rate', sqlite) },
      { name: 'alone: p50 / ky between two raw flushes', measured: ratioTo(sqlite, 1, 'p50Ms', between) },
      {
        name: 'alone: p50 / (ky + two raw flushes right after each other)',
        measured: median(ratios(sqlite.rounds[1].p50Ms, sum)),
      },
    ],
    details: {
      rounds: Object.fromEntries(subjects.map(({ name, rounds }) => [name, rounds])),
      flushMs,
      flushP99Ms: quantile(flush.take(500), 0.99),
    },
  })
} finally {
  server.kill()
  flush.close()
  for (const journal of [durable, lazy, busy, handled]) await journal.close()
  await rm(folder, { recursive: true, force: true })
}
