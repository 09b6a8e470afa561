/** A shop that sells plans and packs. Only `Date` is faked, so it also runs on a real database. */
import { memoryJournal } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { stripePayments } from 'billonce/stripe'
import type { StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { StripeOptions } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { onTestFinished, vi } from 'vitest'

export const HOUR_MS = 3_600_000
export const DAY_MS = 24 * HOUR_MS
/** So far ahead that no grant expires by the database's clock. January has 31 days. */
export const START_MS = Date.UTC(2090, 0, 1)
export const AT_ONCE = { proration_behavior: 'always_invoice' } as const
const prices = {
  basic: { amount: 3100, currency: 'eur', interval: 'month' },
  pro: { amount: 6200, currency: 'eur', interval: 'month' },
  free: { amount: 0, currency: 'eur', interval: 'month' },
  support: { amount: 1000, currency: 'eur', interval: 'month' },
  yearly: { amount: 36_500, currency: 'eur', interval: 'year' },
  pack: { amount: 1000, currency: 'eur' },
  mug: { amount: 1000, currency: 'eur' },
} as const

export type Options = Partial<StripePaymentsOptions>
export const wait = (ms: number): void => void vi.setSystemTime(Date.now() + ms)

export function openSaas(options: Options, stripeOptions: StripeOptions = {}) {
  vi.useFakeTimers({ toFake: ['Date'], now: START_MS })
  onTestFinished(() => void vi.useRealTimers())
  const fake = createStripe({ prices, coupons: { HALF: { percentOff: 50 } }, ...stripeOptions })
  const sdk = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch), maxNetworkRetries: 0 })
  const { journal = memoryJournal() } = options
  const errors: string[] = []
  /** The URLs that the shop has requested. `intercept` may replace or delay a response. */
  const requests: string[] = []
  const network = { intercept: (_url: string, response: Response): Response | Promise<Response> => response }
  const open = (own: Options, create: (all: StripePaymentsOptions) => StripePayments = stripePayments) =>
    create({
      scope: 'saas/test',
      secretKey: 'sk_test_1',
      webhookSecret: 'whsec_test',
      returnUrl: 'https://saas.example',
      checkout: true,
      journal,
      order: () => undefined,
      onError: (error) => void errors.push(String(error)),
      async fetch(input, init) {
        const url = input instanceof Request ? input.url : String(input)
        requests.push(url)
        return await network.intercept(url, await fake.fetch(input, init))
      },
      ...own,
    })
  const payments = open(options)
  const pay = (card?: string) => fake.paySession(fake.ledger.sessions.at(-1)?.id ?? '', card)
  const getIntent = (invoice: string): string => fake.invoiceIntent(invoice)?.id ?? ''
  let delivered = 0
  return {
    fake,
    sdk,
    journal,
    errors,
    requests,
    network,
    payments,
    open,
    getIntent,
    subscribe: async ({ price = 'basic', card = 'pm_card_visa', stripe = {}, via = payments } = {}) => {
      const params = { line_items: [{ price, quantity: 1 }], ...stripe }
      await via.signUp('plan:ada', { stripe: params, customer: 'cus_ada' })
      const { subscription, invoice } = pay(card).session
      return { id: subscription ?? '', invoice: invoice ?? '', intent: invoice ? getIntent(invoice) : '' }
    },
    buy: async (id: string, { price = 'pack', quantity = 1, card = 'pm_card_visa', via = payments } = {}) => {
      await via.checkout(id, { stripe: { line_items: [{ price, quantity }] }, customer: 'cus_ada' })
      return pay(card).intent?.id ?? ''
    },
    /** @returns the ID of the latest invoice */
    change: async (id: string, item: Stripe.SubscriptionUpdateParams.Item, more: Stripe.SubscriptionUpdateParams) => {
      const items = [{ id: fake.subscription(id).items.data[0]?.id ?? '', ...item }]
      await sdk.subscriptions.update(id, { items, ...more })
      return fake.subscription(id).latest_invoice ?? ''
    },
    /** Sends the new events as webhooks. @returns the statuses of the responses */
    deliver: async (...processes: StripePayments[]): Promise<number[]> => {
      const statuses: number[] = []
      for (const event of fake.events.slice(delivered))
        for (const to of processes.length > 0 ? processes : [payments])
          statuses.push((await to.handle(await fake.webhook(event))).status)
      delivered = fake.events.length
      return statuses
    },
    loseWebhooks: (): void => void (delivered = fake.events.length),
    sweep: async (by = payments): Promise<void> => {
      wait(HOUR_MS)
      await by.resume()
    },
    listAlerts: async (): Promise<string[]> =>
      (await findAlerts(journal)).map((alert) => `${alert.reason}: ${'detail' in alert ? alert.detail : ''}`),
  }
}
