/** Validates the parameters of `payments.checkout`, and those that `signUp` builds. */
import { assertKnownOptions, assertObject } from '../../../core/util/option-readers.ts'
import { mustBe, throwInvalid } from '../../../core/errors.ts'
import { isJsonObject } from '../../../core/util/json.ts'
import { MINUTE_MS } from '../../../core/util/time.ts'
import { parseObjectId } from '../../../core/model/operation/identifiers.ts'
import { MAX_METADATA_KEYS } from '../entry.ts'
import { encodeForm, readForm } from '../api/form.ts'
import type { FormFields, FormValue } from '../api/form.ts'
import { INTENT_METADATA } from '../api/intent.ts'
import { MAX_SESSION_MS } from '../api/session.ts'
import { listMethodOptions, parseCreatedAt, readIntentId } from './input.ts'
import { digest, DIGEST_PREFIXES } from './state.ts'

/** What a Checkout Session sells. Every tab and device has to pass the same values: any change replaces the session. */
export interface CheckoutParams {
  /**
   * The parameters for creating the session, under Stripe's names, such as `line_items`, `metadata` and `cancel_url`
   * (https://docs.stripe.com/api/checkout/sessions/create). `mode` is `payment`, and `ui_mode` is `hosted_page` (the
   * default) or `embedded_page`.
   *
   * These throw:
   * - `mode: 'subscription'`, because another order ID would start a second subscription. Use `signUp`.
   * - `mode: 'setup'`, because no money moves. Use Stripe's SDK.
   * - `ui_mode: 'elements'` or `'form'`, which change a session after its creation. Use `embedded_page`, or your own
   *   form.
   * - `after_expiration`, whose recovery link is a second payable session. Link to your own page.
   * - `expires_at`, `success_url` and `return_url`. Pass `lifetimeMs` and `returnUrl` instead.
   * - `capture_method: 'manual'`, because billonce does not track uncaptured funds.
   * - More than 46 metadata keys, because billonce adds four.
   */
  readonly stripe: FormFields
  /**
   * Stripe's customer ID, `cus_…`. Pass it if you have one: billonce can then look for the order's earlier sessions
   * among this customer's, which is faster.
   */
  readonly customer?: string | null | undefined
  /** The connected account that receives the money, `acct_…`. */
  readonly account?: string | null | undefined
  /**
   * The URL to which Stripe sends the customer after paying.
   *
   * @default the `returnUrl` of the options
   */
  readonly returnUrl?: string | undefined
  /**
   * When the order was created. billonce uses it to find an earlier payment at Stripe if the journal was lost or
   * restored from a backup, so that the customer is not asked to pay again. An earlier time is safe, a later one is
   * not.
   *
   * Pass the order's own time if its ID is generated with it, as a UUID is. If the ID is derived from the user, as with
   * `nextOrderId` or `signUp`, pass the user's sign-up time, which a restore cannot move forward. In an account without
   * search, as in India, billonce may list every PaymentIntent since this time, so an early one makes payments slow.
   */
  readonly createdAt?: Date | string | number | null | undefined
  /**
   * How long a new session stays payable, from 30 minutes to 24 hours. billonce adds five minutes, up to Stripe's limit
   * of 24 hours. When the time is over, `onExpired` runs, and another `checkout` creates a new session. Changing this
   * value does not replace an open session.
   *
   * @default 24 hours
   */
  readonly lifetimeMs?: number | undefined
  /**
   * A PaymentIntent, `pi_…`, that your own code created for this order before you used `stripePayments`. It is canceled
   * before a session is created. If it is paid or processing, that is the answer.
   */
  readonly intent?: string | null | undefined
}

/** The parameters of a Checkout Session that is shown in your own page. */
export interface EmbeddedCheckoutParams extends CheckoutParams {
  readonly stripe: FormFields & { readonly ui_mode: 'embedded_page' | 'embedded' }
}

export interface CheckedCheckout {
  /** The parameters for creating the session, without our metadata. */
  readonly params: FormFields
  /** A hash of the parameters that does not depend on their order. */
  readonly digest: string
  readonly customer: string | undefined
  readonly account: string | undefined
  readonly createdAtMs: number | undefined
  readonly isSubscription: boolean
  readonly isEmbedded: boolean
  readonly lifetimeMs: number
  /** A PaymentIntent that the merchant's own code created. */
  readonly ownIntentId: string | undefined
}

/** The shortest lifetime that Stripe accepts (https://docs.stripe.com/api/checkout/sessions/create). */
export const MIN_LIFETIME_MS: number = 30 * MINUTE_MS

const FORBIDDEN_PARAMS: Readonly<Record<string, string>> = {
  after_expiration: 'a recovery link would create a second payable session',
  expires_at: 'use lifetimeMs, because a time that moves would replace the session on every call',
  payment_method: 'the customer chooses one in Checkout',
  return_url: 'use returnUrl',
  success_url: 'use returnUrl',
}
const OWN_METADATA: readonly string[] = Object.values(INTENT_METADATA)

const USE_SIGN_UP =
  "cannot be 'subscription', because another order ID would start a second subscription. Nothing was sent. Use signUp. If your order IDs end in :1, :2 and so on, pass their prefix as its name, so that open sessions stay valid"

/** @throws {InvalidInputError} the parameters are those of a subscription */
export function assertOneTime(given: CheckoutParams): void {
  assertObject(given, 'params')
  assertObject(given.stripe, 'stripe')
  if (given.stripe['mode'] === 'subscription') throwInvalid('stripe.mode', USE_SIGN_UP)
}

