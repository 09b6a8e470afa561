/** An ObjectId, or an amount with a floating-point error, has the same effect as the plain value. */
import { jsonWrite, memoryJournal } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { createOperationStore, createPaymentStore } from 'billonce/browser'
import { meter } from 'billonce/meter'
import { describe, expect, onTestFinished, test } from 'vitest'
import { openShop as openStripeShop } from '../addons/stripe/shop.ts'
import { fakeBrowser } from '../browser/checkout-page.ts'
import { DIGITS, MONGOOSE_VALUES } from '../support/object-ids.ts'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../support/world.ts'
import { createTry, openShop, summarize } from './checkout/shop.ts'

virtualTime()

const NEAR_1999 = 19.99 * 100
const NEAR_ZERO = 0.3 - 0.1 - 0.2
const price = { amount: NEAR_1999, currency: 'eur' }

describe.each(MONGOOSE_VALUES)('with $version', ({ id, document }) => {
  test('the three calls have the keys, fingerprints and bodies of the plain values', async () => {
    const [given, plain] = [setUp(), setUp()]
    const callAll = async ({ billing, journal }: typeof given, operationId: string, amount: number) => {
      await settled(billing.charge({ ...coffee, amount, customer: operationId }, { operationId }))
      await settled(billing.recordUsage({ meter: 'm', quantity: 1, customer: operationId }, { operationId }))
      await settled(billing.consumeCredits({ amount, account: operationId }, { operationId }))

      const { entries } = await journal.list({}, 10)
      return entries.map(({ key, fingerprint, request }) => [key, fingerprint, request.body])
    }

    expect(await callAll(given, id, NEAR_1999)).toEqual(await callAll(plain, DIGITS, 1999))

    await callAll(given, DIGITS, 1999)
    expect(given.fakeApi.ledger.requests).toHaveLength(3)
  })

  test('refs, listings and evidence find the operation', async () => {
    const { billing } = setUp({ fakeApi: { paymentMethods: { pm_card: { status: 'processing' } } } })
    const ref = { kind: 'charge', operationId: id }
    await settled(billing.charge({ ...coffee, amount: 1999 }, { operationId: DIGITS }))

    const found = await billing.find(ref)
    if (found?.status !== 'accepted') expect.fail('The charge is not accepted.')

    const receipt = { ...price, id: found.receipt.id, customer: 'cus_1' }
    await settled(recordEvidence(billing, ref, { source: 'webhook', found: 'applied', receipt }))
    expect(await listAllEntries(billing, { operationId: id, contradicted: false })).toMatchObject([
      { operationId: DIGITS, outcome: { status: 'succeeded', receipt: { amount: 1999 } } },
    ])
  })

  test('rejects a whole document', async () => {
    const { billing, fakeApi } = setUp()
    const options = { operationId: id }

    await expect(billing.charge(coffee, { operationId: document })).rejects.toMatchObject({ field: 'operationId' })
    await expect(billing.charge({ ...coffee, customer: document }, options)).rejects.toMatchObject({
      field: 'customer',
    })
    await expect(listAllEntries(billing, { operationId: document })).rejects.toMatchObject({ field: 'operationId' })
    expect(fakeApi.ledger.requests).toEqual([])
  })

  test('does not round quantities, metadata or custom writes', async () => {
    const { billing, fakeApi } = setUp()
    const data = { amount: NEAR_1999, till: id }
    const json = `{"amount":1998.9999999999998,"till":"${DIGITS}"}`

    await settled(billing.recordUsage({ meter: 'm', quantity: '1.0000001', metadata: data }, { operationId: id }))
    await settled(billing.write(jsonWrite({ kind: 'sale', path: 'sales', subject: 'till' }), data, { operationId: id }))

    expect(fakeApi.ledger.requests.map(({ body }) => body)).toEqual([
      `{"metadata":${json},"meter":"m","quantity":"1.0000001"}`,
      json,
    ])
    expect(await billing.find({ kind: 'sale', operationId: id, subject: id })).toBeDefined()
    await expect(meter(billing, 'm').add(1e-7)).rejects.toMatchObject({ field: 'quantity' })
  })

  test('a meter bills the customer', async () => {
    const { billing, fakeApi } = setUp()
    const counter = meter(billing, 'm', { customer: id, id })

    await settled(counter.add(2))
    await settled(counter.add(3))
    await settled(counter.flush())
    await settled(billing.resume())

    expect(fakeApi.ledger.requests).toMatchObject([{ body: `{"customer":"${DIGITS}","meter":"m","quantity":5}` }])
  })

  test('Stripe charges and refunds once, and is not sent the ObjectIds of an order row', async () => {
    const { payments, stripe, told } = openStripeShop()
    const order = { ...price, paymentMethod: 'pm_card_visa', customer: id, account: id }

    expect(await settled(payments.charge(id, order))).toMatchObject({ status: 'paid', payment: { amount: 1999 } })
    await settled(payments.charge(DIGITS, { ...order, amount: 1999 }))
    expect(await settled(payments.find(id))).toMatchObject({ status: 'paid' })
    expect(await settled(payments.cancel(id))).toBe('paid')
    expect(told).toEqual([DIGITS])
    expect(stripe.ledger.requests.filter(({ body }) => body.includes('customer='))).toEqual([])

    await settled(payments.refund(id, { id, amount: 0.07 * 100 }))
    await settled(payments.refund(DIGITS, { id: DIGITS, amount: 7 }))
    expect(stripe.ledger.requests.filter(({ body }) => body.includes('&amount=7&'))).toHaveLength(1)
  })

  test('Stripe Checkout keeps its session for the plain values, and does not round metadata', async () => {
    const { payments, stripe } = openStripeShop({ backend: { checkout: true } })
    const open = (orderId: string, amount: number) => {
      const item = { quantity: 1, price_data: { currency: 'eur', unit_amount: amount, product_data: { name: 'Tea' } } }
      return settled(payments.checkout(orderId, { stripe: { line_items: [item], metadata: { amount: NEAR_1999 } } }))
    }

    const first = await open(id, NEAR_1999)
    expect(first.status).toBe('requires-action')
    expect(await open(DIGITS, 1999)).toEqual(first)
    expect(stripe.ledger.requests.filter(({ body }) => body.includes(`metadata[amount]=${NEAR_1999}`))).toHaveLength(1)
    expect(await payments.nextOrderId(id, { used: [] })).toBe(`${DIGITS}:1`)
  })

  describe('in a page', () => {
    fakeBrowser()

    test('a payment store pays an order, which refresh finds', async () => {
      const { routes, provider } = openShop({}, { order: () => ({ ...price, customer: id }) })
      const fetch: typeof globalThis.fetch = (url, init) => routes.handle(new Request(url, init))
      const store = createPaymentStore({ url: '/billing', order: id, journal: memoryJournal(), fetch })
      onTestFinished(store.subscribe(() => {}))
      await advanceTime(100)

      expect(await settled(store.pay({ ...price, paymentMethod: 'ok' }))).toMatchObject({ status: 'paid' })
      expect(await settled(routes.refresh(id))).toMatchObject({ status: 'succeeded' })
      expect(provider.payments).toMatchObject([{ order: DIGITS, amount: 1999 }])
    })

    test('an operation store follows a call with the plain ID', async () => {
      const { billing } = setUp()
      const store = createOperationStore(billing, 'charge', { operationId: id })
      onTestFinished(store.subscribe(() => {}))
      await advanceTime(100)

      await settled(billing.charge(coffee, { operationId: DIGITS }))
      await advanceTime(100)
      expect(store.getState()).toMatchObject({ outcome: { status: 'succeeded' } })
    })
  })
})

test('the routes accept an amount that the page has not rounded', async () => {
  const { pay } = openShop({}, { order: () => price })
  const { payments } = openStripeShop({ backend: { order: () => price } })

  expect(await pay('ok', price)).toBe('200 succeeded 1999')
  expect(await settled(summarize(payments.handle(createTry('pm_card_visa', price))))).toBe('200 succeeded 1999')
})

test('an order whose discounts leave only a floating-point error is free', async () => {
  const free = { amount: NEAR_ZERO, currency: 'eur' }
  const { payments, newPage, told } = openStripeShop({ backend: { order: () => ({ ...free, free: true }) } })

  await settled(payments.charge('job', { ...free, paymentMethod: '' }))
  await settled(newPage().charge(free, { operationId: 'page' }))
  expect(told).toEqual(['job', 'page'])
})
