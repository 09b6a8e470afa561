/** billonce 0.3.0 shares the journal, and must leave every session alone that it does not understand. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import type { CheckoutParams } from 'billonce/stripe'
import { loseResponse } from 'billonce/testing'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { pass, settled, virtualTime } from '../../../support/world.ts'
import { DEBIT, HOUR_MS, ID, MINUTE_MS, saveCard, VISA } from '../guarantees/actions.ts'
import { chairs } from '../shop.ts'
import { hasReleases, loadRelease } from '../simulation/releases.ts'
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

/** Runs every entry point of 0.3.0, and checks that it has changed nothing at Stripe and run no callback. */
async function runOldProcess(shop: HostedShop): Promise<void> {
  const { stripe } = shop
  const calls: string[] = []
  const old = createOld({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    webhookSecret: 'whsec_test',
    returnUrl: 'https://shop.example/thanks',
    journal: shop.journal,
    fetch: stripe.fetch,
    checkout: true,
    order: () => undefined,
    onPaid: () => calls.push('onPaid'),
    onFailed: () => calls.push('onFailed'),
    onError: () => {},
  })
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
