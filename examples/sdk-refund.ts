/**
 * A worker refunds with Stripe's official SDK, and is killed before the response arrives. Its job comes back the next day,
 * when Stripe has forgotten the key. The customer gets one refund.
 *
 *     node --conditions=billonce-source examples/sdk-refund.ts
 *
 * It needs the package `stripe`, which `./dev test` installs. Stripe itself is faked.
 */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'

const SECRET_KEY = 'sk_test_example'
const DAY_MS = 86_400_000

const [, , standInUrl, payment = '', aheadMs] = process.argv
if (standInUrl === undefined) await watch()
else {
  // Keep this process's clock in step with the fake server's.
  const now = Date.now
  Date.now = () => now() + Number(aheadMs)
  await work(standInUrl)
}

/** The worker. It has no special code for crashes. Its journal is the SQLite file that BILLONCE_JOURNAL names. */
async function work(baseUrl: string): Promise<void> {
  const credentials = { authorization: `Bearer ${SECRET_KEY}` }
  const { fetch, billing } = journaledFetch({ api: stripeApi({ baseUrl }), scope: 'shop/test', credentials })
  const { hostname: host, port } = new URL(baseUrl)
  const stripe = new Stripe(SECRET_KEY, {
    host,
    port,
    protocol: 'http',
    httpClient: Stripe.createFetchHttpClient(fetch),
  })
  console.log('worker  refunds 5.00 EUR of order-991')
  const refund = await stripe.refunds.create(
    { payment_intent: payment, amount: 500 },
    { idempotencyKey: 'refund:order-991:1' },
  )
  console.log(`worker  ${refund.id} ${refund.status}`)
  await billing.close()
}

/** Starts Stripe with a paid order, kills the first worker, starts the second, and counts. */
async function watch(): Promise<void> {
  let kill: (() => void) | undefined
  const fakeStripe = createStripe({ onEvent: ({ type }) => type === 'refund.created' && kill?.() })
  const shop = new Stripe(SECRET_KEY, { httpClient: Stripe.createFetchHttpClient(fakeStripe.fetch) })
  const card = { payment_method: 'pm_card_visa', confirm: true, off_session: true }
  const { id } = await shop.paymentIntents.create({ amount: 4800, currency: 'eur', ...card })
  const server = await startServer(fakeStripe)
  const folder = mkdtempSync(join(tmpdir(), 'billonce-refund-'))
  const env = { ...process.env, BILLONCE_JOURNAL: join(folder, 'journal.sqlite') }
  try {
    const first = fork(import.meta.filename, [server.url, id, '0'], { env })
    kill = () => first.kill('SIGKILL')
    await once(first, 'exit')
    console.log('Stripe  has refunded, and the worker is killed; a day passes')
    fakeStripe.clock.advance(DAY_MS)
    const [code] = await once(fork(import.meta.filename, [server.url, id, String(DAY_MS)], { env }), 'exit')
    console.log(`Stripe  refunds made: ${fakeStripe.ledger.refunds.length}`)
    if (code !== 0 || fakeStripe.ledger.refunds.length !== 1) process.exitCode = 1
  } finally {
    await server.close()
    await rm(folder, { recursive: true, force: true })
  }
}
