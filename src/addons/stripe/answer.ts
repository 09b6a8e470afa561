/** What `stripePayments` reports about an order. */

/** The payment ID of an order that costs nothing. */
export const FREE_PAYMENT_ID = 'free'

/** The code for a subscription that is still active although its first payment has failed. */
export const SUBSCRIPTION_UNPAID = 'subscription-unpaid'

/** The payment of an order. */
export interface Payment {
  /**
   * The ID of the payment intent, `pi_…`, or `free` for an order that costs nothing. For a subscription that began
   * without a charge, as a trial does, it is the subscription's ID, `sub_…`.
   */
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
  /**
   * Set if the order was paid in Stripe Checkout. `amount` is then the total with discounts, tax and shipping. It is
   * absent if your own form or a saved card paid; billonce expires the open session before that.
   */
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
  /** `sub_…`: the subscription that a sign-up has started. */
  readonly subscription?: string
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
   * The result is not known yet, so ask again. `retryAfterMs` is set if asking at once will not help, as with a wrong
   * secret key.
   */
  | { readonly status: 'checking'; readonly retryAfterMs?: number }

/** The result of `payments.checkout`. For `requires-action`, redirect the customer to `url`. */
export type CheckoutAnswer =
  | { readonly status: 'requires-action'; readonly url: string }
  | Exclude<Answer, { readonly status: 'requires-action' | 'declined' }>

/**
 * The result of `payments.checkout` for Stripe's embedded form. For `requires-action`, pass `clientSecret` to Stripe.js
 * in the customer's browser. Do not store or log it.
 */
export type EmbeddedCheckoutAnswer =
  | { readonly status: 'requires-action'; readonly clientSecret: string }
  | Exclude<CheckoutAnswer, { readonly status: 'requires-action' }>

/** The result of `payments.signUp`. For `requires-action`, redirect the customer to `url`. It is never `paid`. */
export type SignUpAnswer = {
  /** The order that the answer is about, such as `plan:user-7:2`. Your callbacks get the same ID. */
  readonly orderId: string
} & (
  | Exclude<CheckoutAnswer, { readonly status: 'paid' }>
  /**
   * The first payment has failed, but Stripe keeps `subscription` active, so another session would start a second one.
   * `signUp` works again once you have canceled it at Stripe.
   */
  | { readonly status: 'refused'; readonly code: 'subscription-unpaid'; readonly subscription: string }
  /** The customer has a subscription that has not ended, so nothing was bought. */
  | { readonly status: 'subscribed'; readonly subscription: Subscription }
)

/** The result of `payments.signUp` for Stripe's embedded form. Do not store or log `clientSecret`. */
export type EmbeddedSignUpAnswer =
  | { readonly orderId: string; readonly status: 'requires-action'; readonly clientSecret: string }
  | Exclude<SignUpAnswer, { readonly status: 'requires-action' }>

/** A subscription at Stripe. */
export interface Subscription {
  /** `sub_…` */
  readonly id: string
  /** Stripe's status, such as `active`, `trialing` or `past_due`. */
  readonly status: string
  /** The IDs of its prices, `price_…`. */
  readonly prices: readonly string[]
  readonly metadata: Readonly<Record<string, string>>
}

/**
 * `payments.cancel` did not close the order, because its subscription is still active although the first payment has
 * failed. billonce never cancels a subscription. Cancel it at Stripe and call `cancel` again, or keep it and pass
 * `force`.
 */
export class SubscriptionUnpaidError extends Error {
  override readonly name = 'SubscriptionUnpaidError'
  readonly code = 'subscription-unpaid'
  /** The subscription's ID, `sub_…`. */
  readonly subscription: string

  constructor(subscription: string) {
    super(
      `The order is not canceled: its first payment has failed, but the subscription ${subscription} is still active. Cancel the subscription at Stripe and call cancel() again, or keep it and pass { force: { by, why } }.`,
    )
    this.subscription = subscription
  }

  /**
   * @internal Also matches the error of another copy of the package, such as the CommonJS build. A user's subclass
   * matches only by prototype.
   */
  static override [Symbol.hasInstance](value: unknown): boolean {
    if (super[Symbol.hasInstance](value)) return true

    // Not `instanceof Error`, which fails across realms.
    const isError = Object.prototype.toString.call(value) === '[object Error]'
    if (this !== SubscriptionUnpaidError || !isError) return false

    const { code, subscription } = value as Partial<SubscriptionUnpaidError>
    return code === 'subscription-unpaid' && typeof subscription === 'string'
  }
}
