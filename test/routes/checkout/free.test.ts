/** An order of 0 is completed by a click, without the provider, as at Stripe. */
import { createBillingClient } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import { expect, test, vi } from 'vitest'
import { HOUR_MS } from '../../../src/core/util/time.ts'
import { loseResponse, respondWith } from '../../support/providers/index.ts'
import { advanceTime, listAllEntries, settled, virtualTime } from '../../support/world.ts'
import { createTry, openShop, summarize } from './shop.ts'

virtualTime()

const FREE = { amount: 0 }

test('a click ships a free order once, and sends nothing', async () => {
  const { ask, listAlerts, options, order, parcels, pay, provider, routes } = openShop()
  const otherServer = checkoutRoutes(createBillingClient(options), { order: () => order })
  order.amount = 0
  expect(await ask()).toBe('200 failed not-paid')
  expect(parcels).toEqual([])

  const clicks = [routes, otherServer, routes].map(({ handle }, key) => handle(createTry(undefined, { ...FREE, key })))
  expect(await settled(Promise.all(clicks.map(summarize)))).toEqual(Array.from(clicks, () => '200 succeeded'))
  expect(await pay('ok', FREE)).toBe('200 succeeded')

  expect(await ask()).toBe('200 succeeded')
  expect(parcels).toEqual(['free'])
  expect([...provider.posts, ...provider.gets]).toEqual([])
  expect(await listAlerts()).toEqual([])
})

test('a handler that fails gets the free order again, with its price', async () => {
  const charge = vi.fn().mockRejectedValueOnce(new Error('The database is down.'))
  const { billing, order, pay } = openShop({ onSettled: { charge } })
  order.amount = 0
  billing.start()

  await pay(undefined, FREE)
  await advanceTime(HOUR_MS)

  expect(charge).toHaveBeenCalledTimes(2)
  expect(charge.mock.lastCall?.[0]).toMatchObject({ receipt: { id: 'free', amount: 0, currency: 'eur' } })
})

test('a coupon completes an order whose card was declined', async () => {
  const { order, parcels, pay } = openShop()
  expect(await pay('declined')).toMatch(/^402/)

  order.amount = 0

  expect(await pay(undefined, FREE)).toBe('200 succeeded')
  expect(parcels).toEqual(['free'])
})

test('a coupon does not complete an order whose card may have paid', async () => {
  const { order, parcels, pay, provider } = openShop()
  provider.onPost = loseResponse
  await pay('ok')

  order.amount = 0

  expect(await pay(undefined, FREE)).toBe('503 checking')
  expect(parcels).toEqual([])
})

test('a coupon ends the alert of a try that the provider did not process', async () => {
  const { listAlerts, order, pay, provider } = openShop()
  provider.nextPosts.push(respondWith(429))
  await pay('ok')
  expect(await listAlerts()).toHaveLength(1)

  order.amount = 0
  await pay(undefined, FREE)

  expect(await listAlerts()).toEqual([])
})

test('a page that shows the old price does not complete a free order', async () => {
  const { billing, order, pay } = openShop()
  order.amount = 0

  expect(await pay('ok')).toBe('422 price-changed')
  expect(await listAllEntries(billing)).toEqual([])
})

test('a free order that gets a price is neither charged nor shown as paid', async () => {
  const { order, pay, provider } = openShop()
  order.amount = 0
  await pay(undefined, FREE)

  order.amount = 5000

  expect(await pay('ok')).toBe('422 other-payment')
  expect(provider.posts).toEqual([])
})

test('a free order that was paid at another endpoint is not completed', async () => {
  const first = openShop()
  await first.pay('ok')
  const { order, parcels, pay, readLog } = openShop({ journal: first.options.journal, baseUrl: 'https://other.test' })
  order.amount = 0

  expect(await pay(undefined, FREE)).toBe('422 not-possible')
  expect(parcels).toEqual([])
  expect(readLog()).toContain('another baseUrl or endpoint')
})
