/** Reads subscriptions, invoices and prices from Stripe. Each function throws unless the response is clear and complete. */
import { isJsonObject } from '../../../core/util/json.ts'
import type { JsonValue } from '../../../core/util/json.ts'
import type { StripeApi } from '../api/api.ts'
import { INTENT_METADATA, parseMetadata } from '../api/intent.ts'
import { getField, getId, getString } from '../api/response.ts'
import { SUBSCRIPTIONS_PATH } from '../api/subscription.ts'
import { SESSIONS_PATH } from '../entry.ts'
import type { Buyer } from './types.ts'

export const INVOICES_PATH = 'v1/invoices'

export interface Item {
  readonly price: string
  readonly quantity: number
}

export interface SessionItem extends Item {
  /** Before discounts. */
  readonly amount: number
}

export interface Line extends Item {
  readonly id: string
  readonly amount: number
  readonly startMs: number
  readonly endMs: number
  readonly isProration: boolean
  /** The lines whose unused time this line gives back. */
  readonly credited?: { readonly invoice: string; readonly lines: readonly string[] } | undefined
}

/** What a subscription and its invoices have in common. `scope` is `''` unless billonce has started the subscription. */
interface Owned {
  readonly id: string
  readonly scope: string
  readonly buyer: Buyer & { readonly customer: string }
}

export interface Invoice extends Owned {
  readonly subscription: string
  readonly total: number
  readonly currency: string
  /** `undefined` unless it is paid. */
  readonly paidAtMs: number | undefined
  readonly lines: readonly Line[]
}

export interface Plan extends Owned {
  readonly status: string
  readonly items: readonly Item[]
  readonly periodEndMs: number
  readonly cancelAtMs: number | undefined
}

export class UnclearReadError extends Error {
  constructor(what: string) {
    super(`Stripe gave no clear response about ${what}. It will be read again.`)
  }
}

/** Reads from one account. */
export class Reader {
  readonly #stripe: StripeApi
  readonly account: string | undefined

  constructor(stripe: StripeApi, account: string | undefined) {
    this.#stripe = stripe
    this.account = account
  }

  /** @returns `undefined` if Stripe does not know the ID */
  async find(path: string, id: string): Promise<JsonValue | undefined> {
    const found = await this.#stripe.retrieve(this.account, path, id, (json) => ({ id: getString(json, 'id'), json }))
    if (found === 'unclear') throw new UnclearReadError(id)
    return found === 'missing' ? undefined : found.json
  }

  async list(
    path: string,
    query: Record<string, string> = {},
    maxPages: number = Infinity,
  ): Promise<readonly JsonValue[]> {
    const listed = await this.#stripe.list(this.account, path, query, maxPages)
    if ('items' in listed) return listed.items
    throw listed.kind === 'rejected' ? new Error(listed.detail) : new UnclearReadError(`/${path}`)
  }

  async findPlan(id: string): Promise<Plan | undefined> {
    const json = await this.find(SUBSCRIPTIONS_PATH, id)
    if (json === undefined) return undefined

    const items = getWholeList(json, 'items') ?? (await this.list('v1/subscription_items', { subscription: id }))
    // Periods belong to items (https://docs.stripe.com/changelog/basil/2025-03-31/deprecate-subscription-current-period-start-and-end).
    const periodEndMs = Math.min(...items.map((item) => requireNumber(item, 'current_period_end') * 1000))
    const endsWithPeriod = getField(json, 'cancel_at_period_end') === true

    return {
      ...parseOwned(json, getField(json, 'metadata')),
      status: getString(json, 'status'),
      items: items.map(parseItem),
      periodEndMs,
      cancelAtMs: getTimeMs(json, 'cancel_at') ?? (endsWithPeriod ? periodEndMs : undefined),
    }
  }

  async hasPaidInvoice(subscription: string): Promise<boolean> {
    return (await this.list(INVOICES_PATH, { subscription, status: 'paid' }, 1)).length > 0
  }

  /**
   * A metered plan, or a billing anchor without proration, gets its first invoice only with the first renewal
   * (https://docs.stripe.com/billing/subscriptions/billing-mode/compare).
   */
  async hasBegunWithoutInvoice(subscription: string): Promise<boolean> {
    const invoices = await this.list(INVOICES_PATH, { subscription })
    return invoices.every((invoice) => getString(invoice, 'billing_reason') !== 'subscription_create')
  }

