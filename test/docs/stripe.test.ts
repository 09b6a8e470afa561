/** Runs the README's backend, and the short recipes of the Stripe pages, against the fake Stripe. */
import { createPaymentStore } from 'billonce/browser'
import type { PaymentState } from 'billonce/browser'
import type { StripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe } from 'billonce/testing/stripe'
import { mkdtempSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { Hono } from 'hono'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { openShop } from '../backend/stripe/shop.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runModule } from './stripe-guide.ts'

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

async function load(name: string, document: string, words: string) {
  const path = join(folder, `${name}.ts`)
  const code = blocksOf(textOf(document), 'ts').find((block) => block.code.includes(words))?.code ?? ''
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

test('the rent job charges once, and reports a decline', async () => {
  const { payments, stripe } = openShop()
  const reportUnpaid = vi.fn()
  type Job = { chargeRent: (id: string, customer: string, card: string, createdAt: Date) => Promise<void> }
  const code = blocksOf(textOf('docs/stripe.md'), 'ts').find((block) => block.code.includes('chargeRent'))?.code ?? ''
  const { chargeRent } = runModule<Job>(code, {}, { payments, reportUnpaid })
  const card = stripe.saveCard('pm_card_visa', 'cus_1')
  for (const _ of [1, 2]) await chargeRent('rent-7:2026-12', 'cus_1', card, new Date())
  await chargeRent('rent-8:2026-12', 'cus_2', stripe.saveCard('pm_card_chargeDeclined', 'cus_2'), new Date())
  expect(stripe.ledger.charges).toMatchObject([{ amount: 90_000 }])
  expect(reportUnpaid.mock.calls).toEqual([['rent-8:2026-12', 'generic_decline']])
})
