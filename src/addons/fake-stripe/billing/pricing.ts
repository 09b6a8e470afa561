/** Calculates the total of a Checkout Session from its line items, discount, shipping and tax. */
import { invalid, malformed } from '../errors.ts'
import { readBoolean, readChoice, readInteger, readObject, readString, requireFields, type Params } from '../form.ts'
import { checkCurrency } from '../money.ts'
import { readTiers, splitByTier, type Tiers } from './tiers.ts'

/** A price that line items can name by its ID. */
export interface Price {
  /** In the smallest unit of the currency. */
  readonly amount: number
  readonly currency: string
  /** The product's name on the hosted page. @default the ID of the price */
  readonly name?: string
  /** Amounts in other currencies, as in Stripe's `currency_options`. */
  readonly currencyOptions?: Readonly<Record<string, number>>
  /** Makes the price recurring, for sessions in mode `subscription`. @default a one-time price */
  readonly interval?: 'day' | 'week' | 'month' | 'year' | undefined
  /** The tax code of the price's product, such as `txcd_10103000`. Only `managedPayments` needs it. @default none */
  readonly taxCode?: string | undefined
}

/** A price with the fields that only a request can set. */
export interface CatalogPrice extends Price {
  readonly product?: string | undefined
  readonly intervalCount?: number | undefined
  /** It has no quantity. The fake bills no usage for it. */
  readonly isMetered?: boolean
  /** They replace `amount`. */
  readonly tiers?: Tiers | undefined
  /** It was given as `price_data`. */
  readonly isInline?: boolean
}

/** A discount. `amountOff` is in the smallest unit of the session's currency. */
export type Coupon = { readonly percentOff: number } | { readonly amountOff: number }

export interface Catalog {
  readonly prices: Map<string, CatalogPrice>
  readonly archivedPrices: ReadonlySet<string>
  readonly coupons: ReadonlyMap<string, Coupon>
  readonly taxPercent: number
}

export interface Cart {
  /** An item has no `id` if its price was given as `price_data`. */
  readonly items: readonly (CatalogPrice & { readonly id?: string; readonly name: string; readonly quantity: number })[]
  readonly currency: string
  readonly coupon: Coupon | undefined
  readonly shipping: number
  readonly taxPercent: number
  /** The part of the recurring prices that is due now: 0 in a trial, and less than 1 for a prorated period. */
  readonly recurringShare: number
}

/** The amounts of a cart, in the smallest unit of its currency. */
export interface Totals {
  readonly lines: readonly { readonly name: string; readonly quantity: number; readonly amount: number }[]
  readonly subtotal: number
  readonly discount: number
  readonly shipping: number
  readonly tax: number
  readonly total: number
}

/** @throws {ApiError} 400 for missing line items, or an unknown price or coupon */
export function readCart(params: Params, catalog: Catalog, defaultQuantity?: number): Cart {
  const lineItems = readObject(params, 'line_items')
  const items = Object.keys(lineItems).map((index) =>
    readItem(readObject(lineItems, index), `line_items[${index}]`, catalog, defaultQuantity),
  )
  const [first] = items
  if (!first) throw malformed('Missing required param: line_items.', { code: 'parameter_missing', param: 'line_items' })

  if ('discounts' in params && 'allow_promotion_codes' in params) {
    const message = 'You may only specify one of these parameters: allow_promotion_codes, discounts.'
    throw malformed(message, { code: 'parameters_exclusive', param: 'allow_promotion_codes' })
  }

  // Checkout preselects the first shipping option.
  const shipping = ['shipping_options', '0', 'shipping_rate_data', 'fixed_amount'].reduce(readObject, params)
  return {
    items,
    currency: checkCurrency(readString(params, 'currency') ?? first.currency),
    coupon: readCoupon(params, catalog),
    shipping: readInteger(shipping, 'amount') ?? 0,
    taxPercent: readBoolean(readObject(params, 'automatic_tax'), 'enabled') ? catalog.taxPercent : 0,
    recurringShare: 1,
  }
}

/** Reads the first of a request's `discounts`. */
export function readCoupon(params: Params, catalog: Catalog): Coupon | undefined {
  const discount = readObject(readObject(params, 'discounts'), '0')
  const couponId = readString(discount, 'coupon') ?? readString(discount, 'promotion_code')
  return couponId === undefined ? undefined : findCoupon(couponId, catalog)
}

/** @throws {ApiError} 400 for an unknown coupon */
export function findCoupon(id: string, { coupons }: Catalog): Coupon {
  const coupon = coupons.get(id)
  if (coupon) return coupon
  throw invalid(`No such coupon: '${id}'`, { code: 'resource_missing', param: 'discounts' })
}

