/** Stripe error responses. They are thrown where the problem is detected and sent to the client unchanged. */

/** The `error` field of a response body. */
export interface ErrorBody {
  readonly type: 'api_error' | 'card_error' | 'idempotency_error' | 'invalid_request_error'
  readonly code?: string
  readonly message: string
  readonly param?: string
  readonly [more: string]: unknown
}

export class ApiError extends Error {
  readonly status: number
  readonly body: ErrorBody
  readonly headers: Readonly<Record<string, string>>
  /** The request failed before execution began, so Stripe does not save this response under the idempotency key. */
  isValidationError = false

  constructor(status: number, body: ErrorBody, headers: Readonly<Record<string, string>> = {}) {
    super(body.message)
    this.status = status
    this.body = body
    this.headers = headers
  }
}

/** A 404 for an ID in the path. */
export function notFound(type: string, id: string): ApiError {
  const message = `No such ${type}: '${id}'`
  return new ApiError(404, { type: 'invalid_request_error', code: 'resource_missing', message, param: 'id' })
}

/** A 400 for an invalid request. */
export function invalid(
  message: string,
  more: { code?: string; param?: string; payment_intent?: unknown } = {},
): ApiError {
  return new ApiError(400, { type: 'invalid_request_error', message, ...more })
}

/**
 * A 400 for a parameter that is invalid regardless of any object's state.
 *
 * @see https://docs.stripe.com/api/idempotent_requests
 */
export function malformed(message: string, more: { code?: string; param?: string } = {}): ApiError {
  const error = invalid(message, more)
  error.isValidationError = true
  return error
}
