import { drizzleAdapter, postgresJournal } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { sql } from 'drizzle-orm'
import { db, listPurchases, pool, purchases, type User } from './db'

const APP_URL = process.env['APP_URL'] ?? 'http://localhost:3000'
const PRODUCTS = {
  pack: { mode: 'payment', line_items: [{ price: 'price_pack', quantity: 1 }] },
  plan: { mode: 'subscription', line_items: [{ price: 'price_plan', quantity: 1 }] },
} as const
export type Product = keyof typeof PRODUCTS

export const payments = stripePayments({
  scope: 'saas/test',
  secretKey: process.env['STRIPE_SECRET_KEY'] ?? '',
  webhookSecret: process.env['STRIPE_WEBHOOK_SECRET'],
  baseUrl: process.env['STRIPE_URL'], // set only for a fake Stripe
  returnUrl: `${APP_URL}/thanks`,
  journal: postgresJournal({ pool, schema: 'billonce' }),
  ormAdapter: drizzleAdapter(db, sql),
  checkout: true,
  async onPaid(id, { checkout: { metadata, subscription } }, tx) {
    await tx.insert(purchases).values({ id, userId: metadata['user'], subscription }).onConflictDoNothing()
  },
})
payments.start({ replace: true })

/** The same ID on every device, until the pack is granted or the subscription has ended. */
export async function getOrderId(user: User, product: Product) {
  const used = (await listPurchases(user)).filter(({ isActivePlan }) => !isActivePlan).map(({ id }) => id)
  return await payments.nextOrderId(`${product}:${user.id}`, { used })
}

/** Returns the URL to send the user to. `id` is the order that their page has offered. */
export async function startCheckout(user: User, product: Product, id: string) {
  const returnUrl = `${APP_URL}/thanks?order=${encodeURIComponent(id)}`
  if (id !== (await getOrderId(user, product))) return returnUrl // an old tab
  const stripe = { ...PRODUCTS[product], metadata: { user: user.id }, cancel_url: APP_URL }
  const answer = await payments.checkout(id, { stripe, returnUrl, customer: user.customer, createdAt: user.createdAt })
  return answer.status === 'requires-action' ? answer.url : returnUrl
}
