/** The options of `checkoutRoutes`, and their validation. */
import { mustBe } from '../../core/errors.ts'
import type { ChargeReceipt } from '../../core/model/operation/builtin-writes.ts'
import { assertKnownOptions } from '../../core/util/option-readers.ts'
import type { Accepted } from '../../core/model/outcome/outcome.ts'
import type { Dialect } from '../../core/billing-api/dialect.ts'

/** An order to be paid, from your own data. Other fields are ignored, so it may be a database row. */
export interface CheckoutOrder {
  /**
   * The price in minor units: 1250 is 12.50 EUR. A whole number that your database returns as a string or a BigInt works
   * too. An order of 0 needs `free`.
   */
  readonly amount: number
  /**
   * Whether an `amount` of 0 is meant, as with a full coupon. A click then completes the order without the provider,
   * and `markPaid` gets the `paymentId` `free`. Otherwise the page gets `not-possible`, and the order can be
   * paid once it has a price. With any other amount, the field is ignored.
   *
   * Do not derive it from the amount, or an empty cart is completed for free, and can never be paid.
   * @default `false`
   */
  readonly free?: boolean | null | undefined
  /** An ISO 4217 code, such as `eur`. */
  readonly currency: string
  /**
   * Whether your own data says that the order is paid. Without it, a lost journal lets the customer pay again. A
   * database value such as `'0'`, `'f'` or `{}` counts as unpaid. A promise is an error.
   * @default `false`
   */
  readonly paid?: boolean | null | undefined
  /** The provider's ID of the customer, for the dialect's `body`. Take it from the signed-in user. */
  readonly customer?: string | null | undefined
  /** A note for the dialect's `body`, such as `Order 991`. */
  readonly description?: string | null | undefined
  /** Your own JSON data, for the dialect's `body`. */
  readonly metadata?: object | null | undefined
}

/** The options of {@link checkoutRoutes}. */
export interface CheckoutRoutesOptions {
  /**
   * Returns the order to be paid. Return `undefined` if there is no such order, or if the sender of the request may not
   * pay it. It is called for every request from the page, even one that only reads the state.
   *
   * `from` is your framework's request, which may hold the signed-in user. It is the request passed to `handleNode`, or
   * the second argument of `handle`.
   */
  readonly order: (
    id: string,
    request: Request,
    // oxlint-disable-next-line typescript/no-explicit-any -- you know your framework: `(id, request, { user }: express.Request) => …`
    from: any,
  ) => Promise<CheckoutOrder | null | undefined> | CheckoutOrder | null | undefined
  /**
   * Asks the provider to cancel a payment that waits for 3-D Secure, because the customer has sent another card. That card
   * is charged only if the look-up afterwards reports the payment as failed. With a `hosted` dialect, it runs for each open
   * payment session before one is created for another price.
   *
   * **It must never void or refund.** The customer may have just authenticated, and the order would ship unpaid.
   * @default none: until the open payment has ended, the customer gets its link, unless the price has changed
   */
  readonly cancel?: ((outcome: Accepted<ChargeReceipt>) => unknown) | undefined
  /**
   * The origins of your pages, such as `https://shop.example`, if they differ from the server's. Their requests get CORS
   * headers that allow cookies, so list only sites that you trust. Route `OPTIONS` requests to the handler too.
   * @default []
   */
  readonly allowedOrigins?: readonly string[] | undefined
}

/** @throws {InvalidInputError} an option is invalid, or the client's dialect cannot serve a checkout */
export function assertOptions(options: CheckoutRoutesOptions, dialect: Dialect): void {
  assertKnownOptions(options, ['allowedOrigins', 'cancel', 'order'], '')
  mustBe(typeof options.order === 'function', 'order', 'a function that returns { amount, currency, paid }')
  mustBe(options.cancel === undefined || typeof options.cancel === 'function', 'cancel', 'a function')
  mustBe(!dialect.deduplicatesById, 'dialect', "your provider's. backend() is for the page")
  mustBe(!dialect.lacksKind?.('charge'), 'dialect', 'one that describes writes.charge')
  const [first, second] = ['1', '2'].map((digit) => {
    const key = 'xxxxxxxx-xxxx-5xxx-8xxx-xxxxxxxxxxxx'.replaceAll('x', digit)
    return dialect.lookUp?.path({ key, kind: 'charge', operationId: 'order-1', path: 'charges' })
  })
  mustBe(
    first === undefined || first !== second,
    'lookUp.path',
    "built from the key. By order alone, one card's failure would end the next card's payment. Use statusPath instead",
  )
}
