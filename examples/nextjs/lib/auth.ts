/** Anyone can sign in under any name. Replace this with your own authentication, and keep how the customer is made. */
import { and, eq, isNull } from 'drizzle-orm'
import { cookies } from 'next/headers'
import { redirect } from 'next/navigation'
import { stripe } from './billing'
import { db, users } from './db'

export async function requireUser() {
  const name = (await cookies()).get('user')?.value
  const [user] = name === undefined ? [] : await db.select().from(users).where(eq(users.name, name))
  return user?.customer ? { ...user, customer: user.customer } : redirect('/sign-in')
}

export async function signInAs(name: string) {
  await db.insert(users).values({ name }).onConflictDoNothing()
  const [{ id, customer }] = await db.select().from(users).where(eq(users.name, name))
  if (!customer) {
    // With this key, two tabs get the same customer. A stored one is never replaced.
    const created = await stripe.customers.create({ name }, { idempotencyKey: `customer:${id}` })
    const hasNone = and(eq(users.id, id), isNull(users.customer))
    await db.update(users).set({ customer: created.id }).where(hasNone)
  }
  const jar = await cookies()
  jar.set('user', name, { httpOnly: true, sameSite: 'lax' })
}

/** Vercel's cron jobs send this header: https://vercel.com/docs/cron-jobs/manage-cron-jobs#securing-cron-jobs */
export function isCronJob(request: Request) {
  const secret = process.env['CRON_SECRET']
  return Boolean(secret) && request.headers.get('authorization') === `Bearer ${secret}`
}
