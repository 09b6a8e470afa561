/**
 * A test shop, built as a user would build it: pages with the client, a `stripePayments` backend and a fake Stripe that records charges.
 */
import { backend, createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient } from 'billonce'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { stripePayments } from 'billonce/stripe'
import type { PageOrder, StripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe, StripeOptions } from 'billonce/testing/stripe'
import { advance } from '../../../src/core/model/entry/transitions.ts'
import type { Evidence } from '../../../src/core/model/response/evidence.ts'

export const chairs = { amount: 5000, currency: 'eur' } as const
export const order = { operationId: 'order-991' } as const

export interface Shop {
  readonly stripe: Stripe
  /** Orders by ID, with their current price. */
  readonly orders: Map<string, PageOrder>
  /** The order IDs passed to `onPaid`. */
  readonly told: string[]
  /** The calls of `onFailed`, as `id: code`. */
  readonly failed: string[]
  /** The errors passed to `onError`. */
  readonly errors: unknown[]
  readonly journal: JournalStore
  /** The current backend. */
  payments: StripePayments
  /** Creates another backend process on the same journal. */
  newBackend: (options?: Partial<StripePaymentsOptions>) => StripePayments
  /** Creates a client with its own journal, as on another device. */
  newPage: (options?: {
    readonly scope?: string
    readonly fetch?: typeof fetch
    readonly journal?: JournalStore
  }) => BillingClient
  /** Sends a request to the backend as a page does. */
  ask: (path: string, init?: RequestInit) => Promise<Response>
}

export function openShop(
  options: { stripe?: StripeOptions; backend?: Partial<StripePaymentsOptions>; journal?: JournalStore } = {},
): Shop {
  const stripe = createStripe(options.stripe)
  const journal = options.journal ?? memoryJournal()
  const orders = new Map<string, PageOrder>([[order.operationId, chairs]])
  const told: string[] = []
  const failed: string[] = []
  const errors: unknown[] = []
  const newBackend = (more: Partial<StripePaymentsOptions> = {}): StripePayments =>
    stripePayments({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      webhookSecret: 'whsec_test',
      returnUrl: 'https://shop.example/thanks',
      journal,
      fetch: stripe.fetch,
      order: (id) => orders.get(id),
      onPaid: (id) => void told.push(id),
      onFailed: (id, code) => void failed.push(`${id}: ${code}`),
      onError: (error) => void errors.push(error),
      ...options.backend,
      ...more,
    })
  const ask = async (path: string, init?: RequestInit): Promise<Response> =>
    await shop.payments.handle(new Request(`https://shop.example/billing/${path}`, init))
  const toBackend = (async (input: string, init?: RequestInit) =>
    await shop.payments.handle(new Request(input, init))) as typeof fetch
  const shop: Shop = {
    stripe,
    orders,
    told,
    failed,
    errors,
    journal,
    payments: newBackend(),
    newBackend,
    newPage: (more = {}) =>
      createBillingClient({
        baseUrl: 'https://shop.example/billing',
        scope: more.scope ?? 'guest',
        dialect: backend(),
        journal: more.journal ?? memoryJournal(),
        fetch: more.fetch ?? toBackend,
      }),
    ask,
  }
  return shop
}

/** Returns the latest revision of the order's entry. */
export async function entryOf(shop: Shop): Promise<JournalEntry | undefined> {
  const all = await shop.journal.history({ scope: 'shop/test', kind: 'stripe-payment', operationId: order.operationId })
  return all.toSorted((one, other) => one.revision - other.revision).at(-1)
}

/** Records evidence as the first version's CLI does: it ends an order like any other entry. */
export async function endAsFirstVersion(shop: Shop, evidence: Evidence): Promise<void> {
  const entry = await entryOf(shop)
  if (!entry) return
  const treatAs = evidence.found === 'applied' ? 'applied' : 'not-applied'
  await shop.journal.replace(advance(entry, { kind: 'evidence', evidence, treatAs }, Date.now()))
}
