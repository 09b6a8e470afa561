/** During a deploy, released versions and the current one work on one journal. */
import { mkdirSync, mkdtempSync, rmSync } from 'node:fs'
import { join } from 'node:path'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments } from 'billonce/stripe'
import { loseRequest } from 'billonce/testing'
import { afterAll, beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../../support/bundle.ts'
import { SEED, shareOf } from '../../../support/length.ts'
import { pass, settled, virtualTime } from '../../../support/world.ts'
import {
  DAY_MS,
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
import { createHistory, simulate } from './history.ts'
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
  if (isAvailable) for (const commit of COMMITS) releases[commit] = await loadRelease(commit, folder)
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

describe.each(COMMITS)('%s', (commit) => {
  test.each([
    ['an expired secret key', expiredKey()],
    ['a rejected account', stripeError(400, { code: 'testmode_charges_only' }, { kind: 'confirm' })],
  ])('does not charge a card that the current version refused for %s', async (_, fault) => {
    const shop = openShop({ stripe: { faults: [fault] } })
    expect(await runJob(shop, saveCard(shop, VISA))).toMatchObject({ status: 'refused' })
    shop.stripe.faults.clear()
    await runInBackground(openRelease(commit, shop))
    expect(shop.stripe.ledger.charges).toEqual([])
  })

  test('finds nothing to do after the current version has finished an order', async () => {
    const shop = openShop()
    await postCharge(shop, VISA)
    const sent = shop.stripe.ledger.requests.length
    await runInBackground(openRelease(commit, shop))
    expect([shop.stripe.ledger.requests.length, shop.told, shop.errors]).toEqual([sent, [ID], []])
  })

  test.each(['create', 'confirm'])('leaves a try with a lost %s that the current version finishes', async (kind) => {
    const shop = openShop({ stripe: { faults: [loseRequest({ kind })] } })
    expect(await runJob(shop, saveCard(shop, VISA), openRelease(commit, shop))).toMatchObject({ status: 'checking' })
    shop.stripe.faults.clear()
    await runCron(shop)
    expect([shop.stripe.ledger.charges.length, shop.told, shop.failed]).toEqual([1, [ID], []])
  })

  test('leaves a decline that the current version neither retries nor reports', async () => {
    const shop = openShop()
    expect(await runJob(shop, saveCard(shop, DECLINED), openRelease(commit, shop))).toMatchObject({
      status: 'declined',
    })
    await runCron(shop)
    expect([shop.stripe.ledger.requests.filter(({ kind }) => kind === 'confirm').length, shop.failed]).toEqual([1, []])
  })
})

test('an unanswered refund of 532e8e5 is not sent again after 23 hours', async () => {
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

test(
  `an order is charged once and reaches onPaid in ${HISTORIES} histories of a mixed fleet`,
  { timeout: 120_000 + HISTORIES * 500 },
  async () => {
    // The releases have known faults with these steps, and with the invariants that are left out below.
    const without = ['lose', 'restore', 'script', 'refundOutage', 'stripe'] as const
    const checked = [
      'one charge an order',
      'a canceled order stays unpaid',
      'answers about the order are true',
      'every payment reaches onPaid',
      'onPaid runs once, and only for a payment',
      'a good card pays in the end',
    ]
    const histories = Array.from({ length: HISTORIES }, (_, index) => createHistory(SEED + index, without))
    const report = await simulate(histories, { current: stripePayments, ...releases }, (name) => checked.includes(name))
    expect(report === '', report).toBe(true)
  },
)
