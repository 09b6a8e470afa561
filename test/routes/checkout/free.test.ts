/** An order of 0 with `free` is completed by a click, without the provider, as at Stripe. */
import { createBillingClient } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import { expect, test, vi } from 'vitest'
import { HOUR_MS } from '../../../src/core/util/time.ts'
import { loseResponse, respondWith } from '../../support/providers/index.ts'
import { advanceTime, listAllEntries, settled, virtualTime } from '../../support/world.ts'
import { createTry, openShop, summarize } from './shop.ts'

virtualTime()

const FREE = { amount: 0 }
const COUPON = { amount: 0, free: true }

test.each([undefined, null, false, 0, 'false'])('an order of 0 with free: %o stays payable', async (free) => {
  const { ask, billing, order, parcels, pay, provider, readLog } = openShop()
  Object.assign(order, { amount: 0, free })

  expect(await pay(undefined, FREE)).toBe('422 not-possible')
  expect(await ask()).toBe('200 failed not-paid')
  expect(await listAllEntries(billing)).toEqual([])
  expect(readLog()).toContain('free: true')

  order.amount = 5000

  expect(await pay('ok')).toBe('200 succeeded 5000')
  expect(provider.posts).toHaveLength(1)
  expect(parcels).toHaveLength(1)
})

test.each([1, 1n])('free: %o from a database counts as true', async (free) => {
  const { order, parcels, pay } = openShop()
  Object.assign(order, { amount: 0, free })

  expect(await pay(undefined, FREE)).toBe('200 succeeded')
  expect(parcels).toEqual(['free'])
})

test('an order with a price is charged despite free', async () => {
  const { order, pay, provider } = openShop()
  order.free = true

  expect(await pay('ok')).toBe('200 succeeded 5000')
  expect(provider.posts).toHaveLength(1)
})

test('a completed free order stays paid without free', async () => {
  const { order, pay, readLog } = openShop()
  Object.assign(order, COUPON)
  await pay(undefined, FREE)

  order.free = undefined

  expect(await pay(undefined, { ...FREE, key: 'click-2' })).toBe('200 succeeded')
  expect(readLog()).toBe('')
})

test('a click on an emptied cart does not cancel its 3-D Secure', async () => {
  const cancel = vi.fn()
  const { order, pay } = openShop({}, { cancel })
  expect(await pay('3ds')).toMatch(/^200 requires_action/)

  order.amount = 0
  await pay(undefined, { ...FREE, key: 'click-2' })

  expect(cancel).not.toHaveBeenCalled()
})

test('a click ships a free order once, and sends nothing', async () => {
  const { ask, listAlerts, options, order, parcels, pay, provider, routes } = openShop()
  const otherServer = checkoutRoutes(createBillingClient(options), { order: () => order })
  Object.assign(order, COUPON)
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
  Object.assign(order, COUPON)
  billing.start()

  await pay(undefined, FREE)
  await advanceTime(HOUR_MS)

  expect(charge).toHaveBeenCalledTimes(2)
  expect(charge.mock.lastCall?.[0]).toMatchObject({ receipt: { id: 'free', amount: 0, currency: 'eur' } })
})

test('a coupon completes an order whose card was declined', async () => {
  const { order, parcels, pay } = openShop()
  expect(await pay('declined')).toMatch(/^402/)

  Object.assign(order, COUPON)

  expect(await pay(undefined, FREE)).toBe('200 succeeded')
  expect(parcels).toEqual(['free'])
})

test('a coupon does not complete an order whose card may have paid', async () => {
  const { order, parcels, pay, provider } = openShop()
  provider.onPost = loseResponse
  await pay('ok')

  Object.assign(order, COUPON)

  expect(await pay(undefined, FREE)).toBe('503 checking')
  expect(parcels).toEqual([])
})

test('a coupon ends the alert of a try that the provider did not process', async () => {
  const { listAlerts, order, pay, provider } = openShop()
  provider.nextPosts.push(respondWith(429))
  await pay('ok')
  expect(await listAlerts()).toHaveLength(1)

  Object.assign(order, COUPON)
  await pay(undefined, FREE)

  expect(await listAlerts()).toEqual([])
})

test('a page that shows the old price does not complete a free order', async () => {
  const { billing, order, pay } = openShop()
  Object.assign(order, COUPON)

  expect(await pay('ok')).toBe('422 price-changed')
  expect(await listAllEntries(billing)).toEqual([])
})

test('a free order that gets a price is neither charged nor shown as paid', async () => {
  const { order, pay, provider } = openShop()
  Object.assign(order, COUPON)
  await pay(undefined, FREE)

  order.amount = 5000

  expect(await pay('ok')).toBe('422 other-payment')
  expect(provider.posts).toEqual([])
})

test('a free order that was paid at another endpoint is not completed', async () => {
  const first = openShop()
  await first.pay('ok')
  const { order, parcels, pay, readLog } = openShop({ journal: first.options.journal, baseUrl: 'https://other.test' })
  Object.assign(order, COUPON)

  expect(await pay(undefined, FREE)).toBe('422 not-possible')
  expect(parcels).toEqual([])
  expect(readLog()).toContain('another baseUrl or endpoint')
})
