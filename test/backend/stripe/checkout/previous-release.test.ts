/** billonce 0.3.0 shares the journal, and must leave every session alone that it does not understand. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { CheckoutParams, StripePayments } from 'billonce/stripe'
import { loseResponse } from 'billonce/testing'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { pass, settled, virtualTime } from '../../../support/world.ts'
import {
  DAY_MS,
  DEBIT,
  HOUR_MS,
  ID,
  lastIntent,
  MINUTE_MS,
  postCharge,
  runJob,
  saveCard,
  stripeError,
  VISA,
} from '../guarantees/actions.ts'
import { chairs } from '../shop.ts'
import { backUp, createJournal, restore } from '../simulation/database.ts'
import { hasReleases, loadRelease } from '../simulation/releases.ts'
import { postToStripe } from '../simulation/traffic.ts'
import { HostedShop, PACK, PLAN, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

const isAvailable = hasReleases()
let createOld: Awaited<ReturnType<typeof loadRelease>>
let folder: string
beforeAll(async () => {
  mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
  folder = mkdtempSync(join(repositoryRoot, '.cache', 'releases-'))
  if (isAvailable) createOld = await loadRelease('e76b15c', folder)
}, 120_000)
beforeEach(({ skip }) => skip(!isAvailable, 'This clone lacks the released commits.'))
afterAll(() => rmSync(folder, { recursive: true, force: true }))

function bootOld(shop: HostedShop, calls: string[] = []): StripePayments {
  return createOld({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    webhookSecret: 'whsec_test',
    returnUrl: 'https://shop.example/thanks',
    journal: shop.journal,
    fetch: shop.stripe.fetch,
    checkout: true,
    order: () => undefined,
    onPaid: () => calls.push('onPaid'),
    onFailed: () => calls.push('onFailed'),
    onError: () => {},
  })
}

/** Runs every entry point of 0.3.0, and checks that it has changed nothing at Stripe and run no callback. */
async function runOldProcess(shop: HostedShop): Promise<void> {
  const { stripe } = shop
  const calls: string[] = []
  const old = bootOld(shop, calls)
  const paymentMethod = saveCard(shop.shop, VISA)
  const events = stripe.events.slice()
  const tries = [
    () => old.find(ID),
    () => old.resume(),
    () => old.checkout(ID, { stripe: PACK, customer: 'cus_1' }),
    () => old.checkout(ID, { stripe: TWO_PACKS }),
    () => old.cancel(ID),
    () => old.charge(ID, { ...chairs, customer: 'cus_1', paymentMethod }),
    () => old.resume({ since: Date.now() - 2 * HOUR_MS }),
    ...events.map((event) => async () => await old.handle(await stripe.webhook(event))),
  ]
  for (const call of tries) await settled<unknown>(call()).catch(() => {})
  expect([calls, stripe.events.slice(events.length)]).toEqual([[], []])
  await old.close()
}

function setUp(params: Partial<CheckoutParams>) {
  const state = { isDown: true, calls: [] as string[] }
  const record = (name: string): void => {
    if (state.isDown) throw new Error('The warehouse is down.')
    state.calls.push(name)
  }
  const shop = new HostedShop(
    {},
    {
      onPaid: () => record('paid'),
      onExpired: () => record('expired'),
      // The old process's own saved card is reported as `not-paid`.
      onFailed: (_id, code) => code === 'not-paid' || record('failed'),
    },
  )
  shop.defaults = { ...shop.defaults, ...params }
  const finish = async (): Promise<string[]> => {
    await runOldProcess(shop)
    state.isDown = false
    await shop.runCron()
    return state.calls
  }
  return { shop, finish }
}

describe.each<[string, Partial<CheckoutParams>]>([
  ['a subscription', { stripe: PLAN }],
  ['an embedded form', { stripe: { ...PACK, ui_mode: 'embedded_page' } }],
  ['a session with a lifetime', { lifetimeMs: 30 * MINUTE_MS }],
])('%s', (_, params) => {
  test('as a draft', async () => {
    const { shop } = setUp(params)
    shop.stripe.faults.add(loseResponse({ kind: 'create-session' }))
    await shop.checkout()
    shop.stripe.faults.clear()
    await runOldProcess(shop)
    // The first call only runs `onFailed` for the old process's saved card.
    await shop.checkout()
    await shop.open()
    expect(shop.stripe.ledger.sessions).toHaveLength(1)
  })

  test('that is open', async () => {
    const { shop, finish } = setUp(params)
    const url = await shop.open()
    await runOldProcess(shop)
    await shop.checkout()
    expect(await shop.open()).toBe(url)
    expect(await finish()).toEqual(['expired'])
  })

  test.each([false, true])('that is paid (recorded: %s)', async (isRecorded) => {
    const { shop, finish } = setUp(params)
    shop.pay(await shop.open())
    if (isRecorded) await shop.find()
    expect(await finish()).toEqual(['paid'])
    await runOldProcess(shop)
  })

  test('whose debit is processing, and then fails', async () => {
    const { shop, finish } = setUp(params)
    const url = await shop.open()
    shop.pay(url, DEBIT)
    await shop.find()
    await runOldProcess(shop)
    shop.finish(url, 'failed')
    await shop.find()
    expect(await finish()).toEqual(['failed'])
  })
})

test('an ordinary session for which onExpired is due', async () => {
  const { shop, finish } = setUp({})
  await shop.open()
  await pass(25 * HOUR_MS)
  await shop.find()
  expect(await finish()).toEqual(['expired'])
})

test('a closed order stays closed for 0.3.0 after the shop has named its old intent', async () => {
  const shop = new HostedShop()
  await shop.step(postToStripe(shop.stripe, 'payment_intents', 'amount=5000&currency=eur'))
  await shop.cancel()
  await shop.checkout({ intent: lastIntent(shop.shop) })
  expect(await runJob(shop.shop, saveCard(shop.shop, VISA), bootOld(shop))).toEqual({
    status: 'refused',
    code: 'canceled',
  })
})

test.each<[string, (shop: HostedShop) => Promise<unknown>]>([
  ['has run onFailed for it', async (shop) => await bootOld(shop).resume()],
  ['has created the next revision', async (shop) => await bootOld(shop).checkout(ID, shop.defaults)],
])('spends the key of a revision that it has ended, after 0.3.0 %s', async (_, runOld) => {
  const shop = new HostedShop()
  shop.replaceJournal(createJournal(40 * DAY_MS))
  const backup = await backUp(shop.journal)
  const order = { ...chairs, customer: 'cus_1', createdAt: new Date() }
  shop.defaults = { ...shop.defaults, createdAt: order.createdAt }
  shop.shop.orders.set(ID, order)
  shop.stripe.faults.add(stripeError(429, {}, { kind: 'create' }))
  await postCharge(shop.shop, VISA)
  shop.stripe.faults.clear()
  shop.shop.orders.set(ID, { ...order, amount: 6000 })
  const body = JSON.stringify({ operationId: ID, ...chairs, paymentMethod: shop.stripe.token(VISA) })
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'old-price' }
  expect((await settled(shop.shop.ask('charges', { method: 'POST', headers, body }))).status).toBe(422)
  await pass(2 * MINUTE_MS)
  await settled(runOld(shop))
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  await pass(HOUR_MS)
  shop.paid.length = 0
  shop.replaceJournal(await restore(backup))
  await shop.payByCard(VISA)
  shop.expectPaidOnce(6000)
})
