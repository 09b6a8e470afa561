/** Card tokens at Checkout.com (https://api-reference.checkout.com/#operation/requestAPaymentOrPayout). */
import { warnOnce } from '../../../core/util/warn-once.ts'
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { apiDialect } from '../../../core/billing-api/dialects/api-dialect.ts'
import type { Dialect } from '../../../core/billing-api/dialect.ts'
import { withWebhook } from '../webhook-source.ts'
import { withReplayCheck } from './refunds.ts'
import { assertOrderIdFits, assertProviderOptions, buildBody, buildUrl, requireToken, toPayment } from './shared.ts'
import type { ProviderOptions } from './shared.ts'
import { assertWholeHundredths } from './units.ts'

/**
 * The limit of `reference` for American Express (https://github.com/activemerchant/active_merchant/pull/5151). A longer one is
 * not shortened, because the webhook and `reconcile` find the order by it.
 */
const MAX_AMEX_REFERENCE_LENGTH = 30

/**
 * The errors that the customer can fix, with the page's code (https://www.checkout.com/docs/developer-resources/codes/error-codes).
 * A used token may have paid in an earlier attempt.
 */
const CARD_ERRORS: Readonly<Record<string, string>> = {
  '3ds_not_enabled_for_card': 'declined',
  card_authorization_failed: 'declined',
  card_disabled: 'declined',
  card_expired: 'expired-card',
  cvv_invalid: 'new-card-needed',
  token_expired: 'new-card-needed',
  token_in_use: 'new-card-needed',
  token_invalid: 'new-card-needed',
  token_used: 'new-card-needed',
}

/**
 * The dialect for card tokens at Checkout.com, with 3-D Secure. An order is paid once its payment is captured. Its ID
 * is sent as `reference`, where **American Express takes only 30 characters, so no UUID**. If your key serves several
 * channels, return `processing_channel_id` from `body`.
 *
 * A payment that Checkout.com flags as risky stays `processing`, even after a partial capture. It raises an alert after
 * three days, and lapses after seven. Capture it in full or void it in the dashboard.
 *
 * @throws {InvalidInputError} an option is missing or invalid
 * @example
 * const dialect = checkoutCom({ returnUrl: (id) => `https://shop.example/orders/${encodeURIComponent(id)}` })
 */
export function checkoutCom(options: ProviderOptions): Dialect {
  assertProviderOptions(options, { needsReturnUrl: true })

  const statusPath = '/payments/{id}'
  const dialect = apiDialect({
    name: 'checkout.com',
    // Kept for 24 hours. Every 2xx is replayed, and a decline is a 201
    // (https://www.checkout.com/docs/payments/manage-payments/retry-a-payment).
    key: { header: 'Cko-Idempotency-Key' },
    checksKeyFirst: true,
    keepsRejections: true,
    // Another request with this key is running, and may pay. The API reference lists this error as a 429, which would
    // count as proof that nothing was charged.
    correctStatus: ({ json }) => (json?.error_codes?.includes('duplicate_request') ? 409 : undefined),
    writes: {
      charge: {
        path: '/payments',
        statusPath,
        body(params, call) {
          const { amount, currency, paymentMethod } = params
          assertOrderIdFits(call.operationId, 80, "Checkout.com's reference")
          if (call.operationId.length > MAX_AMEX_REFERENCE_LENGTH)
            warnOnce(
              `an order's ID has over ${MAX_AMEX_REFERENCE_LENGTH} characters, Checkout.com's limit for American Express. Those cards may fail, so give new orders shorter IDs.`,
            )
          assertWholeHundredths(amount, currency, 'Checkout.com')

          const url = buildUrl(options.returnUrl, call.operationId, 'returnUrl')
          return buildBody(options, [params, call], {
            defaults: { '3ds': { enabled: true }, success_url: url, failure_url: url },
            fixed: {
              source: { type: 'token', token: requireToken(paymentMethod, 'Checkout.com') },
              amount: amount * getFactor(currency),
              currency: currency.toUpperCase(),
              reference: call.operationId,
            },
          })
        },
        read,
      },
    },
  })

  return withWebhook(withReplayCheck(dialect, statusPath, read), {
    event: { when: ['type', 'payment_captured'], idField: 'data.id', orderField: 'data.reference' },
    payment: { statusPath, read, orderField: 'reference', notFoundStatuses: [404] },
  })
}

/** Pesos are sent in hundredths (https://www.checkout.com/docs/payments/accept-payments/format-the-amount-value). */
function getFactor(currency: string): number {
  return currency.toUpperCase() === 'CLP' ? 100 : 1
}

function read({ status: httpStatus, json }: ApiResponse): ApiResult | undefined {
  if (httpStatus === 422 && Array.isArray(json.error_codes)) {
    const codes: string[] = json.error_codes
    const cardErrorCode = codes.find((code) => Object.hasOwn(CARD_ERRORS, code))
    if (cardErrorCode) return { status: 'rejected', cause: 'card', code: CARD_ERRORS[cardErrorCode] }
    return { status: 'rejected', cause: 'shop', code: codes[0] }
  }

  const { id, status, amount, currency, balances } = json
  switch (status) {
    case 'Pending':
    case 'Authentication Requested':
      return { status: 'requires-action', id, url: json._links?.redirect?.href }
    // `approved` is true here too, but a flagged payment is captured only by a person
    // (https://www.checkout.com/docs/payments/authenticate-payments/flagged-payments).
    case 'Authorized':
    case 'Partially Captured':
    case 'Retry Scheduled':
      return { status: 'processing', id }
    case 'Captured':
    case 'Partially Refunded':
      return toPayment(id, (balances?.total_captured ?? amount) / getFactor(currency), currency)
    // The last three are not known to occur for a card payment.
    case 'Refunded':
    case 'Paid':
    case 'Active':
    case 'Requested':
      return toPayment(id, 0, currency)
    case 'Declined':
    case 'Voided':
    case 'Canceled':
    case 'Expired':
    case 'Card Verified':
      return { status: 'rejected', code: json.response_code ?? status }
    default:
      return undefined
  }
}
