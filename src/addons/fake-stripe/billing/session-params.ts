/** The Checkout Session object, and how the parameters of a create request become one. */
import { malformed } from '../errors.ts'
import { checkNames, readBoolean, readChoice, readInteger, readMetadata, readObject, readString } from '../form.ts'
import type { Params } from '../form.ts'
import { checkAmount } from '../money.ts'
import { calculateTotals, type Cart } from './pricing.ts'
import { withRequiredFields } from '../required-fields.ts'
import { buildPrice, deriveId, getPriceIds } from './subscription-items.ts'

/** A Checkout Session as Stripe sends it. */
export interface CheckoutSession {
  readonly id: string
  readonly object: 'checkout.session'
  readonly allow_promotion_codes: boolean | null
  /** Before discounts and tax, in the smallest unit of the currency. */
  readonly amount_subtotal: number
  /** In the smallest unit of the currency. It can change until the customer pays. */
  readonly amount_total: number
  readonly cancel_url: string | null
  readonly client_reference_id: string | null
  /** Opens embedded Checkout. `null` for the hosted page, and unless the session is open. */
  readonly client_secret: string | null
  /** Unix seconds. */
  readonly created: number
  readonly currency: string
  readonly customer: string | null
  /** `null` if the session was created for an existing `customer`. */
  readonly customer_creation: 'always' | 'if_required' | null
  readonly customer_email: string | null
  /** Unix seconds. */
  readonly expires_at: number
  /** The first invoice of the subscription. `null` until the session is complete. */
  readonly invoice: string | null
  readonly livemode: false
  readonly metadata: Readonly<Record<string, string>>
  readonly mode: 'payment' | 'subscription'
  /** `null` until the customer tries to pay, and always if there is nothing to pay or in mode `subscription`. */
  readonly payment_intent: string | null
  readonly payment_status: 'no_payment_required' | 'paid' | 'unpaid'
  /** Where embedded Checkout sends the customer after the payment. */
  readonly return_url?: string
  readonly status: 'complete' | 'expired' | 'open'
  /** `null` until the session is complete. */
  readonly subscription: string | null
  readonly success_url: string | null
  readonly total_details: {
    readonly amount_discount: number
    readonly amount_shipping: number
    readonly amount_tax: number
  }
  readonly ui_mode: 'embedded_page' | 'hosted_page'
  /** The hosted page. `null` for embedded Checkout, and unless the session is open. */
  readonly url: string | null
}

/** The session's `subscription_data`. Times are Unix seconds. */
export interface SubscriptionTerms {
  readonly metadata: Readonly<Record<string, string>>
  readonly trialDays: number | undefined
  readonly trialEndS: number | undefined
  readonly anchorS: number | undefined
  /** A billing anchor without proration, or only metered prices: the subscription starts without an invoice. */
  readonly isDeferred: boolean
  /** See `Cart`. */
  readonly recurringShare: number
}

const DAY_S = 24 * 60 * 60
const INTERVAL_DAYS = { day: 1, week: 7, month: 31, year: 366 }
const SUBSCRIPTION_DATA =
  'application_fee_percent billing_cycle_anchor billing_cycle_anchor_config billing_mode default_tax_rates description ' +
  'invoice_settings metadata on_behalf_of pending_invoice_item_interval proration_behavior transfer_data trial_end ' +
  'trial_period_days trial_settings'
/** The parameters that each mode and UI mode rejects. */
const NOT_ALLOWED = {
  payment: ['subscription_data'],
  subscription: ['customer_creation', 'invoice_creation', 'payment_intent_data', 'shipping_options'],
  hosted_page: ['redirect_on_completion', 'return_url'],
  embedded_page: ['cancel_url', 'success_url'],
}
const MIN_LIFETIME_S = 30 * 60
const MAX_LIFETIME_S = DAY_S
const INTENT_DATA =
  'application_fee_amount capture_method description metadata on_behalf_of receipt_email setup_future_usage shipping ' +
  'statement_descriptor statement_descriptor_suffix transfer_data transfer_group'
/** Parameters of the session that also apply to its intent. */
const INHERITED = [
  'allowed_payment_method_types',
  'customer',
  'excluded_payment_method_types',
  'payment_method_options',
]

