/**
 * The page of a Checkout Session, for manual testing in a browser. Automated tests call `paySession` instead. For
 * embedded Checkout, put `/c/pay/{client secret}` in an iframe.
 */
import type { Delivery, IncomingRequest } from '../../../testing/wire.ts'
import { ApiError } from '../errors.ts'
import { formatMoney, html, redirect, renderBackLink, renderPage, type Html } from '../html.ts'
import { calculateTotals, formatInterval, toRenewal, type Cart } from './pricing.ts'
import type { SubscriptionTerms } from './session-params.ts'
import type { Sessions } from './sessions.ts'

/** The payment methods that the page offers. One with a `currency` is offered only for sessions in that currency. */
const CHOICES: readonly { readonly id: string; readonly label: string; readonly currency?: string }[] = [
  { id: 'pm_card_visa', label: 'A card that pays' },
  { id: 'pm_card_threeDSecure2Required', label: 'A card that needs 3-D Secure' },
  { id: 'pm_card_chargeDeclined', label: 'A card that is declined' },
  { id: 'pm_sepaDebit_successDelayed_de', label: 'A SEPA debit that takes days', currency: 'eur' },
  { id: 'pm_usBankAccount_processing', label: 'An ACH debit that takes days', currency: 'usd' },
]

/** Serves the page and handles its form. `undefined` for any other URL. */
export function serveCheckoutPage(sessions: Sessions, request: IncomingRequest, url: URL): Delivery | undefined {
  const id = /^\/c\/pay\/(\w+?)(?:_secret_\w+)?$/.exec(url.pathname)?.[1]
  if (id === undefined) return undefined
  try {
    if (request.method === 'POST') return submit(sessions, id, new URLSearchParams(request.body))
    // The 3-D Secure page sends the customer back with this parameter.
    return url.searchParams.has('redirect_status') ? showResult(sessions, id) : showSession(sessions, id)
  } catch (error) {
    if (!(error instanceof ApiError)) throw error
    if (error.status === 404) return renderPage(404, 'Checkout not found', html`<p>${error.message}</p>`)
    return showSession(sessions, id, error.message)
  }
}

function submit(sessions: Sessions, id: string, form: URLSearchParams): Delivery {
  const promotionCode = form.get('code')?.trim() || undefined
  const { status, intent } = sessions.pay(id, form.get('method') ?? '', { promotionCode })
  if (status === 'closed') return showSession(sessions, id)
  // A subscription with nothing to pay has no intent that could show the decline.
  if (status === 'declined' && !intent) return showSession(sessions, id, 'Your card was declined.')
  const action = intent?.next_action?.['redirect_to_url'] as { url: string } | undefined
  return action ? redirect(new URL(action.url)) : showResult(sessions, id)
}

function showResult(sessions: Sessions, id: string): Delivery {
  const { session, intent } = sessions.inspect(id)
  const url = session.success_url ?? session.return_url
  if (session.status === 'complete' && url !== undefined) {
    // https://docs.stripe.com/payments/checkout/custom-success-page
    return redirect(new URL(url.replaceAll('{CHECKOUT_SESSION_ID}', id)))
  }
  return showSession(sessions, id, intent?.last_payment_error?.['message'] as string | undefined)
}

function showSession(sessions: Sessions, id: string, error?: string): Delivery {
  const { session, cart, terms } = sessions.inspect(id)
  const backLink = renderBackLink(session.cancel_url)

  if (session.status === 'expired') {
    return renderPage(
      200,
      'This checkout has expired',
      html`<p>It can no longer be paid.</p>
        ${backLink}`,
    )
  }
  if (session.status === 'complete') {
    return renderPage(
      200,
      'This checkout is complete',
      html`<p>It takes no further payment.</p>
        ${backLink}`,
    )
  }

  const options = CHOICES.filter(({ currency = cart.currency }) => currency === cart.currency).map(
    (choice) => html`<option value="${choice.id}">${choice.label}</option>`,
  )
  const content = html`${renderCart(cart)} ${terms !== undefined && renderRenewal(cart, terms)}
    ${error !== undefined && html`<p role="alert">${error}</p>`}
    <form method="post" action="/c/pay/${id}" target="_top">
      <label
        >Payment method
        <select name="method">
          ${options}
        </select></label
      >
      ${session.allow_promotion_codes === true && html`<label>Promotion code <input name="code" /></label>`}
      <button class="primary">${terms ? 'Subscribe' : 'Pay'}</button>
    </form>
    ${backLink}`
  return renderPage(200, 'Checkout', content)
}

function renderCart(cart: Cart): Html {
  const { lines, discount, shipping, tax, total } = calculateTotals(cart)
  const renderRow = (label: string, amount: number): Html =>
    html`<tr>
      <th scope="row">${label}</th>
      <td>${formatMoney(amount, cart.currency)}</td>
    </tr>`

  const items = lines.map(({ name, quantity, amount }) =>
    renderRow(quantity > 1 ? `${name} × ${quantity}` : name, amount),
  )
  const extras = Object.entries({ Discount: -discount, Shipping: shipping, Tax: tax })
    .filter(([, amount]) => amount !== 0)
    .map(([label, amount]) => renderRow(label, amount))

  return html`<table>
    <tbody>
      ${items}${extras}
    </tbody>
    <tfoot>
      ${renderRow('Total', total)}
    </tfoot>
  </table>`
}

function renderRenewal(cart: Cart, { trialDays, trialEndS }: SubscriptionTerms): Html {
  const { total } = calculateTotals(toRenewal(cart))
  const interval = formatInterval(toRenewal(cart).items[0])
  const start = (trialDays ?? trialEndS) === undefined ? 'Then' : 'After the free trial,'
  return html`<p>${start} ${formatMoney(total, cart.currency)} every ${interval}, until you cancel.</p>`
}
