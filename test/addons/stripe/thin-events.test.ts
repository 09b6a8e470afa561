/** Webhooks that do not carry a usable snapshot of their object. */
import type { Reversal } from 'billonce/stripe'
import { status } from 'billonce/testing'
import type { StripeEvent } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { settled, virtualTime } from '../../support/world.ts'
import { PACK } from './checkout/hosted-shop.ts'
import { DEBIT, ID, postCharge, stripeError, VISA } from './guarantees/actions.ts'
import { chairs, openShop } from './shop.ts'

virtualTime()

function setUp({ account, secretKey = 'sk_test_1' }: { account?: string | undefined; secretKey?: string } = {}) {
  const reversals: Reversal[] = []
  const shop = openShop({
    stripe: { prices: { price_pack: chairs } },
    backend: { checkout: true, secretKey, onReversed: (_id, reversal) => void reversals.push(reversal) },
  })
  shop.orders.set(ID, { ...chairs, account })
  const { stripe } = shop
  const getLastEvent = (): StripeEvent => stripe.events.at(-1) ?? expect.fail('Nothing has happened.')
  const deliver = async (event = getLastEvent(), thin = true): Promise<number> =>
    (await settled(shop.payments.handle(await stripe.webhook(event, { thin })))).status
  const payAndDispute = async (): Promise<string> => {
    await postCharge(shop, VISA)
    return stripe.dispute(stripe.ledger.charges[0]?.intent ?? '').id
  }
  return { shop, stripe, reversals, getLastEvent, deliver, payAndDispute }
}

test.each([undefined, 'acct_seller'])('reports the dispute of a thin event once (account %s)', async (account) => {
  const { reversals, deliver, payAndDispute } = setUp({ account })
  const id = await payAndDispute()
  expect(await deliver()).toBe(200)
  expect(await deliver()).toBe(200)
  expect(reversals).toMatchObject([{ kind: 'dispute', id }])
})

test('follows a debit and its refund through thin events', async () => {
  const { shop, stripe, reversals, getLastEvent, deliver } = setUp()

  expect(await postCharge(shop, DEBIT)).toBe('processing')

  const { id } = stripe.settle(String(getLastEvent().data.object['id']))
  expect(await deliver()).toBe(200)
  expect(shop.told).toEqual([ID])

  stripe.refund(id, 700)
  expect(await deliver()).toBe(200)
  expect(reversals).toMatchObject([{ kind: 'refund', amount: 700 }])
})

test('fulfils a Checkout Session from a thin event', async () => {
  const { shop, stripe, deliver } = setUp()
  await settled(shop.payments.checkout(ID, { stripe: PACK }))
  stripe.paySession(stripe.ledger.sessions[0]?.id ?? '')
  expect(await deliver()).toBe(200)
  expect(shop.told).toEqual([ID])
})

const once = { kind: 'retrieve-dispute', times: 1 }
test.each([
  ['a 429', stripeError(429, { code: 'lock_timeout' }, once)],
  ['a 404', stripeError(404, { code: 'resource_missing' }, once)],
  ['a 403', stripeError(403, {}, once)],
  ['a page of a proxy', status(200, { ...once, body: { ok: true } })],
])('asks for a thin event again if its object gets %s', async (_name, fault) => {
  const { shop, stripe, reversals, deliver, payAndDispute } = setUp()
  await payAndDispute()
  stripe.faults.add(fault)
  expect(await deliver()).toBeGreaterThanOrEqual(500)
  expect(String(shop.errors)).toContain('GET /v1/disputes/du_')
  expect(await deliver()).toBe(200)
  expect(reversals).toHaveLength(1)
})

test.each(['payment_intent', 'status'])('retrieves a dispute whose snapshot lacks %s', async (name) => {
  const { reversals, getLastEvent, deliver, payAndDispute } = setUp()
  await payAndDispute()
  const event = getLastEvent()
  expect(await deliver({ ...event, data: { object: { ...event.data.object, [name]: undefined } } }, false)).toBe(200)
  expect(reversals).toHaveLength(1)
})

test('retrieves an intent of ours whose snapshot is incomplete', async () => {
  const { shop, stripe, getLastEvent, deliver } = setUp()
  await postCharge(shop, DEBIT)
  const { id, object, metadata } = stripe.settle(String(getLastEvent().data.object['id']))
  expect(await deliver({ ...getLastEvent(), data: { object: { id, object, metadata } } }, false)).toBe(200)
  expect(shop.told).toEqual([ID])
})

test('rejects an event of a handled type that names no object', async () => {
  const { getLastEvent, deliver, payAndDispute } = setUp()
  await payAndDispute()
  expect(await deliver({ ...getLastEvent(), data: { object: {} } }, false)).toBe(400)
})

test('acknowledges a thin event of another type without a request', async () => {
  const { stripe, getLastEvent, deliver, payAndDispute } = setUp()
  await payAndDispute()
  const requests = stripe.ledger.requests.length
  expect(await deliver({ ...getLastEvent(), type: 'billing.meter.no_meter_found' })).toBe(200)
  expect(stripe.ledger.requests).toHaveLength(requests)
})

test('acknowledges a test event whose object a live key cannot see', async () => {
  const { getLastEvent, deliver, payAndDispute } = setUp({ secretKey: 'sk_live_1' })
  await payAndDispute()
  expect(await deliver({ ...getLastEvent(), data: { object: { id: 'du_test', object: 'dispute' } } })).toBe(200)
})
