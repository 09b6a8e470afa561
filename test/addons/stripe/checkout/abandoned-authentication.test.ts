/** A customer leaves the hosted page during 3-D Secure, and Stripe keeps her PaymentIntent in `requires_action`. */
import { findAlerts } from 'billonce/admin'
import type { CheckoutParams, StripePaymentsOptions } from 'billonce/stripe'
import type { StripeOptions } from 'billonce/testing/stripe'
import { describe, expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { DAY_MS, HOUR_MS, ID, MINUTE_MS, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { backUp, createJournal, restore } from '../simulation/database.ts'
import { HostedShop, PACK, PLAN } from './hosted-shop.ts'
import { checkoutInAnyMode } from './any-mode.ts'

virtualTime()

async function abandon(
  stripe: CheckoutParams['stripe'],
  fake?: StripeOptions,
  backend?: Partial<StripePaymentsOptions>,
) {
  const shop = new HostedShop({ expireDuringPayment: 'let-finish', ...fake }, backend)
  shop.defaults = { stripe, customer: 'cus_1' }
  const url = await shop.open()
  shop.pay(url, THREE_D_SECURE)
  return { shop, intentId: shop.stripe.sessionIntent(url)?.id ?? '' }
}

describe.each<[string, CheckoutParams['stripe'], StripeOptions]>([
  ['a session that names its intent', PACK, {}],
  ['a session that does not name it', PACK, { linksIntentEarly: false }],
  ['a subscription', PLAN, { completesAfterExpiry: true }],
])('%s', (_, cart, fake) => {
  const otherCart = { stripe: { ...cart, locale: 'de' } }

  test('blocks a new page until an hour after it has expired', { tags: 'full' }, async () => {
    const { shop } = await abandon(cart, fake)

    await advanceTime(DAY_MS + 59 * MINUTE_MS)
    expect(await shop.checkout()).toEqual({ status: 'processing' })

    await advanceTime(MINUTE_MS)
    const url = await shop.open()
    await shop.deliver()
    expect(await shop.open()).toBe(url)

    shop.pay(await shop.open(otherCart))
    await shop.runCron()
    shop.expectPaidOnce(5000)

    const alerts = await findAlerts(shop.journal)

    expect(shop.shop.errors).toEqual([])
    expect(alerts).toEqual([])
  })

  test('counts the hour from an early expiry, also in another process', async () => {
    const { shop } = await abandon(cart, fake)
    await advanceTime(2 * HOUR_MS)
    expect(await shop.checkout(otherCart)).toEqual({ status: 'processing' })
    await advanceTime(59 * MINUTE_MS)
    expect(await shop.checkout(otherCart)).toEqual({ status: 'processing' })
    await advanceTime(MINUTE_MS)
    await shop.open(otherCart, shop.boot())
  })

  test('stays processing for cancel, find and the background work', async () => {
    const { shop } = await abandon(cart, fake)
    await advanceTime(2 * DAY_MS)
    await shop.runCron()
    expect(await shop.cancel()).toBe('processing')
    expect(await shop.find()).toBe('processing')
    expect(shop.shop.failed).toEqual([])
  })

  test.each([true, false])(
    'hands its stock to the next session (polled before: %s)',
    { tags: 'full' },
    async (isPolled) => {
      let released = 0

      const { shop } = await abandon(cart, fake, { onExpired: () => released++, onFailed: () => released++ })
      await advanceTime(2 * DAY_MS)
      if (isPolled) await shop.find()
      await shop.open()
      expect(released).toBe(0)

      await advanceTime(DAY_MS)
      await shop.runCron()
      expect(released).toBe(1)
    },
  )

  test('releases its stock if Stripe rejects the next session', async () => {
    let released = 0
    const { shop } = await abandon(cart, fake, { onExpired: () => released++ })
    await advanceTime(2 * DAY_MS)
    await shop.checkout({ stripe: { ...cart, line_items: [{ price: 'price_gone', quantity: 1 }] } })
    await shop.runCron()
    expect(released).toBe(1)
  })

  test.each(['lost', 'restored'])('leaves one page if the journal is %s afterwards', { tags: 'full' }, async (loss) => {
    const { shop } = await abandon(cart, fake)
    const backup = await backUp(shop.journal)
    await shop.checkout(otherCart)
    await advanceTime(loss === 'lost' ? HOUR_MS : 2 * DAY_MS)
    const url = await shop.open()
    shop.replaceJournal(loss === 'lost' ? createJournal() : await restore(backup))
    expect(await shop.open()).toBe(url)
  })

  test('is replaced once wherever the process dies', { tags: 'full' }, async () => {
    for (let point = 1, hasDied = true; hasDied; point += 1) {
      const { shop } = await abandon(cart, fake)
      await advanceTime(2 * DAY_MS)
      hasDied = await shop.crash(point, (payments) => shop.startCheckout({}, payments))
      await shop.open()
      expect(shop.stripe.ledger.sessions).toHaveLength(2)
    }
  })

  test.each([
    ['pays the order, and closes the new page', false, []],
    ['raises paid-twice beside a second payment', true, ['paid-twice']],
  ])('that succeeds after all %s', async (_name, hasPaidAgain, reasons) => {
    const { shop, intentId } = await abandon(cart, fake)

    await advanceTime(2 * DAY_MS)
    const url = await shop.open()
    if (hasPaidAgain) shop.pay(url)
    shop.stripe.answerCheck(intentId, 'yes')
    for (const event of shop.stripe.events.slice())
      await settled(shop.payments.handle(await shop.stripe.webhook(event)))
    expect(shop.paid).toHaveLength(1)
    expect(shop.stripe.session(url).status).toEqual(hasPaidAgain ? 'complete' : 'expired')
    expect((await findAlerts(shop.journal)).map(({ reason }) => reason)).toEqual(reasons)
  })
})

test.each(['payByCard', 'payBySavedCard'] as const)('%s pays the order after that hour', async (method) => {
  const { shop } = await abandon(PACK)

  await shop[method](VISA)
  expect(shop.paid).toEqual([])

  await advanceTime(HOUR_MS)
  await shop[method](VISA)
  await shop.runCron()
  shop.expectPaidOnce(5000)
  expect(shop.shop.failed).toEqual([])
})

test('a processing payment keeps blocking, also behind a newer one in 3-D Secure', async () => {
  const shop = new HostedShop({ expireDuringPayment: 'let-finish' })
  const params = { stripe: PLAN, customer: 'cus_1' }
  shop.pay(await shop.open(params), VISA, { isSlow: true })
  const other = await settled(checkoutInAnyMode(shop.payments, 'other', params))
  shop.stripe.paySession(other.status === 'requires-action' ? other.url : '', THREE_D_SECURE)
  await advanceTime(2 * DAY_MS)
  expect(await settled(checkoutInAnyMode(shop.payments, ID, params))).toEqual({ status: 'processing' })
})

test('does not retrieve a session again that a list has just returned', async () => {
  const { shop } = await abandon(PACK, { linksIntentEarly: false })
  await advanceTime(2 * DAY_MS)
  const before = shop.stripe.ledger.requests.length

  await shop.open()

  // Once for the old session, and once for the new one.
  expect(shop.stripe.ledger.requests.slice(before).filter(({ kind }) => kind === 'retrieve-session')).toHaveLength(2)
})

test('a further abandoned 3-D Secure costs the next checkout four requests', async () => {
  const { shop } = await abandon(PACK, { linksIntentEarly: false })
  const abandonNext = async (): Promise<number> => {
    await advanceTime(2 * DAY_MS)
    const before = shop.stripe.ledger.requests.length
    const url = await shop.open()
    const count = shop.stripe.ledger.requests.length - before
    shop.pay(url, THREE_D_SECURE)
    return count
  }

  const afterOne = await abandonNext()
  const afterTwo = await abandonNext()

  expect(afterTwo - afterOne).toBe(4)
})
