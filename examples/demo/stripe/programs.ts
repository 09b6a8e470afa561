/**
 * Three programs that charge a saved card for the same order. Each reports whether the order is paid.
 * billonce is imported only by the programs that use it, because the demo starts dozens of processes.
 */
import { createPaymentIntent, createSession, post, retrieveSessionStatus } from './sdk.ts'

export type Status = 'paid' | 'not paid' | 'unknown'

const { STRIPE_URL = '' } = process.env
export const order = {
  id: 'order-991',
  amount: 4800,
  currency: 'usd',
  customer: 'cus_1',
  paymentMethod: 'pm_card_visa',
}
/** What the customer buys on Stripe's hosted page. */
export const purchases = {
  checkout: { mode: 'payment', price: 'price_pen' },
  subscribe: { mode: 'subscription', price: 'price_plan', customer: order.customer },
} as const
type Purchase = (typeof purchases)[keyof typeof purchases]

const paymentOptions = {
  scope: 'demo/test',
  secretKey: 'sk_test_demo',
  baseUrl: STRIPE_URL,
  returnUrl: 'https://shop.example',
}

export const programs = {
  /** The official SDK, as most people call it. */
  async 'automatic key'(): Promise<Status> {
    return await createPaymentIntent(STRIPE_URL, order)
  },

  /** The official SDK, and the order ID as the key. */
  async 'fixed key'(): Promise<Status> {
    return await createPaymentIntent(STRIPE_URL, order, order.id)
  },

  /** The journal is an SQLite file, which both devices and the next start share. */
  async billonce(): Promise<Status> {
    const { stripePayments } = await import('billonce/stripe')
    const payments = stripePayments(paymentOptions)
    const { id, ...details } = order
    const { status } = await payments.charge(id, details)
    await payments.close()
    if (status === 'paid') return 'paid'
    return status === 'declined' || status === 'refused' ? 'not paid' : 'unknown'
  },
}

export type Program = keyof typeof programs

const refund = (payment: string, key?: string, fetch?: typeof globalThis.fetch): Promise<Status> =>
  post(`${STRIPE_URL}/v1/refunds`, { payment_intent: payment, amount: '500' }, key, fetch)

/** The same three programs, refunding part of a payment. Each reports whether the refund is paid. */
export const refunds: Record<Program, (payment: string) => Promise<Status>> = {
  'automatic key': (payment) => refund(payment),
  'fixed key': (payment) => refund(payment, 'return-7'),

  /** The same SDK and the same key, with billonce as its `fetch`. */
  async billonce(payment) {
    const { journaledFetch, stripeApi } = await import('billonce/fetch')
    const { fetch, billing } = journaledFetch({
      api: stripeApi({ baseUrl: STRIPE_URL }),
      scope: 'demo/test',
      credentials: { authorization: 'Bearer sk_test_demo' },
      storedKeys: true,
    })
    const status = await refund(payment, 'return-7', fetch)
    await billing.close()
    return status
  },
}

/** Sends the customer to Stripe's hosted page, and resolves when they are back. */
export type Redirect = (url: string) => Promise<void>

async function payWithNewSession({ price, ...params }: Purchase, redirect: Redirect, key?: string): Promise<Status> {
  const session = await createSession(STRIPE_URL, price, key, params)
  if (!session) return 'unknown'
  await redirect(session.url)
  return await retrieveSessionStatus(STRIPE_URL, session.id)
}

/** The same three programs, handling a click on "Buy" with Stripe Checkout. Each reports what its success page says. */
export const checkouts: Record<Program, (purchase: Purchase, redirect: Redirect) => Promise<Status>> = {
  'automatic key': (purchase, redirect) => payWithNewSession(purchase, redirect),
  'fixed key': (purchase, redirect) => payWithNewSession(purchase, redirect, order.id),

  async billonce({ price, ...params }, redirect) {
    const { stripePayments } = await import('billonce/stripe')
    const payments = stripePayments({ ...paymentOptions, checkout: true })
    const stripe = { line_items: [{ price, quantity: 1 }] }
    const answer =
      params.mode === 'subscription'
        ? await payments.signUp('plan', { stripe, customer: params.customer })
        : { ...(await payments.checkout(order.id, { stripe })), orderId: order.id }
    if (answer.status === 'requires-action') await redirect(answer.url)
    const found = await payments.find(answer.orderId)
    await payments.close()
    return found?.status === 'paid' ? 'paid' : 'unknown'
  },
}
