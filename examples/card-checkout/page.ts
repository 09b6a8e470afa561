/** The script of the checkout page. */
import { createPaymentStore } from 'billonce/browser'

const form = document.querySelector('form') as HTMLFormElement
const button = form.querySelector('button') as HTMLButtonElement
const link = form.querySelector('a') as HTMLAnchorElement
const output = form.querySelector('output') as HTMLOutputElement
const { order = '', amount, currency = '' } = form.dataset

/** In a real shop, the provider's card form creates the token. */
function createToken(): string | undefined {
  return form.querySelector<HTMLInputElement>(':checked')?.value
}

const payment = createPaymentStore({ url: '/billing', order, locale: 'en-US' })
button.onclick = () => payment.pay({ amount: Number(amount), currency, paymentMethod: createToken })
payment.subscribe((state) => {
  button.disabled = !state.canPay
  link.hidden = state.status !== 'action-required'
  if (state.status === 'action-required') link.href = state.url
  output.textContent = state.message
  output.className = state.status
})
