/** Prices and products at the fake Stripe, called through the official `stripe` package. */
import { manualClock } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { expect, test } from 'vitest'

const prices = {
  price_pro: { amount: 3100, currency: 'eur', interval: 'month', name: 'Pro' },
  price_pack: { amount: 500, currency: 'eur' },
} as const
const MONTHLY = { currency: 'eur', product: 'prod_pro', recurring: { interval: 'month' } } as const

function setUp() {
  const fake = createStripe({ clock: manualClock(Date.UTC(2030, 0, 31)), prices })
  const stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch), maxNetworkRetries: 0 })
  const subscribe = async (item: Stripe.Checkout.SessionCreateParams.LineItem) =>
    fake.paySession((await stripe.checkout.sessions.create({ mode: 'subscription', line_items: [item] })).id).session
  return { fake, stripe, subscribe }
}

test.each([
  ['graduated', 5, ['0 for 5', '2000 for 0'], 2000],
  ['graduated', 7, ['0 for 5', '2000 for 0', '600 for 2'], 2600],
  ['volume', 7, ['2100 for 7'], 2100],
] as const)('bills %s tiers for %i units', async (tiers_mode, quantity, lines, total) => {
  const { fake, stripe, subscribe } = setUp()
  const tiers = [
    { up_to: 5, flat_amount: 2000 },
    { up_to: 'inf' as const, unit_amount: 300 },
  ]

  const price = await stripe.prices.create({ ...MONTHLY, billing_scheme: 'tiered', tiers_mode, tiers })
  expect(price.unit_amount).toBeNull()
  expect(price.tiers).toBeUndefined()
  expect((await stripe.prices.retrieve(price.id, { expand: ['tiers'] })).tiers).toMatchObject([
    tiers[0],
    { up_to: null },
  ])

  const { invoice, amount_total } = await subscribe({ price: price.id, quantity })
  const billed = fake.invoice(invoice ?? '').lines.data.map((line) => `${line.amount} for ${line.quantity}`)
  expect(billed).toEqual(lines)
  expect(amount_total).toEqual(total)
})

test('a metered plan has no quantity, and no invoice until it renews', async () => {
  const { fake, stripe, subscribe } = setUp()
  const recurring = { interval: 'month', usage_type: 'metered' } as const
  const { id: price } = await stripe.prices.create({ ...MONTHLY, unit_amount: 2, recurring })
  await expect(subscribe({ price, quantity: 1 })).rejects.toMatchObject({ param: 'line_items[0][quantity]' })
  const plan = await stripe.subscriptions.retrieve((await subscribe({ price })).subscription ?? '')
  expect(plan.status).toBe('active')
  expect(plan.items.data[0]?.quantity).toBeUndefined()
  expect(fake.ledger.invoices).toEqual([])
  expect(fake.renew(plan.id)).toMatchObject({ billing_reason: 'subscription_cycle', total: 0 })
})

test('a period lasts interval_count intervals', async () => {
  const { fake, subscribe } = setUp()
  const price_data = { ...MONTHLY, unit_amount: 9000, recurring: { interval: 'month', interval_count: 3 } } as const
  const { lines } = fake.renew((await subscribe({ price_data, quantity: 1 })).subscription ?? '')
  expect(lines.data[0]?.period).toEqual({ start: Date.UTC(2030, 3, 30) / 1000, end: Date.UTC(2030, 6, 31) / 1000 })
})

test('lists prices and products, newest first and without inline prices', async () => {
  const { fake, stripe, subscribe } = setUp()

  const yearly = await stripe.prices.create({ ...MONTHLY, unit_amount: 9000, recurring: { interval: 'year' } })
  await subscribe({ price_data: { ...MONTHLY, unit_amount: 900 }, quantity: 1 })
  fake.archivePrice('price_pro')
  const list = async (params: Stripe.PriceListParams) => (await stripe.prices.list(params)).data.map(({ id }) => id)
  expect(await list({ active: true })).toEqual([yearly.id, 'price_pack'])
  expect(await list({ product: 'prod_pro' })).toEqual([yearly.id, 'price_pro'])
  expect(await list({ recurring: { interval: 'month' } })).toEqual(['price_pro'])

  const packs = await stripe.prices.list({ type: 'one_time', expand: ['data.product'] })
  expect(packs.data).toMatchObject([{ product: await stripe.products.retrieve('prod_pack') }])

  const products = await stripe.products.list({ active: true, expand: ['data.default_price'] })
  expect(products.data).toMatchObject([{ id: 'prod_pack' }, { name: 'Pro', default_price: { unit_amount: 3100 } }])
  expect((await stripe.products.list({ ids: ['prod_pro'] })).data).toHaveLength(1)
})
