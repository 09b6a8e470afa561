import { usePayment } from 'billonce/react'
import { useState } from 'react'
import { formatDollars } from './money.ts'

/** Stripe's test cards. For real cards, `paymentMethod` is a function that creates a token with Stripe.js. */
const CARDS = {
  pm_card_visa: 'A good card',
  pm_card_visa_chargeDeclined: 'A card that is declined',
  pm_card_threeDSecure2Required: 'A card that needs 3-D Secure',
  pm_usBankAccount_processing: 'A bank debit that takes days',
}

/** `amount` is the price on display, in cents. If the backend has another price, nothing is charged. */
export function PaymentForm({ order, amount }: { order: string; amount: number }) {
  const [card, setCard] = useState('pm_card_visa')
  const payment = usePayment({ url: '/billing', order })
  return (
    <>
      <form
        onSubmit={(event) => {
          event.preventDefault()
          void payment.pay({ amount, currency: 'usd', paymentMethod: card })
        }}
      >
        <fieldset>
          <legend>Pay with</legend>
          {Object.entries(CARDS).map(([id, name]) => (
            <label key={id}>
              <input type="radio" name="card" checked={id === card} onChange={() => setCard(id)} /> {name}
            </label>
          ))}
        </fieldset>
        {/* A `disabled` button would lose the keyboard focus. `pay` ignores the click. */}
        <button aria-disabled={!payment.canPay}>Pay {formatDollars(amount)}</button>
      </form>
      <div className="note" data-status={payment.status}>
        <p role="status">{payment.message}</p>
        {payment.status === 'action-required' && <a href={payment.url}>Continue to your bank</a>}
      </div>
      <form method="post" action="/hosted-page">
        <button className="secondary" name="order" value={order} disabled={!payment.canPay}>
          Use Stripe’s hosted page
        </button>
      </form>
    </>
  )
}
