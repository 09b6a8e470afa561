import { and, eq, isNull } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { index, pgTable, text, timestamp, uuid } from 'drizzle-orm/pg-core'
import { Pool } from 'pg'

export const users = pgTable('users', {
  id: uuid().primaryKey().defaultRandom(),
  name: text().notNull().unique(),
  /** Stripe's customer ID. It also names the user's orders and her account in the ledger, so never change it. */
  customer: text().unique(),
  createdAt: timestamp('created_at', { withTimezone: true }).notNull().defaultNow(),
})

/** The subscriptions whose first invoice was paid. `id` is no key, because `onPaid` can run again after a restore. */
export const plans = pgTable('plans', { id: text().notNull(), customer: text().notNull() }, (table) => [
  index('plans_customer').on(table.customer),
])

/** A table of its own, because a subscription's end can arrive before `onPaid` has run. */
export const endedPlans = pgTable('ended_plans', { id: text().notNull() }, (table) => [
  index('ended_plans_id').on(table.id),
])

export const pool = new Pool({ connectionString: process.env['DATABASE_URL'] })
pool.on('error', (error) => console.error('An idle database connection was lost:', error.message))
export const db = drizzle(pool)

export async function hasPlan(customer: string) {
  const live = await db
    .select()
    .from(plans)
    .leftJoin(endedPlans, eq(endedPlans.id, plans.id))
    .where(and(eq(plans.customer, customer), isNull(endedPlans.id)))
  return live.length > 0
}
