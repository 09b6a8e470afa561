/** Nothing new can pay an order until its session is dead. */
import { loseRequest, loseResponse } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { casesOfRun, isFull } from '../../../support/length.ts'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { lastIntent, MINUTE_MS, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { EXPIRE_SWITCHES, HostedShop, PACK, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

/** Lets the customer pay when `expire` reaches Stripe, before it takes effect. */
function payBeforeExpire(shop: HostedShop, url: string): void {
  const when = (): boolean => shop.stripe.paySession(url).status === 'closed'
  shop.stripe.faults.add(loseRequest({ kind: 'expire-session', when }))
}

describe('a price change while a Checkout Session is open', () => {
  test.each([0, 1, Infinity])(
    'expires the old session despite %d lost responses to the expire request',
    async (times) => {
      const when = (): boolean => times-- > 0
      const shop = new HostedShop({ faults: [loseResponse({ kind: 'expire-session', when })] })
      const old = await shop.open()
      const url = await shop.open({ stripe: TWO_PACKS })
      expect(shop.pay(old)).toBe('closed')
      expect(shop.pay(url)).toBe('paid')
      expect(await shop.find()).toBe('paid')
      shop.expectPaidOnce(10_000)
      expect(shop.shop.failed).toEqual([])
    },
  )

  test('creates no new session while the request to expire the old one cannot reach Stripe', async () => {
    const shop = new HostedShop({ faults: [loseRequest({ kind: 'expire-session' })] })
    await shop.open()
    expect(await shop.checkout({ stripe: TWO_PACKS })).toMatchObject({ status: 'checking' })
    expect(shop.stripe.ledger.sessions).toHaveLength(1)
  })

  test('leaves only one payable session after a crash at any point', { tags: 'full' }, async () => {
    for (let point = 0, hasDied = true; hasDied; point += 1) {
      const shop = new HostedShop()
      await shop.open()
      hasDied = await shop.crash(point, async (payments) => await shop.startCheckout({ stripe: TWO_PACKS }, payments))
      await advanceTime(2 * MINUTE_MS)
      await shop.open()
      for (const url of shop.urls) shop.pay(url)
      await shop.find()
      shop.expectPaidOnce(5000)
    }
  })

  test('passes the old price to onPaid if the customer pays just before the session is expired', async () => {
    const shop = new HostedShop()
    const url = await shop.open()
    payBeforeExpire(shop, url)
    expect(await shop.checkout({ stripe: TWO_PACKS })).toMatchObject({ status: 'paid', payment: { amount: 5000 } })
    shop.expectPaidOnce(5000)
    const { id } = shop.stripe.session(url)
    expect(shop.paid[0]?.checkout).toEqual({ id, customer: 'cus_1', metadata: PACK.metadata })
  })
})

describe.each(EXPIRE_SWITCHES.filter((one) => isFull || !one.linksIntentEarly))(
  'expireDuringPayment: $expireDuringPayment, linksIntentEarly: $linksIntentEarly',
  (switches) => {
    const isCanceled = switches.expireDuringPayment === 'cancel-intent'

    describe.each([
      ['3-D Secure of a customer', false, 'cus_1'],
      ['3-D Secure of a guest', false, undefined],
      ['a running charge', true, 'cus_1'],
    ])('a price change during %s', (_, isSlow, customer) => {
      test.each(casesOfRun(['succeeded', 'failed'] as const))(
        'charges once when the payment in progress has eventually %s',
        async (result) => {
          const shop = new HostedShop(switches)
          shop.defaults = { stripe: PACK, customer }

          const old = await shop.open()
          shop.pay(old, isSlow ? VISA : THREE_D_SECURE, { isSlow })
          const canFinish = isSlow || !isCanceled
          const { status } = await shop.checkout({ stripe: TWO_PACKS })
          expect(status).toBe(canFinish ? 'processing' : 'requires-action')

          shop.finish(old, result)
          const isOldPaid = canFinish && result === 'succeeded'
          if (!isOldPaid) shop.pay(await shop.open({ stripe: TWO_PACKS }))
          await shop.runCron()
          shop.expectPaidOnce(isOldPaid ? 5000 : 10_000)
          expect(shop.paid[0]?.checkout?.metadata).toEqual((isOldPaid ? PACK : TWO_PACKS).metadata)
        },
      )
    })

    test("does not charge a saved card while a session's 3-D Secure challenge can still succeed", async () => {
      const shop = new HostedShop(switches)

      const url = await shop.open()
      shop.pay(url, THREE_D_SECURE)
      const { status } = await shop.payBySavedCard(VISA)
      expect(status === 'paid').toBe(isCanceled)

      shop.finish(url, 'succeeded')
      await shop.runCron()
      shop.expectPaidOnce(5000)
    })

    test('cancel() returns "canceled" only if the 3-D Secure challenge can no longer succeed', async () => {
      const shop = new HostedShop(switches)
      const url = await shop.open()
      shop.pay(url, THREE_D_SECURE)
      expect(await shop.cancel()).toBe(isCanceled ? 'canceled' : 'processing')
      shop.finish(url, 'succeeded')
      await shop.runCron()
      expect(shop.stripe.ledger.charges).toHaveLength(isCanceled ? 0 : 1)
      expect(shop.paid).toHaveLength(isCanceled ? 0 : 1)
    })

    test('keeps the session after a declined card, and replaces it when the price changes', async () => {
      const shop = new HostedShop(switches)
      const old = await shop.open()
      shop.pay(old, 'pm_card_chargeDeclined')
      await shop.deliver()
      expect(await shop.open()).toBe(old)
      expect(await shop.open({ stripe: TWO_PACKS })).not.toBe(old)
      expect(shop.shop.failed).toEqual([])
    })
  },
)

describe('card payments while a Checkout Session is open', () => {
  test('paying with a new or saved card expires the open session', async () => {
    const shop = new HostedShop()

    const first = await shop.open()
    expect(await shop.payByCard('pm_card_chargeDeclined')).toBe('generic_decline')

    const second = await shop.open()
    expect(await shop.payBySavedCard(VISA)).toMatchObject({ status: 'paid' })
    expect(shop.pay(first)).toBe('closed')
    expect(shop.pay(second)).toBe('closed')
    expect(await shop.checkout()).toMatchObject({ status: 'paid' })

    shop.expectPaidOnce(5000)
    expect(shop.paid[0]?.checkout).toBeUndefined()
  })

  test('does not charge a card if the customer pays the session just before it is expired', async () => {
    const shop = new HostedShop()
    payBeforeExpire(shop, await shop.open())
    expect(await shop.payByCard(VISA)).toBe('succeeded')
    shop.expectPaidOnce(5000)
    expect(shop.paid[0]?.checkout).toBeDefined()
  })

  test('checkout() cancels a PaymentIntent that is waiting for 3-D Secure', async () => {
    const shop = new HostedShop()

    expect(await shop.payByCard(THREE_D_SECURE)).toBe('requires_action')

    const intent = lastIntent(shop.shop)
    const url = await shop.open()
    expect(shop.stripe.answerCheck(intent, 'yes').status).toBe('canceled')

    shop.pay(url)
    await shop.find()
    shop.expectPaidOnce(5000)
  })
})

describe('cancel()', () => {
  test('expires the Checkout Session and cancels the order', async () => {
    const shop = new HostedShop()
    const url = await shop.open()
    expect(await shop.cancel()).toBe('canceled')
    expect(shop.pay(url)).toBe('closed')
    expect(await shop.checkout()).toEqual({ status: 'refused', code: 'canceled' })
  })

  test('returns "paid" if the customer pays just before the session is expired', async () => {
    const shop = new HostedShop()
    payBeforeExpire(shop, await shop.open())
    expect(await shop.cancel()).toBe('paid')
    shop.expectPaidOnce(5000)
  })

  test('throws if the request to expire the session cannot reach Stripe', async () => {
    const shop = new HostedShop({ faults: [loseRequest({ kind: 'expire-session' })] })
    shop.defaults = { stripe: PACK }
    const url = await shop.open()
    await expect(shop.cancel()).rejects.toThrow('not confirmed')
    expect(shop.pay(url)).toBe('paid')
    expect(await shop.find()).toBe('paid')
  })

  test('returns "processing" while an OXXO voucher can still be paid', async () => {
    const shop = new HostedShop()
    const url = await shop.open({ stripe: { ...PACK, currency: 'mxn' } })
    shop.pay(url, { type: 'oxxo' })
    expect(await shop.cancel()).toBe('processing')
    shop.finish(url, 'succeeded')
    await shop.runCron()
    shop.expectPaidOnce(100_000)
  })
})
