/** Anyone can sign in under any name. Replace this file with your own authentication. */
import { eq } from 'drizzle-orm'
import { cookies } from 'next/headers'
import { db, users, type User } from './db'
import { createStripeClient } from './stripe'

export async function getUser(): Promise<User | undefined> {
  const name = (await cookies()).get('user')?.value
  return name === undefined ? undefined : await findUser(name)
}

export async function signInAs(name: string) {
  if (!(await findUser(name))) {
    // Create the customer with the account, not at the first checkout. Then two tabs cannot get two customers, and no
    // backup has the user without their customer.
    const customer = await createStripeClient().customers.create({ name })
    await db.insert(users).values({ name, customer: customer.id }).onConflictDoNothing()
  }
  const jar = await cookies()
  jar.set('user', name, { httpOnly: true, sameSite: 'lax' })
}

async function findUser(name: string): Promise<User | undefined> {
  return (await db.select().from(users).where(eq(users.name, name))).at(0)
}
