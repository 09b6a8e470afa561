import { eq, sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { index, pgTable, text, timestamp, uuid } from 'drizzle-orm/pg-core'
import { Pool } from 'pg'

export const users = pgTable('users', {
  // Random, because it is part of every order ID. After a restore, a sequence would give a lost user's ID to a new user.
  id: uuid().primaryKey().defaultRandom(),
  name: text().notNull().unique(),
  customer: text().notNull(),
  createdAt: timestamp('created_at', { withTimezone: true }).notNull().defaultNow(),
})
export type User = typeof users.$inferSelect

/** One row for each paid order. It has no foreign key, so that a payment is recorded even if a restore lost its user. */
export const purchases = pgTable(
  'purchases',
  { id: text().primaryKey(), userId: text('user_id').notNull(), subscription: text() },
  (table) => [index('purchases_user_id').on(table.userId)],
)

/** A table of its own, because the webhook for a subscription's end can arrive before `onPaid` has run. */
export const endedSubscriptions = pgTable('ended_subscriptions', { id: text().primaryKey() })

export const pool = new Pool({ connectionString: process.env['DATABASE_URL'] })
pool.on('error', (error) => console.error('An idle database connection was lost:', error.message))
export const db = drizzle(pool)

export async function listPurchases(user: User) {
  const isActivePlan = sql<boolean>`${purchases.subscription} IS NOT NULL AND ${endedSubscriptions.id} IS NULL`
  return await db
    .select({ id: purchases.id, subscription: purchases.subscription, isActivePlan })
    .from(purchases)
    .leftJoin(endedSubscriptions, eq(endedSubscriptions.id, purchases.subscription))
    .where(eq(purchases.userId, user.id))
}
