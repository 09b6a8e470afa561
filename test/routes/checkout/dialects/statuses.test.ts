/** What each provider's statuses and amounts mean for the page, the shipment and the alerts. */
import { readFileSync } from 'node:fs'
import { createRequire } from 'node:module'
import { PaymentStatus } from '@mollie/api-client'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import type {
  FakeMollie,
  FakePayment,
  FakePaystack,
  FakeProvider,
  FakeRazorpay,
} from '../../../support/providers/index.ts'
import { settled, virtualTime } from '../../../support/world.ts'
import { ORDER } from '../shop.ts'
import { CARDS, HOSTED, NAMES, openShopAt, SETUPS } from './provider-shop.ts'
import type { Name } from './provider-shop.ts'

virtualTime()

/** A `held` payment neither ships nor counts as a decline. A person decides. */
type Meaning = 'paid' | 'waiting' | 'processing' | 'ended' | 'abandoned' | 'held'
type Shop = ReturnType<typeof openShopAt>

const MOLLIE = { paid: ['paid'], waiting: ['open'], processing: ['pending', 'authorized'] }
const STATUSES: Record<Name, Partial<Record<Meaning, string[]>>> = {
  checkoutCom: {
    paid: ['Captured', 'Partially Refunded'],
    waiting: ['Pending', 'Authentication Requested'],
    processing: ['Authorized', 'Partially Captured', 'Retry Scheduled'],
    ended: ['Declined', 'Voided', 'Canceled', 'Expired', 'Card Verified'],
    held: ['Refunded', 'Paid', 'Active', 'Requested'],
  },
  mollieCards: { ...MOLLIE, ended: ['failed', 'canceled', 'expired'] },
  square: { paid: ['COMPLETED'], processing: ['APPROVED', 'PENDING'], ended: ['CANCELED', 'FAILED'] },
  mollie: { ...MOLLIE, ended: ['failed'], abandoned: ['canceled', 'expired'] },
  paystack: {
    paid: ['success'],
    waiting: ['abandoned', 'failed', 'ongoing'],
    processing: ['pending', 'processing', 'queued'],
    held: ['reversal-pending', 'reversed'],
  },
  razorpay: { paid: ['paid'], waiting: ['created', 'attempted'], held: ['placed', 'cancelled', 'refunded'] },
}
const PAGE: Record<Meaning, RegExp> = {
  paid: /^200 succeeded 5000$/,
  waiting: /^200 requires_action/,
  processing: /^200 processing$/,
  ended: /^(200 failed|402) declined$/,
  abandoned: /^200 failed not-paid$/,
  held: /^503 checking$/,
}

const listRows = (names: readonly Name[]) =>
  names.flatMap((name) =>
    Object.entries(STATUSES[name]).flatMap(([meaning, statuses]) =>
      statuses.map((status) => [name, status, meaning as Meaning] as const),
    ),
  )

const applyStatus = (payment: FakePayment, status: string, meaning: Meaning) =>
  Object.assign(payment, { status, captured: meaning === 'paid' || meaning === 'held' ? payment.amount : 0 })

/** Also checks that another click reaches the provider only if the payment has ended. */
async function expectMeaning(name: Name, shop: Shop, page: string, meaning: Meaning): Promise<void> {
  const { provider, receipts } = shop
  expect(page).toMatch(PAGE[meaning])
  const receipt = {
    id: provider.latest.id,
    amount: 5000,
    currency: expect.stringMatching(RegExp(shop.order.currency, 'i')),
  }
  expect(receipts).toMatchObject(meaning === 'paid' ? [receipt] : [])
  expect(await shop.listAlerts()).toEqual(meaning === 'held' ? ['unknown receipt-differs'] : [])
  provider.onCreate = undefined
  await shop.pay(SETUPS[name].token.replace('ok', 'ok-2'), 'click-2')
  expect(provider.posts).toHaveLength(meaning === 'ended' || meaning === 'abandoned' ? 2 : 1)
}

