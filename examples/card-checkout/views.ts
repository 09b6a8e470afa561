/** The HTML of the checkout, the provider's page and the back office. */
import { readFileSync } from 'node:fs'
import type { Alert } from 'billonce/admin'

export type Flow = 'hosted' | 'card'

export type ProviderStatus = 'open' | 'paid' | 'failed' | 'expired'

export interface Price {
  readonly amount: number
  readonly currency: string
}

interface Charge extends Price {
  readonly id: string
  readonly order: string
}

const CARDS = `<fieldset>
  <legend>Test card</legend>
  <label><input type="radio" name="card" value="declined" checked> •••• 0002 <small>is declined</small></label>
  <label><input type="radio" name="card" value="3ds"> •••• 3220 <small>needs 3-D Secure</small></label>
  <label><input type="radio" name="card" value="ok"> •••• 4242 <small>pays at once</small></label>
</fieldset>`
const RESULTS = {
  paid: '<output class="paid">Confirmed. You can close this tab.</output>',
  failed: '<output class="declined">This challenge has failed. It has charged nothing.</output>',
  expired: '<output class="declined">This challenge has expired. It has charged nothing.</output>',
}
const NEW_ORDER = '<span>New order: <a href="/hosted">hosted page</a> or <a href="/card">card form</a></span>'
const STYLE = readFileSync(new URL('style.css', import.meta.url), 'utf8')

export function renderCheckout(flow: Flow, order: string, price: Price): string {
  return renderPage(
    'Checkout',
    `<p class="item"><span>Cast-iron teapot<small>Order ${escapeHtml(order)}</small></span><b>${formatPrice(price)}</b></p>
    <form onsubmit="return false" data-flow="${flow}" data-order="${escapeHtml(order)}" data-amount="${price.amount}" data-currency="${price.currency}">
      ${flow === 'card' ? CARDS : ''}
      <button aria-disabled="true">Pay ${formatPrice(price)}</button>
      <output tabindex="-1"></output>
      <a class="button" hidden>Continue to your bank</a>
    </form>
    <nav><a href="/office" target="_blank">Watch charges and parcels</a>${NEW_ORDER}</nav>
    <script type="module" src="/page.js"></script>`,
  )
}

export function renderProviderPage(flow: Flow, order: string, price: Price, status: ProviderStatus): string {
  const question = `<form method="post">
      <label><input type="checkbox" name="loseWebhook"> Lose the webhook</label>
      <button>Confirm</button>
      ${flow === 'card' ? '<button name="fail" value="yes" class="secondary">Fail the challenge</button>' : ''}
    </form>`
  const [title, subtitle] = flow === 'hosted' ? ['Payment provider', 'Hosted page'] : ['Your bank', '3-D Secure']
  return renderPage(
    title,
    `<p class="item"><span>Payment to the tea shop<small>${subtitle}</small></span><b>${formatPrice(price)}</b></p>
    ${status === 'open' ? question : RESULTS[status]}
    <nav>
      <a href="/office" target="_blank">Watch charges and parcels</a>
      <a href="../orders/${encodeURIComponent(order)}">Return to the shop</a>
    </nav>`,
  )
}

export function renderOffice(charges: readonly Charge[], parcels: readonly string[], alerts: readonly Alert[]): string {
  const rows = charges.map(
    ({ id, order, ...price }) =>
      `<li class="item"><span>Order ${escapeHtml(order)}<small>${id}</small></span><b>${formatPrice(price)}</b></li>`,
  )
  const alertRows = alerts.map((alert) => {
    const subject = 'operationId' in alert ? `Order ${escapeHtml(alert.operationId)}` : 'The journal'
    return `<li class="item"><span>${subject}</span><b>${alert.reason}</b></li>`
  })
  return renderPage(
    'Back office',
    `<h2>Charges at the provider: ${charges.length}</h2>
    <ul>${rows.join('')}</ul>
    <h2>Parcels shipped: ${parcels.length}</h2>
    <ul>${parcels.map((order) => `<li class="item">Order ${escapeHtml(order)}</li>`).join('')}</ul>
    <h2>Alerts: ${alerts.length}</h2>
    <ul>${alertRows.join('')}</ul>
    <nav><small>This page updates itself.</small>${NEW_ORDER}</nav>`,
  )
}

function renderPage(title: string, body: string): string {
  return `<!doctype html>
    <html lang="en">
    <meta name="viewport" content="width=device-width, initial-scale=1">
    <link rel="icon" href="data:,">
    <title>${title}</title>
    <style>${STYLE}</style>
    <main><h1>${title}</h1>${body}</main>`
}

function formatPrice({ amount, currency }: Price): string {
  return (amount / 100).toLocaleString('en-US', { style: 'currency', currency })
}

function escapeHtml(text: string): string {
  return text.replaceAll(/[&<>"]/g, (character) => `&#${character.charCodeAt(0)};`)
}
