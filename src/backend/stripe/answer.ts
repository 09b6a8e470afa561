/** What `stripePayments` reports about an order. */

/** The payment ID of an order that costs nothing. */
export const FREE_PAYMENT_ID = 'free'

/** The payment of an order. */
export interface Payment {
  /** The ID of the payment intent, `pi_…`, or `free` for an order that costs nothing. */
  readonly id: string
  /** The charged amount in minor units; `undefined` once the journal has been pruned. */
  readonly amount: number | undefined
  readonly currency: string | undefined
}

/** The payment that is passed to `onPaid`. */
export interface NewPayment extends Payment {
  /** The charged amount in minor units. It is less than your total if the total rose during 3-D Secure. */
  readonly amount: number
  /** In lower case, such as `eur`. */
  readonly currency: string
  /** Set if the order was paid on Stripe's hosted page. `amount` is then the total with discounts, tax and shipping. */
  readonly checkout?: PaidSession
}

/** The Checkout Session that paid an order. */
export interface PaidSession {
  /** `cs_…` */
  readonly id: string
  /** `cus_…`: the customer that you passed, or one that Stripe created. */
  readonly customer: string | undefined
  /** Your `metadata`, as it was in the session that was paid. */
  readonly metadata: Readonly<Record<string, string>>
}

/**
 * Why another card would not help. `other-payment`: this order ID was already paid by another customer, or with less
 * than half the price.
 */
export type RefusalCode = 'price-changed' | 'canceled' | 'too-many-tries' | 'not-possible' | 'other-payment'

/** The state of an order. `declined` and `refused` are final: no money moves afterwards without a new call. */
export type Answer =
  | { readonly status: 'paid'; readonly payment: Payment }
  /** The customer has to continue at `url`, for 3-D Secure, a voucher or a wallet. */
  | { readonly status: 'requires-action'; readonly url: string | undefined }
  /** The bank is processing the payment, which can take days. It ends in `onPaid` or `onFailed`. */
  | { readonly status: 'processing' }
  /** This card was not charged. The customer can make another payment attempt at once. */
  | { readonly status: 'declined'; readonly code: string }
  /** Not paid, and another card would not help. */
  | { readonly status: 'refused'; readonly code: RefusalCode }
  /**
   * The result is not known yet, so ask again. `retryAfterMs` is set if you have to fix something first, such as the
   * secret key.
   */
  | { readonly status: 'checking'; readonly retryAfterMs?: number }

/** The result of `payments.checkout`. For `requires-action`, redirect the customer to `url`. */
export type CheckoutAnswer =
  | { readonly status: 'requires-action'; readonly url: string }
  | Exclude<Answer, { readonly status: 'requires-action' | 'declined' }>
