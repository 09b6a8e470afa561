/** The API of prices and products. A price that names no product has one of its own. */
import { malformed, notFound } from '../errors.ts'
import { readMap, readObject, readString, matchesFilters, type Params } from '../form.ts'
import type { Payments } from '../payments/payments.ts'
import { readPriceData, type Catalog, type CatalogPrice } from './pricing.ts'
import { withRequiredFields } from '../required-fields.ts'
import { slicePage } from '../search.ts'
import { buildPrice, getPriceIds } from './subscription-items.ts'

export class Products {
  private readonly catalog: Catalog
  private readonly payments: Payments
  private readonly startedS: number

  constructor(payments: Payments, catalog: Catalog) {
    this.catalog = catalog
    this.payments = payments
    this.startedS = payments.nowS()
  }

  /** @see https://docs.stripe.com/api/prices/create */
  createPrice(params: Params): object {
    const price = readPriceData(params, 'price')
    if (!price.interval) throw malformed('The fake Stripe creates only recurring prices.', { param: 'recurring' })
    const id = this.payments.newId('price')
    this.catalog.prices.set(id, price)
    return buildPrice(id, price, this.payments.nowS())
  }

  findPrice(id: string): ReturnType<typeof buildPrice> & { readonly active: boolean } {
    const price = this.catalog.prices.get(id)
    if (!price) throw notFound('price', id)
    // https://docs.stripe.com/products-prices/manage-prices#create-an-inline-price
    const active = !price.isInline && !this.catalog.archivedPrices.has(id)
    return { ...buildPrice(id, price, this.startedS), active }
  }

  /** Stripe sends a price's `tiers` only if the request expands them. */
  listTiers(id: string): object[] | undefined {
    return this.catalog.prices.get(id)?.tiers?.steps.map((tier) => ({
      ...tier,
      flat_amount_decimal: tier.flat_amount?.toString() ?? null,
      unit_amount_decimal: tier.unit_amount?.toString() ?? null,
    }))
  }

  /** @see https://docs.stripe.com/api/prices/list */
  listPrices(params: Params): object {
    const matching = this.listCatalog().flatMap(([id, { currency, interval = '', isMetered }]) => {
      const price = this.findPrice(id)
      const type = interval ? 'recurring' : 'one_time'
      const recurring = { interval, usage_type: interval && (isMetered ? 'metered' : 'licensed') }
      const isMatch =
        matchesFilters(params, { active: String(price.active), currency, product: price.product, type }) &&
        matchesFilters(readObject(params, 'recurring'), recurring)
      return isMatch ? [price] : []
    })
    return slicePage('/v1/prices', matching.reverse(), params)
  }

  find(id: string): { readonly id: string } {
    const product = this.tryFind(id)
    if (!product) throw notFound('product', id)
    return product
  }

  /** The catalog lacks the products of a payment's `price_data`. */
  tryFind(id: string): { readonly id: string } | undefined {
    const first = [...this.catalog.prices].find((entry) => getProductId(entry) === id)
    if (!first) return undefined
    const [priceId, { name = priceId, taxCode = null }] = first
    const times = { created: this.startedS, updated: this.startedS }
    return withRequiredFields({ id, object: 'product', default_price: priceId, name, tax_code: taxCode, ...times })
  }

  /** @see https://docs.stripe.com/api/products/list */
  list(params: Params): object {
    const all = readString(params, 'active') === 'false' ? [] : [...new Set(this.listCatalog().map(getProductId))]
    const wanted = 'ids' in params ? Object.values(readMap(params, 'ids')) : all
    const matching = all.filter((id) => wanted.includes(id)).map((id) => this.find(id))
    return slicePage('/v1/products', matching.reverse(), params)
  }

  /** Stripe's list leaves out the prices that were given as `price_data`. */
  private listCatalog(): [string, CatalogPrice][] {
    return [...this.catalog.prices].filter(([, { isInline }]) => !isInline)
  }
}

function getProductId([id, { product }]: [string, CatalogPrice]): string {
  return getPriceIds({ id, product }, id).product
}
