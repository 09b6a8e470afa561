/** The items of a subscription, the lines of its invoices, and their billing periods. */
import { calculateTotals, type Cart, type Price } from './pricing.ts'
import { withRequiredFields } from './required-fields.ts'

/** A list within another object. The fake always sends it whole. */
export interface List<T> {
  readonly object: 'list'
  readonly data: readonly T[]
  readonly has_more: boolean
  readonly url: string
}

/** A billing period, in Unix seconds. */
export interface Period {
  readonly start: number
  readonly end: number
}

/** One recurring price of a subscription, as Stripe sends it. Times are Unix seconds. */
export interface SubscriptionItem {
  readonly id: string
  readonly object: 'subscription_item'
  readonly current_period_end: number
  readonly current_period_start: number
  readonly price: {
    readonly id: string
    readonly currency: string
    readonly product: string
    readonly recurring: { readonly interval: NonNullable<Price['interval']> }
    /** In the smallest unit of the currency. */
    readonly unit_amount: number
  }
  readonly quantity: number
  readonly subscription: string
}

/** One line of an invoice, as Stripe sends it. */
export interface InvoiceLine {
  readonly id: string
  readonly object: 'line_item'
  /** Before discounts and tax, in the smallest unit of the currency. */
  readonly amount: number
  readonly currency: string
  readonly description: string
  /** The subscription's metadata, unless the price is a one-time price. */
  readonly metadata: Readonly<Record<string, string>>
  /** The period that the line pays for. For a one-time price, it starts and ends with the invoice's creation. */
  readonly period: Period
  readonly pricing: { readonly price_details: { readonly price: string; readonly product: string } }
  readonly quantity: number
}

/** A subscription or an invoice. The IDs of its items or lines are derived from its own. */
interface Parent {
  readonly id: string
  readonly created: number
}

const DAY_S = 86_400

/**
 * Returns the first billing date after `startS`. A month that lacks the anchor's day is billed on its last day.
 *
 * @see https://docs.stripe.com/billing/subscriptions/billing-cycle
 */
export function getPeriodEnd({ items }: Cart, anchorS: number, startS: number): number {
  const interval = items.find((item) => item.interval !== undefined)?.interval
  const anchor = new Date(anchorS * 1000)
  const addPeriods = (count: number): number => {
    if (interval === 'day' || interval === 'week') return anchorS + count * (interval === 'day' ? 1 : 7) * DAY_S
    const [year, month] = [anchor.getUTCFullYear(), anchor.getUTCMonth() + count * (interval === 'year' ? 12 : 1)]
    const dayMs = Math.min(Date.UTC(year, month, anchor.getUTCDate()), Date.UTC(year, month + 1, 0))
    return dayMs / 1000 + (anchorS % DAY_S)
  }
  let count = 0
  while (addPeriods(count) <= startS) count += 1
  return addPeriods(count)
}

/** Builds a recurring price as Stripe sends it. */
export function buildPrice(
  id: string,
  { amount, currency, interval }: Price & SubscriptionItem['price']['recurring'],
  created: number,
): SubscriptionItem['price'] {
  return withRequiredFields({
    id,
    object: 'price',
    created,
    currency,
    product: getPriceIds(id, id).product,
    recurring: { interval, interval_count: 1, meter: null, trial_period_days: null, usage_type: 'licensed' },
    type: 'recurring',
    unit_amount: amount,
    unit_amount_decimal: String(amount),
  })
}

export function buildItems({ id, created }: Parent, cart: Cart, period: Period): List<SubscriptionItem> {
  const data = cart.items
    .flatMap(({ interval, ...item }) => (interval === undefined ? [] : [{ ...item, interval }]))
    .map(({ amount, currency, interval, quantity, ...item }, index) => {
      const itemId = deriveId('si', id, index)
      const price = buildPrice(getPriceIds(item.id, itemId).price, { amount, currency, interval }, created)
      const plan = { ...price.recurring, id: price.id, created, currency, product: price.product }
      return withRequiredFields({
        id: itemId,
        object: 'subscription_item' as const,
        created,
        current_period_end: period.end,
        current_period_start: period.start,
        plan: withRequiredFields({ ...plan, object: 'plan', amount, amount_decimal: String(amount) }),
        price,
        quantity,
        subscription: id,
      })
    })
  return { object: 'list', data, has_more: false, url: `/v1/subscription_items?subscription=${id}` }
}

/** As at Stripe, the lines of one-time prices come first: https://docs.stripe.com/api/invoices/object */
export function buildLines(
  invoice: Parent,
  owner: { readonly id: string; readonly items: List<SubscriptionItem>; readonly metadata: InvoiceLine['metadata'] },
  cart: Cart,
): List<InvoiceLine> {
  const oneTime = cart.items.filter(({ interval }) => interval === undefined)
  const items = [...oneTime, ...cart.items.filter(({ interval }) => interval !== undefined)]
  const data = calculateTotals({ ...cart, items }).lines.map(({ name, quantity, amount }, index) => {
    const id = deriveId('il', invoice.id, index)
    const item = owner.items.data[index - oneTime.length]
    const details = { proration: false, proration_details: { credited_items: null }, subscription: owner.id }
    const proration = cart.recurringShare > 0 && cart.recurringShare < 1
    return withRequiredFields({
      id,
      object: 'line_item' as const,
      amount,
      currency: cart.currency,
      description: `${quantity} × ${name}`,
      invoice: invoice.id,
      metadata: item ? owner.metadata : {},
      parent: {
        type: item ? 'subscription_item_details' : 'invoice_item_details',
        invoice_item_details: item ? null : { ...details, invoice_item: deriveId('ii', invoice.id, index) },
        subscription_item_details: item
          ? { ...details, invoice_item: null, proration, subscription_item: item.id }
          : null,
      },
      period: {
        start: item?.current_period_start ?? invoice.created,
        end: item?.current_period_end ?? invoice.created,
      },
      pricing: {
        type: 'price_details',
        price_details: getPriceIds(items[index]?.id, item?.id ?? id),
        unit_amount_decimal: String(amount / quantity),
      },
      quantity,
      quantity_decimal: String(quantity),
      subscription: owner.id,
      subtotal: amount,
    })
  })
  return { object: 'list', data, has_more: false, url: `/v1/invoices/${invoice.id}/lines` }
}

function deriveId(prefix: string, parentId: string, index: number): string {
  return `${parentId.replace(/^[a-z]+/, prefix)}_${index}`
}

/** @param priceId `undefined` for `price_data`, whose price is then named after the item or line that uses it */
function getPriceIds(priceId: string | undefined, ownerId: string): InvoiceLine['pricing']['price_details'] {
  const price = priceId ?? `price_${ownerId}`
  return { price, product: `prod_${price.replace(/^price_/, '')}` }
}
