/** Orders with an amount of 0, for example after a coupon. */
import { memoryJournal } from 'billonce'
import type { Outcome } from 'billonce'
import { loseRequest } from 'billonce/testing'
import { expect, test } from 'vitest'
import { pruneEntry } from '../../../src/core/model/entry/transitions.ts'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'
import { chairs, entryOf, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const free = { amount: 0, currency: 'eur' } as const
const coupon = { ...free, free: true } as const

async function takeFree(shop: Shop): Promise<Outcome> {
  shop.orders.set('order-991', coupon)
  return await settled(shop.newPage().charge(free, order))
}

/** Starts 3-D Secure and returns a function that passes it. */
async function openCheck(shop: Shop): Promise<() => void> {
  const paymentMethod = shop.stripe.token('pm_card_threeDSecure2Required')
  const outcome = await settled(shop.newPage().charge({ ...chairs, paymentMethod }, order))
  return () => void shop.stripe.answerCheck(Object(outcome).nextAction.url, 'yes')
}

test('completes a free order without a card or a request to Stripe, and runs onPaid once', async () => {
  const paid: unknown[] = []
  const shop = openShop({ backend: { onPaid: (_, payment) => void paid.push(payment) } })
  const today = { ...coupon, createdAt: new Date() }
  shop.orders.set('order-991', today)

  const outcomes = await settled(Promise.all([1, 2].map(async () => await shop.newPage().charge(free, order))))
  for (const outcome of outcomes) expect(outcome).toMatchObject({ status: 'succeeded', receipt: free })
  expect(await settled(shop.newBackend().charge('order-991', today))).toMatchObject({ status: 'paid' })
  expect(await settled(shop.payments.cancel('order-991'))).toBe('paid')
  expect(paid).toEqual([{ id: 'free', ...free }])
  expect(shop.stripe.ledger.requests).toEqual([])
})

test.each([undefined, null, false, 0, 'false'])('an order of 0 with free: %o stays payable', async (flag) => {
  const shop = openShop()
  shop.orders.set('order-991', { ...free, free: flag })

  expect(await settled(shop.newPage().charge(free, order))).toMatchObject({ rejection: { code: 'not-possible' } })
  expect(shop.told).toEqual([])
  expect(shop.errors.map(String)).toEqual([expect.stringContaining('free: true')])

  shop.orders.set('order-991', chairs)
  await settled(shop.newPage().charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }, order))

  expect(shop.stripe.ledger.charges).toHaveLength(1)
  expect(shop.told).toEqual(['order-991'])
})

test('a completed free order stays paid without free', async () => {
  const shop = openShop()
  await takeFree(shop)

  shop.orders.set('order-991', free)

  expect(await settled(shop.newPage().charge(free, order))).toMatchObject({ status: 'succeeded' })
  expect(shop.errors).toEqual([])
})

test('a click on an emptied cart cancels its 3-D Secure, as at any changed price, and ships nothing', async () => {
  const shop = openShop()
  const sayYes = await openCheck(shop)

  shop.orders.set('order-991', free)
  await settled(shop.newPage().charge(free, order))
  sayYes()

  expect(shop.stripe.ledger.charges).toEqual([])
  expect(shop.told).toEqual([])
})

test('a worker completes a free order without using the saved card', async () => {
  const shop = openShop()
  const paymentMethod = shop.stripe.saveCard('pm_card_visa', 'cus_1')
  const answer = await settled(shop.payments.charge('rent-7', { ...free, customer: 'cus_1', paymentMethod }))
  expect(answer).toEqual({ status: 'paid', payment: { id: 'free', ...free } })
  expect(shop.stripe.events).toEqual([])
})

test.each([
  ['the page', free, chairs],
  ['the order', { ...chairs, paymentMethod: 'pm_card_visa' }, free],
])('returns price-changed when only %s has an amount of 0', async (_, shown, asked) => {
  const shop = openShop()
  shop.orders.set('order-991', asked)
  expect(await settled(shop.newPage().charge(shown, order))).toMatchObject({ rejection: { code: 'price-changed' } })
  expect(shop.told).toEqual([])
  expect(shop.stripe.ledger.charges).toEqual([])
})

test.each([false, true])(
  'a free order first cancels an open 3-D Secure challenge (journal lost: %s)',
  async (isLost) => {
    const shop = openShop()
    const sayYes = await openCheck(shop)

    await advanceTime(120_000)
    if (isLost) shop.payments = shop.newBackend({ journal: memoryJournal() })
    expect(await takeFree(shop)).toMatchObject({ status: 'succeeded', receipt: free })

    sayYes()
    expect(shop.stripe.ledger.charges).toEqual([])
    expect(shop.told).toEqual(['order-991'])
  },
)

test(
  'completes a free order only after canceling its PaymentIntent, and reports a late payment',
  { tags: 'full' },
  async () => {
    const shop = openShop()
    const sayYes = await openCheck(shop)
    shop.stripe.faults.add(loseRequest({ kind: 'cancel' }))

    expect(await takeFree(shop)).toMatchObject({ status: 'unknown' })
    expect(shop.told).toEqual([])

    sayYes()
    expect(await takeFree(shop)).toMatchObject({ status: 'succeeded', receipt: chairs })
    expect(shop.told).toEqual(['order-991'])
  },
)

test.each([false, true])(
  'returns other-payment when a completed free order gets a price (pruned: %s)',
  async (isPruned) => {
    const shop = openShop()
    await takeFree(shop)
    if (isPruned) await shop.journal.replace(pruneEntry((await entryOf(shop))!))
    expect(await takeFree(shop)).toMatchObject({ status: 'succeeded' })
    const later = shop.payments.charge('order-991', { ...chairs, currency: 'usd', paymentMethod: 'pm_card_visa' })
    expect(await settled(later)).toEqual({ status: 'refused', code: 'other-payment' })
  },
)

test('a canceled order stays canceled when it becomes free', async () => {
  const shop = openShop()
  await settled(shop.payments.cancel('order-991'))
  expect(await takeFree(shop)).toMatchObject({ rejection: { code: 'canceled' } })
})

test('rejects a charge of 0 for other billing APIs', async () => {
  await expect(setUp().billing.charge(free, order)).rejects.toMatchObject({ field: 'amount' })
})
