/** The public store for a checkout page. payment-tracker.ts does the polling and paying. */
import { callListener } from '../core/events.ts'
import type { JournalStore } from '../core/journal/store.ts'
import { withMessage } from './payment-state.ts'
import type { PaymentMessages, PaymentState } from './payment-state.ts'
import { PaymentTracker } from './payment-tracker.ts'
import type { Store } from './store.ts'

/** The options of `createPaymentStore` and `usePayment`. */
export interface PaymentOptions {
  /** Where your backend serves `stripePayments`, such as `/billing` or `https://api.shop.example/billing`. */
  readonly url: string
  /** The ID of the order, which is passed to your backend's `order()` callback. */
  readonly order: string
  /**
   * Sends cookies to a backend on another origin, which has to list this page in `allowedOrigins`. Requests to the
   * page's own origin always include cookies.
   * @default false
   */
  readonly cookies?: boolean | undefined
  /**
   * Replaces the messages for some or all codes.
   * @default `paymentMessages`
   */
  readonly messages?: Partial<PaymentMessages> | undefined
  /** Replaces the global `fetch`, for example to add an `Authorization` header. It must not retry by itself. */
  readonly fetch?: typeof fetch | undefined
  /**
   * Where a payment attempt is stored before it is sent. If this journal fails, attempts are kept in memory.
   * @default IndexedDB
   */
  readonly journal?: JournalStore | undefined
}

/** The parameters of `pay`. */
export interface PayParams {
  /** The price that the customer sees, in minor units. If the backend has a different price, nothing is charged. */
  readonly amount: number
  /** An ISO 4217 code, such as `eur`. */
  readonly currency: string
  /**
   * The ID of a confirmation token or a saved card, or a function that creates one. The function is called during the
   * click. If it throws or returns nothing, nothing is sent. An `amount` of 0 needs no payment method.
   */
  readonly paymentMethod?: string | (() => string | undefined | Promise<string | undefined>) | undefined
}

/** What a page can do with a payment. */
export interface PaymentActions {
  /**
   * Tries to pay the order. It does nothing while `canPay` is `false`, so a double click makes one payment attempt. The
   * attempt is stored before it is sent, and continues after an unmount or a reload.
   *
   * @returns the state after the backend's response, or after a minute without one. It never rejects.
   */
  readonly pay: (params: PayParams) => Promise<PaymentState>
  /** Asks the backend now instead of at the next poll, for example after the customer has signed in. */
  readonly refresh: () => void
}

/** The state of an order's payment, and the functions that change it. */
export interface PaymentStore extends Store<PaymentState>, PaymentActions {}

/**
 * Creates the store for a checkout page whose backend runs `stripePayments`.
 *
 * While the store has a listener, it asks the backend for the state of the order: at once, when the page regains focus,
 * and with a back-off while the page is visible and the order is open. It also resumes a payment attempt that a closed
 * tab has left unfinished, for up to an hour.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * const payment = createPaymentStore({ url: '/billing', order: 'order-991' })
 * payment.subscribe(({ message }) => console.log(message))
 * await payment.pay({ amount: 4800, currency: 'eur', paymentMethod: 'pm_card_visa' })
 */
export function createPaymentStore(options: PaymentOptions): PaymentStore {
  const tracker = new PaymentTracker(options)
  let cached: { readonly source: PaymentState; readonly state: PaymentState } | undefined
  const getState = (): PaymentState => {
    const source = tracker.state
    if (cached?.source !== source) cached = { source, state: withMessage(source, options.messages) }
    return cached.state
  }
  return {
    getState,
    subscribe(listener) {
      const notify = (): void => callListener(listener, getState())
      const unsubscribe = tracker.subscribe(notify)
      notify()
      return unsubscribe
    },
    pay: async (params) => withMessage(await tracker.pay(params), options.messages),
    refresh: () => tracker.refresh(),
  }
}
