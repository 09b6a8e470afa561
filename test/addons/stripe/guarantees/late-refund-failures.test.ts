/** A refund that fails after it has succeeded raises an alert, even without a webhook and without `onRefundFailed`. */
import { findAlerts } from 'billonce/admin'
import type { StripePaymentsOptions } from 'billonce/stripe'
import { describe, expect, test, vi } from 'vitest'
import { hasReleases, PREVIOUS_RELEASE } from '../../../support/releases.ts'
import type { Release } from '../../../support/releases.ts'
import { settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import { loadPayments } from '../simulation/releases.ts'
import { DAY_MS, HOUR_MS, ID, MINUTE_MS } from './actions.ts'

virtualTime()

type Options = Partial<StripePaymentsOptions>

async function openPaidShop(backend: Options = {}, account?: string, stripe = {}): Promise<Shop> {
  const shop = openShop({ backend, stripe })
  await settled(shop.payments.charge(ID, { ...chairs, account, paymentMethod: 'pm_card_visa' }))
  return shop
}

async function refund({ payments }: Pick<Shop, 'payments'>, id = 'return-1'): Promise<void> {
  expect(await settled(payments.refund(ID, { id, amount: 500 }))).toMatchObject({ status: 'refunded' })
}

function failFirstRefund({ stripe }: Shop): void {
  stripe.settleRefund(stripe.ledger.refunds[0]!.id, 'failed', 'expired_or_canceled_card')
}

/** Runs a cron job with a new object every ten minutes, and returns the number of its requests. */
async function runCron(shop: Shop, forMs: number, options?: Options): Promise<number> {
  const before = shop.stripe.ledger.requests.length
  for (let passedMs = 0; passedMs < forMs; passedMs += 10 * MINUTE_MS) {
    vi.advanceTimersByTime(10 * MINUTE_MS)
    await settled(shop.newBackend(options).resume({ dueOnly: true }))
  }
  return shop.stripe.ledger.requests.length - before
}

async function listAlerts({ journal }: Shop): Promise<string[]> {
  return (await settled(findAlerts(journal, { olderThanMs: 0 }))).map(({ reason }) => reason)
}

describe.each<[string, Options]>([
  ['only onPaid', {}],
  ['onReversed', { onReversed() {} }],
  ['onReversed and onRefundFailed', { onReversed() {}, onRefundFailed() {} }],
  ['onSubscription', { onSubscription() {} }],
])('a shop with %s', (_name, options) => {
  test('gets an alert within an hour of the failure', async () => {
    const shop = await openPaidShop(options)
    await refund(shop)
    await runCron(shop, 3 * HOUR_MS)

    failFirstRefund(shop)
    await runCron(shop, HOUR_MS)

    expect(await listAlerts(shop)).toEqual(['refund-failed'])
    expect(shop.stripe.ledger.refunds).toHaveLength(1)
  })

  test('makes one request an hour after its first refund', { tags: 'full' }, async () => {
    const shop = await openPaidShop(options)
    await refund(shop)
    await runCron(shop, 3 * HOUR_MS)

    expect(await runCron(shop, DAY_MS)).toBe(24)
  })
})

test('finds a failure from before the first sweep, without onRefundFailed', async () => {
  const shop = await openPaidShop()
  await refund(shop)
  await runCron(shop, HOUR_MS)
  failFirstRefund(shop)
  vi.advanceTimersByTime(DAY_MS)

  await runCron(shop, HOUR_MS, { onSubscription() {} })

  expect(await listAlerts(shop)).toEqual(['refund-failed'])
})

test('sends no refund until the journal has recorded that the shop refunds', async () => {
  const shop = await openPaidShop()
  vi.spyOn(shop.journal, 'replace').mockRejectedValueOnce(new Error('Down.'))

  await expect(refund(shop)).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: false })
  await runCron(shop, HOUR_MS)
  expect(shop.stripe.ledger.refunds).toEqual([])

  await refund(shop)
  failFirstRefund(shop)
  await runCron(shop, HOUR_MS)
  expect(await listAlerts(shop)).toEqual(['refund-failed'])
})

test('a shop that has never refunded makes no request, and lists no settled entries', async () => {
  const shop = await openPaidShop()
  const list = vi.spyOn(shop.journal, 'list')
  const requestCount = shop.stripe.ledger.requests.length

  await runCron(shop, 3 * HOUR_MS)
  await settled(shop.newBackend().resume())

  expect(shop.stripe.ledger.requests).toHaveLength(requestCount)
  expect(new Set(list.mock.calls.flatMap(([{ states }]) => states))).not.toContain('succeeded')
})

test("a refund in a connected account starts no reads, because the platform's events do not have it", async () => {
  const shop = await openPaidShop({}, 'acct_2')
  await refund(shop)

  expect(await runCron(shop, 3 * HOUR_MS)).toBe(0)
})

test('a restricted key without Events still refunds, and onError names the permission', async () => {
  const restrictedKeys = { rk_test_1: ['payment_intent_write', 'charge_write'] }
  const shop = await openPaidShop({ secretKey: 'rk_test_1' }, undefined, { restrictedKeys })
  await runCron(shop, HOUR_MS)
  expect(shop.errors).toEqual([])

  await refund(shop)
  await runCron(shop, 3 * HOUR_MS)

  expect(String(shop.errors[0])).toContain('event_read')
  expect(await runCron(shop, 3 * HOUR_MS)).toBe(3)
})

describe.skipIf(!hasReleases())('beside the previous release', { tags: 'full' }, () => {
  /** The last release whose refunds leave no mark in the journal. */
  const UNMARKED = '0.24.0'

  async function createPrevious({ journal, stripe }: Shop, more: Options = {}, release: Release = PREVIOUS_RELEASE) {
    const create = await loadPayments(release)
    const options = { scope: 'shop/test', secretKey: 'sk_test_1', returnUrl: 'https://shop.example/thanks' }
    return create({ ...options, journal, fetch: stripe.fetch, order: () => chairs, onPaid() {}, ...more })
  }

  test('goes on checking after that release has recorded another callback', async () => {
    const shop = await openPaidShop()
    await refund(shop)
    await settled((await createPrevious(shop, { onExpired() {} })).resume())

    failFirstRefund(shop)
    await runCron(shop, HOUR_MS)

    expect(await listAlerts(shop)).toEqual(['refund-failed'])
  })

  test.each<Options>([{}, { onReversed() {} }, { onSubscription() {} }])(
    'finds the failure of an unmarked refund at once with onRefundFailed, beside %o',
    async (options) => {
      const shop = await openPaidShop()
      await refund({ payments: await createPrevious(shop, {}, UNMARKED) })
      failFirstRefund(shop)
      vi.advanceTimersByTime(DAY_MS)

      await runCron(shop, HOUR_MS, { ...options, onRefundFailed() {} })

      expect(await listAlerts(shop)).toEqual(['refund-failed'])
    },
  )

  test('finds the failure of an unmarked refund only after the next refund', async () => {
    const shop = await openPaidShop()
    await refund({ payments: await createPrevious(shop, {}, UNMARKED) })
    failFirstRefund(shop)
    expect(await runCron(shop, 3 * HOUR_MS)).toBe(0)

    await refund(shop, 'return-2')
    await runCron(shop, HOUR_MS)

    expect(await listAlerts(shop)).toEqual(['refund-failed'])
  })
})
