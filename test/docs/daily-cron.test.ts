/**
 * What docs/production/serverless.md says about a checkout whose cron job runs only daily. No client calls `start()`.
 */
import type { BillingClientOptions } from 'billonce'
import { checkoutWebhook } from 'billonce/checkout'
import { expect, test, vi } from 'vitest'
import { DAY_MS } from '../../src/core/util/time.ts'
import { openShopAt } from '../routes/checkout/dialects/provider-shop.ts'
import { openShop } from '../routes/checkout/shop.ts'
import { loseResponse } from '../support/providers/index.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'

virtualTime()

/** The customer pays and never returns. The instance that created the pop-up is gone, so this returns a new one. */
async function payAndLeave(options: Partial<BillingClientOptions> = {}) {
  const first = openShopAt('razorpay')
  const { provider } = first
  await first.pay()
  await settled(first.billing.close({ withinMs: 0 }))
  provider.pay()
  const shop = openShopAt('razorpay', { client: { journal: first.options.journal, ...options }, provider })
  const webhook = checkoutWebhook(shop.billing, { onUnknownPayment: () => expect.unreachable() })
  const sendEvent = async () => (await settled(webhook.handle(provider.createWebhook('https://shop.test/')))).status
  return { ...shop, sendEvent }
}

test('the webhook ships at once, and the daily run does not ship again', async () => {
  const { billing, receipts, sendEvent } = await payAndLeave()
  expect(await sendEvent()).toBe(200)
  expect(receipts).toHaveLength(1)
  await advanceTime(DAY_MS)
  await settled(billing.resume())
  expect(receipts).toHaveLength(1)
})

test('the daily run ships an order whose webhook was lost', async () => {
  const { billing, receipts } = await payAndLeave()
  await advanceTime(DAY_MS)
  expect(receipts).toEqual([])
  await settled(billing.resume({ timeLimitMs: 20_000 }))
  expect(receipts).toHaveLength(1)
})

test('the daily run repeats a handler that failed in the webhook', async () => {
  const charge = vi.fn<() => Promise<void>>().mockRejectedValue(new Error('The warehouse is down.'))

  const { billing, options, provider, sendEvent } = await payAndLeave({ onSettled: { charge } })
  expect(await sendEvent()).toBe(200)
  expect(charge).toHaveBeenCalledOnce()

  await settled(billing.close({ withinMs: 0 }))
  await advanceTime(DAY_MS)
  const cron = openShopAt('razorpay', { client: { journal: options.journal }, provider })
  await settled(cron.billing.resume({ timeLimitMs: 20_000 }))
  expect(cron.receipts).toHaveLength(1)
})

test('a card payment without a response is left to a person after a day', async () => {
  const first = openShop()
  first.provider.onPost = loseResponse

  expect(await first.pay('ok')).toBe('503 checking')

  await settled(first.billing.close({ withinMs: 0 }))
  first.provider.onPost = undefined
  await advanceTime(DAY_MS)
  const cron = openShop({ journal: first.options.journal }, {}, first.provider)
  await settled(cron.billing.resume({ timeLimitMs: 20_000 }))
  expect(await cron.listAlerts()).toEqual([expect.stringMatching(/^unknown/)])
  expect(await cron.pay('ok-2', { key: 'second' })).toBe('503 checking')
  expect(cron.parcels).toEqual([])
  expect(cron.provider.payments).toHaveLength(1)
})
