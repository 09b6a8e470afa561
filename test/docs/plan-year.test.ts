/**
 * Joins docs/recipes/stripe-subscriptions.md and docs/addons/credits/ledger.md as they say, and takes them through an
 * ordinary year's histories.
 */
// @module-tag full
import type { Credits } from 'billonce/credits'
import type { StripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { expect, test, vi } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { isLong } from '../support/length.ts'
import { newDatabase } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { blocksOf, readFile, textOf } from './markdown.ts'
import { Guide, joinBlocks } from './stripe-guide.ts'

const PAGE = 'docs/recipes/stripe-subscriptions.md'
const [PACK, PRO, TEAM, YEARLY] = [100_000, 500_000, 2_000_000, 6_000_000]
/** The first month has 30 days. */
const START_MS = Date.UTC(2030, 3, 1)
const AT_ONCE = { proration_behavior: 'always_invoice' } as const
const MONTHLY = { currency: 'eur', interval: 'month' } as const
const PRICES = {
  price_pack: { amount: 1000, currency: 'eur' },
  price_pro: { ...MONTHLY, amount: 900 },
  price_team: { ...MONTHLY, amount: 2900 },
  price_storage: { ...MONTHLY, amount: 300 },
  price_pro_yearly: { amount: 9000, currency: 'eur', interval: 'year' },
} as const
/** What docs/addons/stripe/operations.md lists for these guides. */
const PERMISSIONS = [
  ...['payment_intent', 'checkout_session', 'subscription', 'customer', 'charge'].map((name) => `${name}_write`),
  ...['invoice', 'plan', 'dispute', 'event'].map((name) => `${name}_read`),
]

interface Saas {
  readonly credits: Credits
  readonly payments: StripePayments
  getPrices(user: string): Promise<string[]>
  getPackOrderId(user: string): Promise<string>
  buyPack(user: { id: string; createdAt: Date }, id: string): Promise<{ url?: string }>
}

virtualTime()

function joinGuides(): string {
  const [packs = '', grants = ''] = blocksOf(textOf('docs/addons/credits/ledger.md'), 'ts').map(({ code }) => code)
  const ledger = packs.split('\n').filter((line) => line.includes('createCredits'))
  return joinBlocks(PAGE, 'typescript')
    .replace("process.env['STRIPE_SECRET_KEY'] ?? ''", "'rk_test_1'")
    .replace('export const payments = stripePayments({', (line) => [...ledger, grants, line, 'grants,'].join('\n'))
    .concat(packs.slice(packs.indexOf('\nexport const getPackOrderId')))
}

/** The inline code of the guide's prose that begins with `start`. */
function findSnippets(start: string): string[] {
  return readFile('docs/addons/stripe/checkout.md')
    .split('`')
    .filter((part) => part.startsWith(start))
}

async function openSaas(code = joinGuides()) {
  vi.setSystemTime(START_MS)
  const fake = createStripe({ prices: PRICES, restrictedKeys: { rk_test_1: PERMISSIONS } })
  const portal = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch) })
  const saas = await Guide.start<Saas>({ database: await newDatabase(), fake, page: PAGE, code })
  const click = (user: string, plan = 'pro') => saas.run(saas.visit(user, 'POST', `/subscribe/${plan}`))
  const update = (id: string, params: Stripe.SubscriptionUpdateParams) =>
    saas.run(portal.subscriptions.update(id, params))
  const getCredits = async (user: string) => (await saas.run(saas.exports.credits.balance(user))).available
  /** Skips time in steps, since a process that sleeps for 30 days loses events. */
  const passUntil = async (atMs: number) => {
    while (Date.now() < atMs) await saas.advanceTime(Math.min(atMs - Date.now(), 20 * DAY_MS))
  }
  return {
    fake,
    saas,
    click,
    update,
    getCredits,
    passUntil,
    goToDay: (day: number) => passUntil(START_MS + day * DAY_MS),
    getState: async (user: string) => [...(await saas.exports.getPrices(user)).toSorted(), await getCredits(user)],
    getPayment: (id: string) => fake.invoiceIntent(fake.subscription(id).latest_invoice ?? '')?.id ?? '',
    change: (id: string, item: Stripe.SubscriptionUpdateParams.Item, more: Stripe.SubscriptionUpdateParams = AT_ONCE) =>
      update(id, { items: [{ id: fake.subscription(id).items.data[0]?.id ?? '', ...item }], ...more }),
    /** Pays, and returns to the site before any webhook. */
    subscribe: async (user: string) => {
      const { session } = fake.paySession(await click(user))
      expect(await saas.run(saas.visit(user, 'GET', session.success_url ?? ''))).toContain('Thank you')
      return session.subscription ?? ''
    },
    payPack: async (user: string) => {
      const id = await saas.run(saas.exports.getPackOrderId(user))
      const { url = '' } = await saas.run(saas.exports.buyPack({ id: user, createdAt: new Date(START_MS) }, id))
      fake.paySession(url)
      await saas.run(saas.exports.payments.find(id))
      return fake.sessionIntent(url)?.id ?? ''
    },
  }
}

