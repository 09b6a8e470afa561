import type Stripe from 'stripe'
import { db, endedSubscriptions } from '@/lib/db'
import { payments } from '@/lib/payments'

export async function POST(request: Request) {
  const response = await payments.handle(request.clone()) // checks the signature
  if (!response.ok) return response
  const event: Stripe.Event = await request.json()
  if (event.type === 'customer.subscription.deleted') {
    await db.insert(endedSubscriptions).values({ id: event.data.object.id }).onConflictDoNothing()
  }
  return response
}
