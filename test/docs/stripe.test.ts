/** Runs the backend examples of the README and docs/stripe.md against the fake Stripe. */
import { createPaymentStore } from 'billonce/browser'
import type { PaymentState } from 'billonce/browser'
import type { StripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe } from 'billonce/testing/stripe'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Hono } from 'hono'
import pg from 'pg'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'

interface Backend {
  readonly GET: (request: Request) => Promise<Response>
}

/** Inside the repository, so that `billonce` resolves by name. */
let folder: string
let stand: Stripe

beforeEach(() => {
  folder = mkdtempSync(join(repositoryRoot, 'test/docs/stripe-'))
  stand = createStripe()
  vi.stubEnv('STRIPE_SECRET_KEY', 'sk_test_1')
  vi.stubEnv('STRIPE_WEBHOOK_SECRET', 'whsec_test')
  // The page runs in Node here, so its journal is a file.
  vi.stubEnv('BILLONCE_JOURNAL', join(folder, 'page.sqlite'))
})

afterEach(() => {
  vi.unstubAllGlobals()
  vi.unstubAllEnvs()
  rmSync(folder, { recursive: true })
})

async function load(name: string, document: string, words: string, given: Readonly<Record<string, string>> = {}) {
  const path = join(folder, `${name}.ts`)
  let code = blocksOf(textOf(document), 'ts').find((block) => block.code.includes(words))?.code ?? ''
  for (const [written, used] of Object.entries(given)) code = code.replace(written, used)
  writeFileSync(path, code)
  return (await import(/* @vite-ignore */ path)) as unknown
}

/** Pays as a page does. checkout-pages.test.ts runs the documented pages. */
function createPay(currency: string): (order: string, amount: number, paymentMethod?: string) => Promise<PaymentState> {
  return (order, amount, paymentMethod) =>
    createPaymentStore({ url: 'https://shop.example/billing', order }).pay({ amount, currency, paymentMethod })
}

function connect(handle: (request: Request) => Promise<Response>): void {
  vi.stubGlobal('fetch', async (url: string, init: RequestInit = {}) => {
    if (url.startsWith('https://api.stripe.com/')) return await stand.fetch(url, init)
    const headers = { ...(init.headers as Record<string, string>), cookie: 'lang=de; cart=abc' }
    return await handle(new Request(url, { ...init, headers }))
  })
}

test("the README's backend charges an order once", { timeout: 60_000 }, async () => {
  const totals = new Map([
    ['order-991', 4800],
    ['order-992', 10],
  ])
  const paid = new Map<string, number>()
  const app = new Hono()
  vi.stubGlobal('app', app)
  vi.stubGlobal('findOrder', (id: string) => ({ amount: totals.get(id), currency: 'usd', createdAt: new Date() }))
  vi.stubGlobal('markPaid', (id: string, amount: number) => paid.set(id, amount))
  const { payments } = (await load('backend', 'README.md', 'stripePayments({')) as { readonly payments: StripePayments }
  connect(async (request) => await app.fetch(request))
  const pay = createPay('usd')

  expect((await pay('order-991', 4800, 'pm_card_chargeDeclined')).code).toBe('declined')
  expect((await pay('order-991', 4700, 'pm_card_visa')).code).toBe('price-changed')
  expect((await pay('order-992', 10, 'pm_card_visa')).code).toBe('not-possible')
  const state = await pay('order-991', 4800, 'pm_card_threeDSecure2Required')
  stand.answerCheck(state.status === 'action-required' ? state.url : '', 'yes')
  expect(await pay('order-991', 4800, 'pm_card_visa')).toMatchObject({ status: 'paid', amount: 4800 })
  expect(stand.ledger.charges).toMatchObject([{ amount: 4800 }])
  await expect.poll(() => [...paid]).toEqual([['order-991', 4800]])
  await payments.close()
})

test('the docs/stripe.md example charges an order once', { timeout: 60_000 }, async () => {
  const server = await newDatabase()
  const admin = new pg.Pool({ connectionString: server.url, max: 1 })
  try {
    await admin.query(
      'CREATE TABLE orders (id text, total integer, customer text, secret text, paid integer, created_at timestamptz DEFAULT now())',
    )
    await admin.query("INSERT INTO orders VALUES ('order-991', 5000, null, 'abc', 0, now())")
    // The test server runs with fsync off.
    const given = {
      'postgresJournal({ pool': 'postgresJournal({ allowFsyncOff: true, pool',
      'new Pool()': `new Pool({ connectionString: '${server.url}' })`,
    }
    const { GET } = (await load('backend', 'docs/stripe.md', 'stripePayments({', given)) as Backend
    connect(GET)
    const pay = createPay('eur')

    expect((await pay('order-991', 5000, 'pm_card_chargeDeclined')).code).toBe('declined')
    expect((await pay('order-991', 4900, 'pm_card_visa')).code).toBe('price-changed')
    for (const _ of [1, 2])
      expect(await pay('order-991', 5000, 'pm_card_visa')).toMatchObject({ status: 'paid', amount: 5000 })
    expect((await admin.query('SELECT paid FROM orders')).rows).toEqual([{ paid: 5000 }])
    expect((await pay('order-992', 5000, 'pm_card_visa')).status).toBe('checking')
    expect(stand.ledger.charges).toMatchObject([{ amount: 5000 }])
    await admin.query("INSERT INTO orders VALUES ('order-992', 0, null, 'abc', null, now())")
    expect((await pay('order-992', 0)).status).toBe('paid')
    expect((await admin.query("SELECT paid FROM orders WHERE id = 'order-992'")).rows).toEqual([{ paid: 0 }])

    await load('usage', 'docs/stripe.md', 'recordUsage')
    expect(stand.ledger.usage).toMatchObject([{ eventName: 'exports', customer: 'cus_1', value: 3 }])
  } finally {
    await admin.end()
    await server.stop()
  }
})
