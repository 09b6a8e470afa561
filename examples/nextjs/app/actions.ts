'use server'
import { describeCheckout } from 'billonce/stripe'
import { redirect } from 'next/navigation'
import { requireUser } from '@/lib/auth'
import { APP_URL, PACK, payments, PLAN, stripe } from '@/lib/billing'

const sell = ({ price }: { price: string }) => ({ line_items: [{ price, quantity: 1 }], cancel_url: APP_URL })
const returnUrl = (order: string) => `${APP_URL}/?order=${encodeURIComponent(order)}`

export async function buyPack(id: string) {
  const { customer, createdAt } = await requireUser()
  if (!id.startsWith(`pack:${customer}:`)) redirect('/') // the ID comes from the browser
  const answer = await payments.checkout(id, { stripe: sell(PACK), customer, createdAt, returnUrl: returnUrl(id) })
  return answer.status === 'requires-action' ? redirect(answer.url) : describeCheckout(answer).message
}

export async function subscribe() {
  const { customer, createdAt } = await requireUser()
  const answer = await payments.signUp(`plan:${customer}`, { stripe: sell(PLAN), customer, createdAt, returnUrl })
  return answer.status === 'requires-action' ? redirect(answer.url) : describeCheckout(answer).message
}

export async function openPortal() {
  const { customer } = await requireUser()
  return redirect((await stripe.billingPortal.sessions.create({ customer, return_url: `${APP_URL}/?portal` })).url)
}
