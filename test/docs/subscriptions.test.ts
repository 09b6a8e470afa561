/** Runs the SQL and the TypeScript of docs/subscriptions.md against PostgreSQL and the fake Stripe. */
import { createInbox, stripeEvents } from 'billonce/inbox'
import type { Inbox } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { Hono } from 'hono'
import pg from 'pg'
import { expect, test } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

const PAGE = 'docs/subscriptions.md'

interface SignUp {
  readonly payments: StripePayments
  readonly subscribe: (user: { customer: string; createdAt: Date }) => Promise<string>
}

test('a user has one subscription at a time, and each renewal is recorded once', async () => {
  const database = await newDatabase()
  const pool = new pg.Pool({ connectionString: database.url })
  await pool.query(blocksOf(textOf(PAGE), 'sql')[0]?.code ?? '')
  const stripe = createStripe({ prices: { price_pro: { amount: 900, currency: 'eur', interval: 'month' } } })
  const app = new Hono()
  const env = {
    STRIPE_SECRET_KEY: 'sk_test_1',
    STRIPE_WEBHOOK_SECRET: 'whsec_test',
    STRIPE_RENEWALS_SECRET: 'whsec_test',
  }
  const scope = {
    app,
    createInbox,
    postgresJournal,
    stripeEvents,
    stripePayments: (options: StripePaymentsOptions) => stripePayments({ ...options, fetch: stripe.fetch }),
    process: { env, once: () => {} },
    Pool: function Pool() {
      return pool
    },
  }
  const { payments, subscribe } = await runBlock<SignUp>(PAGE, 'nextOrderId', scope, '{ payments, subscribe }')
  const { inbox, stop } = await runBlock<{ inbox: Inbox; stop: () => Promise<void> }>(
    PAGE,
    'createInbox',
    scope,
    '{ inbox, stop }',
  )
  const deliverAll = async (): Promise<void> => {
    for (const event of stripe.events.toReversed()) {
      for (const path of ['webhook', 'renewals']) {
        const response = await app.fetch(await stripe.webhook(event, { url: `https://saas.example/billing/${path}` }))
        expect(response.status).toBe(200)
      }
    }
    await inbox.resume()
  }
  const count = async (table: string): Promise<number | null> => (await pool.query(`SELECT FROM ${table}`)).rowCount

  try {
    const user = { customer: 'cus_1', createdAt: new Date() }
    for (const url of await Promise.all([subscribe(user), subscribe(user)])) stripe.paySession(url)
    const [{ id } = { id: '' }] = stripe.ledger.subscriptions
    stripe.renew(id)
    await deliverAll()
    expect(await subscribe(user)).toContain('/thanks?order=')
    expect(stripe.ledger.subscriptions).toHaveLength(1)

    stripe.cancelSubscription(id)
    await deliverAll()
    await expect.poll(async () => await count('ended_subscriptions')).toBe(1)
    stripe.paySession(await subscribe(user))
    await deliverAll()
    expect(stripe.ledger.subscriptions.map(({ status }) => status)).toEqual(['canceled', 'active'])
    expect([await count('signups'), await count('renewals')]).toEqual([2, 1])
  } finally {
    await Promise.all([stop(), payments.close()])
    await pool.end()
    await database.stop()
  }
})
