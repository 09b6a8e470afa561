/** Razorpay's pop-up, which pays one of Razorpay's orders (https://razorpay.com/docs/api/orders/). */
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { apiDialect } from '../../../core/billing-api/dialects/api-dialect.ts'
import type { Dialect } from '../../../core/billing-api/dialect.ts'
import { withWebhook } from '../webhook-source.ts'
import { withRefundCheck } from './refunds.ts'
import type { RefundRoute } from './refunds.ts'
import { assertProviderOptions, buildBody, toPayment } from './shared.ts'
import type { InPageOptions } from './shared.ts'
import { assertWholeHundredths } from './units.ts'

/** A bank can still authorize an attempt three days late (https://razorpay.com/docs/payments/payments/late-authorisation/). */
const CAPTURE_WITHIN_MINUTES = 3 * 24 * 60

/** An order stays `paid` after a refund. Only its payments show one (https://razorpay.com/docs/api/orders/fetch-payments). */
const REFUNDS: RefundRoute = {
  path: '/v1/orders/{id}/payments',
  isRefunded({ items }: { items: readonly { status: string; captured?: boolean }[] }) {
    // A partial refund leaves the status `captured` (https://razorpay.com/docs/payments/refunds/issue/). Razorpay itself
    // refunds a second payment of a paid order, without a capture (https://razorpay.com/docs/payments/refunds/auto-refunds).
    const hasRefund = items.some(({ status, captured }) => status === 'refunded' && captured !== false)
    return hasRefund && !items.some(({ status }) => status === 'captured')
  },
}

/**
 * The dialect for Razorpay's pop-up. The page's `state.data` has its `order_id`, `amount` and `currency`. Your order's ID is
 * sent as `notes.order_id`, and a receipt's `id` is that of Razorpay's order.
 *
 * An uncaptured payment looks unpaid. In a WebView, Razorpay's `handler` does not run: pass Razorpay `redirect: true` and
 * a `callback_url`, and redirect the resulting POST to the order's page.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * const dialect = razorpay()
 */
export function razorpay(options: InPageOptions = {}): Dialect {
  assertProviderOptions(options, { needsReturnUrl: false })

  const statusPath = '/v1/orders/{id}'
  const dialect = apiDialect({
    name: 'razorpay',
    key: 'none',
    writes: {
      charge: {
        path: '/v1/orders',
        statusPath,
        hosted: true,
        body(params, call) {
          const { amount, currency } = params
          assertWholeHundredths(amount, currency, 'Razorpay')
          return buildBody(options, [params, call], {
            defaults: {
              payment: { capture_options: { automatic_expiry_period: CAPTURE_WITHIN_MINUTES, refund_speed: 'normal' } },
            },
            fixed: {
              amount,
              currency: currency.toUpperCase(),
              // Not `receipt`, which has to be unique, so that an order could not get a second payment session.
              notes: { order_id: call.operationId },
              // An order does not show an authorization, so one that waits for a capture would look unpaid.
              payment: { capture: 'automatic' },
            },
            forbidden: ['first_payment_min_amount', 'partial_payment', 'token'],
          })
        },
        read,
      },
    },
  })

  return withWebhook(withRefundCheck(dialect, REFUNDS), {
    event: {
      when: ['event', 'order.paid'],
      idField: 'payload.order.entity.id',
      orderField: 'payload.order.entity.notes.order_id',
    },
    payment: { statusPath, read, orderField: 'notes.order_id', notFoundStatuses: [400, 404], refunds: REFUNDS },
  })
}

function read({ json: { id, status, amount, currency, error } }: ApiResponse): ApiResult | undefined {
  if (error) return { status: 'rejected', cause: 'shop', code: error.code }
  switch (status) {
    // `attempted` covers a failed attempt, after which the customer can try again.
    case 'created':
    case 'attempted':
      return { status: 'requires-action', id, amount, currency, data: { order_id: id, amount, currency } }
    // `amount_paid` is lower after an offer, but the order's amount is settled.
    case 'paid':
      return toPayment(id, amount, currency)
    // Only Magic Checkout has these. `placed` is cash on delivery.
    case 'placed':
    case 'cancelled':
    case 'refunded':
      return toPayment(id, 0, currency)
    default:
      return undefined
  }
}
