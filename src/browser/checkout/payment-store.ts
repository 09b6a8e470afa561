/** The public store for a checkout page. payment-tracker.ts does the polling and paying. */
import { callListener } from '../../core/events.ts'
import { withMessage } from './payment-state.ts'
import type { PaymentOptions, PaymentState, PayParams } from './payment-state.ts'
import { PaymentTracker } from './payment-tracker.ts'
import type { Store } from '../store.ts'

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
 * Creates the store for a checkout page whose backend runs `checkoutRoutes` or `stripePayments`.
 *
 * **Use one order ID for one purchase.** With a new order for each click or page load, the customer can pay twice.
 *
 * While the store has a listener, it asks the backend for the state of the order: at once, when the page regains focus,
 * and with a backoff while the page is visible and the order is open. It also resumes a payment attempt that a closed
 * tab has left unfinished, for up to an hour.
 *
 * @throws {InvalidInputError} an option is invalid
 * @example
 * const { id, amount, currency } = order // from your server
 * const payment = createPaymentStore({ url: '/billing', order: id, locale: 'en-US' })
 * payment.subscribe((state) => {
 *   button.disabled = !state.canPay
 *   output.textContent = state.message
 * })
 * button.onclick = async () => {
 *   const state = await payment.pay({ amount, currency, paymentMethod: createToken }) // or 'hosted'
 *   if (state.status === 'action-required') location.assign(state.url) // 3-D Secure, or the hosted page
 * }
 */
export function createPaymentStore(options: PaymentOptions): PaymentStore {
  const tracker = new PaymentTracker(options)
  let cached: { readonly source: PaymentState; readonly state: PaymentState } | undefined
  const getState = (): PaymentState => {
    const source = tracker.state
    if (cached?.source !== source) cached = { source, state: withMessage(source, options) }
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
    pay: async (params) => withMessage(await tracker.pay(params), options),
    refresh: () => tracker.refresh(),
  }
}
