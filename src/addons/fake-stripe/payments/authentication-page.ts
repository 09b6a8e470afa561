/** The fake 3-D Secure page, for manual testing in a browser. Automated tests call `answerCheck` instead. */
import type { Delivery } from '../../../testing/wire.ts'
import { formatMoney, html, redirect, renderPage } from '../html.ts'
import type { Intent } from './intents.ts'

/** The methods of `Payments` that the 3-D Secure page calls. */
export interface Authenticator {
  find(id: string): Intent
  answerCheck(check: string, says: 'yes' | 'no'): Intent
}

/** The 3-D Secure URL for an intent's latest payment attempt. */
export function buildAuthenticationUrl(origin: string, intentId: string, tries: number): string {
  return `${origin}/bank/${intentId}/${tries}`
}

/** Serves the page, or redirects to the shop once the customer has answered. `undefined` for any other URL. */
export function serveAuthenticationPage(payments: Authenticator, url: URL): Delivery | undefined {
  const id = /^\/bank\/(pi_\w+)\/\d+$/.exec(url.pathname)?.[1]
  if (id === undefined) return undefined
  try {
    return respond(payments, id, url)
  } catch (error) {
    // Unknown intent: the fake was restarted after it issued this URL.
    return renderPage(404, 'Payment not found', html`<p>${String(error)}</p>`)
  }
}

function respond(payments: Authenticator, id: string, url: URL): Delivery {
  const choice = url.searchParams.get('says')
  const { amount, currency, next_action } = payments.find(id)
  if (choice !== 'yes' && choice !== 'no') {
    const content = html`<p>Do you want to pay <strong>${formatMoney(amount, currency)}</strong>?</p>
      <a class="button primary" href="?says=yes">Yes, it is me</a> <a class="button" href="?says=no">No</a>`
    return renderPage(200, 'Your bank', content)
  }

  const { status } = payments.answerCheck(url.href, choice)
  const action = next_action?.[String(next_action['type'])] as { return_url?: string } | undefined
  if (action?.return_url === undefined)
    return renderPage(200, 'Your bank', html`<p>Thank you. You can close this page.</p>`)

  const returnUrl = new URL(action.return_url)
  returnUrl.searchParams.set('payment_intent', id)
  returnUrl.searchParams.set('redirect_status', status === 'requires_payment_method' ? 'failed' : status)
  return redirect(returnUrl)
}
