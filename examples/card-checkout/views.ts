/** The HTML of the checkout, the bank and the back office. */
import { readFileSync } from 'node:fs'
import type { Payment } from './fake-provider.ts'

type Price = Pick<Payment, 'amount' | 'currency'>

const STYLE = readFileSync(new URL('style.css', import.meta.url), 'utf8')

export function renderCheckout(order: string, price: Price): string {
  return renderPage(
    'Checkout',
    `<p class="item"><span>Cast-iron teapot<small>Order ${escapeHtml(order)}</small></span><b>${formatPrice(price)}</b></p>
    <form onsubmit="return false" data-order="${escapeHtml(order)}" data-amount="${price.amount}" data-currency="${price.currency}">
      <fieldset>
        <legend>Test card</legend>
        <label><input type="radio" name="card" value="tok_declined" checked> •••• 0002 <small>is declined</small></label>
        <label><input type="radio" name="card" value="tok_3ds"> •••• 3220 <small>needs 3-D Secure</small></label>
        <label><input type="radio" name="card" value="tok_ok"> •••• 4242 <small>pays at once</small></label>
      </fieldset>
      <button disabled>Pay ${formatPrice(price)}</button>
      <output></output>
      <a class="button" hidden>Continue to your bank</a>
    </form>
    <nav><a href="/office" target="_blank">Watch charges and parcels</a><a href="/">New order</a></nav>
    <script type="module" src="/page.js"></script>`,
  )
}

export function renderBank(payment: Payment, shopUrl: string): string {
  const question = `<form method="post">
      <label><input type="checkbox" name="loseWebhook"> Lose the webhook</label>
      <button name="choice" value="confirm">Confirm</button>
      <button name="choice" value="deny" class="secondary">Deny</button>
    </form>`
  const result = `<output class="${payment.status}">
      ${payment.status === 'paid' ? 'Confirmed. You can close this tab.' : 'This payment has failed.'}
    </output>
    <nav>
      <a href="${shopUrl}/office">Watch charges and parcels</a>
      <a href="${shopUrl}/orders/${encodeURIComponent(payment.order)}">Return to the shop</a>
    </nav>`
  return renderPage(
    'Your bank',
    `<p class="item"><span>Payment to the tea shop<small>3-D Secure</small></span><b>${formatPrice(payment)}</b></p>
    ${payment.status === 'pending' ? question : result}`,
  )
}

export function renderOffice(payments: readonly Payment[], parcels: readonly string[]): string {
  const rows = payments.map(
    ({ id, order, status, code, ...price }) =>
      `<li class="item"><span>Order ${escapeHtml(order)}<small>${id}, ${formatPrice(price)}</small></span>
      <span class="${status}">${code?.replaceAll('-', ' ') ?? status}</span></li>`,
  )
  return renderPage(
    'Back office',
    `<h2>Charges at the provider: ${payments.filter(({ status }) => status === 'paid').length}</h2>
    <ul>${rows.join('')}</ul>
    <h2>Parcels shipped: ${parcels.length}</h2>
    <ul>${parcels.map((order) => `<li class="item">Order ${escapeHtml(order)}</li>`).join('')}</ul>
    <nav><small>This page updates itself.</small><a href="/">New order</a></nav>`,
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
