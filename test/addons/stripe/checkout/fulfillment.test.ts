/** A paid session reaches `onPaid` once, with or without webhooks. */
import { prune } from 'billonce/admin'
import { stripePayments } from 'billonce/stripe'
import type { CheckoutParams, Reversal } from 'billonce/stripe'
import type { SessionInput } from 'billonce/testing/stripe'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DEBIT, ID, MINUTE_MS, openAdminClient, VISA } from '../guarantees/actions.ts'
import { chairs } from '../shop.ts'
import { HostedShop, PACK } from './hosted-shop.ts'

virtualTime()

describe('without webhooks', () => {
  test('resume() finds the payment after the tab was closed', async () => {
    const shop = new HostedShop()
    shop.pay(await shop.open())
    await shop.runCron()
    shop.expectPaidOnce(5000)
  })

  test('start() finds the payment within minutes', async () => {
    const shop = new HostedShop()
    shop.payments.start()
    shop.pay(await shop.open())
    await advanceTime(5 * MINUTE_MS)
    await shop.payments.close()
    shop.expectPaidOnce(5000)
  })

  test('Checkout works without the order() option, and the card routes then charge nothing', async () => {
    const shop = new HostedShop()
    const payments = stripePayments({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.example/thanks',
      journal: shop.journal,
      fetch: shop.stripe.fetch,
      checkout: true,
      onPaid: (_id, payment) => void shop.paid.push(payment),
    })

    const answer = await shop.step(payments.checkout(ID, { stripe: PACK }))
    const headers = { 'content-type': 'application/json', 'idempotency-key': 'key-1' }
    const body = JSON.stringify({ operationId: ID, ...chairs, paymentMethod: shop.stripe.token(VISA) })
    const request = new Request('https://shop.example/billing/charges', { method: 'POST', headers, body })
    expect((await shop.step(payments.handle(request))).ok).toBe(false)
    expect(shop.pay(answer.status === 'requires-action' ? answer.url : '')).toBe('paid')

    await shop.step(payments.resume())
    shop.expectPaidOnce(5000)
  })
})

test("does not mark an order paid from the success URL's query string or a webhook payload alone", async () => {
  const shop = new HostedShop()

  expect(await shop.find()).toBeUndefined()

  const session = shop.stripe.session(await shop.open())
  const response = await shop.step(shop.shop.ask(`charges/${ID}?session_id=${session.id}&redirect_status=succeeded`))
  expect(await response.text()).not.toMatch(/succeeded|c\/pay/)

  const object = { ...session, status: 'complete', payment_status: 'paid' }
  const envelope = { id: 'evt_1', object: 'event', api_version: '', created: session.created, livemode: false } as const
  await shop.deliver([
    { ...envelope, type: 'checkout.session.completed', data: { object }, pending_webhooks: 1, request: null },
  ])
  expect(await shop.find()).toBe('requires-action')
  expect(shop.paid).toEqual([])
})

test.each([
  ['a card', VISA],
  ['a debit', DEBIT],
])('fulfills once if webhooks for %s arrive three times, in reverse, and onPaid fails once', async (_, card) => {
  const shop = new HostedShop()

  await shop.open({ stripe: { ...PACK, locale: 'de' } })
  const url = await shop.open()
  shop.pay(url, 'pm_card_chargeDeclined')
  shop.pay(url, card)
  shop.finish(url, 'succeeded')
  const events = shop.stripe.events.toReversed()
  await shop.deliver(
    events,
    shop.boot({ onPaid: async () => await Promise.reject(new Error('The database is down.')) }),
  )
  await advanceTime(5 * MINUTE_MS)
  expect(new Set(await shop.deliver([...events, ...events]))).toEqual(new Set([200]))

  shop.expectPaidOnce(5000)
  expect(shop.shop.failed).toEqual([])
})

test('another process reruns onPaid after a crash during the callback', async () => {
  const shop = new HostedShop()

  shop.pay(await shop.open())
  const never = new Promise<never>(() => {})
  let isDead = false
  const dying = shop.boot({
    journal: {
      ...shop.journal,
      owner: 'dying',
      replace: async (entry) => await (isDead ? never : shop.journal.replace(entry)),
    },
    onPaid: async () => {
      isDead = true
      await never
    },
  })
  dying.find(ID).catch(() => {})
  await advanceTime(1000)
  expect(isDead).toBe(true)

  await shop.runCron()
  shop.expectPaidOnce(5000)
})

test.each(['checkout.session.', 'payment_intent.'])(
  '%s* webhooks alone trigger onPaid for a connected account',
  async (prefix) => {
    const shop = new HostedShop()
    shop.pay(await shop.open({ account: 'acct_1' }))
    await shop.deliver(shop.stripe.events.filter(({ type }) => type.startsWith(prefix)))
    shop.expectPaidOnce(5000)
    expect(new Set(shop.stripe.ledger.requests.map(({ account }) => account))).toEqual(new Set(['acct_1']))
  },
)