test.each(isLong ? ['lost', 'doubled'] : ['lost'])('a year of changes and reversals, webhooks %s', async (webhooks) => {
  const { fake, saas, subscribe, payPack, change, goToDay, passUntil, getState, getPayment } = await openSaas()
  const expectState = async (...state: unknown[]) => {
    await (webhooks === 'lost' ? saas.advanceTime(HOUR_MS) : saas.deliverWebhooks())
    expect(await getState('anna')).toEqual(state)
  }
  const goToMonth = (month: number, days = 0) => passUntil(Date.UTC(2030, 3 + month, 1 + days))
  const id = await subscribe('anna')
  expect(await getState('anna')).toEqual(['price_pro', PRO])

  // An upgrade in the middle of the month, and a downgrade at its end.
  await goToDay(15)
  await change(id, { price: 'price_team' })
  await expectState('price_team', (PRO + TEAM) / 2)
  await goToMonth(1)
  await change(id, { price: 'price_pro' }, { proration_behavior: 'none' })
  fake.renew(id)
  await goToMonth(1, 11)
  await expectState('price_pro', PRO)

  // A debit takes a week, and the old credits last that long.
  await goToMonth(2)
  fake.renew(id, 'pm_sepaDebit_successDelayed_de')
  await goToMonth(2, 7)
  await expectState('price_pro', PRO)
  fake.settle(getPayment(id))
  await expectState('price_pro', 2 * PRO)

  // A renewal is disputed, and the shop wins.
  await goToMonth(3)
  fake.renew(id, 'pm_card_visa')
  await goToMonth(3, 11)
  const dispute = fake.dispute(getPayment(id))
  await expectState('price_pro', 0)
  fake.closeDispute(dispute.id, 'won')
  await expectState('price_pro', PRO)

  // The shop refunds half of a pack.
  await payPack('anna')
  await saas.run(saas.exports.payments.refund('pack:anna:1', { id: 'return-1', amount: 500 }))
  await expectState('price_pro', PRO + PACK / 2)

  // A switch to yearly. A cancellation takes nothing back.
  await change(id, { price: 'price_pro_yearly' }, { ...AT_ONCE, billing_cycle_anchor: { type: 'now' } })
  await goToMonth(isLong ? 12 : 4, 11)
  await expectState('price_pro_yearly', YEARLY + PACK / 2)
  const { nextExpiry } = await saas.run(saas.exports.credits.balance('anna'))
  expect(nextExpiry?.at.toISOString()).toMatch(/^2031-07-22/)
  fake.cancelSubscription(id)
  await expectState(YEARLY + PACK / 2)
  expect(saas.errors).toEqual([])
})

test('a trial gives the plan, and credits only once it is paid', async () => {
  const code = joinGuides().replace('stripe: {', `stripe: { ${findSnippets('subscription_data:').join()},`)
  const { fake, saas, subscribe, update, goToDay, getState } = await openSaas(code)

  const [annas, bens] = [await subscribe('anna'), await subscribe('ben')]
  expect(await getState('anna')).toEqual(['price_pro', 0])

  await goToDay(3)
  await update(annas, { trial_end: 'now' })
  fake.cancelSubscription(bens)
  await saas.deliverWebhooks()
  expect(await getState('anna')).toEqual(['price_pro', PRO])
  expect(await getState('ben')).toEqual([0])
})

test("a renewal's credits last the month after five changes of seats", async () => {
  const { fake, subscribe, change, goToDay, getCredits } = await openSaas()

  const id = await subscribe('anna')
  await goToDay(15)
  for (const quantity of [2, 3, 4, 5, 6]) await change(id, { quantity }, {})
  await goToDay(30)
  expect(fake.renew(id).lines.has_more).toBe(true)

  await goToDay(60)
  // Six seats for the second half of the first month, and for the second month.
  expect(await getCredits('anna')).toBe(6 * 1.5 * PRO)
})

