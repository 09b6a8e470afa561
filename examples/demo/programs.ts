/** Three programs that charge a saved card for the same order. Each reports whether the order is paid. */
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { stripePayments } from 'billonce/stripe'
import { createPaymentIntent, post } from './sdk.ts'

export type Status = 'paid' | 'not paid' | 'unknown'

const { STRIPE_URL = '' } = process.env
export const order = {
  id: 'order-991',
  amount: 4800,
  currency: 'usd',
  customer: 'cus_1',
  paymentMethod: 'pm_card_visa',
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
    const payments = stripePayments({
      scope: 'demo/test',
      secretKey: 'sk_test_demo',
      baseUrl: STRIPE_URL,
      returnUrl: 'https://shop.example',
      order: () => undefined, // there is no checkout page
    })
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
    const { fetch, billing } = journaledFetch({
      api: stripeApi({ baseUrl: STRIPE_URL }),
      scope: 'demo/test',
      credentials: { authorization: 'Bearer sk_test_demo' },
    })
    const status = await refund(payment, 'return-7', fetch)
    await billing.close()
    return status
  },
}