/**
 * @throws {ApiError} 400
 * @see https://docs.stripe.com/api/checkout/sessions/create
 */
export function buildSession(
  params: Params,
  cart: Cart,
  { id, created, url }: Pick<CheckoutSession, 'id' | 'created' | 'url'>,
): CheckoutSession {
  const mode = readString(params, 'mode')
  if (mode !== 'payment' && mode !== 'subscription') {
    throw malformed('mode is required, and the fake Stripe supports `payment` and `subscription`.', { param: 'mode' })
  }
  const uiMode = readString(params, 'ui_mode') ?? 'hosted_page'
  if (uiMode !== 'hosted_page' && uiMode !== 'embedded_page') {
    throw malformed('The fake Stripe supports the ui_modes `hosted_page` and `embedded_page`.', { param: 'ui_mode' })
  }

  for (const [param, kind] of [
    ['mode', mode],
    ['ui_mode', uiMode],
  ] as const) {
    const name = NOT_ALLOWED[kind].find((item) => (params[item] ?? '') !== '')
    if (name !== undefined) throw malformed(`${name} is not allowed with the ${param} \`${kind}\`.`, { param })
  }

  const isEmbedded = uiMode === 'embedded_page'
  const returnUrl = readUrl(params, 'return_url')
  if (isEmbedded && (returnUrl === null) !== (readString(params, 'redirect_on_completion') === 'never')) {
    const message = 'Embedded Checkout needs either a return_url or redirect_on_completion=never.'
    throw malformed(message, { param: 'return_url' })
  }

  const forGuests = mode === 'subscription' ? 'always' : 'if_required'
  const customer = readString(params, 'customer') ?? null
  const conflict = ['customer_email', 'customer_creation'].find((name) => readString(params, name) !== undefined)
  if (customer !== null && conflict !== undefined) {
    const message = `You may only specify one of these parameters: customer, ${conflict}.`
    throw malformed(message, { code: 'parameters_exclusive', param: 'customer' })
  }

  const expiresAt = readInteger(params, 'expires_at') ?? created + MAX_LIFETIME_S
  if (expiresAt < created + MIN_LIFETIME_S || expiresAt > created + MAX_LIFETIME_S) {
    throw malformed('expires_at must be 30 minutes to 24 hours from now.', { param: 'expires_at' })
  }

  const reference = readString(params, 'client_reference_id') ?? null
  if (reference !== null && reference.length > 200) {
    throw malformed('client_reference_id can have up to 200 characters.', { param: 'client_reference_id' })
  }

  return withRequiredFields<CheckoutSession>({
    id,
    object: 'checkout.session',
    allow_promotion_codes: readBoolean(params, 'allow_promotion_codes') || null,
    // Tax depends on the address, which the customer has not entered yet.
    ...calculateAmounts({ ...cart, taxPercent: 0 }),
    cancel_url: readUrl(params, 'cancel_url'),
    client_reference_id: reference,
    client_secret: isEmbedded ? `${id}_secret_test` : null,
    created,
    customer,
    customer_creation:
      customer === null
        ? (readChoice(params, 'customer_creation', ['always', 'if_required'] as const) ?? forGuests)
        : null,
    customer_email: readString(params, 'customer_email') ?? null,
    expires_at: expiresAt,
    invoice: null,
    livemode: false,
    metadata: readMetadata(params),
    mode,
    payment_intent: null,
    payment_status: 'unpaid',
    ...(returnUrl !== null && { return_url: returnUrl }),
    status: 'open',
    subscription: null,
    success_url: readUrl(params, 'success_url'),
    ui_mode: uiMode,
    url: isEmbedded ? null : url,
  })
}

/**
 * @returns `undefined` in mode `payment`
 * @throws {ApiError} 400
 */
