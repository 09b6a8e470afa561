import { usePayment } from 'billonce/react'
import { useState } from 'react'
import type { SyntheticEvent } from 'react'
import { formatDollars } from './money.ts'

/** Stripe's test cards, and its hosted page. For real cards, `paymentMethod` creates a token with Stripe.js. */
const METHODS = {
  pm_card_visa: 'A good card',
  pm_card_visa_chargeDeclined: 'A card that is declined',
  pm_card_threeDSecure2Required: 'A card that needs 3-D Secure',
  pm_usBankAccount_processing: 'A bank debit that takes days',
  hosted: 'Stripe’s hosted page',
}

/** `amount` is the price on display, in cents. If the backend has another price, nothing is charged. */
export function PaymentForm({ order, amount }: { order: string; amount: number }) {
  const payment = usePayment({ url: '/billing', order, locale: 'en-US' })
  const bankUrl = payment.status === 'action-required' ? payment.url : undefined
  // While the bank waits, no method is selected. Choosing one replaces the link to the bank with the Pay button.
  const [choice, setChoice] = useState({ method: 'pm_card_visa', bankUrl })
  const method = bankUrl && bankUrl !== choice.bankUrl ? undefined : choice.method

  const onSubmit = (event: SyntheticEvent): void => {
    if (method === 'hosted' && payment.canPay) return
    event.preventDefault()
    if (method) void payment.pay({ amount, currency: 'usd', paymentMethod: method })
  }
  return (
    <>
      <div className="note" data-status={payment.status}>
        <p role="status">{payment.message}</p>
        {!method && (
          <a href={bankUrl} ref={takeLostFocus}>
            Continue to your bank
          </a>
        )}
      </div>
      {payment.status !== 'paid' && payment.status !== 'processing' && (
        <form method="post" action="/hosted-page" onSubmit={onSubmit}>
          <fieldset>
            <legend>{method ? 'Pay with' : 'Or pay another way'}</legend>
            {Object.entries(METHODS).map(([id, name]) => (
              <label key={id}>
                <input
                  type="radio"
                  name="method"
                  checked={id === method}
                  onChange={() => setChoice({ method: id, bankUrl })}
                />{' '}
                {name}
              </label>
            ))}
          </fieldset>
          {/* A `disabled` button would lose the keyboard focus. `pay` ignores the click. */}
          {method && (
            <button name="order" value={order} aria-disabled={!payment.canPay}>
              {method === 'hosted' ? 'Continue to the hosted page' : `Pay ${formatDollars(amount)}`}
            </button>
          )}
        </form>
      )}
    </>
  )
}

/** The link replaces the Pay button, which had the keyboard focus. */
function takeLostFocus(link: HTMLElement | null): void {
  if (document.activeElement === document.body) link?.focus()
}
