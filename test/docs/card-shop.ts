/** Runs the manual's server blocks of a browser checkout, in a shop with one order. */
import * as billonce from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import type { CheckoutRoutes, CheckoutRoutesOptions } from 'billonce/checkout'
import { Hono } from 'hono'
import { onTestFinished } from 'vitest'
import type { FakeCardProvider } from './fake-card-provider.ts'
import { runBlock } from './run-block.ts'

export interface CardShop {
  readonly app: Hono
  readonly billing: BillingClient
  readonly routes: CheckoutRoutes
  readonly order: { readonly id: string; amount: number; readonly currency: string; paid: boolean }
  /** The order's ID for each call of `shipOrder`. */
  readonly parcels: readonly string[]
  /** The same for `holdForReview`. */
  readonly reviews: readonly string[]
}

/** As a decimal, 19.99 times 100 is not a whole number. */
export const PRICE = 1999

const ENV = { PROVIDER_KEY: 'secret', CKO_SECRET_KEY: 'secret', CKO_SUBDOMAIN: 'shop', MOLLIE_API_KEY: 'secret' }

/** Each shop has an empty journal. A request with the cookie `user=stranger` may not see the order. */
export async function startShop(
  cards: FakeCardProvider,
  pages: readonly string[],
  markers: readonly string[],
  cancel?: CheckoutRoutesOptions['cancel'],
): Promise<CardShop> {
  const app = new Hono()
  const order = { id: 'order-991', amount: PRICE, currency: 'usd', paid: false }
  const parcels: string[] = []
  const reviews: string[] = []
  const scope = {
    ...billonce,
    app,
    process: { env: ENV },
    createBillingClient: (options: BillingClientOptions) =>
      billonce.createBillingClient({ ...options, journal: billonce.memoryJournal(), fetch: cards.fetch }),
    checkoutRoutes: (billing: BillingClient, options: CheckoutRoutesOptions) =>
      checkoutRoutes(billing, { ...options, cancel }),
    getOrder: () => order,
    getOrderUrl: (id: string) => `https://shop.example/orders/${id}`,
    findOwnOrder: (id: string, { headers }: Request) =>
      id === order.id && headers.get('cookie') !== 'user=stranger' ? order : undefined,
    holdForReview: (id: string) => reviews.push(id),
    shipOrder(id: string) {
      order.paid = true
      parcels.push(id)
    },
  }
  const server = await runBlock<Pick<CardShop, 'billing' | 'routes'>>(pages, markers, scope, '{ billing, routes }')
  onTestFinished(() => server.billing.close({ withinMs: 0 }))
  return { ...server, app, order, parcels, reviews }
}
