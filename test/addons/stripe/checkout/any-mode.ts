/**
 * `signUp` chooses an order, and leaves the rest to `Orders.checkout`. The rules of one subscription's order are tested
 * there, with a fixed ID, because the public `checkout` throws for that mode.
 */
import type { CheckoutAnswer, CheckoutParams, StripePayments } from 'billonce/stripe'
import { vi } from 'vitest'
import { checkCheckout } from '../../../../src/addons/stripe/order/checkout-input.ts'
import { Orders } from '../../../../src/addons/stripe/order/orders.ts'

/** The class `Orders` of another release, for each of its `stripePayments`. */
export const otherOrders = new WeakMap<StripePayments, typeof Orders>()

/** Like `payments.checkout`, but also in the mode `subscription`. Works with an older release too. */
export function checkoutInAnyMode(
  payments: StripePayments,
  id: string,
  params: CheckoutParams,
): Promise<CheckoutAnswer> {
  const answering = payments.checkout(id, params)
  if (params.stripe['mode'] !== 'subscription') return answering

  return answering.catch(async (error: unknown) => {
    if (!String(error).includes('Use signUp')) throw error

    const { orders, returnUrl } = findOrders(payments)
    return (await orders.checkout(id, checkCheckout(params, returnUrl, Date.now()))) as CheckoutAnswer
  })
}

/** Makes a call that is intercepted before it reads or sends anything. */
function findOrders(payments: StripePayments): { orders: Orders; returnUrl: string } {
  using spy = vi
    .spyOn((otherOrders.get(payments) ?? Orders).prototype, 'checkout')
    .mockResolvedValue({ status: 'checking' })
  void payments.checkout('unused', { stripe: { line_items: [] } })

  const { contexts, calls } = spy.mock
  return { orders: contexts[0] as Orders, returnUrl: calls[0]![1].params['success_url'] as string }
}
