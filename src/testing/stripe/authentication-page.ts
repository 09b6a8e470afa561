/** The fake 3-D Secure page, for manual testing in a browser. Automated tests call `answerCheck` instead. */
import type { Delivery } from '../wire.ts'
import type { Intent } from './intents.ts'

/** The part of `Payments` that this page needs. */
export interface Authenticator {
  find(id: string): Intent
  answerCheck(check: string, says: 'yes' | 'no'): Intent
}

/** The 3-D Secure URL for an intent's latest payment attempt. */
export function buildAuthenticationUrl(origin: string, intentId: string, tries: number): string {
  return `${origin}/bank/${intentId}/${tries}`
}

/** Serves the page, or redirects to the shop once the customer has answered. `undefined` for any other URL. */
export function serveAuthenticationPage(bank: Authenticator, url: URL): Delivery | undefined {
  const id = /^\/bank\/(pi_\w+)\/\d+$/.exec(url.pathname)?.[1]
  if (id === undefined) return undefined
  try {
    return respond(bank, id, url)
  } catch (error) {
    // Unknown intent: the fake was restarted after it issued this URL.
    return renderPage(404, `<p>${String(error)}</p>`)
  }
}

function respond(bank: Authenticator, id: string, url: URL): Delivery {
  const says = url.searchParams.get('says')
  const { amount, currency, next_action } = bank.find(id)
  if (says !== 'yes' && says !== 'no') {
    const money = new Intl.NumberFormat('en', { style: 'currency', currency })
    const sum = money.format(amount / 10 ** (money.resolvedOptions().maximumFractionDigits ?? 0))
    const links = '<a href="?says=yes">Yes, it is me</a> <a href="?says=no">No</a>'
    return renderPage(200, `<h1>Your bank</h1><p>Do you want to pay ${sum}?</p><p>${links}</p>`)
  }
  const { status } = bank.answerCheck(url.href, says)
  const action = next_action?.[String(next_action['type'])] as { return_url?: string } | undefined
  if (action?.return_url === undefined) return renderPage(200, '<p>Thank you. You can close this page.</p>')
  const back = new URL(action.return_url)
  back.searchParams.set('payment_intent', id)
  back.searchParams.set('redirect_status', status === 'requires_payment_method' ? 'failed' : status)
  return renderPage(303, '', { location: back.href })
}

const HEAD = `<!doctype html><html lang="en"><meta name="viewport" content="width=device-width"><title>Your bank</title><style>
:root { color-scheme: light dark; font: 1.125rem/1.5 system-ui, sans-serif }
main { max-width: 24rem; margin: 10vh auto; padding: 0 1rem }
a { display: inline-block; margin-right: 0.5rem; padding: 0.5rem 1rem; border: 1px solid; border-radius: 0.5rem }
</style>`

function renderPage(status: number, words: string, headers: Record<string, string> = {}): Delivery {
  const body = `${HEAD}<main>${words}</main></html>`
  return { how: 'reply', status, headers: { 'content-type': 'text/html; charset=utf-8', ...headers }, body }
}
