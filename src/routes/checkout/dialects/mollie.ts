/** Mollie's hosted page, and its card tokens (https://docs.mollie.com/reference/create-payment). */
import { mustBe } from '../../../core/errors.ts'
import { HOUR_MS, MINUTE_MS } from '../../../core/util/time.ts'
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { apiDialect } from '../../../core/billing-api/dialects/api-dialect.ts'
import type { Dialect } from '../../../core/billing-api/dialect.ts'
import { withWebhook } from '../webhook-source.ts'
import { withReplayCheck } from './refunds.ts'
import { assertProviderOptions, buildBody, buildUrl, requireToken, toPayment } from './shared.ts'
import type { ProviderOptions } from './shared.ts'
import { getDecimals, parseDecimalString, toDecimalString } from './units.ts'

/** The options of {@link mollie}. */
export interface MollieOptions extends ProviderOptions {
  /**
   * Returns the URL of your `checkoutWebhook`. The event has only the payment's ID, so add the order's ID as
   * `?order=`. Without it, the webhook has to fetch the payment to find its order, and responds with 503 to a second
   * event for that payment within ten seconds, so that Mollie sends it again later.
   * @default no webhook
   */
  readonly webhookUrl?: ((orderId: string) => string) | undefined
  /**
   * Charges a card token of Mollie Components, instead of sending the customer to Mollie's page.
   * @default `false`
   */
  readonly cardTokens?: boolean | undefined
}

const CHARGING_FIELDS = [
  'applePayPaymentToken',
  'cardToken',
  'googlePayPaymentToken',
  'mandateId',
  'terminalId',
  'voucherNumber',
]

/** The values of `details.failureReason` that the page has a message for. */
const PAGE_CODES: Readonly<Record<string, string>> = {
  authentication_failed: 'authentication-failed',
  card_expired: 'expired-card',
  insufficient_funds: 'insufficient-funds',
  invalid_cvv: 'incorrect-cvc',
}

/**
 * The dialect for Mollie's hosted page. The order's ID is sent as `metadata.order_id`. `webhookUrl: (orderId) => string`
 * sets the webhook, and `cardTokens: true` charges a token of Mollie Components instead.
 *
 * A pending bank transfer looks unpaid, so a changed cart gets a second session. If both are paid, refund the flagged
 * payment.
 *
 * @throws {InvalidInputError} an option is missing or invalid
 * @example
 * const dialect = mollie({ returnUrl: (id) => `https://shop.example/orders/${encodeURIComponent(id)}` })
 */
export function mollie(options: MollieOptions): Dialect {
  assertProviderOptions(options, { needsReturnUrl: true, more: ['cardTokens', 'webhookUrl'] })
  const { cardTokens = false, webhookUrl } = options
  mustBe(typeof cardTokens === 'boolean', 'cardTokens', 'true or false')
  mustBe(webhookUrl === undefined || typeof webhookUrl === 'function', 'webhookUrl', "a function of the order's ID")

  const statusPath = '/v2/payments/{id}'
  const dialect = apiDialect({
    // The same in both modes, so that a switch keeps the open payments.
    name: 'mollie',
    // https://github.com/mollie/api-documentation/blob/12efe3cc4c1301482ebda5b40ed9e52fd913d00d/source/overview/api-idempotency.rst
    key: { header: 'Idempotency-Key' },
    keyRetentionMs: HOUR_MS,
    windowMarginMs: 10 * MINUTE_MS,
    checksKeyFirst: true,
    keepsRejections: true,
    correctStatus({ status, json }) {
      if (status !== 400) return undefined
      // A malformed API key, such as `Bearer undefined`, gets this 400. Only a well-formed wrong one gets a 401.
      if (json?.detail === 'Invalid Authorization header') return 401
      // Another 400 may mean that the idempotency key has paid already. As a 2xx that `read` does not know, it ends as `unknown`.
      return 202
    },
    writes: {
      charge: {
        path: '/v2/payments',
        statusPath,
        hosted: !cardTokens,
        body(params, call) {
          const { amount, currency, description, paymentMethod } = params
          const { operationId: id } = call
          mustBe(getDecimals(currency) < 3, 'currency', 'one with two decimals or none, because Mollie has no other')

          const body = buildBody(options, [params, call], {
            defaults: {
              description: Array.from(description ?? `Order ${id}`)
                .slice(0, 255)
                .join(''),
              redirectUrl: buildUrl(options.returnUrl, id, 'returnUrl'),
            },
            fixed: {
              amount: { currency: currency.toUpperCase(), value: toDecimalString(amount, currency) },
              metadata: { order_id: id },
              ...(webhookUrl && { webhookUrl: buildUrl(webhookUrl, id, 'webhookUrl') }),
              ...(cardTokens && { method: 'creditcard', cardToken: requireToken(paymentMethod, 'Mollie') }),
            },
            forbidden: cardTokens ? [] : CHARGING_FIELDS,
          })

          const chargesMandate = !cardTokens && body['sequenceType'] === 'recurring'
          mustBe(
            !chargesMandate,
            'body.sequenceType',
            'oneoff or first, because recurring charges the customer without showing the hosted page',
          )
          return body
        },
        read: (response) =>
          response.status < 300 ? readPayment(response, cardTokens) : readError(response, cardTokens),
      },
    },
  })

  const read = (response: ApiResponse): ApiResult | undefined => readPayment(response, cardTokens)
  return withWebhook(withReplayCheck(dialect, statusPath, read), {
    event: { idField: 'id' },
    payment: { statusPath, read, orderField: 'metadata.order_id', notFoundStatuses: [404] },
  })
}

/** https://docs.mollie.com/docs/handling-payment-status */
function readPayment({ json }: ApiResponse, cardTokens: boolean): ApiResult | undefined {
  const { id, status, amount, details } = json
  switch (status) {
    case 'open':
      return { status: 'requires-action', id, url: json._links?.checkout?.href }
    case 'pending':
    case 'authorized':
      return { status: 'processing', id }
    case 'paid': {
      const parse = (money?: { value: string }): number => parseDecimalString(money?.value ?? '0', amount.currency)
      // A method without captures, such as iDEAL, is paid in full and has no `amountCaptured`
      // (https://docs.mollie.com/reference/get-payment).
      const captured = parse(json.captureMode === 'manual' ? (json.amountCaptured ?? amount) : amount)
      // A refund or a chargeback leaves the status as it is.
      const returned = parse(json.amountRefunded) + parse(json.amountChargedBack)
      return toPayment(id, returned >= captured ? 0 : captured, amount.currency)
    }
    case 'failed':
      return { status: 'rejected', code: PAGE_CODES[details?.failureReason] ?? details?.failureReason ?? status }
    case 'canceled':
    case 'expired':
      return { status: 'rejected', code: cardTokens ? status : 'abandoned' }
    default:
      return undefined
  }
}

/** An error has no code, only a `field` (https://docs.mollie.com/reference/handling-errors). */
function readError({ status, json: { field, title } }: ApiResponse, cardTokens: boolean): ApiResult | undefined {
  if (status !== 403 && status !== 422) return undefined
  // A 422 without a field is suspected fraud.
  if (cardTokens && status === 422 && (!field || field === 'cardToken'))
    return { status: 'rejected', cause: 'card', code: field ? 'new-card-needed' : title }
  return { status: 'rejected', cause: 'shop', code: field ?? title }
}
