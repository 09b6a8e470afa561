'use client'
import { usePayment } from 'billonce/react'

export default function Pay() {
  const payment = usePayment({ url: '/billing', order: 'order-2', locale: 'en-US' })
  const pay = () => void payment.pay({ amount: 4800, currency: 'eur', paymentMethod: 'pm_card_visa' })
  return (
    <>
      <button disabled={!payment.canPay} onClick={pay}>
        Pay
      </button>
      <p role="status">{payment.message}</p>
    </>
  )
}
