/** Tells the errors of `checkoutRoutes` and `stripePayments` from those of a framework or proxy in front of it. */
import { isJsonObject } from '../../util/json.ts'
import type { JsonObject } from '../../util/json.ts'

/** The codes with which the backend refuses a payment. */
export const REFUSAL_CODES = ['price-changed', 'canceled', 'too-many-tries', 'not-possible', 'other-payment'] as const

/** Why a payment attempt failed. `declined` stands for every reason that has no code of its own. */
export type PaymentDeclineCode =
  | 'declined'
  | 'authentication-failed'
  | 'expired-card'
  | 'incorrect-cvc'
  | 'insufficient-funds'
  | 'new-card-needed'

/** The declines that a page has a message for: Stripe's codes (https://docs.stripe.com/declines/codes), and one of ours. */
export const DECLINE_CODES: ReadonlyMap<string, PaymentDeclineCode> = /* @__PURE__ */ new Map([
  ['authentication_required', 'authentication-failed'],
  ['payment_intent_authentication_failure', 'authentication-failed'],
  ['expired_card', 'expired-card'],
  ['incorrect_cvc', 'incorrect-cvc'],
  ['invalid_cvc', 'incorrect-cvc'],
  ['insufficient_funds', 'insufficient-funds'],
  ['new-card-needed', 'new-card-needed'],
])

/** Every release of the backend responds with `{ error: { code, message } }`. Returns `''` for any other body. */
export function readErrorField(body: JsonObject | undefined, name: 'code' | 'message'): string {
  const error = body?.['error']
  const value = isJsonObject(error) && error[name]
  return typeof value === 'string' ? value : ''
}

/**
 * Whether the response is the backend's own decline (402) or refusal (422). It sends those only after it has checked
 * that the order is unpaid, so they also prove that no earlier attempt succeeded. A validator, CSRF check or paywall
 * uses the same statuses, often with a code of its own, and knows nothing about the order.
 */
export function isProofOfUnpaid(status: number, body: JsonObject | undefined): boolean {
  const code = readErrorField(body, 'code')
  const message = readErrorField(body, 'message')
  // Stripe's decline codes are an open set, and a newer backend may have more refusal codes. Its messages identify
  // those, and are the same in every release.
  return status === 402
    ? /^[a-z][a-z\d_-]*$/.test(code) && (!message || /\bcard\b/.test(message))
    : status === 422 && (REFUSAL_CODES.some((known) => known === code) || message === 'Nothing was charged.')
}
