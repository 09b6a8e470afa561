/** Takes the blocks of docs/subscriptions.md through ordinary weeks. stripe-checkout.test.ts compiles them. */
import { savedFailure, status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import type { StripeOptions } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/model/time.ts'
import { isLong } from '../support/length.ts'
import { newDatabase } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { Guide, joinBlocks } from './stripe-guide.ts'

const PAGE = 'docs/subscriptions.md'
const SESSION_URL = /\/c\/pay\/cs_/

interface Saas {
  getPlan(userId: string): Promise<string | undefined>
  catchUp(): Promise<number>
}

virtualTime()

async function openSaas(options: StripeOptions = {}) {
  const monthly = { currency: 'eur', interval: 'month' } as const
  const prices = { price_pro: { ...monthly, amount: 900 }, price_team: { ...monthly, amount: 2900 } }
  const fake = createStripe({ prices, ...options })
  const code = joinBlocks(PAGE, 'typescript')
  const saas = await Guide.start<Saas>({ database: await newDatabase(), fake, page: PAGE, code })
  return {
    fake,
    saas,
    click: (user: string, plan = 'pro') => saas.run(saas.visit(user, 'POST', `/subscribe/${plan}`)),
    readThanks: (user: string, url: string) => saas.run(saas.visit(user, 'GET', fake.session(url).success_url ?? '')),
    getPlan: (user: string) => saas.exports.getPlan(user),
    getSubscription: (url: string) => fake.session(url).subscription ?? '',
    catchUp: async () => {
      await saas.run(saas.exports.catchUp())
      await saas.pass(2 * MINUTE_MS)
    },
  }
}

test('a user has one subscription at a time, has the plan that she pays for, and reads what is true', async () => {
  const { fake, saas, click, readThanks, getPlan, getSubscription, catchUp } = await openSaas()

  // A double click, and then an old tab with another plan.
  const post = (): Promise<string> => saas.visit('anna', 'POST', '/subscribe/pro')
  const [pro, again] = await saas.run(Promise.all([post(), post()]))
  expect([pro, again]).toEqual([expect.stringMatching(SESSION_URL), pro])
  fake.paySession(pro)
  await saas.deliverWebhooks()
  expect(await getPlan('anna')).toBe('price_pro')
  expect(await readThanks('anna', pro)).toContain('Your payment has been received')
  expect(await readThanks('ben', pro)).toBe('404 Not Found')
  await saas.pass(DAY_MS)
  expect(await click('anna', 'team')).toMatch(/already/)

  // Two kills. Then the webhooks are lost, and the user never returns.
  for (const url of [/customers$/, /checkout\/sessions$/]) {
    saas.killAfter(url)
    await expect(click('ben')).rejects.toThrow('Failed to fetch')
    await saas.restart()
  }
  const bens = await click('ben')
  fake.paySession(bens)
  saas.loseWebhooks()
  await saas.pass(DAY_MS)
  expect(await getPlan('ben')).toBe('price_pro')

  // An hour of errors, for a new user and for a subscriber. Stripe stores the first under its idempotency key.
  fake.faults.add(savedFailure(500, { kind: 'create-customer', times: 1 }))
  expect(await click('carl')).toMatch(/try again/i)
  fake.faults.add(status(503))
  for (const user of ['carl', 'ben']) expect(await click(user)).toMatch(/try again/i)
  await saas.pass(HOUR_MS)
  fake.faults.clear()
  expect(await click('carl')).toMatch(SESSION_URL)

  // A renewal and a cancellation are lost. The user signs up again before they are caught up.
  await saas.pass(28 * DAY_MS)
  fake.renew(getSubscription(pro))
  fake.cancelSubscription(getSubscription(pro))
  saas.loseWebhooks()
  const team = await click('anna', 'team')
  fake.paySession(team)
  await saas.deliverWebhooks()
  expect(await getPlan('anna')).toBe('price_team')
  await saas.pass(3 * DAY_MS)
  await catchUp()
  expect(await saas.query("SELECT status FROM plans WHERE price = 'price_pro' ORDER BY status")).toEqual([
    { status: 'active' },
    { status: 'canceled' },
  ])
  expect(await getPlan('anna')).toBe('price_team')

  // A failed renewal keeps the plan while Stripe retries.
  fake.renew(getSubscription(bens), 'pm_card_chargeDeclined')
  await saas.deliverWebhooks()
  expect(await getPlan('ben')).toBe('price_pro')
  fake.cancelSubscription(getSubscription(bens))
  await saas.deliverWebhooks()
  expect(await getPlan('ben')).toBeUndefined()

  // A wrong price.
  fake.archivePrice('price_pro')
  saas.errors.length = 0
  expect(await click('carl')).toMatch(/contact us/)
  expect(saas.errors).toEqual([expect.stringContaining('price')])

  expect(await saas.query("SELECT FROM billonce.billonce_events WHERE event::text LIKE '%client_secret%'")).toEqual([])
  expect(new Set(fake.ledger.sessions.map(({ customer }) => customer)).size).toBe(3)
  expect(fake.ledger.charges.map(({ amount }) => amount)).toEqual([900, 900, 900, 2900])
  expect(fake.ledger.subscriptions.map((one) => one.status)).toEqual(['canceled', 'canceled', 'active'])
})

const OTHER_BEHAVIORS: StripeOptions[] = [
  { afterFailedFirstDebit: 'past_due' },
  { invoiceAfterFailedFirstDebit: 'open' },
]

test.each([{}, ...(isLong ? OTHER_BEHAVIORS : [])])(
  'a failed first debit gives no plan, and leaves nothing for Stripe to collect: %o',
  async (options) => {
    const { fake, saas, click, readThanks, getPlan, getSubscription } = await openSaas(options)
    const url = await click('anna')
    fake.paySession(url, 'pm_sepaDebit_insufficientFunds_de')
    await saas.deliverWebhooks()
    // The subscription changes while its debit is pending.
    const created = fake.events.find(({ type }) => type === 'customer.subscription.created') ?? expect.fail()
    const updated = { ...created, id: 'evt_updated', type: 'customer.subscription.updated' }
    await saas.run(saas.fetch(await fake.webhook(updated, { url: 'https://saas.example/billing/webhook' })))
    expect(await saas.query('SELECT status FROM plans')).toEqual([{ status: 'active' }])
    expect(await getPlan('anna')).toBeUndefined()
    expect(await readThanks('anna', url)).not.toContain('Thank you')
    expect(await click('anna')).not.toMatch(SESSION_URL)

    await saas.pass(4 * DAY_MS)
    fake.settle(fake.invoiceIntent(fake.ledger.invoices[0]?.id ?? '')?.id ?? '', 'failed')
    // The process dies in onFailed, which then runs again.
    saas.killAfter(/subscriptions\/sub_/)
    await saas.pass(2 * DAY_MS)
    expect(fake.subscription(getSubscription(url)).status).toBe('canceled')
    await saas.restart()
    expect(await getPlan('anna')).toBeUndefined()
    expect(await readThanks('anna', url)).toContain('has not been paid')

    fake.paySession(await click('anna'))
    await saas.deliverWebhooks()
    expect(await getPlan('anna')).toBe('price_pro')
    expect(fake.ledger.charges).toHaveLength(1)
    expect(saas.errors.filter((error) => error.includes('canceled'))).toEqual([])
  },
)

test('a subscriber from before billonce gets no second subscription, and her renewal gives her the plan', async () => {
  const { fake, saas, click, getPlan } = await openSaas()
  const { id } = fake.addSubscription({ customer: 'cus_old', price: 'price_pro' })
  await saas.query("INSERT INTO customers VALUES ('anna', 'cus_old')")
  expect(await click('anna')).toMatch(/already/)
  fake.renew(id)
  await saas.deliverWebhooks()
  expect(await getPlan('anna')).toBe('price_pro')
})
