/** The helpers around `payments.checkout`: order IDs, the return page, hot reloads, and a worker without `order`. */
import { memoryJournal } from 'billonce'
import { describeAnswer, stripePayments } from 'billonce/stripe'
import type { ChargeOnlyOptions, NewPayment, PaidSession, StripePayments } from 'billonce/stripe'
import { status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { describe, expect, expectTypeOf, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { PACK } from './checkout/hosted-shop.ts'
import { DEBIT, HOUR_MS, MINUTE_MS } from './guarantees/actions.ts'
import { chairs, openShop } from './shop.ts'

virtualTime()

function setUp() {
  const shop = openShop({ stripe: { prices: { price_pack: chairs } }, backend: { checkout: true } })
  const createdAt = new Date()
  const checkout = async (id: string, payments = shop.payments) =>
    await settled(payments.checkout(id, { stripe: PACK, customer: 'cus_1', createdAt }))
  const buy = async (id: string, card?: string, payments?: StripePayments) => {
    const answer = await checkout(id, payments)
    return answer.status === 'requires-action' ? shop.stripe.paySession(answer.url, card) : undefined
  }
  return { shop, stripe: shop.stripe, checkout, buy }
}

describe('nextOrderId', () => {
  test('stays the same until the order is used, and sends no request', async () => {
    const { shop, stripe, buy } = setUp()
    const next = (used: string[]) => settled(shop.payments.nextOrderId('pack:ada', { used }))
    expect(await next(['pack:bob:1'])).toBe('pack:ada:1')
    expect(stripe.ledger.requests).toEqual([])
    await buy('pack:ada:1')
    expect(await settled(shop.payments.find('pack:ada:1'))).toMatchObject({ status: 'paid' })
    expect(await next([])).toBe('pack:ada:1')
    expect(await next(shop.told)).toBe('pack:ada:2')
  })

  test('gets past a canceled order, also after the next one is paid', async () => {
    const { shop, stripe, buy } = setUp()

    await settled(shop.payments.cancel('pack:ada:1'))
    for (const _pack of [1, 2]) {
      const id = await settled(shop.payments.nextOrderId('pack:ada', { used: shop.told }))
      await buy(id)
      await settled(shop.payments.find(id))
    }
    expect(shop.told).toEqual(['pack:ada:2', 'pack:ada:3'])
    expect(stripe.ledger.charges).toHaveLength(2)
  })

  test('gets past a canceled order whose cancellation a restore has lost', async () => {
    const { shop, stripe, checkout, buy } = setUp()
    const since = new Date()

    await checkout('pack:ada:1')
    await settled(shop.payments.cancel('pack:ada:1'))
    await buy('pack:ada:2')
    const restored = shop.newBackend({ journal: memoryJournal() })
    await settled(restored.restore({ since }))
    await buy(await settled(restored.nextOrderId('pack:ada', { used: [] })), undefined, restored)
    expect(stripe.ledger.charges).toHaveLength(1)
  })

  test('leads back to an order that a restore has lost, which is not paid again', async () => {
    const { shop, stripe, buy } = setUp()
    await buy('pack:ada:1')
    await advanceTime(72 * HOUR_MS)
    const restored = shop.newBackend({ journal: memoryJournal() })
    await buy(await settled(restored.nextOrderId('pack:ada', { used: ['pack:ada:2'] })), undefined, restored)
    expect(shop.told).toEqual(['pack:ada:1'])
    expect(stripe.ledger.charges).toHaveLength(1)
  })

  test.each([
    ['prefix', '', { used: [] }],
    ['options', 'pack:ada', undefined],
    ['used', 'pack:ada', { used: 3 }],
    ['used', 'pack:ada', { used: [{ id: 'pack:ada:1' }] }],
  ])('rejects an invalid %s', async (field, prefix, options) => {
    await expect(setUp().shop.payments.nextOrderId(prefix, options as never)).rejects.toMatchObject({ field })
  })
})

describe('describeAnswer', () => {
  test('keeps a customer who has paid waiting while Stripe is down', async () => {
    const { shop, stripe, buy } = setUp()

    await buy('pack:ada:1')
    stripe.faults.add(status(503))
    const waiting = describeAnswer(await settled(shop.payments.find('pack:ada:1')))
    expect(waiting).toEqual({ message: expect.stringContaining("don't pay again"), pollAfterMs: 3000 })

    stripe.faults.clear()
    const paid = describeAnswer(await settled(shop.payments.find('pack:ada:1')))
    expect(paid).toEqual({ message: expect.stringContaining('Thank you!'), pollAfterMs: undefined })
  })

  test('polls exactly while the order can change by itself', async () => {
    const { shop, stripe, checkout, buy } = setUp()
    const polls = async () => describeAnswer(await settled(shop.payments.find('pack:ada:1'))).pollAfterMs !== undefined

    expect(await polls()).toBe(false)

    await checkout('pack:ada:1')
    expect(await polls()).toBe(true)

    const debit = await buy('pack:ada:1', DEBIT)
    expect(await polls()).toBe(true)

    stripe.settle(debit?.intent?.id ?? '', 'failed')
    expect(await polls()).toBe(false)

    await settled(shop.payments.cancel('pack:ada:1'))
    expect(describeAnswer(await settled(shop.payments.find('pack:ada:1'))).message).toContain('canceled')
  })
})

describe('start({ replace: true })', () => {
  test('runs only the latest onPaid after hot reloads, and the first object still serves calls', async () => {
    const { shop, buy } = setUp()
    const calls: number[] = []
    const versions: StripePayments[] = []

    for (const version of [1, 2, 3]) {
      versions.push(shop.newBackend({ onPaid: () => void calls.push(version) }))
      versions.at(-1)?.start({ replace: true })
      await advanceTime(1000)
    }
    await buy('pack:ada:1', undefined, versions[0])
    await advanceTime(10 * MINUTE_MS)
    expect(calls).toEqual([3])
    await Promise.all(versions.map((payments) => payments.close()))
  })

  test('leaves another scope running', async () => {
    const { shop, buy } = setUp()
    const other = shop.newBackend({ scope: 'other/test' })
    for (const payments of [shop.payments, other]) payments.start({ replace: true })
    await buy('pack:ada:1')
    await advanceTime(10 * MINUTE_MS)
    expect(shop.told).toEqual(['pack:ada:1'])
    await Promise.all([shop.payments.close(), other.close()])
  })
})

describe('a worker without `order`', () => {
  const base = { scope: 'shop/test', secretKey: 'sk_test_1', returnUrl: 'https://shop.example' }

  test('charges a saved card, and explains why it serves no page', async () => {
    const stripe = createStripe()
    const [paid, errors]: [NewPayment[], unknown[]] = [[], []]
    const options: ChargeOnlyOptions = { ...base, journal: memoryJournal(), fetch: stripe.fetch }
    const payments = stripePayments({
      ...options,
      onPaid: (_id, payment) => void paid.push(payment),
      onError: (error) => void errors.push(error),
    })
    const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')

    await settled(payments.charge('rent-1', { ...chairs, customer: 'cus_1', paymentMethod }))
    expect(paid).toMatchObject([chairs])
    expect((await payments.handle(new Request('https://shop.example/billing/charges/rent-1'))).status).toBe(404)
    expect(String(errors)).toContain('pass `order`')
  })

  test('gets payments that may have no session, unlike a Checkout shop', async () => {
    const journal = memoryJournal()
    const worker = stripePayments({
      ...base,
      journal,
      onPaid: (_id, { checkout }) => expectTypeOf(checkout).toEqualTypeOf<PaidSession | undefined>(),
    })
    const shop = stripePayments({
      ...base,
      journal,
      checkout: true,
      onPaid: (_id, { checkout }) => expectTypeOf(checkout).toEqualTypeOf<PaidSession>(),
    })

    await Promise.all([worker.close(), shop.close()])
  })
})
