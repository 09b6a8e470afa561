/** Updates of subscriptions at the fake Stripe, called through the official `stripe` package. */
import { manualClock } from 'billonce/testing'
import { createStripe, type StripeOptions } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { describe, expect, test } from 'vitest'

const DAY_S = 86_400
const START_S = Date.UTC(2030, 0, 1) / 1000
const AT_ONCE = { proration_behavior: 'always_invoice' } as const
/** In January, each recurring price costs a whole number of euros a day. */
const prices = {
  basic: { amount: 3100, currency: 'eur', interval: 'month' },
  pro: { amount: 6200, currency: 'eur', interval: 'month' },
  yearly: { amount: 36_500, currency: 'eur', interval: 'year' },
  dollars: { amount: 3100, currency: 'usd', interval: 'month' },
  setup: { amount: 500, currency: 'eur' },
} as const

const toDay = (timeS: number): number => (timeS - START_S) / DAY_S

/** Subscribes to `basic` on day 0, and moves on to day 10. */
async function setUp(options: StripeOptions = {}, params: Stripe.Checkout.SessionCreateParams = {}) {
  const coupons = { HALF: { percentOff: 50 } }
  const fake = createStripe({ clock: manualClock(START_S * 1000), prices, coupons, ...options })
  const stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch), maxNetworkRetries: 0 })
  const line_items = [{ price: 'basic', quantity: 1 }]
  const session = await stripe.checkout.sessions.create({ mode: 'subscription', line_items, ...params })
  const id = fake.paySession(session.id).session.subscription ?? ''
  const itemId = fake.subscription(id).items.data[0]?.id ?? ''
  fake.clock.advance(10 * DAY_S * 1000)
  const update = (changes: Stripe.SubscriptionUpdateParams) => stripe.subscriptions.update(id, changes)
  const change = (item: Stripe.SubscriptionUpdateParams.Item, more: Stripe.SubscriptionUpdateParams = {}) =>
    update({ items: [{ id: itemId, ...item }], ...more })
  const getInvoice = () => stripe.invoices.retrieve(fake.subscription(id).latest_invoice ?? '')
  const describeLines = async () =>
    (await getInvoice()).lines.data.map(({ amount, parent, period, pricing, quantity }) => {
      const days = `days ${toDay(period.start)}-${toDay(period.end)}`
      const suffix = parent?.subscription_item_details?.proration ? ', prorated' : ''
      return `${amount} for ${quantity} ${pricing?.price_details?.price as string}, ${days}${suffix}`
    })
  return { fake, stripe, id, update, change, getInvoice, describeLines }
}

describe('an upgrade', () => {
  const prorations = ['4200 for 1 pro, days 10-31, prorated', '-2100 for 1 basic, days 10-31, prorated']

  test('is charged at once with always_invoice', async () => {
    const { fake, change, getInvoice, describeLines } = await setUp()
    expect((await change({ price: 'pro' }, AT_ONCE)).items.data).toMatchObject([{ price: { id: 'pro' } }])
    expect(await describeLines()).toEqual(prorations)
    expect(await getInvoice()).toMatchObject({ billing_reason: 'subscription_update', status: 'paid', total: 2100 })
    expect(fake.ledger.charges.map(({ amount }) => amount)).toEqual([3100, 2100])
  })

  test.each([
    ['create_prorations', prorations],
    ['none', []],
  ] as const)('waits for the renewal with %s', async (proration_behavior, expected) => {
    const { fake, id, change, describeLines } = await setUp()
    await change({ price: 'pro' }, { proration_behavior })
    expect(fake.ledger.invoices).toHaveLength(1)
    expect(fake.events.at(-1)?.type).toBe('customer.subscription.updated')
    fake.renew(id)
    expect(await describeLines()).toEqual([...expected, '6200 for 1 pro, days 31-59'])
    expect(fake.renew(id).total).toBe(6200)
  })

  test('takes effect even if the card is declined', async () => {
    const { change, getInvoice } = await setUp()
    const changed = await change({ quantity: 2 }, { ...AT_ONCE, default_payment_method: 'pm_card_chargeDeclined' })
    expect(changed).toMatchObject({ status: 'past_due', items: { data: [{ quantity: 2 }] } })
    expect(await getInvoice()).toMatchObject({ status: 'open', amount_due: 2100 })
  })

  test('that is too small to charge is added to the next invoice', async () => {
    const { fake, id, change, getInvoice } = await setUp()
    await change({ price: 'pro' }, { ...AT_ONCE, proration_date: START_S + 30.75 * DAY_S })
    expect(await getInvoice()).toMatchObject({ status: 'paid', total: 25, amount_paid: 0 })
    expect(fake.renew(id)).toMatchObject({ total: 6200, amount_paid: 6225 })
  })
})

