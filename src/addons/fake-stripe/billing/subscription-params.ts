/**
 * Reads a request that updates a subscription. It changes nothing, so a rejected request has no effect.
 *
 * @see https://docs.stripe.com/api/subscriptions/update
 */
import type { Card } from '../payments/cards.ts'
import { invalid, malformed } from '../errors.ts'
import { checkNames, readBoolean, readChoice, readInteger, readMetadata, readObject, readString } from '../form.ts'
import type { Params } from '../form.ts'
import { draftLines, type LineDraft } from './invoice-lines.ts'
import type { Payments } from '../payments/payments.ts'
import type { Plan } from './plan.ts'
import { calculateTotals, formatInterval, readCoupon, readItem, type Catalog, type Coupon } from './pricing.ts'
import type { PlanItem } from './subscription-items.ts'

const PRORATIONS = ['always_invoice', 'create_prorations', 'none'] as const

export interface SubscriptionUpdate {
  readonly items: readonly PlanItem[]
  readonly proration: (typeof PRORATIONS)[number]
  readonly prorationDateS: number
  readonly resetsAnchor: boolean
  readonly endsTrial: boolean
  readonly oneTimeLines: readonly LineDraft[]
  readonly coupon: Coupon | undefined
  readonly card: Card | undefined
  readonly metadata: Readonly<Record<string, string>>
  /** `undefined` leaves a scheduled cancellation as it is. */
  readonly cancellation: { readonly at: number | 'period-end' | null; readonly followsPeriod: boolean } | undefined
}

/** @throws {ApiError} 400 */
export function readUpdate(params: Params, plan: Plan, catalog: Catalog, payments: Payments): SubscriptionUpdate {
  const added = readObject(params, 'add_invoice_items')
  const oneTime = Object.keys(added).map((index) =>
    readItem(readObject(added, index), `add_invoice_items[${index}]`, catalog, 1),
  )
  if (oneTime.some(({ interval }) => interval !== undefined)) {
    throw invalid('add_invoice_items accepts only one-time prices.', { param: 'add_invoice_items' })
  }

  // Earlier API versions take the type as a string.
  const anchor = params['billing_cycle_anchor'] ?? {}
  const anchorParams = typeof anchor === 'string' ? { type: anchor } : anchor
  const method = readString(params, 'default_payment_method')

  return {
    items: readItems(readObject(params, 'items'), plan, catalog, payments),
    proration: readChoice(params, 'proration_behavior', PRORATIONS) ?? 'create_prorations',
    prorationDateS: readInteger(params, 'proration_date') ?? payments.nowS(),
    resetsAnchor: readChoice(anchorParams, 'type', ['now', 'unchanged'], 'billing_cycle_anchor') === 'now',
    endsTrial: readChoice(params, 'trial_end', ['now']) === 'now',
    oneTimeLines: draftLines({ ...plan.cart, items: oneTime }, plan.period, payments.nowS()),
    coupon: 'discounts' in params ? readCoupon(params, catalog) : plan.coupon,
    card: method === undefined ? undefined : payments.findCard(method),
    metadata: readMetadata(params),
    cancellation: readCancellation(params),
  }
}

/** An entry without an `id` adds an item. A new price resets the quantity to 1, unless the entry has one. */
function readItems(entries: Params, { cart }: Plan, catalog: Catalog, payments: Payments): readonly PlanItem[] {
  const byId = new Map(cart.items.map((item) => [item.itemId, item]))
  for (const index of Object.keys(entries)) {
    const [entry, param] = [readObject(entries, index), `items[${index}]`]
    checkNames(entry, ['deleted', 'id', 'price', 'quantity'], param)

    const itemId = readString(entry, 'id') ?? payments.newId('si')
    const before = byId.get(itemId)
    if ('id' in entry && !before) {
      throw invalid(`No such subscription item: '${itemId}'`, { code: 'resource_missing', param: `${param}[id]` })
    }

    if (readBoolean(entry, 'deleted')) {
      byId.delete(itemId)
      continue
    }

    const id = readString(entry, 'price') ?? before?.id ?? ''
    const keepsPrice = before?.id === id
    const { interval, ...item } = readItem(
      { ...entry, price: id },
      param,
      // A subscriber may stay on a price that was archived.
      keepsPrice ? { ...catalog, archivedPrices: new Set() } : catalog,
      keepsPrice ? before.quantity : 1,
    )
    if (!interval) throw invalid(`The price ${id} is not recurring.`, { param: `${param}[price]` })
    byId.set(itemId, { ...item, id, interval, itemId })
  }

  const items = [...byId.values()]
  if (Object.keys(entries).length === 0) return items
  if (new Set(items.map(({ id }) => id)).size < items.length) {
    throw invalid('A subscription cannot have two items with the same price.', { param: 'items' })
  }
  if (new Set(items.map(formatInterval)).size !== 1) {
    throw malformed('The fake Stripe needs at least one item, and the same interval for all.', { param: 'items' })
  }

  // Throws for a price in another currency.
  calculateTotals({ ...cart, items })
  return items
}

function readCancellation(params: Params): SubscriptionUpdate['cancellation'] {
  if ('cancel_at_period_end' in params) {
    const followsPeriod = readBoolean(params, 'cancel_at_period_end')
    return { at: followsPeriod ? 'period-end' : null, followsPeriod }
  }
  if (!('cancel_at' in params)) return undefined
  const isPeriodEnd = params['cancel_at'] === 'min_period_end' || params['cancel_at'] === 'max_period_end'
  return { at: isPeriodEnd ? 'period-end' : (readInteger(params, 'cancel_at') ?? null), followsPeriod: false }
}
