/**
 * What a checkout page is told about an order. Pages recognize the 402 and 422 partly by their messages
 * (core/billing-api/dialects/backend-error.ts), so do not reword those.
 */
import { UnreachableError } from '../../core/errors.ts'
import type { JsonValue } from '../../core/util/json.ts'
import { errorResponse, jsonResponse } from '../http.ts'

export interface Received {
  readonly amount: number | undefined
  readonly currency: string | undefined
}

/** The state of an order. The page reads `declined` and `refused` as "no payment of this order has worked or is running". */
export type PageAnswer =
  | {
      readonly status: 'paid'
      readonly payment: {
        readonly id?: string
        readonly amount?: number | undefined
        readonly currency?: string | undefined
      }
    }
  | { readonly status: 'requires-action'; readonly url: string | undefined; readonly data?: JsonValue | undefined }
  | { readonly status: 'processing' }
  | { readonly status: 'declined'; readonly code: string }
  /** `received`: with `other-payment`, what the customer has paid before the order's total changed. */
  | { readonly status: 'refused'; readonly code: string; readonly received?: Received }
  /** With `needs`, the backend no longer sends the payment. It does so again after a click, or only a person can help. */
  | { readonly status: 'checking'; readonly retryAfterMs?: number; readonly needs?: 'click' | 'support' }

/**
 * The response to a status request. An unpaid order may be paid later, so a cached response would be wrong.
 *
 * @param answer `undefined` for an unpaid order without a failure to report
 * @param echo the request's `try` parameter, by which the browser detects a cached copy
 */
export function toStateResponse(id: string, answer: PageAnswer | undefined, echo: string | null): Response {
  if (answer && !('code' in answer)) return toResponse(id, answer, echo ?? undefined)

  const received = answer?.status === 'refused' ? answer.received : undefined
  return ok({ id, status: 'failed', code: answer?.code ?? 'not-paid', ...received, try: echo })
}

/** @param echo the request's `try` parameter, which the response repeats while the order is open */
export function toResponse(id: string, answer: PageAnswer, echo?: string): Response {
  switch (answer.status) {
    case 'paid': {
      const { id: payment, amount, currency } = answer.payment
      return ok({ id, status: 'succeeded', payment, amount, currency })
    }
    case 'requires-action':
      return ok({ id, status: 'requires_action', nextAction: { url: answer.url, data: answer.data }, try: echo })
    case 'processing':
      return ok({ id, status: 'processing', try: echo })
    case 'declined':
      return errorResponse(402, answer.code, 'The card was not charged. Try another one.')
    case 'refused':
      return errorResponse(422, answer.code, 'Nothing was charged.')
    case 'checking': {
      const error = { code: 'checking', message: 'It is not known yet whether this order was paid. Ask again.' }
      return jsonResponse(503, JSON.stringify({ error, needs: answer.needs }), {
        'retry-after': String((answer.retryAfterMs ?? 1000) / 1000),
      })
    }
    default:
      throw new UnreachableError(answer)
  }
}

export function ok(body: object): Response {
  return jsonResponse(200, JSON.stringify(body))
}
