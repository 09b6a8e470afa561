/** Paystack's hosted page (https://paystack.com/docs/api/transaction/). */
import { mustBe } from '../../../core/errors.ts'
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { apiDialect } from '../../../core/billing-api/dialects/api-dialect.ts'
import type { Dialect } from '../../../core/billing-api/dialect.ts'
import { withWebhook } from '../webhook-source.ts'
import { assertProviderOptions, buildBody, buildUrl, toPayment } from './shared.ts'
import type { ProviderOptions } from './shared.ts'
import { getDecimals } from './units.ts'

/**
 * The dialect for Paystack's hosted page. Paystack needs the customer's e-mail, so return `metadata: { email }` from `order`.
 * The order's ID is sent as `metadata.order_id`, and a receipt's `id` is Paystack's `reference`.
 *
 * @throws {InvalidInputError} an option is missing or invalid
 * @example
 * const dialect = paystack({ returnUrl: (id) => `https://shop.example/orders/${encodeURIComponent(id)}` })
 */
export function paystack(options: ProviderOptions): Dialect {
  assertProviderOptions(options, { needsReturnUrl: true })

  const statusPath = '/transaction/verify/{id}'
  const dialect = apiDialect({
    name: 'paystack',
    key: 'none',
    writes: {
      charge: {
        path: '/transaction/initialize',
        statusPath,
        hosted: true,
        body(params, call) {
          const { amount, currency, metadata } = params
          mustBe(getDecimals(currency) < 3, 'currency', 'one with two decimals or none, because Paystack has no other')

          // Paystack makes the `reference`. Each can be used only once, and it allows few characters.
          const body = buildBody(options, [params, call], {
            defaults: {
              email: metadata?.email,
              callback_url: buildUrl(options.returnUrl, call.operationId, 'returnUrl'),
            },
            fixed: {
              amount: amount * getFactor(currency),
              currency: currency.toUpperCase(),
              metadata: { order_id: call.operationId },
            },
            forbidden: ['authorization_code', 'plan'],
          })

          const { email } = body
          mustBe(
            typeof email === 'string' && email.includes('@'),
            'metadata.email',
            "the customer's e-mail, which Paystack requires",
          )
          return body
        },
        read,
      },
    },
  })

  return withWebhook(dialect, {
    event: { when: ['event', 'charge.success'], idField: 'data.reference', orderField: 'data.metadata.order_id' },
    payment: { statusPath, read, orderField: 'data.metadata.order_id', notFoundStatuses: [400, 404] },
  })
}

/** Amounts are always in hundredths, also for XOF (https://paystack.com/docs/api/#supported-currency). */
function getFactor(currency: string): number {
  return getDecimals(currency) === 0 ? 100 : 1
}

/** https://paystack.com/docs/payments/verify-payments/#transaction-statuses */
function read({ json: { status: hasWorked, code, data } }: ApiResponse): ApiResult | undefined {
  if (hasWorked === false) return { status: 'rejected', cause: 'shop', code }

  const { reference: id, authorization_url: url, currency } = data
  switch (data.status ?? (url && 'new')) {
    // The page stays payable after each of these, so no status ends it.
    case 'new':
    case 'abandoned':
    case 'failed':
    case 'ongoing':
      return { status: 'requires-action', id, url }
    case 'pending':
    case 'processing':
    case 'queued':
      return { status: 'processing', id }
    case 'success':
      // `amount` includes the fees if the customer bears them. `requested_amount` can be missing, or a string.
      return toPayment(
        id,
        Math.min(data.amount, Number(data.requested_amount) || Infinity) / getFactor(currency),
        currency,
      )
    case 'reversal-pending':
    case 'reversed':
      return toPayment(id, 0, currency)
    default:
      return undefined
  }
}
