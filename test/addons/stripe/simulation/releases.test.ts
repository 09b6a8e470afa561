/** The current version finishes what any release has stored, and shares a journal with the previous one. */
// @module-tag full
import { stripePayments } from 'billonce/stripe'
import type { StripePayments } from 'billonce/stripe'
import { loseRequest } from 'billonce/testing'
import { beforeAll, beforeEach, describe, expect, test } from 'vitest'
import { countHistories, SEED } from '../../../support/length.ts'
import { ALL_RELEASES, hasReleases, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import type { Release } from '../../../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DECLINED, ID, postCharge, runCron, runJob, saveCard, VISA } from '../guarantees/actions.ts'
import { openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  createAbandonedHistory,
  createCheckoutHistory,
  createHistory,
  createSubscriptionHistory,
  simulate,
} from './history.ts'
import { loadPayments } from './releases.ts'
import type { CreatePayments } from './releases.ts'

virtualTime()

const HISTORIES = countHistories(300)
const isAvailable = hasReleases()
const releases = {} as Record<Release, CreatePayments>

beforeAll(async () => {
  if (isAvailable) for (const version of ALL_RELEASES) releases[version] = await loadPayments(version)
}, 120_000)
beforeEach(({ skip }) => skip(!isAvailable, 'This clone lacks the released commits.'))

function openRelease(version: Release, shop: Shop): StripePayments {
  return releases[version]({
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

describe.each(ALL_RELEASES)('what the release %s has stored', (version) => {
  test.each(['create', 'confirm'])(
    'the current version finishes a payment whose %s request the old release lost',
    async (kind) => {
      const shop = openShop({ stripe: { faults: [loseRequest({ kind })] } })
      expect(await runJob(shop, saveCard(shop, VISA), openRelease(version, shop))).toMatchObject({ status: 'checking' })
      shop.stripe.faults.clear()
      await runCron(shop)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
      expect(shop.told).toEqual([ID])
      expect(shop.failed).toEqual([])
    },
  )

  test('the current version neither retries nor reports a decline from the old release', async () => {
    const shop = openShop()
    expect(await runJob(shop, saveCard(shop, DECLINED), openRelease(version, shop))).toMatchObject({
      status: 'declined',
    })
    await runCron(shop)
    expect(shop.stripe.ledger.requests.filter(({ kind }) => kind === 'confirm')).toHaveLength(1)
    expect(shop.failed).toEqual([])
  })
})

test('does not resend an unanswered refund from the earlier release 0.2.0 after 23 hours', async () => {
  const shop = openShop({ stripe: { faults: [loseRequest({ kind: 'refund' })] } })
  const refund = { id: 'return-7', amount: 500 }

  await postCharge(shop, VISA)
  expect(await settled(openRelease('0.2.0', shop).refund(ID, refund))).toEqual({ status: 'checking' })

  shop.stripe.faults.clear()
  await advanceTime(DAY_MS)
  await runCron(shop)
  expect(await settled(shop.payments.refund(ID, refund))).toEqual({ status: 'checking' })
  expect(shop.stripe.ledger.refunds).toEqual([])
})

test.for([
  ['cards', createHistory, HISTORIES],
  ['sessions and cards', createCheckoutHistory, Math.ceil(HISTORIES / 4)],
  ['subscriptions', createSubscriptionHistory, Math.ceil(HISTORIES / 4)],
  ['an abandoned 3-D Secure', createAbandonedHistory, Math.ceil(HISTORIES / 4)],
] as const)(
  'the order invariants hold beside the previous release, with %s',
  { tags: 'seeded', timeout: 120_000 + HISTORIES * 500 },
  async ([, create, length]) => {
    const histories = Array.from({ length }, (_, index) => create(SEED + index))
    const report = await simulate(histories, { current: stripePayments, previous: releases[PREVIOUS_RELEASE] })
    expect(report === '', report).toBe(true)
  },
)
