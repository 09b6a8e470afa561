/** Anyone can sign in under any name. Replace this with your own authentication, and keep how the customer is made. */
import { eq } from 'drizzle-orm'
import { cookies } from 'next/headers'
import { redirect } from 'next/navigation'
import { credits } from './billing'
import { db, users } from './db'
import { WELCOME_CREDITS } from './products'
import { stripe } from './stripe'

export async function requireUser() {
  const name = (await cookies()).get('user')?.value
  const [user] = name === undefined ? [] : await db.select().from(users).where(eq(users.name, name))
  return user?.customer ? { ...user, customer: user.customer } : redirect('/sign-in')
}

export async function signInAs(name: string) {
  await db.insert(users).values({ name }).onConflictDoNothing()
  await db.transaction(async (tx) => {
    // The lock makes a second tab wait for this customer. An idempotency key would replay an error of Stripe for a day.
    const [user] = await tx.select().from(users).where(eq(users.name, name)).for('update')
    if (user.customer) return
    const { id } = await stripe.customers.create({ name }, { timeout: 10_000 })
    await tx.update(users).set({ customer: id }).where(eq(users.id, user.id))
    await credits.grant(id, WELCOME_CREDITS, { operationId: 'welcome', description: 'Welcome gift', db: tx })
  })
  const jar = await cookies()
  jar.set('user', name, { httpOnly: true, sameSite: 'lax' })
}

/** Vercel's cron jobs send this header: https://vercel.com/docs/cron-jobs/manage-cron-jobs#securing-cron-jobs */
export function isCronJob(request: Request) {
  const secret = process.env['CRON_SECRET']
  return Boolean(secret) && request.headers.get('authorization') === `Bearer ${secret}`
}
