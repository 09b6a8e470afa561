'use server'
import { describeCheckout } from 'billonce/stripe'
import { redirect } from 'next/navigation'
import { requireUser } from '@/lib/auth'
import { APP_URL, payments } from '@/lib/billing'
import { findPlan, PACK } from '@/lib/products'
import { stripe } from '@/lib/stripe'

const getReturnUrl = (orderId: string) => `${APP_URL}/?order=${encodeURIComponent(orderId)}`

export async function buyPack(orderId: string) {
  const { customer, createdAt } = await requireUser()
  if (!orderId.startsWith(`pack:${customer}:`)) redirect('/') // arguments come from the browser
  const answer = await payments.checkout(orderId, {
    stripe: { line_items: [{ price: PACK.price, quantity: 1 }], cancel_url: APP_URL },
    customer,
    createdAt,
    returnUrl: getReturnUrl(orderId),
  })
  if (answer.status === 'requires-action') redirect(answer.url)
  return describeCheckout(answer).message
}

export async function subscribe(price: string) {
  const { customer, createdAt } = await requireUser()
  if (!findPlan(price)) redirect('/')
  // All plans share one name, so that two tabs cannot buy both.
  const answer = await payments.signUp(`plan:${customer}`, {
    stripe: { line_items: [{ price, quantity: 1 }], cancel_url: APP_URL },
    customer,
    createdAt,
    returnUrl: getReturnUrl,
  })
  if (answer.status === 'requires-action') redirect(answer.url)
  return describeCheckout(answer).message
}

export async function openPortal() {
  const { customer } = await requireUser()
  const portal = await stripe.billingPortal.sessions.create({ customer, return_url: `${APP_URL}/?portal` })
  return redirect(portal.url)
}