describe('statuses', () => {
  test.each(casesOfRun(listRows(NAMES)))('%s: %s at a look-up means %s', async (name, status, meaning) => {
    const shop = openShopAt(name)
    await shop.begin()
    applyStatus(shop.provider.latest, status, meaning)
    await expectMeaning(name, shop, await shop.ask(), meaning)
  })

  test.each(listRows(CARDS))('%s: %s in the first response means %s', async (name, status, meaning) => {
    const shop = openShopAt(name)
    Object.assign(shop.provider, { capturesAutomatically: false })
    shop.provider.onCreate = (payment) => applyStatus(payment, status, meaning)
    await expectMeaning(name, shop, await shop.begin(), meaning)
  })

  test.each(NAMES)('%s: an unknown status at a look-up leaves the payment open', async (name) => {
    const shop = openShopAt(name)

    const page = await shop.begin()
    shop.provider.setStatus('novel')
    expect(await shop.ask()).toBe(page)
    await expect(settled(shop.routes.refresh(ORDER))).rejects.toThrow('no answer')
    expect(shop.receipts).toEqual([])

    shop.provider.capture()
    expect(await shop.ask()).toBe('200 succeeded 5000')
  })

  test.each(CARDS)('%s: an unknown status in the first response allows no other card', async (name) => {
    const shop = openShopAt(name)
    shop.provider.onCreate = (payment) => applyStatus(payment, 'novel', 'paid')
    expect(await shop.pay()).toBe('503 checking')
    expect(await shop.pay('ok-2')).toBe('503 checking')
    expect(shop.provider.payments).toHaveLength(1)
    expect(shop.receipts).toEqual([])
  })

  test.each(HOSTED)('%s: a failed attempt keeps the session, and the next one ships', async (name) => {
    const shop = openShopAt(name)
    const page = await shop.pay()
    expect(page).toBe(`200 requires_action${name === 'razorpay' ? '' : ` ${shop.provider.latest.url}`}`)
    shop.provider.failAttempt()
    expect(await shop.ask()).toBe(page)
    expect(await shop.buy()).toBe('200 succeeded 5000')
    expect(shop.provider.posts).toHaveLength(1)
    expect(shop.receipts).toHaveLength(1)
  })

  test('checkoutCom: ships after the capture, and not after the authorization', async () => {
    const shop = openShopAt('checkoutCom')
    expect(await shop.pay()).toBe('200 processing')
    expect(shop.receipts).toEqual([])
    expect(await shop.ask()).toBe('200 succeeded 5000')
    expect(shop.receipts).toHaveLength(1)
  })

  test('checkoutCom: a flagged payment does not ship, and its void frees the order', async () => {
    const shop = openShopAt('checkoutCom')
    expect(await shop.pay('flagged')).toBe('200 processing')
    expect(await shop.ask(3_600_000)).toBe('200 processing')
    shop.provider.setStatus('Voided')
    expect(await shop.ask()).toBe('200 failed declined')
    expect(await shop.buy()).toBe('200 succeeded 5000')
    expect(shop.receipts).toMatchObject([{ id: 'pay_2' }])
  })

  test('razorpay: ships at an account that captures manually', async () => {
    const shop = openShopAt('razorpay')
    shop.provider.capturesAutomatically = false
    expect(await shop.buy()).toBe('200 succeeded 5000')
  })

  test.each(['mollie', 'mollieCards'] as const)("%s: has every status of Mollie's package", (name) => {
    expect(Object.values(STATUSES[name]).flat().toSorted()).toEqual(Object.values(PaymentStatus).toSorted())
  })

  test("razorpay: has every order status of Razorpay's package", () => {
    const types = readFileSync(createRequire(import.meta.url).resolve('razorpay/dist/types/orders.d.ts'), 'utf8')
    const statuses = /^\s*status: ('.+');/m.exec(types)?.[1]?.match(/\w+/g) ?? []
    expect(statuses).toContain('paid')
    expect(Object.values(STATUSES.razorpay).flat()).toEqual(expect.arrayContaining(statuses))
  })
})

