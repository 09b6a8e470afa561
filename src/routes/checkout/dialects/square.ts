/** Card tokens at Square (https://developer.squareup.com/reference/square/payments-api/create-payment). */
import { mustBe } from '../../../core/errors.ts'
import type { ApiResponse, ApiResult } from '../../../core/billing-api/dialects/api-description.ts'
import { apiDialect } from '../../../core/billing-api/dialects/api-dialect.ts'
import type { Dialect } from '../../../core/billing-api/dialect.ts'
import { withWebhook } from '../webhook-source.ts'
import { withReplayCheck } from './refunds.ts'
import { assertOrderIdFits, assertProviderOptions, buildBody, requireToken, toPayment } from './shared.ts'
import type { InPageOptions } from './shared.ts'

/** https://developer.squareup.com/reference/square/enums/ErrorCode */
interface SquareError {
  readonly category: string
  readonly code: string
}

/** These come before a payment exists. A used token may have paid in an earlier attempt. */
const TOKEN_ERRORS = ['CARD_TOKEN_EXPIRED', 'CARD_TOKEN_USED', 'INVALID_CARD_DATA']
/** These can have the category of a decline, but no other card would help. */
const SHOP_ERRORS = [
  'CARD_PROCESSING_NOT_ENABLED',
  'INSUFFICIENT_PERMISSIONS',
  'INVALID_FEES',
  'INVALID_LOCATION',
  'PAYMENT_LIMIT_EXCEEDED',
]
const PAGE_CODES: Readonly<Record<string, string>> = {
  CARD_DECLINED_VERIFICATION_REQUIRED: 'authentication-failed',
  CARD_EXPIRED: 'expired-card',
  CVV_FAILURE: 'incorrect-cvc',
  INSUFFICIENT_FUNDS: 'insufficient-funds',
}

/**
 * The dialect for card tokens at Square. 3-D Secure runs in the page, inside `card.tokenize`. The order's ID is sent as
 * `reference_id`, and its `customer` as `customer_id`, which a card on file needs.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * const dialect = square({ body: () => ({ location_id: 'L1' }) })
 */
export function square(options: InPageOptions = {}): Dialect {
  assertProviderOptions(options, { needsReturnUrl: false })

  const statusPath = '/v2/payments/{id}'
  const dialect = apiDialect({
    name: 'square',
    headers: { 'square-version': '2026-09-16' },
    // A success is replayed. Square does not say for how long, or whether a decline is
    // (https://developer.squareup.com/docs/build-basics/common-api-patterns/idempotency).
    key: { field: 'idempotency_key' },
    maxKeyLength: 45,
    keyRetentionMs: 'unpublished',
    checksKeyFirst: true,
    // It has the category of a decline, but is to be repeated with its key.
    correctStatus: ({ json }) =>
      json.errors.some(({ code }: SquareError) => code === 'TEMPORARY_ERROR') ? 500 : undefined,
    writes: {
      charge: {
        path: '/v2/payments',
        statusPath,
        body(params, call) {
          const token = requireToken(params.paymentMethod, 'Square')
          mustBe(
            !/^(cash|external)$/i.test(token.trim()),
            'paymentMethod',
            'a card token. CASH and EXTERNAL move no money',
          )
          assertOrderIdFits(call.operationId, 40, "Square's reference_id")

          return buildBody(options, [params, call], {
            defaults: { customer_id: params.customer },
            fixed: {
              source_id: token,
              amount_money: { amount: params.amount, currency: params.currency.toUpperCase() },
              reference_id: call.operationId,
              idempotency_key: undefined,
            },
          })
        },
        read,
      },
    },
  })

  return withWebhook(withReplayCheck(dialect, statusPath, read), {
    event: {
      when: ['data.object.payment.status', 'COMPLETED'],
      idField: 'data.object.payment.id',
      orderField: 'data.object.payment.reference_id',
    },
    payment: { statusPath, read, orderField: 'payment.reference_id', notFoundStatuses: [404] },
    // Sales at the till have events too (https://developer.squareup.com/docs/payments-api/webhooks).
    needsOrder: true,
  })
}

function read({ status, json: { payment, errors = [] } }: ApiResponse): ApiResult | undefined {
  if (status >= 400 && (!payment || payment.status === 'FAILED')) return readErrors(status, errors)
  const { id, amount_money: money, refunded_money: refunded } = payment
  switch (payment.status) {
    case 'APPROVED':
    case 'PENDING':
      return { status: 'processing', id }
    // A refund leaves the status as it is. `total_money` would add a tip.
    case 'COMPLETED':
      return toPayment(id, refunded?.amount >= money.amount ? 0 : money.amount, money.currency)
    case 'CANCELED':
    case 'FAILED':
      return { status: 'rejected', code: payment.status }
    default:
      return undefined
  }
}

/** A decline can be a 400 or a 402, so go by the codes. `apiDialect` itself recognizes a reused key. */
function readErrors(status: number, errors: readonly SquareError[]): ApiResult | undefined {
  if (status === 409 || errors.length === 0) return undefined
  if (errors.some(({ code }) => TOKEN_ERRORS.includes(code)))
    return { status: 'rejected', cause: 'card', code: 'new-card-needed' }
  const isDecline = ({ category }: SquareError): boolean => category === 'PAYMENT_METHOD_ERROR'
  const shopError =
    errors.find(({ code }) => SHOP_ERRORS.includes(code)) ?? (errors.some(isDecline) ? undefined : errors[0])
  if (shopError) return { status: 'rejected', cause: 'shop', code: shopError.code }
  return {
    status: 'rejected',
    code: errors.map(({ code }) => PAGE_CODES[code]).find(Boolean) ?? errors.find(isDecline)?.code,
  }
}