/** @throws {InvalidInputError} naming the invalid field */
export function checkCheckout(given: CheckoutParams, defaultReturnUrl: string, nowMs: number): CheckedCheckout {
  assertKnownOptions(given, ['account', 'createdAt', 'customer', 'intent', 'lifetimeMs', 'returnUrl', 'stripe'], '')
  const { customer: stripeCustomer, ...stripe } = readForm(given.stripe, 'stripe') as FormFields
  for (const [name, why] of Object.entries(FORBIDDEN_PARAMS))
    if (stripe[name] !== undefined) throwInvalid(`stripe.${name}`, `cannot be set: ${why}`)

  const mode = stripe['mode'] ?? 'payment'
  const isSubscription = mode === 'subscription'
  mustBe(isSubscription || mode === 'payment', 'stripe.mode', 'payment, or left out')

  const uiMode = stripe['ui_mode'] ?? 'hosted_page'
  const isEmbedded = uiMode === 'embedded_page' || uiMode === 'embedded'
  const uiRule = 'hosted_page or embedded_page, because other modes change the session after its creation'
  mustBe(isEmbedded || uiMode === 'hosted_page' || uiMode === 'hosted', 'stripe.ui_mode', uiRule)

  mustBe(stripe['line_items'] !== undefined, 'stripe.line_items', 'the list of what the customer buys')
  const noHold = 'automatic, because billonce does not track uncaptured funds'
  const intentData = toFields(stripe['payment_intent_data'])
  mustBe(intentData['capture_method'] !== 'manual', 'stripe.payment_intent_data.capture_method', noHold)
  for (const [method, options] of listMethodOptions(stripe))
    mustBe(options['capture_method'] !== 'manual', `stripe.payment_method_options.${method}.capture_method`, noHold)

  const dataParam = getDataParam(isSubscription)
  assertRoom(stripe['metadata'], 'stripe.metadata')
  assertRoom(toFields(stripe[dataParam])['metadata'], `stripe.${dataParam}.metadata`)

  const { lifetimeMs = MAX_SESSION_MS } = given
  const returnUrl = given.returnUrl ?? defaultReturnUrl
  mustBe(URL.canParse(returnUrl), 'returnUrl', 'an absolute URL')
  const isLifetime = typeof lifetimeMs === 'number' && lifetimeMs >= MIN_LIFETIME_MS && lifetimeMs <= MAX_SESSION_MS
  mustBe(isLifetime, 'lifetimeMs', 'between 30 minutes (1800000) and 24 hours (86400000), in milliseconds')

  const customer = readId(given.customer ?? stripeCustomer, 'customer', 'cus_')
  mustBe((stripeCustomer ?? customer) === customer, 'stripe.customer', 'left out, or the same as customer')
  const customerRule = "set for a subscription, because billonce looks for an earlier one among the customer's sessions"
  mustBe(!isSubscription || customer !== undefined, 'customer', customerRule)

  const ownIntentId = readIntentId(given.intent, 'intent')
  mustBe(!isSubscription || ownIntentId === undefined, 'intent', 'left out, because it cannot pay for a subscription')

  const account = readId(given.account, 'account', 'acct_')
  const createdAtMs = parseCreatedAt(given.createdAt, nowMs)
  const isReadable = createdAtMs !== undefined || (given.createdAt ?? undefined) === undefined
  mustBe(isReadable, 'createdAt', 'a Date, or a timestamp with a time zone')

  // Omit `ui_mode` for the hosted page: it is the default, and the value that selects it depends on the API version.
  const hosted = { ...stripe, ui_mode: undefined, mode, customer, success_url: returnUrl }
  // An embedded form that never redirects has no use for a return URL.
  const embeddedReturnUrl = stripe['redirect_on_completion'] === 'never' ? undefined : returnUrl
  const params = isEmbedded
    ? { ...hosted, ui_mode: 'embedded_page', success_url: undefined, return_url: embeddedReturnUrl }
    : hosted

  const pairs = encodeForm({ ...params, account }).split('&')
  const kind = (isSubscription ? DIGEST_PREFIXES.subscription : '') + (isEmbedded ? DIGEST_PREFIXES.embedded : '')
  const terms = { digest: kind + digest(pairs.sort().join('&')), customer, account, isSubscription, isEmbedded }
  return { params, ...terms, createdAtMs, lifetimeMs, ownIntentId }
}

/** The parameter whose `metadata` Stripe copies to the session's subscription or PaymentIntent. */
export function getDataParam(isSubscription: boolean): string {
  return isSubscription ? 'subscription_data' : 'payment_intent_data'
}

export function toFields(value: FormValue | undefined): FormFields {
  return isJsonObject(value) ? value : {}
}

function assertRoom(metadata: FormValue | undefined, path: string): void {
  // Stripe treats an empty metadata value as unset, so such a key does not count towards the limit.
  const names = Object.entries(toFields(metadata)).flatMap(([name, value]) => ((value ?? '') === '' ? [] : [name]))
  const rule = `at most ${MAX_METADATA_KEYS - OWN_METADATA.length} keys, because billonce adds ${OWN_METADATA.length}`
  mustBe(new Set([...names, ...OWN_METADATA]).size <= MAX_METADATA_KEYS, path, rule)
}

function readId(given: unknown, path: string, prefix: string): string | undefined {
  const value = parseObjectId(given)
  if (value === undefined || value === null) return undefined
  if (typeof value === 'string' && /^[\w-]+$/.test(value)) return value
  return throwInvalid(path, `must be a Stripe ID, such as ${prefix}123`)
}