describe('the amount that a payment has settled', () => {
  type AnyFake = FakeProvider &
    Pick<FakeMollie, 'chargeBack'> &
    Pick<FakePaystack, 'payWithFee'> &
    Pick<FakeRazorpay, 'payWithOffer'>
  type Row = [name: Name, history: string, meaning: Meaning, act: (provider: AnyFake) => void]
  const payAnd =
    (act: Row[3]): Row[3] =>
    (provider) => (provider.capture(), act(provider))
  const payWith = (overrides: Record<string, unknown>) => payAnd((provider) => (provider.latest.overrides = overrides))
  // refunds.test.ts has Razorpay's full refunds.
  const showingRefunds = NAMES.filter((name) => name !== 'razorpay')

  test.each<Row>([
    ...showingRefunds.map((name): Row => [name, 'a full refund', 'held', payAnd((at) => at.refund())]),
    ...NAMES.map((name): Row => [name, 'a partial refund', 'paid', payAnd((at) => at.refund(at.latest, 4999))]),
    ['checkoutCom', 'a partial capture', 'processing', (at) => at.capture(at.latest, 4000)],
    [
      'checkoutCom',
      'a partial capture and refund',
      'held',
      (at) => (at.capture(at.latest, 4000), at.refund(at.latest, 1)),
    ],
    ['checkoutCom', 'a capture without balances', 'paid', payWith({ balances: undefined })],
    ['checkoutCom', 'another currency', 'held', payWith({ currency: 'GBP' })],
    ['mollie', 'a partial capture', 'held', (at) => at.capture(at.latest, 4000)],
    ['mollie', 'a full manual capture', 'paid', payWith({ captureMode: 'manual' })],
    ['mollie', 'a method without captures', 'paid', payWith({ captureMode: 'manual', amountCaptured: undefined })],
    [
      'mollie',
      'an automatic capture with amountCaptured 0',
      'paid',
      payWith({ amountCaptured: { currency: 'EUR', value: '0.00' } }),
    ],
    [
      'mollie',
      'a payment that still has its link',
      'paid',
      payWith({ _links: { checkout: { href: 'https://pay.test/' } } }),
    ],
    ['mollie', 'a chargeback', 'held', payAnd((at) => at.chargeBack())],
    [
      'mollie',
      'a refund and a chargeback of the rest',
      'held',
      payAnd((at) => (at.refund(at.latest, 1999), at.chargeBack(at.latest, 3001))),
    ],
    ['mollie', 'another currency', 'held', payWith({ amount: { currency: 'GBP', value: '50.00' } })],
    ['paystack', "a fee at the customer's expense", 'paid', (at) => at.payWithFee(175)],
    ['paystack', 'a fee and requested_amount as a string', 'paid', payWith({ amount: 5175, requested_amount: '5000' })],
    ['paystack', 'requested_amount null', 'paid', payWith({ requested_amount: null })],
    ['paystack', 'less than requested', 'held', (at) => at.capture(at.latest, 4000)],
    ['paystack', 'another currency', 'held', payWith({ currency: 'GHS' })],
    ['razorpay', 'an offer', 'paid', (at) => at.payWithOffer(500)],
    ['razorpay', 'an authorization', 'waiting', (at) => at.authorize()],
    ['razorpay', 'another currency', 'held', payWith({ currency: 'USD' })],
    ['square', 'a tip', 'paid', payWith({ total_money: { amount: 5500, currency: 'EUR' } })],
    ['square', 'a lower amount', 'held', payWith({ amount_money: { amount: 4000, currency: 'EUR' } })],
    ['square', 'another currency', 'held', payWith({ amount_money: { amount: 5000, currency: 'GBP' } })],
  ])('%s: %s means %s', async (name, _history, meaning, act) => {
    const shop = openShopAt(name)
    await shop.begin()
    act(shop.provider as FakeProvider as AnyFake)
    await expectMeaning(name, shop, await shop.ask(), meaning)
    if (meaning === 'held')
      expect(await settled(shop.routes.refresh(ORDER))).toMatchObject({ status: 'unknown', reason: 'receipt-differs' })
  })
})
