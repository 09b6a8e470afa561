import { createCredits } from 'billonce/credits'
import { createInbox, stripeEvents } from 'billonce/inbox'
import { drizzleAdapter, postgresJournal } from 'billonce/postgres'
import { describeAnswer, stripePayments } from 'billonce/stripe'
import { sql } from 'drizzle-orm'
import Stripe from 'stripe'
import { db as drizzle, endedPlans, plans, pool } from './db'

export const APP_URL = process.env['APP_URL'] ?? 'http://localhost:3000'
export const PACK = { price: 'price_pack', cents: 900, credits: 50_000 }
export const PLAN = { price: 'price_plan', cents: 1900, credits: 200_000, graceDays: 3 }

const { STRIPE_SECRET_KEY: secretKey = 'unset', STRIPE_WEBHOOK_SECRET: secret = [] } = process.env // for `next build`
const fake = URL.parse(process.env['STRIPE_URL'] ?? '')
export const stripe = new Stripe(secretKey, fake ? { host: fake.hostname, port: fake.port, protocol: 'http' } : {})

const ormAdapter = drizzleAdapter(drizzle, sql)
export const credits = createCredits({ pool, schema: 'billonce', ormAdapter })
export const inbox = createInbox({ pool, schema: 'billonce', ormAdapter })
const getOwner = (order: string) => order.split(':')[1] // an order ID is pack:cus_7:1 or plan:cus_7:1

export const payments = stripePayments({
  scope: 'launchnote/test',
  secretKey,
  webhookSecret: secret,
  baseUrl: fake?.origin,
  returnUrl: APP_URL,
  journal: postgresJournal({ pool, schema: 'billonce' }),
  ormAdapter,
  checkout: true,
  async onPaid(order, { checkout: { subscription: id } }, db) {
    if (id) await db.insert(plans).values({ id, customer: getOwner(order) })
    else await credits.grant(getOwner(order), PACK.credits, { operationId: order, description: 'Pack', db })
  },
  async onFailed(_order, _code, _db, id) {
    if (id && (await stripe.subscriptions.retrieve(id)).status !== 'canceled') await stripe.subscriptions.cancel(id)
  },
  async onReversed(order, { id: operationId, paymentId, amount, status }, db) {
    const paid = order.startsWith('pack:') ? await payments.find(order) : undefined
    if (paid?.status !== 'paid' || paid.payment.id !== paymentId || status.startsWith('warning_')) return
    const [owner, share] = [getOwner(order), Math.ceil((PACK.credits * amount) / (paid.payment.amount ?? amount))]
    if (['won', 'prevented', 'failed', 'canceled'].includes(status)) await credits.refund(owner, { operationId, db })
    else await credits.revoke(owner, { operationId, grant: order, amount: share, db })
  },
})

export const types = ['invoice.paid', 'customer.subscription.deleted']
export const webhook = inbox.events(stripeEvents<Stripe.Event>({ secret, only: types }), async ({ event, db }) => {
  if (event.type === 'customer.subscription.deleted') await db.insert(endedPlans).values({ id: event.data.object.id })
  if (event.type !== 'invoice.paid') return
  const { id, customer, billing_reason: reason, lines } = await stripe.invoices.retrieve(event.data.object.id)
  if (typeof customer !== 'string' || (reason !== 'subscription_create' && reason !== 'subscription_cycle')) return
  const periodEnd = Math.max(...lines.data.map(({ period }) => period.end))
  const expiresAt = new Date((periodEnd + PLAN.graceDays * 86_400) * 1000)
  await credits.grant(customer, PLAN.credits, { operationId: id, expiresAt, description: 'Pro', db })
})

export const describeOrder = async (order: string, customer: string) =>
  getOwner(order) === customer ? describeAnswer(await payments.find(order)) : undefined