export function readSubscriptionTerms(params: Params, cart: Cart, nowS: number): SubscriptionTerms | undefined {
  const { interval, intervalCount = 1 } = cart.items.find((item) => item.interval !== undefined) ?? {}
  if ((readString(params, 'mode') === 'subscription') !== (interval !== undefined)) {
    throw malformed('Mode `subscription` needs a recurring price, and no other mode accepts one.', { param: 'mode' })
  }
  if (interval === undefined) return undefined

  const data = readObject(params, 'subscription_data')
  checkNames(data, SUBSCRIPTION_DATA.split(' '), 'subscription_data')
  const [trialDays, trialEndS, anchorS] = ['trial_period_days', 'trial_end', 'billing_cycle_anchor'].map((name) =>
    readInteger(data, name),
  )

  const check = (isValid: boolean, name: string, rule: string): void => {
    if (!isValid) throw malformed(`${name} must be ${rule}.`, { param: `subscription_data[${name}]` })
  }
  const hasTrial = (trialDays ?? trialEndS) !== undefined
  const share = anchorS === undefined ? 1 : (anchorS - nowS) / (intervalCount * INTERVAL_DAYS[interval] * DAY_S)
  check((trialDays ?? 1) >= 1, 'trial_period_days', 'at least 1')
  check((trialEndS ?? Infinity) >= nowS + 2 * DAY_S, 'trial_end', 'at least 48 hours in the future')
  check(share > 0 && share <= 1, 'billing_cycle_anchor', 'in the future, and within the first period')
  check(!hasTrial || anchorS === undefined, 'billing_cycle_anchor', 'left out in a trial')

  const isOnlyMetered = !hasTrial && cart.items.every(({ isMetered }) => isMetered)
  const isDeferred = isOnlyMetered || (anchorS !== undefined && readString(data, 'proration_behavior') === 'none')
  const recurringShare = hasTrial || isDeferred ? 0 : share
  return { metadata: readMetadata(data), trialDays, trialEndS, anchorS, isDeferred, recurringShare }
}

/** @throws {ApiError} 400 for a total that is neither 0 nor chargeable */
export function calculateAmounts(
  cart: Cart,
): Pick<CheckoutSession, 'amount_subtotal' | 'amount_total' | 'currency' | 'total_details'> {
  const { subtotal, total, discount, shipping, tax } = calculateTotals(cart)
  return {
    amount_subtotal: subtotal,
    amount_total: total === 0 ? 0 : checkAmount(total, cart.currency),
    currency: cart.currency,
    total_details: { amount_discount: discount, amount_shipping: shipping, amount_tax: tax },
  }
}

/** Spreads the session's discount and tax over its line items, so that their totals add up. */
export function buildLineItems(session: CheckoutSession, cart: Cart): { readonly id: string }[] {
  const sumFirst = (count: number): number => calculateTotals({ ...cart, items: cart.items.slice(0, count) }).subtotal
  return cart.items.map((item, index) => {
    const id = deriveId('li', session.id, index)
    const [from, to, whole] = [sumFirst(index), sumFirst(index + 1), session.amount_subtotal || 1]
    const spread = (amount: number): number => Math.round((amount * to) / whole) - Math.round((amount * from) / whole)
    const [discount, tax] = [spread(session.total_details.amount_discount), spread(session.total_details.amount_tax)]

    return {
      id,
      object: 'item',
      adjustable_quantity: null,
      amount_discount: discount,
      amount_subtotal: to - from,
      amount_tax: tax,
      amount_total: to - from - discount + tax,
      currency: cart.currency,
      description: item.name,
      metadata: {},
      price: buildPrice(getPriceIds(item, id).price, item, session.created),
      quantity: item.quantity,
    }
  })
}

/** Returns the parameters of the session's intent. The intent does not inherit the session's `metadata`. */
export function readIntentParams(params: Params): Params {
  const data = readObject(params, 'payment_intent_data')
  checkNames(data, INTENT_DATA.split(' '), 'payment_intent_data')
  readMetadata(data)
  // A subscription saves its payment method for the renewals.
  const saving = readString(params, 'mode') === 'subscription' && { setup_future_usage: 'off_session' }
  return {
    ...data,
    ...saving,
    ...Object.fromEntries(Object.entries(params).filter(([name]) => INHERITED.includes(name))),
  }
}

/** @throws {ApiError} 400 for a string that is not an absolute URL */
export function readUrl(params: Params, name: string): string | null {
  const url = readString(params, name) ?? null
  if (url === null || URL.canParse(url)) return url
  throw malformed('Not a valid URL', { code: 'url_invalid', param: name })
}
