/**
 * Measures a payment through `checkoutRoutes` against a bare `charge` with a handler, each on its own SQLite journal. They
 * take turns against a local provider that responds at once. The routes' time includes building the page's `Request` and
 * reading the `Response`, but no connection to the page.
 */
import assert from 'node:assert/strict'
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { dialect } from '../test/crash/programs/checkout-dialect.ts'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(9)
/** Rounds that warm up the JIT and are not counted. */
const WARM_UP_ROUNDS = sized(3, 0)
const PAYMENTS = sized({ 1: 150, 16: 480 }, { 1: 5, 16: 16 })
const CONCURRENCIES = [1, 16] as const
type Concurrency = (typeof CONCURRENCIES)[number]
const PRICE = { amount: 4800, currency: 'eur' }

/** Runs in its own process. On an IPC message, it reports the number of requests since the last one. */
const PROVIDER = `
  const body = '${JSON.stringify({ id: 'pay_1', status: 'paid', ...PRICE })}'
  let requests = 0
  require('node:http').createServer((request, response) => {
    requests += 1
    request.resume().on('end', () => response.setHeader('content-type', 'application/json').end(body))
  }).listen(0, '127.0.0.1', function () { process.send(this.address().port) })
  process.on('message', () => { process.send(requests); requests = 0 })
  process.on('disconnect', () => process.exit())`

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const provider = spawn(process.execPath, ['-e', PROVIDER], { stdio: ['ignore', 'inherit', 'inherit', 'ipc'] })
const [port] = (await once(provider, 'message')) as [number]

function createSubject(
  name: string,
  createPay: (billing: BillingClient) => (order: string) => Promise<{ status: string }>,
) {
  const counts = { payments: 0, requests: 0, parcels: 0 }
  const journal = sqliteJournal({ path: join(folder, `${name}.sqlite`) })
  const onSettled = { charge: () => void (counts.parcels += 1) }
  const billing = createBillingClient({
    baseUrl: `http://127.0.0.1:${port}`,
    scope: 'bench',
    dialect,
    journal,
    onSettled,
  })
  /** The median time of a payment in each round. */
  const p50Ms: Record<Concurrency, number[]> = { 1: [], 16: [] }
  return { name, journal, billing, counts, p50Ms, pay: createPay(billing) }
}

const bare = createSubject(
  'charge with a handler',
  (billing) => (operationId) => billing.charge({ ...PRICE, paymentMethod: 'tok_ok' }, { operationId }),
)
const routed = createSubject('checkoutRoutes', (billing) => {
  const routes = checkoutRoutes(billing, { order: () => PRICE })
  return async (operationId) => {
    const request = new Request('https://shop.test/billing/charges', {
      method: 'POST',
      headers: { 'content-type': 'application/json', 'idempotency-key': `click-${operationId}` },
      body: JSON.stringify({ ...PRICE, paymentMethod: 'tok_ok', operationId }),
    })
    return await (await routes.handle(request)).json()
  }
})
const subjects = [bare, routed]

async function measureMs({ pay, counts }: typeof bare, concurrency: Concurrency): Promise<number> {
  const tookMs: number[] = []
  const last = counts.payments + PAYMENTS[concurrency]
  await Promise.all(
    Array.from({ length: concurrency }, async () => {
      while (counts.payments < last) {
        counts.payments += 1
        const startMs = performance.now()
        const { status } = await pay(`order-${counts.payments}`)
        tookMs.push(performance.now() - startMs)
        assert.equal(status, 'succeeded')
      }
    }),
  )
  provider.send('requests')
  const [requests] = (await once(provider, 'message')) as [number]
  counts.requests += requests
  assert.deepEqual(counts, { payments: last, requests: last, parcels: last })
  return median(tookMs)
}

try {
  for (let round = 1 - WARM_UP_ROUNDS; round <= ROUNDS; round += 1) {
    progress(round > 0 ? `round ${round} of ${ROUNDS}` : 'warming up')
    for (const concurrency of CONCURRENCIES) {
      for (const subject of round % 2 === 0 ? subjects : subjects.toReversed()) {
        const ms = await measureMs(subject, concurrency)
        if (round > 0) subject.p50Ms[concurrency].push(ms)
      }
    }
  }
  progress()
  const head = ['', 'provider requests', 'p50 ms, one at a time', 'ratio', 'p50 ms, 16 at a time', 'ratio']
  const rows = subjects.map(({ name, counts, p50Ms }) => [
    name,
    counts.requests / counts.payments,
    ...CONCURRENCIES.flatMap((count) => [median(p50Ms[count]), median(ratios(p50Ms[count], bare.p50Ms[count]))]),
  ])
  report({
    name: 'checkout',
    tables: [{ title: `One payment on SQLite; ratios to a ${bare.name}`, head, rows }],
    details: Object.fromEntries(subjects.map(({ name, p50Ms }) => [name, p50Ms])),
  })
} finally {
  provider.kill()
  for (const { billing, journal } of subjects) {
    await billing.close()
    await journal.close()
  }
  await rm(folder, { recursive: true, force: true })
}
