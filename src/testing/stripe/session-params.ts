/** The Checkout Session object, and how the parameters of a create request become one. */
import { malformed } from './errors.ts'
import { checkNames, readBoolean, readChoice, readInteger, readMetadata, readObject, readString } from './form.ts'
import type { Params } from './form.ts'
import { checkAmount } from './money.ts'
import { calculateTotals, type Cart } from './pricing.ts'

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
  /** Unix seconds. */
  readonly created: number
  readonly currency: string
  readonly customer: string | null
  /** `null` if the session was created for an existing `customer`. */
  readonly customer_creation: 'always' | 'if_required' | null
  readonly customer_email: string | null
  /** Unix seconds. */
  readonly expires_at: number
  readonly livemode: false
  readonly metadata: Readonly<Record<string, string>>
  readonly mode: 'payment'
  /** `null` until the customer tries to pay, and always if there is nothing to pay. */
  readonly payment_intent: string | null
  readonly payment_status: 'no_payment_required' | 'paid' | 'unpaid'
  readonly status: 'complete' | 'expired' | 'open'
  readonly success_url: string | null
  readonly total_details: {
    readonly amount_discount: number
    readonly amount_shipping: number
    readonly amount_tax: number
  }
  readonly ui_mode: 'hosted_page'
  /** The hosted page. `null` unless the session is open. */
  readonly url: string | null
}

const MIN_LIFETIME_S = 30 * 60
const MAX_LIFETIME_S = 24 * 60 * 60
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
  if (readString(params, 'mode') !== 'payment') {
    throw malformed('mode is required, and the fake Stripe supports only `payment`.', { param: 'mode' })
  }
  if ((readString(params, 'ui_mode') ?? 'hosted_page') !== 'hosted_page') {
    throw malformed('The fake Stripe supports only the ui_mode `hosted_page`.', { param: 'ui_mode' })
  }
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
  return {
    id,
    object: 'checkout.session',
    allow_promotion_codes: readBoolean(params, 'allow_promotion_codes') || null,
    // Tax depends on the address, which the customer has not entered yet.
    ...calculateAmounts({ ...cart, taxPercent: 0 }),
    cancel_url: readUrl(params, 'cancel_url'),
    client_reference_id: reference,
    created,
    customer,
    customer_creation:
      customer === null
        ? (readChoice(params, 'customer_creation', ['always', 'if_required'] as const) ?? 'if_required')
        : null,
    customer_email: readString(params, 'customer_email') ?? null,
    expires_at: expiresAt,
    livemode: false,
    metadata: readMetadata(params),
    mode: 'payment',
    payment_intent: null,
    payment_status: 'unpaid',
    status: 'open',
    success_url: readUrl(params, 'success_url'),
    ui_mode: 'hosted_page',
    url,
  }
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

/** Returns the parameters of the session's intent. The intent does not inherit the session's `metadata`. */
export function readIntentParams(params: Params): Params {
  const data = readObject(params, 'payment_intent_data')
  checkNames(data, INTENT_DATA.split(' '), 'payment_intent_data')
  readMetadata(data)
  return { ...data, ...Object.fromEntries(Object.entries(params).filter(([name]) => INHERITED.includes(name))) }
}

function readUrl(params: Params, name: string): string | null {
  const url = readString(params, name) ?? null
  if (url === null || URL.canParse(url)) return url
  throw malformed('Not a valid URL', { code: 'url_invalid', param: name })
}
