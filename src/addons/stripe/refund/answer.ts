/** What `stripePayments` reports about refunds and disputes. */

/** A refund at Stripe. */
export interface Refund {
  /** Stripe's ID, `re_…`. */
  readonly id: string
  /** In minor units; `undefined` if support marked the refund as made and Stripe has not reported it. */
  readonly amount: number | undefined
  /** In lower case, such as `eur`; `undefined` when `amount` is. */
  readonly currency: string | undefined
}

/** The state of a refund. */
export type RefundAnswer =
  /**
   * Stripe has created the refund. `pending`: it is waiting, for example for your balance. `requires-action`: it is
   * waiting for the customer.
   */
  | { readonly status: 'refunded' | 'pending' | 'requires-action'; readonly refund: Refund }
  /** The customer did not get the money. Another attempt needs a new `id`. */
  | { readonly status: 'failed'; readonly refund: Refund; readonly code: string }
  /**
   * No refund was made. `not-paid` and `nothing-charged` are about the order, and leave the `id` unused. After any
   * other code, such as Stripe's `charge_disputed`, another attempt needs a new `id`.
   */
  | { readonly status: 'refused'; readonly code: string }
  /** Not known yet. Call again with the same `id`, and do not refund in another way. */
  | { readonly status: 'checking' }

/** Money that goes back: a refund or a dispute. */
export interface Reversal {
  readonly kind: 'refund' | 'dispute'
  /** Stripe's ID of the refund or the dispute. */
  readonly id: string
  /** The payment whose money goes back, `pi_…`. */
  readonly paymentId: string
  /** In minor units. */
  readonly amount: number
  /** In lower case, such as `eur`. */
  readonly currency: string
  /**
   * Stripe's status, such as `pending`, `succeeded` or `failed` for a refund, and `needs_response`, `won` or `lost` for
   * a dispute.
   */
  readonly status: string
  /** The amount of that payment, in minor units. */
  readonly paidAmount?: number | undefined
  /** `true` if the order was paid twice, and this is not the payment that `onPaid` got. The order then stays paid. */
  readonly isSecondPayment?: boolean | undefined
  /** With `reversals: 'all'`: the subscription's invoice that the payment was for. */
  readonly invoice?: { readonly id: string; readonly subscription: string; readonly customer: string } | undefined
}
