/**
 * Takes the blocks of docs/recipes/stripe-subscriptions.md through ordinary weeks. stripe-checkout.test.ts compiles
 * them.
 */
import { savedFailure, status } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import type { StripeOptions } from 'billonce/testing/stripe'
import { expect, test } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../src/core/util/time.ts'
import { isLong } from '../support/length.ts'
import { newDatabase } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { Guide, joinBlocks } from './stripe-guide.ts'

const PAGE = 'docs/recipes/stripe-subscriptions.md'
const SESSION_URL = /\/c\/pay\/cs_/

interface Saas {
  getPrices(userId: string): Promise<string[]>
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
    getPrices: (user: string) => saas.exports.getPrices(user),
    getSubscription: (url: string) => fake.session(url).subscription ?? '',
  }
}

test(
  'a user has one subscription at a time, has the plan that she pays for, and reads what is true',
  { tags: 'full' },
  async () => {
    const { fake, saas, click, readThanks, getPrices, getSubscription } = await openSaas()

    // A double click, and then an old tab with another plan.
    const post = (): Promise<string> => saas.visit('anna', 'POST', '/subscribe/pro')
    const [pro, again] = await saas.run(Promise.all([post(), post()]))
    expect(pro).toEqual(expect.stringMatching(SESSION_URL))
    expect(again).toEqual(pro)
    fake.paySession(pro)
    await saas.deliverWebhooks()
    expect(await getPrices('anna')).toEqual(['price_pro'])
    expect(await readThanks('anna', pro)).toContain('Your payment has been received')
    expect(await readThanks('ben', pro)).toBe('404 Not Found')
    await saas.advanceTime(DAY_MS)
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
    await saas.advanceTime(DAY_MS)
    expect(await getPrices('ben')).toEqual(['price_pro'])

    // An hour of errors, for a new user and for a subscriber. Stripe stores the first under its idempotency key.
    fake.faults.add(savedFailure(500, { kind: 'create-customer', times: 1 }))
    expect(await click('carl')).toMatch(/try again/i)
    fake.faults.add(status(503))
    for (const user of ['carl', 'ben']) expect(await click(user)).toMatch(/try again/i)
    await saas.advanceTime(HOUR_MS)
    fake.faults.clear()
    expect(await click('carl')).toMatch(SESSION_URL)

    // A renewal and a cancellation are lost. The user signs up again before the sweep finds them.
    await saas.advanceTime(28 * DAY_MS)
    fake.renew(getSubscription(pro))
    fake.cancelSubscription(getSubscription(pro))
    saas.loseWebhooks()
    const team = await click('anna', 'team')
    fake.paySession(team)
    await saas.deliverWebhooks()
    await saas.advanceTime(HOUR_MS)
    expect(await getPrices('anna')).toEqual(['price_team'])

    // A failed renewal keeps the plan while Stripe retries.
    fake.renew(getSubscription(bens), 'pm_card_chargeDeclined')
    await saas.deliverWebhooks()
    expect(await getPrices('ben')).toEqual(['price_pro'])
    fake.cancelSubscription(getSubscription(bens))
    await saas.deliverWebhooks()
    expect(await getPrices('ben')).toEqual([])

    // A wrong price.
    fake.archivePrice('price_pro')
    saas.errors.length = 0
    expect(await click('carl')).toMatch(/contact us/)
    expect(saas.errors).toEqual([expect.stringContaining('price')])

    expect(new Set(fake.ledger.sessions.map(({ customer }) => customer)).size).toBe(3)
    expect(fake.ledger.charges.map(({ amount }) => amount)).toEqual([900, 900, 900, 2900])
    expect(fake.ledger.subscriptions.map((one) => one.status)).toEqual(['canceled', 'canceled', 'active'])
  },
)

test("the cancellation of an erased user's plan creates no row", async () => {
  const { fake, saas, click, getSubscription } = await openSaas()

  const url = await click('anna')
  fake.paySession(url)
  await saas.deliverWebhooks()
  fake.cancelSubscription(getSubscription(url))
  await saas.query('TRUNCATE customers, subscriptions')
  await saas.deliverWebhooks()
  const rows = await saas.query('SELECT customer FROM customers UNION SELECT customer FROM subscriptions')
  expect(rows).toEqual([])
  expect(saas.errors).toEqual([])
})

const OTHER_BEHAVIORS: StripeOptions[] = [
  { afterFailedFirstDebit: 'past_due' },
  { invoiceAfterFailedFirstDebit: 'open' },
]

test.each([{}, ...(isLong ? OTHER_BEHAVIORS : [])])(
  'a failed first debit gives no plan, and leaves nothing for Stripe to collect: %o',
  { tags: 'full' },
  async (options) => {
    const { fake, saas, click, readThanks, getPrices, getSubscription } = await openSaas(options)
    const url = await click('anna')
    fake.paySession(url, 'pm_sepaDebit_insufficientFunds_de')
    await saas.deliverWebhooks()
    expect(fake.subscription(getSubscription(url)).status).toBe('active')
    expect(await saas.query('SELECT is_active FROM subscriptions')).toEqual([{ is_active: false }])
    expect(await getPrices('anna')).toEqual([])
    expect(await readThanks('anna', url)).not.toContain('Thank you')
    expect(await click('anna')).not.toMatch(SESSION_URL)

    await saas.advanceTime(4 * DAY_MS)
    fake.settle(fake.invoiceIntent(fake.ledger.invoices[0]?.id ?? '')?.id ?? '', 'failed')
    // The process dies in onFailed, which then runs again.
    saas.killAfter(/subscriptions\/sub_/)
    await saas.advanceTime(2 * DAY_MS)
    expect(fake.subscription(getSubscription(url)).status).toBe('canceled')
    await saas.restart()
    expect(await getPrices('anna')).toEqual([])
    expect(await readThanks('anna', url)).toContain('has not been paid')

    fake.paySession(await click('anna'))
    await saas.deliverWebhooks()
    expect(await getPrices('anna')).toEqual(['price_pro'])
    expect(fake.ledger.charges).toHaveLength(1)
    expect(saas.errors.filter((error) => error.includes('canceled'))).toEqual([])
  },
)
