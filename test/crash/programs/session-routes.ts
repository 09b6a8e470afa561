/**
 * The client and the routes of the crash tests of payment sessions. The test keeps the orders and parcels, beside the
 * fake provider.
 */
import { createBillingClient } from 'billonce'
import { checkoutRoutes, mollie, razorpay } from 'billonce/checkout'
import type { JournalStore } from 'billonce/extend'

export interface SessionProvider {
  readonly name: 'mollie' | 'razorpay'
  readonly credentials: { readonly authorization: string }
}

export function createSessionCheckout(
  providerUrl: string,
  journal: JournalStore,
  { name, credentials }: SessionProvider,
) {
  const billing = createBillingClient({
    baseUrl: providerUrl,
    scope: 'shop/test',
    dialect: name === 'mollie' ? mollie({ returnUrl: (id) => `https://shop.test/orders/${id}` }) : razorpay(),
    credentials,
    journal,
    onSettled: {
      async charge(outcome) {
        if (outcome.status === 'succeeded')
          await fetch(`${providerUrl}/shop/parcels/${outcome.receipt.id}`, { method: 'POST' })
      },
    },
  })
  // `order` never returns `paid`, so only the journal prevents a second session.
  const routes = checkoutRoutes(billing, {
    order: async (id) => await (await fetch(`${providerUrl}/shop/orders/${id}`)).json(),
  })
  return { billing, routes }
}