test("a downgrade's credit pays a part of the next invoice", async () => {
  const { fake, id, change, getInvoice } = await setUp({}, { line_items: [{ price: 'pro', quantity: 1 }] })
  await change({ price: 'basic' }, AT_ONCE)
  expect(await getInvoice()).toMatchObject({ status: 'paid', total: -2100, amount_paid: 0 })
  expect(fake.renew(id)).toMatchObject({ total: 3100, amount_paid: 1000 })
  expect(fake.renew(id)).toMatchObject({ amount_paid: 3100 })
})

describe('unused time', () => {
  test('is a share of what was charged, after discounts', async () => {
    const { change, describeLines } = await setUp({}, { discounts: [{ coupon: 'HALF' }] })
    await change({ quantity: 5 }, { proration_behavior: 'none' })
    await change({ price: 'pro' }, AT_ONCE)
    expect(await describeLines()).toEqual([
      '4200 for 1 pro, days 10-31, prorated',
      '-1050 for 1 basic, days 10-31, prorated',
    ])
  })

  test.each(['earlier', 'always', 'never'] as const)('names the line that it credits: %s', async (mode) => {
    const { change, getInvoice } = await setUp({ namesCreditedItems: mode, prorationParent: 'invoice_item_details' })

    const first = await getInvoice()
    await change({ quantity: 2 })
    await change({ quantity: 3 }, AT_ONCE)
    const { id, lines } = await getInvoice()
    expect(lines.data.map(({ parent }) => parent?.invoice_item_details?.proration_details?.credited_items)).toEqual([
      null,
      mode === 'always' ? { invoice: id, invoice_line_items: [lines.data[2]?.id] } : null,
      null,
      mode === 'never' ? null : { invoice: first.id, invoice_line_items: [first.lines.data[0]?.id] },
    ])
  })
})

describe('a change from monthly to yearly', () => {
  const credit = '-2100 for 1 basic, days 10-31, prorated'
  const year = '36500 for 1 yearly, days 10-375'

  test.each<[string, StripeOptions, Stripe.SubscriptionUpdateParams, string[], number]>([
    ['prorates the year', {}, AT_ONCE, ['35500 for 1 yearly, days 10-365, prorated', credit], 365],
    ['bills a full year from a new anchor', {}, { billing_cycle_anchor: { type: 'now' } }, [credit, year], 375],
    ['can collect nothing', {}, { proration_behavior: 'none' }, ['3100 for 1 basic, days 0-31'], 365],
    ['can reset the anchor by itself', { resetsAnchorWithInterval: true }, { proration_behavior: 'none' }, [year], 375],
  ])('%s', async (_name, options, params, lines, endDay) => {
    const { fake, id, change, describeLines } = await setUp(options)
    await change({ price: 'yearly' }, params)
    expect(await describeLines()).toEqual(lines)
    fake.renew(id)
    expect(await describeLines()).toEqual([`36500 for 1 yearly, days ${endDay}-${endDay + 365}`])
  })
})

test('a trial has no prorations, and bills a full period when it ends early', async () => {
  const { change, update, getInvoice, describeLines } = await setUp(
    {},
    { subscription_data: { trial_period_days: 14 } },
  )

  await change({ price: 'pro' }, AT_ONCE)
  expect(await describeLines()).toEqual(['0 for 1 basic, days 0-14'])
  expect(await update({ trial_end: 'now' })).toMatchObject({ status: 'active', trial_end: START_S + 10 * DAY_S })
  expect(await describeLines()).toEqual(['6200 for 1 pro, days 10-41'])
  expect(await getInvoice()).toMatchObject({ billing_reason: 'subscription_update', amount_paid: 6200 })
})

test("after five changes of seats, the renewal's own line is not embedded", async () => {
  const { fake, stripe, id, change } = await setUp()
  for (const quantity of [2, 3, 4, 5, 6]) await change({ quantity })
  const invoice = fake.renew(id)
  const all = await stripe.invoices.listLineItems(invoice.id, { limit: 4 }).autoPagingToArray({ limit: 100 })
  expect(invoice.lines).toMatchObject({ has_more: true, data: all.slice(0, 10).map((line) => ({ id: line.id })) })
  expect(all.slice(10)).toMatchObject([{ amount: 18_600, quantity: 6 }])
  expect(invoice.total).toBe(18_600 + 5 * 2100)
})

