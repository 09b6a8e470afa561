/** A payment that was refunded in full before the shop has heard of it is held for a person. */
import { describe, expect, test } from 'vitest'
import { DAY_MS, MINUTE_MS } from '../../../../src/core/util/time.ts'
import { FakeRazorpay, loseRequest, loseResponse, respondWith } from '../../../support/providers/index.ts'
import type { Fault } from '../../../support/providers/index.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { ORDER } from '../shop.ts'
import { openWebhookShop } from '../webhook-shop.ts'
import { CARDS, NAMES } from './provider-shop.ts'

virtualTime()

type Shop = ReturnType<typeof openWebhookShop>

const hang: Fault = () => new Promise(() => {})
const FAILURES = Object.entries({
  'a 429': respondWith(429),
  'a 500': respondWith(500),
  'a 404': respondWith(404),
  'an unknown body': respondWith(200),
  'a lost request': loseRequest,
  'no response': hang,
})

const WAYS_TO_HEAR = Object.entries<(shop: Shop) => Promise<unknown>>({
  'the webhook': (shop) => shop.deliver(),
  refresh: (shop) => settled(shop.routes.refresh(ORDER)),
  resume: (shop) => settled(shop.billing.resume()),
  start: (shop) => (shop.billing.start(), advanceTime(5 * MINUTE_MS)),
  'a later visit': (shop) => shop.ask(5 * MINUTE_MS),
})

async function expectHeld(shop: Shop): Promise<void> {
  expect(shop.receipts).toEqual([])
  expect(await shop.listAlerts()).toEqual(['unknown receipt-differs'])
  expect(await shop.ask()).toBe('503 checking')
}

describe.each(NAMES)('%s', (name) => {
  test.each(WAYS_TO_HEAR)('holds a refunded payment that is found by %s', async (_, hear) => {
    const shop = openWebhookShop(name)
    await shop.begin()
    shop.provider.capture()
    const event = shop.createEvent()
    shop.provider.refund()

    await hear({ ...shop, deliver: () => shop.deliver(event) })

    await expectHeld(shop)
  })
})

describe("Razorpay's list of payments", () => {
  /** Each request takes 300 ms, and the list of payments has the fault. */
  async function openPaidShop(fault: Fault = (forward) => forward()): Promise<Shop> {
    const provider = new FakeRazorpay()
    provider.onGet = async (forward) => {
      const isList = provider.requests.at(-1)?.path.endsWith('/payments')
      await new Promise((resolve) => setTimeout(resolve, 300))
      return isList ? await fault(forward) : forward()
    }

    const shop = openWebhookShop('razorpay', { provider })
    await shop.payUnseen()
    return shop
  }

  test('is not fetched while the customer waits for an ordinary payment', async () => {
    const shop = await openPaidShop()

    expect(await shop.ask(4 * MINUTE_MS)).toBe('200 succeeded 5000')
    expect(shop.provider.gets.map(({ path }) => path)).toEqual(['/v1/orders/order_1'])
  })

  test('is not fetched for an unpaid session, nor when its customer returns and pays', async () => {
    const shop = openWebhookShop('razorpay')
    await shop.begin()
    await advanceTime(DAY_MS)
    await settled(shop.billing.resume())

    shop.provider.pay()

    expect(await shop.ask()).toBe('200 succeeded 5000')
    expect(shop.provider.gets.filter(({ path }) => path.endsWith('/payments'))).toEqual([])
  })

  test('is fetched at the same time as the order by the webhook', async () => {
    const shop = await openPaidShop()

    const delivering = shop.webhook.handle(shop.createEvent())
    await advanceTime(400)

    expect(shop.receipts).toHaveLength(1)
    expect(shop.provider.gets).toHaveLength(2)
    expect(await settled(delivering)).toHaveProperty('status', 200)
  })

  test.each(FAILURES)('does not stop a payment after %s', async (_, fault) => {
    const shop = await openPaidShop(fault)

    const delivering = shop.webhook.handle(shop.createEvent())
    await advanceTime(2400)

    expect(shop.receipts).toHaveLength(1)
    expect(await settled(delivering)).toHaveProperty('status', 200)
    expect(await shop.listAlerts()).toEqual([])
  })

  const captured = { status: 'captured', captured: true }
  const refunded = { status: 'refunded', captured: true }
  const autoRefunded = { status: 'refunded', captured: false }

  test.each([
    ['nothing yet', [], 1],
    ['a second payment that Razorpay has refunded', [autoRefunded, captured], 1],
    ['such a payment, before the capture of the first', [autoRefunded, { status: 'authorized', captured: false }], 1],
    ['a refund beside a capture', [refunded, captured], 1],
    ['a refund after a failed attempt', [refunded, { status: 'failed', captured: false }], 0],
  ])('with %s, %j, ships %i times', async (_, items, shipments) => {
    const shop = await openPaidShop(respondWith(200, { items }))

    await shop.deliver()

    expect(shop.receipts).toHaveLength(shipments)
  })

  test('ships after a partial refund', async () => {
    const shop = await openPaidShop()
    shop.provider.refund(shop.provider.latest, 4999)

    await shop.deliver()

    expect(shop.receipts).toMatchObject([{ amount: 5000 }])
  })
})

describe.each(CARDS)('%s: a paid response that is lost, and replayed', (name) => {
  function openCardShop(): Shop {
    const shop = openWebhookShop(name, { client: { retry: { maxAttempts: 1 } } })
    shop.provider.onCreate = (payment) => shop.provider.capture(payment)
    return shop
  }

  async function payWithoutResponse(): Promise<Shop> {
    const shop = openCardShop()
    shop.provider.nextPosts.push(loseResponse)
    expect(await shop.pay()).toBe('503 checking')
    await advanceTime(20 * MINUTE_MS)
    return shop
  }

  test('is held if the payment was refunded meanwhile', async () => {
    const shop = await payWithoutResponse()
    shop.provider.refund()

    await settled(shop.billing.resume())

    await expectHeld(shop)
    expect(shop.provider.charges).toHaveLength(1)
  })

  test('ships after a partial refund', async () => {
    const shop = await payWithoutResponse()
    shop.provider.refund(shop.provider.latest, 4999)

    expect(await shop.ask()).toBe('200 succeeded 5000')
    expect(shop.receipts).toHaveLength(1)
  })

  test.each(FAILURES)('ships if the check for a refund gets %s', async (_, fault) => {
    const shop = await payWithoutResponse()
    shop.provider.onGet = fault

    expect(await shop.ask()).toBe('200 succeeded 5000')
    expect(shop.receipts).toHaveLength(1)
  })

  test('is the only one that needs a second request', async () => {
    const shop = openCardShop()

    expect(await shop.pay()).toBe('200 succeeded 5000')
    expect(shop.provider.requests).toHaveLength(1)
  })
})
