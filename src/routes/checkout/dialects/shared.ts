/** What the providers' dialects have in common: their options, the merging of `body`, and the receipt of a payment. */
import { mustBe, throwInvalid } from '../../../core/errors.ts'
import { isJsonObject, readJsonObject } from '../../../core/util/json.ts'
import type { JsonObject } from '../../../core/util/json.ts'
import { assertKnownOptions } from '../../../core/util/option-readers.ts'
import type { ApiDialectOptions, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { HOSTED } from '../sessions.ts'

type ChargeBody = NonNullable<NonNullable<ApiDialectOptions['writes']['charge']>['body']>

/** The options of a provider that redirects the customer. */
export interface ProviderOptions {
  /** Returns the absolute URL to which the provider sends the customer back, whatever the result: the order's page. */
  readonly returnUrl: (orderId: string) => string
  /**
   * Returns more fields for the provider's request. Nested objects are merged. It cannot replace the amount, the currency,
   * the token, the key or the order's ID.
   * @default no more fields
   */
  readonly body?: ChargeBody | undefined
}

/** The options of a provider whose pop-up or card form opens in your page. */
export interface InPageOptions extends Pick<ProviderOptions, 'body'> {
  /** Not used, because the customer never leaves your page. */
  readonly returnUrl?: ProviderOptions['returnUrl'] | undefined
}

/** @throws {InvalidInputError} an option is missing, misspelled or of the wrong type */
export function assertProviderOptions(
  options: InPageOptions,
  { needsReturnUrl, more = [] }: { readonly needsReturnUrl: boolean; readonly more?: readonly string[] },
): void {
  assertKnownOptions(options, ['body', 'returnUrl', ...more], '')
  const { body, returnUrl } = options
  const isReturnUrl = typeof returnUrl === 'function' || (!needsReturnUrl && returnUrl === undefined)
  mustBe(isReturnUrl, 'returnUrl', "a function that returns the URL of an order's page")
  mustBe(body === undefined || typeof body === 'function', 'body', 'a function')
}

/** @throws {InvalidInputError} the option has returned no absolute URL */
export function buildUrl(getUrl: (orderId: string) => string, orderId: string, option: string): string {
  const url = String(getUrl(orderId))
  mustBe(URL.canParse(url), `The result of ${option}`, 'an absolute URL')
  return url
}

/** @throws {InvalidInputError} the page has sent no token, or has asked for a payment session */
export function requireToken(paymentMethod: string | undefined, provider: string): string {
  mustBe(paymentMethod && paymentMethod !== HOSTED, 'paymentMethod', `a card token of ${provider}`)
  return paymentMethod
}

/** @throws {InvalidInputError} the provider would reject the order's ID */
export function assertOrderIdFits(orderId: string, maxLength: number, field: string): void {
  mustBe(orderId.length <= maxLength, "The order's ID", `at most ${maxLength} characters long, the limit of ${field}`)
}

interface RequestFields {
  /** The user's `body` may replace these. */
  readonly defaults?: object
  /** These replace the user's. One that is `undefined` removes it. */
  readonly fixed: object
  /** With one of these, the request for a payment session could charge by itself, or at another price. */
  readonly forbidden?: readonly string[]
}

/** @throws {InvalidInputError} the user's `body` has returned no plain JSON, or a forbidden field */
export function buildBody(
  { body }: InPageOptions,
  [params, call]: Parameters<ChargeBody>,
  { defaults = {}, fixed, forbidden = [] }: RequestFields,
): JsonObject {
  const added = body ? readJsonObject(body(params, call), 'body') : {}
  const field = forbidden.find((name) => (added[name] ?? false) !== false)
  if (field)
    throwInvalid(
      `body.${field}`,
      'is not allowed in the request for a payment session, because it can charge or change the price',
    )
  return merge(merge(defaults, added), fixed)
}

function merge(base: object, top: object): JsonObject {
  const merged = new Map<string, unknown>(Object.entries(base))
  for (const [name, value] of Object.entries(top)) {
    const baseValue = merged.get(name)
    merged.set(name, isJsonObject(baseValue) && isJsonObject(value) ? merge(baseValue, value) : value)
  }
  return Object.fromEntries(merged) as JsonObject
}

/**
 * The result for a payment that has ended with money taken. If `amount` is not the price, the try ends as `unknown`, and a
 * person decides. So a payment that was given back has the amount 0. Without an amount, the response is not understood.
 */
export function toPayment(id: string, amount: number, currency: string): ApiResult | undefined {
  return Number.isFinite(amount) && currency ? { status: 'succeeded', id, amount, currency } : undefined
}
