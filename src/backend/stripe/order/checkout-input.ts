/** Validates the parameters of `payments.checkout`. */
import { assertKnownOptions, assertObject } from '../../../core/client/option-readers.ts'
import { mustBe, throwInvalid } from '../../../core/errors.ts'
import { isJsonObject } from '../../../core/model/json.ts'
import { MAX_METADATA_KEYS } from '../entry.ts'
import { encodeForm, readForm } from '../form.ts'
import type { FormFields, FormValue } from '../form.ts'
import { INTENT_METADATA } from '../intent.ts'
import { listMethodOptions, parseCreatedAt } from './input.ts'
import { digest } from './state.ts'

/** What a Checkout Session sells. Every tab and device has to pass the same values: any change replaces the session. */
export interface CheckoutParams {
  /**
   * The parameters for creating the session, under Stripe's names, such as `line_items`, `metadata` and `cancel_url`
   * (https://docs.stripe.com/api/checkout/sessions/create). The mode is `payment`.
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
   * restored from a backup, so that the customer is not asked to pay again.
   */
  readonly createdAt?: Date | string | number | null | undefined
}

export interface CheckedCheckout {
  /** The parameters for creating the session, without our metadata. */
  readonly params: FormFields
  /** A hash of the parameters that does not depend on their order. */
  readonly digest: string
  readonly customer: string | undefined
  readonly account: string | undefined
  readonly createdAtMs: number | undefined
}

const FORBIDDEN_PARAMS: Readonly<Record<string, string>> = {
  after_expiration: 'a recovery link would create a second payable session',
  expires_at: 'a time that moves would replace the session on every call. Use payments.cancel() to end it early',
  payment_method: 'the customer chooses one on the hosted page',
  return_url: 'it is for embedded forms. Use returnUrl',
  success_url: 'use returnUrl',
}
const OWN_METADATA: readonly string[] = Object.values(INTENT_METADATA)

/** @throws {InvalidInputError} naming the invalid field */
export function checkCheckout(given: CheckoutParams, defaultReturnUrl: string, nowMs: number): CheckedCheckout {
  assertObject(given, 'params')
  assertKnownOptions(given, ['account', 'createdAt', 'customer', 'returnUrl', 'stripe'], '')
  assertObject(given.stripe, 'stripe')
  const { customer: stripeCustomer, ...stripe } = readForm(given.stripe, 'stripe') as FormFields
  for (const [name, why] of Object.entries(FORBIDDEN_PARAMS))
    if (stripe[name] !== undefined) throwInvalid(`stripe.${name}`, `cannot be set: ${why}`)
  const subscriptions = 'For subscriptions, use Stripe\'s setting "limit customers to one subscription" and the inbox'
  mustBe((stripe['mode'] ?? 'payment') === 'payment', 'stripe.mode', `payment. ${subscriptions}`)
  const uiMode = stripe['ui_mode'] ?? 'hosted_page'
  mustBe(
    uiMode === 'hosted_page' || uiMode === 'hosted',
    'stripe.ui_mode',
    'hosted_page: embedded forms are not covered',
  )
  mustBe(stripe['line_items'] !== undefined, 'stripe.line_items', 'the list of what the customer buys')
  const intentData = toFields(stripe['payment_intent_data'])
  const noHold = 'automatic: held money is not tracked'
  mustBe(intentData['capture_method'] !== 'manual', 'stripe.payment_intent_data.capture_method', noHold)
  for (const [method, options] of listMethodOptions(stripe))
    mustBe(options['capture_method'] !== 'manual', `stripe.payment_method_options.${method}.capture_method`, noHold)
  assertRoom(stripe['metadata'], 'stripe.metadata')
  assertRoom(intentData['metadata'], 'stripe.payment_intent_data.metadata')

  const { returnUrl = defaultReturnUrl } = given
  mustBe(URL.canParse(returnUrl), 'returnUrl', 'an absolute URL')
  const customer = readId(given.customer ?? stripeCustomer, 'customer', 'cus_')
  mustBe((stripeCustomer ?? customer) === customer, 'stripe.customer', 'left out, or the same as customer')
  const account = readId(given.account, 'account', 'acct_')
  const createdAtMs = parseCreatedAt(given.createdAt, nowMs)
  const isReadable = createdAtMs !== undefined || (given.createdAt ?? undefined) === undefined
  mustBe(isReadable, 'createdAt', 'a Date, or a timestamp with a time zone')
  // Omit `ui_mode`: the hosted page is the default, and the value that selects it depends on the API version.
  const params = { ...stripe, ui_mode: undefined, mode: 'payment', customer, success_url: returnUrl }
  const pairs = encodeForm({ ...params, account }).split('&')
  return { params, digest: digest(pairs.sort().join('&')), customer, account, createdAtMs }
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

function readId(value: unknown, path: string, prefix: string): string | undefined {
  if (value === undefined || value === null) return undefined
  if (typeof value === 'string' && /^[\w-]+$/.test(value)) return value
  return throwInvalid(path, `must be an ID of Stripe's, such as ${prefix}123`)
}
