'use server'
import { redirect } from 'next/navigation'
import { getUser, signInAs } from '@/lib/auth'
import { db, endedSubscriptions, listPurchases } from '@/lib/db'
import { createStripeClient } from '@/lib/stripe'

export async function signIn(form: FormData) {
  const name = form.get('name')
  if (typeof name === 'string' && name.trim() !== '') await signInAs(name.trim())
  redirect('/')
}

/** Cancellations and renewals stay with Stripe: billonce's job ends with the first invoice. */
export async function cancelPlan(id: string) {
  const user = await getUser()
  if (user && (await listPurchases(user)).some(({ subscription }) => subscription === id)) {
    const { subscriptions } = createStripeClient()
    // It may have been canceled in another tab, or its webhook may have been lost.
    if ((await subscriptions.retrieve(id)).status !== 'canceled') await subscriptions.cancel(id)
    await db.insert(endedSubscriptions).values({ id }).onConflictDoNothing()
  }
  redirect('/')
}
