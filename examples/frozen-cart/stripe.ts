/** Connects the cart to Stripe's card forms. */
import { settle } from './settle.ts'
import { payments } from './your-code.ts'

export function toOrderId(hash: string) {
  return payments.nextOrderId(hash, { used: [] })
}

export async function isUnpaid(orderId: string) {
  // Stripe can still cancel some bank debits, but the customer expects that order to ship.
  const answer = await payments.find(orderId)
  if (answer?.status === 'processing') return false

  return (await payments.cancel(orderId)) === 'canceled'
}

export function onPaid(orderId: string, payment: { id: string }) {
  return settle(orderId, payment.id)
}