test('adds and removes an item, and prorates only that one', async () => {
  const { stripe, id, update, describeLines } = await setUp({ embeddedListLimit: 1 })
  const { items } = await update({ items: [{ price: 'pro' }], ...AT_ONCE })
  expect(items).toMatchObject({ has_more: true, data: [{ price: { id: 'basic' } }] })
  expect(await describeLines()).toEqual(['4200 for 1 pro, days 10-31, prorated'])
  const [, added] = (await stripe.subscriptionItems.list({ subscription: id })).data
  expect((await update({ items: [{ id: added?.id ?? '', deleted: true }], ...AT_ONCE })).items.has_more).toBe(false)
  expect(await describeLines()).toEqual(['-4200 for 1 pro, days 10-31, prorated'])
})

test('adds a one-time price and a coupon to the next invoice, and discounts no proration', async () => {
  const { fake, id, change } = await setUp()
  await change({ price: 'pro' }, { add_invoice_items: [{ price: 'setup' }], discounts: [{ coupon: 'HALF' }] })
  expect(fake.renew(id).total).toBe(2100 + (6200 + 500) / 2)
  expect(fake.renew(id).total).toBe(6200)
})

test.each<[Stripe.SubscriptionUpdateParams, Stripe.SubscriptionUpdateParams, boolean]>([
  [{ cancel_at: 'min_period_end' }, { cancel_at: '' }, false],
  [{ cancel_at_period_end: true }, { cancel_at_period_end: false }, true],
])('does not renew after %j, until that is undone', async (schedule, undo, cancel_at_period_end) => {
  const { fake, id, update } = await setUp()
  await update(schedule)
  const metadata = { note: 'leaving' }
  expect(await update({ metadata })).toMatchObject({ cancel_at: START_S + 31 * DAY_S, cancel_at_period_end, metadata })
  expect(() => fake.renew(id)).toThrow(/scheduled to end/)
  expect(await update(undo)).toMatchObject({ cancel_at: null, cancel_at_period_end: false, canceled_at: null })
  expect(fake.renew(id).status).toBe('paid')
})

test.each<[Stripe.SubscriptionUpdateParams.Item, RegExp]>([
  [{ id: 'si_typo' }, /No such subscription item/],
  [{ price: 'typo' }, /No such price/],
  [{ price: 'setup' }, /not recurring/],
  [{ price: 'basic' }, /same price/],
  [{ price: 'yearly' }, /same interval/],
  [{ price: 'dollars' }, /no price in eur/],
])('rejects the item %j, and changes nothing', async (item, message) => {
  const { fake, id, update } = await setUp()
  await expect(update({ items: [{ price: 'pro' }, item] })).rejects.toThrow(message)
  expect(fake.renew(id).total).toBe(3100)
})

test('a new anchor credits unchanged items too, and moves a cancellation at the end of the period', async () => {
  const { update, describeLines } = await setUp()
  await update({ cancel_at_period_end: true })
  expect((await update({ billing_cycle_anchor: { type: 'now' } })).cancel_at).toBe(START_S + 41 * DAY_S)
  expect(await describeLines()).toEqual(['-2100 for 1 basic, days 10-31, prorated', '3100 for 1 basic, days 10-41'])
})

test('prorates the whole period if the test has renewed ahead of the clock', async () => {
  const { fake, id, change, describeLines } = await setUp()
  fake.renew(id)
  await change({ price: 'pro' }, AT_ONCE)
  expect(await describeLines()).toEqual([
    '6200 for 1 pro, days 31-59, prorated',
    '-3100 for 1 basic, days 31-59, prorated',
  ])
})

test('a subscriber may keep an archived price, but not move to one', async () => {
  const { fake, change } = await setUp()
  for (const price of ['basic', 'pro']) fake.archivePrice(price)
  expect((await change({ quantity: 2 })).items.data).toMatchObject([{ quantity: 2 }])
  await expect(change({ price: 'pro' })).rejects.toThrow(/inactive/)
})

test('never credits the same time twice', async () => {
  const { fake, change } = await setUp({}, { line_items: [{ price: 'yearly', quantity: 1 }] })
  await change({ price: 'basic' }, { proration_behavior: 'none' })
  for (const quantity of [2, 3]) await change({ quantity }, { ...AT_ONCE, proration_date: START_S + 31 * DAY_S })
  expect(fake.ledger.invoices.map(({ total }) => total)).toEqual([36_500, -33_400])
})
