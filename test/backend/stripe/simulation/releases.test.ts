/** During a deploy, released versions and the current one work on one journal. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments } from 'billonce/stripe'
import { loseRequest, loseResponse } from 'billonce/testing'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { SEED, shareOf } from '../../../support/length.ts'
import { pass, settled, virtualTime } from '../../../support/world.ts'
import { HostedShop, TWO_PACKS } from '../checkout/hosted-shop.ts'
import {
  DAY_MS,
  DEBIT,
  DECLINED,
  expiredKey,
  HOUR_MS,
  ID,
  postCharge,
  runCron,
  runJob,
  saveCard,
  stripeError,
  VISA,
} from '../guarantees/actions.ts'
import { openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import { createCheckoutHistory, createHistory, createSubscriptionHistory, simulate } from './history.ts'
import { hasReleases, loadRelease } from './releases.ts'
import type { Release } from './releases.ts'

virtualTime()

const HISTORIES = Number(process.env.BILLONCE_TEST_HISTORIES ?? shareOf(500))
const COMMITS = ['a7c8308', '532e8e5'] as const
const isAvailable = hasReleases()
const releases = {} as Record<Release, Awaited<ReturnType<typeof loadRelease>>>
let folder: string

beforeAll(async () => {
  mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
  folder = mkdtempSync(join(repositoryRoot, '.cache', 'releases-'))
  if (isAvailable)
    for (const commit of [...COMMITS, 'e76b15c'] as const) releases[commit] = await loadRelease(commit, folder)
}, 120_000)
beforeEach(({ skip }) => skip(!isAvailable, `This clone lacks the released commits ${COMMITS.join(' and ')}.`))
afterAll(() => rmSync(folder, { recursive: true }))

function openRelease(commit: Release, shop: Shop): StripePayments {
  return releases[commit]({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.example/thanks',
    journal: shop.journal,
    fetch: shop.stripe.fetch,
    order: (id) => shop.orders.get(id),
    onPaid: (id) => shop.told.push(id),
    onFailed: (id, code) => shop.failed.push(`${id}: ${code}`),
    onError: (error) => shop.errors.push(error),
  })
}

async function runInBackground(payments: StripePayments): Promise<void> {
  payments.start()
  await pass(2 * HOUR_MS)
  await payments.close()
}

describe.each(COMMITS)('the earlier release %s, sharing a journal with the current version', (commit) => {
  test.each([
    ['an expired secret key', expiredKey()],
    ['a rejected account', stripeError(400, { code: 'testmode_charges_only' }, { kind: 'confirm' })],
  ])('the old release does not charge a card after the current version failed for %s', async (_, fault) => {
    const shop = openShop({ stripe: { faults: [fault] } })
    expect(await runJob(shop, saveCard(shop, VISA))).toMatchObject({ status: 'refused' })
    shop.stripe.faults.clear()
    await runInBackground(openRelease(commit, shop))
    expect(shop.stripe.ledger.charges).toEqual([])
  })

  test('the old release sends nothing for an order that the current version has finished', async () => {
    const shop = openShop()
    await postCharge(shop, VISA)
    const sent = shop.stripe.ledger.requests.length
    await runInBackground(openRelease(commit, shop))
    expect([shop.stripe.ledger.requests.length, shop.told, shop.errors]).toEqual([sent, [ID], []])
  })

  test.each(['create', 'confirm'])(
    'the current version finishes a payment whose %s request the old release lost',
    async (kind) => {
      const shop = openShop({ stripe: { faults: [loseRequest({ kind })] } })
      expect(await runJob(shop, saveCard(shop, VISA), openRelease(commit, shop))).toMatchObject({ status: 'checking' })
      shop.stripe.faults.clear()
      await runCron(shop)
      expect([shop.stripe.ledger.charges.length, shop.told, shop.failed]).toEqual([1, [ID], []])
    },
  )

  test('the current version neither retries nor reports a decline from the old release', async () => {
    const shop = openShop()
    expect(await runJob(shop, saveCard(shop, DECLINED), openRelease(commit, shop))).toMatchObject({
      status: 'declined',
    })
    await runCron(shop)
    expect([shop.stripe.ledger.requests.filter(({ kind }) => kind === 'confirm').length, shop.failed]).toEqual([1, []])
  })

  test.each<[string, (shop: HostedShop) => Promise<unknown>]>([
    [
      'whose create has no response',
      async (shop) => {
        shop.stripe.faults.add(loseResponse({ kind: 'create-session' }))
        await shop.checkout()
        shop.stripe.faults.clear()
      },
    ],
    ['that is open', async (shop) => await shop.open()],
    ['that has replaced another', async (shop) => [await shop.open({ stripe: TWO_PACKS }), await shop.open()]],
    ['that has expired', async (shop) => [await shop.open(), await shop.runCron()]],
    ['that is processing', async (shop) => [shop.pay(await shop.open(), DEBIT), await shop.find()]],
    [
      'whose debit has failed',
      async (shop) => {
        const url = await shop.open()
        shop.pay(url, DEBIT)
        shop.finish(url, 'failed')
        await shop.find()
      },
    ],
    [
      'whose onPaid is due',
      async (shop) => {
        shop.pay(await shop.open())
        await shop.step(
          shop.boot({ onPaid: async () => await Promise.reject(new Error('The database is down.')) }).find(ID),
        )
      },
    ],
    ['that is paid', async (shop) => [shop.pay(await shop.open()), await shop.find()]],
  ])('the old release neither charges twice nor loses onPaid for a Checkout Session %s', async (_, prepare) => {
    const shop = new HostedShop()
    await prepare(shop)
    const release = openRelease(commit, shop.shop)
    await runInBackground(release)
    // A release throws on a stored session that is not final.
    await Promise.allSettled([runJob(shop.shop, saveCard(shop.shop, VISA), release)])
    await shop.checkout()
    for (const url of shop.urls)
      if (shop.pay(url) === 'closed' && shop.stripe.sessionIntent(url)) shop.finish(url, 'succeeded')
    await shop.runCron()
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    // The release's `onPaid` gets no `checkout`, so it may run only for its own card.
    const isSessionPaid = shop.stripe.ledger.sessions.some(({ payment_status }) => payment_status === 'paid')
    expect([shop.paid.length, shop.shop.told.length]).toEqual(isSessionPaid ? [1, 0] : [0, 1])
  })

  test('the old release cannot cancel an order whose Checkout Session is open', async () => {
    const shop = new HostedShop()
    const url = await shop.open()
    await expect(settled(openRelease(commit, shop.shop).cancel(ID))).rejects.toBeInstanceOf(Error)
    expect([shop.pay(url), await shop.find()]).toEqual(['paid', 'paid'])
  })
})

test('does not resend an unanswered refund from the earlier release 532e8e5 after 23 hours', async () => {
  const shop = openShop({ stripe: { faults: [loseRequest({ kind: 'refund' })] } })
  const refund = { id: 'return-7', amount: 500 }
  await postCharge(shop, VISA)
  expect(await settled(openRelease('532e8e5', shop).refund(ID, refund))).toEqual({ status: 'checking' })
  shop.stripe.faults.clear()
  await pass(DAY_MS)
  await runCron(shop)
  expect(await settled(shop.payments.refund(ID, refund))).toEqual({ status: 'checking' })
  expect(shop.stripe.ledger.refunds).toEqual([])
})

test('the earlier release 532e8e5 can refund an order paid through Checkout', async () => {
  const shop = new HostedShop()
  shop.pay(await shop.open())
  await shop.find()
  const answer = await settled(openRelease('532e8e5', shop.shop).refund(ID, { id: 'return-7', amount: 500 }))
  expect([answer.status, shop.stripe.ledger.refunds.length]).toEqual(['refunded', 1])
})

test.for([
  ['cards', createHistory, HISTORIES],
  ['sessions and cards', createCheckoutHistory, Math.ceil(HISTORIES / 4)],
  ['subscriptions', createSubscriptionHistory, Math.ceil(HISTORIES / 4)],
] as const)(
  'charges once and runs onPaid in random scenarios that mix old and new releases, with %s',
  { timeout: 120_000 + HISTORIES * 500 },
  async ([, create, length]) => {
    // The releases have known faults with these steps, and with the invariants that are left out below.
    const without = ['lose', 'restore', 'script', 'refundOutage', 'stripe'] as const
    const checked = [
      'one charge an order',
      'one payable session or intent at a time',
      'a canceled order stays unpaid',
      'answers about the order are true',
      'every payment reaches onPaid',
      'onPaid runs once, and only for a payment',
      'a good card pays in the end',
      'every other payment reaches onPaid',
      'a run with nothing due sends nothing',
    ]
    const histories = Array.from({ length }, (_, index) => create(SEED + index, without))
    const report = await simulate(histories, { current: stripePayments, ...releases }, (name) => checked.includes(name))
    expect(report === '', report).toBe(true)
  },
)