test('an add-on does not hide the plan, as an item or as a subscription of its own', async () => {
  const [forPlan, forAddOn] = findSnippets('ignore:')
  const code = `${joinGuides().replace('stripe: {', `${forPlan}, stripe: {`)}
    app.post('/subscribe/storage', async (c) => {
      const stripe = { line_items: [{ price: 'price_storage', quantity: 1 }] }
      const answer = await payments.signUp('storage:ben', { stripe, customer: await getCustomer('ben'), ${forAddOn} })
      return c.text(answer.url ?? answer.status)
    })`
  const { fake, saas, click, subscribe, update, getState } = await openSaas(code)
  await update(await subscribe('anna'), { items: [{ price: 'price_storage' }], ...AT_ONCE })
  const plan = await subscribe('ben')
  fake.paySession(await click('ben', 'storage'))
  await saas.deliverWebhooks()
  for (const user of ['anna', 'ben']) {
    expect(await getState(user)).toEqual(['price_pro', 'price_storage', PRO])
    expect(await click(user, 'team')).toMatch(/already/)
  }
  expect(await click('ben', 'storage')).toBe('subscribed')

  fake.cancelSubscription(plan)
  await saas.deliverWebhooks()
  expect(await getState('ben')).toEqual(['price_storage', PRO])
  await subscribe('ben')
  expect(await getState('ben')).toEqual(['price_pro', 'price_storage', 2 * PRO])
})

test('a subscriber from before billonce is imported, and her next renewal grants credits', async () => {
  const { fake, saas, click, goToDay, getState } = await openSaas('')
  const { id } = fake.addSubscription({ customer: 'cus_old', price: 'price_pro' })
  fake.renew(id)
  saas.loseWebhooks()

  await goToDay(40)
  await saas.query("INSERT INTO customers VALUES ('anna', 'cus_old')")
  await saas.restart(joinGuides())
  await saas.run(saas.exports.payments.restore({ since: new Date() }))
  expect(await getState('anna')).toEqual(['price_pro', 0])
  expect(await click('anna')).toMatch(/already/)

  await goToDay(61)
  fake.renew(id)
  await saas.deliverWebhooks()
  expect(await getState('anna')).toEqual(['price_pro', PRO])
})

test('after a restore, a subscriber whose customer ID the backup lacks gets her plan back', async () => {
  const { fake, saas, click, subscribe, payPack, goToDay, getState } = await openSaas()
  const bens = await subscribe('ben')
  await goToDay(1)
  const since = new Date()
  const tables = await saas.query<{ name: string }>(
    "SELECT schemaname || '.' || tablename AS name FROM pg_tables WHERE schemaname IN ('public', 'billonce')",
  )
  for (const { name } of tables) await saas.query(`CREATE TABLE ${name}_backup AS TABLE ${name}`)

  await goToDay(2)
  await subscribe('anna')
  fake.refund(await payPack('anna'), 500)
  fake.cancelSubscription(bens)
  await saas.deliverWebhooks()
  await goToDay(3)

  await saas.restart(joinGuides().replace('payments.start()', ''))
  for (const { name } of tables)
    await saas.query(`DELETE FROM ${name}; INSERT INTO ${name} OVERRIDING SYSTEM VALUE TABLE ${name}_backup`)
  expect(await saas.query('SELECT user_id FROM customers')).toEqual([{ user_id: 'ben' }])
  await saas.run(saas.exports.payments.restore({ since }))
  expect(await getState('anna')).toEqual(['price_pro', PRO + PACK / 2])
  expect(await getState('ben')).toEqual([PRO])
  expect(await click('anna')).toMatch(/already/)
  expect(saas.errors).toEqual([])
})

test("0.5.0's recipes still work, and a shop that switches from them repeats nothing", async () => {
  const shop = await openSaas(textOf('test/docs/given/recipes-0.5.0.txt'))
  const { fake, saas, subscribe, payPack, goToDay, getCredits, getState, getPayment } = shop
  await saas.query(`CREATE TABLE plans (
    subscription text PRIMARY KEY, customer text, price text, status text, has_paid boolean, created bigint)`)
  const id = await subscribe('anna')
  const pack = await payPack('anna')
  fake.refund(pack, 250)
  await saas.deliverWebhooks()
  expect(await saas.query('SELECT price FROM plans WHERE has_paid')).toEqual([{ price: 'price_pro' }])
  expect(await getCredits('anna')).toBe(PRO + 0.75 * PACK)

  // The deploy has begun, and an old process still gets a renewal and a refund.
  await goToDay(30)
  const since = new Date()
  fake.renew(id)
  fake.refund(pack, 250)
  await saas.deliverWebhooks()
  const options = `\ngrants: { ...grants, since: new Date(${since.getTime()}) }, onReversed() {},`
  await saas.restart(joinGuides().replace('\ngrants,', options))
  await saas.run(saas.exports.payments.restore({ since }))
  expect(await getState('anna')).toEqual(['price_pro', 2 * PRO + 0.5 * PACK])

  fake.refund(pack, 500)
  fake.refund(getPayment(id), 900)
  await saas.deliverWebhooks()
  expect(await getState('anna')).toEqual(['price_pro', PRO])
  expect(saas.errors).toEqual([])
})