  /** @returns `undefined` unless it is an invoice of a subscription */
  async findInvoice(id: string): Promise<Invoice | undefined> {
    const json = await this.find(INVOICES_PATH, id)
    const details = getField(getField(json, 'parent'), 'subscription_details')
    const subscription = getId(details, 'subscription')
    if (subscription === undefined) return undefined

    // The invoice's copy of the subscription's metadata may be null (https://docs.stripe.com/api/invoices/object).
    const metadata =
      getField(details, 'metadata') ?? getField(await this.find(SUBSCRIPTIONS_PATH, subscription), 'metadata')
    // An invoice embeds only its first lines (https://docs.stripe.com/api/invoice-line-item/retrieve).
    const lines = getWholeList(json, 'lines') ?? (await this.list(`${INVOICES_PATH}/${encodeURIComponent(id)}/lines`))

    return {
      ...parseOwned(json, metadata),
      subscription,
      total: requireNumber(json, 'total'),
      currency: getString(json, 'currency'),
      paidAtMs: getPaidAtMs(json),
      lines: lines.map(parseLine),
    }
  }

  /** A PaymentIntent does not name its invoice (https://docs.stripe.com/api/invoice-payment/list). */
  async findInvoiceOfPayment(intentId: string): Promise<Invoice | undefined> {
    const filter = { 'payment[type]': 'payment_intent', 'payment[payment_intent]': intentId }
    const id = getId((await this.list('v1/invoice_payments', filter))[0], 'invoice')
    return id === undefined ? undefined : await this.findInvoice(id)
  }

  /** What was bought, with the quantities that the customer chose (https://docs.stripe.com/api/checkout/sessions/line_items). */
  async listSessionItems(id: string): Promise<SessionItem[]> {
    const items = await this.list(`${SESSIONS_PATH}/${encodeURIComponent(id)}/line_items`)
    return items.map((item) => ({ ...parseItem(item), amount: Number(getField(item, 'amount_subtotal') ?? 0) }))
  }
}

export function createBuyer<Customer extends string | undefined>(
  customer: Customer,
  orderId: string | undefined,
  metadata: Buyer['metadata'],
): Buyer & { readonly customer: Customer } {
  return { customer, orderId, name: /^(.+):[1-9]\d*$/s.exec(orderId ?? '')?.[1], metadata }
}

export function getTimeMs(json: JsonValue | undefined, name: string): number | undefined {
  const seconds = getField(json, name)
  return typeof seconds === 'number' ? seconds * 1000 : undefined
}

export function getPaidAtMs(invoice: JsonValue | undefined): number | undefined {
  if (getString(invoice, 'status') !== 'paid') return undefined
  return getTimeMs(getField(invoice, 'status_transitions'), 'paid_at') ?? requireNumber(invoice, 'created') * 1000
}

function requireNumber(json: JsonValue | undefined, name: string): number {
  const value = getField(json, name)
  if (typeof value === 'number') return value
  throw new Error(`Stripe's response has no ${name}. Check that nothing changes the Stripe-Version of our requests.`)
}

/** @returns `undefined` if the embedded list is missing or cut short */
function getWholeList(json: JsonValue | undefined, name: string): readonly JsonValue[] | undefined {
  const list = getField(json, name)
  const data = getField(list, 'data')
  return Array.isArray(data) && getField(list, 'has_more') !== true ? (data as JsonValue[]) : undefined
}

function parseOwned(json: JsonValue | undefined, metadata: JsonValue | undefined): Owned {
  const { scope, order } = parseMetadata(metadata)
  const ours: readonly string[] = Object.values(INTENT_METADATA)
  const names = Object.keys(isJsonObject(metadata) ? metadata : {}).filter((name) => !ours.includes(name))
  const theirs = Object.fromEntries(names.toSorted().map((name) => [name, getString(metadata, name)]))
  const customer = getId(json, 'customer') ?? getString(json, 'customer_account')
  return { id: getString(json, 'id'), scope, buyer: createBuyer(customer, order || undefined, theirs) }
}

function parseItem(json: JsonValue): Item {
  return { price: getId(json, 'price') ?? '', quantity: Number(getField(json, 'quantity') ?? 0) }
}

/** https://docs.stripe.com/api/invoice-line-item/object */
function parseLine(json: JsonValue): Line {
  const [parent, period] = [getField(json, 'parent'), getField(json, 'period')]
  const details = getField(parent, 'subscription_item_details') ?? getField(parent, 'invoice_item_details')
  const credited = getField(getField(details, 'proration_details'), 'credited_items')
  const [invoice, lines] = [getId(credited, 'invoice'), getField(credited, 'invoice_line_items')]

  return {
    id: getString(json, 'id'),
    price: getId(getField(getField(json, 'pricing'), 'price_details'), 'price') ?? '',
    quantity: Number(getField(json, 'quantity') ?? 1),
    amount: requireNumber(json, 'amount'),
    startMs: requireNumber(period, 'start') * 1000,
    endMs: requireNumber(period, 'end') * 1000,
    isProration: getField(details, 'proration') === true,
    credited: invoice === undefined ? undefined : { invoice, lines: Array.isArray(lines) ? lines.map(String) : [] },
  }
}
