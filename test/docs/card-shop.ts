/** Runs the manual's server blocks of a browser checkout, in a shop with one order. Its table is in SQLite. */
import * as crypto from 'node:crypto'
import { DatabaseSync } from 'node:sqlite'
import type { SQLInputValue } from 'node:sqlite'
import * as billonce from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import * as checkout from 'billonce/checkout'
import type { CheckoutRoutes, CheckoutRoutesOptions } from 'billonce/checkout'
import { Hono } from 'hono'
import { onTestFinished } from 'vitest'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

export const GUIDE = 'docs/browser-checkout.md'
export const ORDER = 'order/991'
/** As a decimal, 19.99 times 100 is not a whole number. */
export const PRICE = 1999
export const ORDERS_TABLE = blocksOf(textOf(GUIDE), 'sql')[0]?.code ?? ''

const SERVER = ['checkoutRoutes(', 'function checkPayment(']

/** The pages of each shop, and a marker for each of its blocks. */
export const SHOPS = {
  readme: [['README.md'], ['checkoutRoutes(']],
  mollie: [[GUIDE], ['dialect: mollie(', ...SERVER, "'/webhooks/mollie'"]],
  razorpay: [[GUIDE], ['dialect: razorpay(', ...SERVER, "'/webhooks/razorpay'"]],
  another: [
    ['docs/card-providers.md', GUIDE],
    ["name: 'cards'", ...SERVER],
  ],
} as const

/** The secrets that the fake providers accept. */
const ENV = {
  PROVIDER_KEY: 'secret',
  MOLLIE_API_KEY: 'test_fake',
  RAZORPAY_KEY_ID: 'rzp_test_fake',
  RAZORPAY_KEY_SECRET: 'razorpay-secret',
  RAZORPAY_WEBHOOK_SECRET: 'webhook-secret',
}

interface ShopOptions {
  /** The URL of the order's page. */
  readonly url?: string
  readonly cancel?: CheckoutRoutesOptions['cancel']
  /** Further globals for the blocks. */
  readonly globals?: object
}

export type CardShop = Awaited<ReturnType<typeof startShop>>

/** Each shop has an empty journal. A request with the cookie `user=stranger` may not see the order. */
export async function startShop(
  provider: { readonly fetch: typeof fetch },
  [pages, markers]: readonly [readonly string[], readonly string[]],
  { url = 'https://shop.example/order', cancel, globals }: ShopOptions = {},
) {
  const app = new Hono()
  const db = new DatabaseSync(':memory:')
  db.exec(ORDERS_TABLE)
  db.prepare("INSERT INTO orders (id, amount, currency) VALUES (?, ?, 'usd')").run(ORDER, PRICE)
  const findOrder = (id: string) => db.prepare('SELECT * FROM orders WHERE id = ? AND NOT canceled').get(id)
  /** The order's ID for each call of `shipOrder`. */
  const parcels: string[] = []
  /** The payment's ID for each call of `holdForReview`, and of `reportPayment`. */
  const reviews: string[] = []
  const reports: string[] = []
  const scope = {
    ...billonce,
    ...checkout,
    ...globals,
    app,
    createHmac: crypto.createHmac,
    timingSafeEqual: crypto.timingSafeEqual,
    process: { env: ENV },
    pool: {
      query(sql: string, values: SQLInputValue[]) {
        const named = Object.fromEntries(values.map((value, index) => [`$${index + 1}`, value ?? null]))
        return { rowCount: db.prepare(sql).run(named).changes }
      },
    },
    createBillingClient: (options: BillingClientOptions) =>
      billonce.createBillingClient({ ...options, journal: billonce.memoryJournal(), fetch: provider.fetch }),
    checkoutRoutes: (billing: BillingClient, options: CheckoutRoutesOptions) =>
      checkout.checkoutRoutes(billing, { ...options, cancel }),
    getOrderUrl: () => url,
    findOwnOrder: (id: string, { headers }: Request) =>
      headers.get('cookie') === 'user=stranger' ? undefined : findOrder(id),
    shipOrder: (id: string) => parcels.push(id),
    holdForReview: (_: string, paymentId: string) => reviews.push(paymentId),
    reportPayment: (paymentId: string) => reports.push(paymentId),
  }
  type Server = { readonly billing: BillingClient; readonly routes: CheckoutRoutes }
  const server = await runBlock<Server>(pages, markers, scope, '{ billing, routes }')
  onTestFinished(() => server.billing.close({ withinMs: 0 }))
  return {
    ...server,
    app,
    parcels,
    reviews,
    reports,
    getPrice: () => Number(findOrder(ORDER)?.['amount']),
    /** @param columns such as `amount = 2500` */
    updateOrder: (columns: string) => db.exec(`UPDATE orders SET ${columns}`),
  }
}