/** @throws {ApiError} 400 if an item has no price in the cart's currency */
export function calculateTotals({ items, currency, coupon, shipping, taxPercent, recurringShare }: Cart): Totals {
  const lines = items.map(({ name, quantity, ...price }) => {
    const unitAmount = price.currency === currency ? price.amount : price.currencyOptions?.[currency]
    if (unitAmount === undefined) throw invalid(`${name} has no price in ${currency}.`, { param: 'line_items' })
    const full = price.tiers
      ? splitByTier(price.tiers, quantity).reduce((sum, { amount }) => sum + amount, 0)
      : unitAmount * quantity
    return { name, quantity, amount: Math.round(full * (price.interval ? recurringShare : 1)) }
  })
  const subtotal = lines.reduce((sum, { amount }) => sum + amount, 0)
  const discount = calculateDiscount(coupon, subtotal)
  const tax = Math.round(((subtotal - discount) * taxPercent) / 100)
  return { lines, subtotal, discount, shipping, tax, total: subtotal - discount + shipping + tax }
}

export function calculateDiscount(coupon: Coupon | undefined, subtotal: number): number {
  const off = coupon && ('percentOff' in coupon ? Math.round((subtotal * coupon.percentOff) / 100) : coupon.amountOff)
  return Math.min(off ?? 0, subtotal)
}

/** The cart of a subscription's later periods. The coupon and one-time prices apply only to the first invoice. */
export function toRenewal(cart: Cart): Cart {
  const items = cart.items.filter(({ interval }) => interval !== undefined)
  return { ...cart, items, coupon: undefined, recurringShare: 1 }
}

/** Such as `month` or `3 months`. It is empty for a one-time price. */
export function formatInterval(price: CatalogPrice | undefined): string {
  const { interval = '', intervalCount = 1 } = price ?? {}
  return intervalCount === 1 ? interval : `${intervalCount} ${interval}s`
}

/** @param param the parameter to name in an error */
export function readItem(
  item: Params,
  param: string,
  { prices, archivedPrices }: Catalog,
  defaultQuantity: number = 0,
): Cart['items'][number] {
  const id = readString(item, 'price')
  const isMetered = prices.get(id ?? '')?.isMetered
  const quantity = isMetered ? 0 : (readInteger(item, 'quantity') ?? defaultQuantity)
  const details = { param: `${param}[quantity]` }
  if (isMetered && 'quantity' in item) throw malformed('A metered price takes no quantity.', details)
  if (!isMetered && quantity < 1) throw malformed('Quantity is required, and must be at least 1.', details)

  if (id !== undefined) {
    if (archivedPrices.has(id)) {
      throw invalid('The price specified is inactive. This field only accepts active prices.', {
        param: `${param}[price]`,
      })
    }

    const price = prices.get(id)
    if (price) return { name: id, ...price, id, quantity }
    const message = `No such price: '${id}'. Add it to the fake Stripe's \`prices\`.`
    throw invalid(message, { code: 'resource_missing', param: `${param}[price]` })
  }

  return { ...readPriceData(readObject(item, 'price_data'), `${param}[price_data]`), quantity }
}

/**
 * Reads a line item's `price_data`, or the parameters of a new price.
 *
 * @param name the parameter to name in an error
 * @throws {ApiError} 400
 */
export function readPriceData(data: Params, name: string): CatalogPrice & { readonly name: string } {
  const [product, productData] = [readString(data, 'product'), readObject(data, 'product_data')]
  const [recurring, tiers] = [readObject(data, 'recurring'), readTiers(data)]
  requireFields({ [name]: data }, name, tiers ? 'currency' : 'currency unit_amount')
  if (product === undefined) requireFields({ [name]: data }, name, 'product_data.name')

  const intervalCount = readInteger(recurring, 'interval_count') ?? 1
  if (intervalCount < 1) throw malformed('interval_count must be at least 1.', { param: `${name}[recurring]` })

  return {
    product,
    name: product ?? readString(productData, 'name') ?? '',
    amount: readInteger(data, 'unit_amount') ?? 0,
    currency: checkCurrency(readString(data, 'currency') ?? ''),
    interval: readChoice(recurring, 'interval', ['day', 'week', 'month', 'year'] as const),
    intervalCount,
    isMetered: readChoice(recurring, 'usage_type', ['licensed', 'metered']) === 'metered',
    tiers,
    taxCode: readString(productData, 'tax_code'),
  }
}