describe.each(['requires_payment_method', 'canceled'] as const)(
  'when a failed bank debit leaves its PaymentIntent in status %s',
  (statusAfterAsyncFailure) => {
    test.each(
      casesOfRun([
        ['polls', true, 'cron'],
        ['polls that never saw it processing', false, 'cron'],
        ['webhooks', false, 'webhooks'],
        ['the next checkout', false, 'checkout'],
      ] as const),
    )('runs onFailed once and allows a new session when the failure is detected by %s', async (_, isSeen, source) => {
      const shop = new HostedShop({ statusAfterAsyncFailure })

      const old = await shop.open()
      shop.pay(old, DEBIT)
      if (isSeen) expect(await shop.checkout()).toEqual({ status: 'processing' })

      await advanceTime(3 * DAY_MS)
      if (isSeen) {
        expect(await shop.find()).toBe('processing')
        expect(shop.paid).toEqual([])
      }

      shop.finish(old, 'failed')
      if (source === 'cron') await shop.runCron()
      if (source === 'webhooks') await shop.deliver()
      if (source !== 'checkout') expect(shop.shop.failed).toHaveLength(1)

      const url = await shop.open()
      await shop.deliver()
      shop.pay(url)
      await shop.runCron()
      shop.expectPaidOnce(5000)
      expect(shop.shop.failed).toHaveLength(1)
    })
  },
)

test('runs onFailed for a failed debit that is first detected during a declined card payment', async () => {
  const shop = new HostedShop()
  const url = await shop.open()
  shop.pay(url, DEBIT)
  shop.finish(url, 'failed')
  await shop.payByCard('pm_card_chargeDeclined')
  await shop.runCron()
  expect(shop.shop.failed).toEqual([`${ID}: payment_method_provider_decline`])
})

test.each<[string, CheckoutParams['stripe'], SessionInput, number, string]>([
  ['a discount of 60 %', { allow_promotion_codes: true }, { promotionCode: 'SIXTY' }, 2000, 'eur'],
  ['tax', { automatic_tax: { enabled: true } }, {}, 6000, 'eur'],
  ['another currency', {}, { currency: 'usd' }, 5800, 'usd'],
  ['a promotion code for 100 %', { allow_promotion_codes: true }, { promotionCode: 'FREE' }, 0, 'eur'],
  ['a coupon for 100 %', { discounts: [{ coupon: 'FREE' }] }, {}, 0, 'eur'],
])('an order with %s stays paid, also after prune', async (_, params, input, amount, currency) => {
  const shop = new HostedShop()
  shop.defaults = { stripe: { ...PACK, ...params }, customer: 'cus_1' }

  const url = await shop.open()
  shop.pay(url, VISA, input)
  const id = shop.stripe.sessionIntent(url)?.id ?? 'free'
  const expectPaid = async (): Promise<void> => {
    expect(await shop.checkout({}, shop.boot())).toMatchObject({ status: 'paid', payment: { id } })
    expect(await shop.payByCard(VISA)).toBe('succeeded')
  }
  await expectPaid()

  await advanceTime(DAY_MS)
  await shop.step(prune(openAdminClient(shop.shop), { bodiesAfterMs: 0 }))
  await expectPaid()

  await shop.deliver()
  expect(shop.paid).toMatchObject([{ id, amount, currency }])
  expect(shop.stripe.ledger.sessions).toHaveLength(1)
  expect(shop.shop.errors).toEqual([])
})

test('returns other-payment instead of paid to a different customer', async () => {
  const shop = new HostedShop()
  shop.pay(await shop.open())
  expect(await shop.checkout({ customer: 'cus_2' })).toEqual({ status: 'refused', code: 'other-payment' })
})

test('still reports paid to a guest after Checkout creates a Customer for them', async () => {
  const shop = new HostedShop()
  shop.defaults = { stripe: { ...PACK, customer_creation: 'always' } }

  const url = await shop.open()
  shop.pay(url)
  const { customer } = shop.stripe.session(url)
  expect(await shop.checkout()).toMatchObject({ status: 'paid' })
  expect(await shop.checkout({ stripe: PACK, customer })).toMatchObject({ status: 'paid' })
  expect(shop.paid).toMatchObject([{ checkout: { customer } }])
})

test('reports refunds and a dispute of a Checkout payment to onReversed', async () => {
  const reversals: [string, Reversal][] = []
  const shop = new HostedShop({}, { onReversed: (id, reversal) => void reversals.push([id, reversal]) })

  const url = await shop.open()
  shop.pay(url)
  const refund = async () => await shop.step(shop.boot().refund(ID, { id: 'return-1', amount: 500 }))
  expect(await refund()).toMatchObject({ status: 'refunded' })
  expect(await refund()).toMatchObject({ status: 'refunded' })

  const intent = shop.stripe.sessionIntent(url)?.id ?? ''
  shop.stripe.refund(intent, 700)
  shop.stripe.dispute(intent)
  await shop.deliver([...shop.stripe.events, ...shop.stripe.events])
  expect(shop.stripe.ledger.refunds.map(({ amount }) => amount)).toEqual([500, 700])
  expect(reversals).toMatchObject([
    [ID, { kind: 'refund', amount: 700 }],
    [ID, { kind: 'dispute', amount: 5000 }],
  ])
  shop.expectPaidOnce(5000)
})
