/** The layout that the fake's pages share, and a template tag that escapes its values. */
import type { Delivery } from '../../testing/wire.ts'

/** Markup that is safe to embed. */
export interface Html {
  readonly markup: string
}

/**
 * A template tag for HTML. Strings are escaped, because product names and error messages come from users. `false`
 * renders nothing.
 */
export function html(parts: TemplateStringsArray, ...values: (string | Html | readonly Html[] | false)[]): Html {
  const rendered = values.map((value) => {
    if (typeof value === 'string') return value.replaceAll(/[&<>"']/g, (character) => `&#${character.charCodeAt(0)};`)
    return value === false
      ? ''
      : [value]
          .flat()
          .map(({ markup }) => markup)
          .join('')
  })
  return { markup: String.raw({ raw: parts }, ...rendered) }
}

const STYLE = `
:root { color-scheme: light dark; font: 1rem/1.5 system-ui, sans-serif;
  --page: light-dark(#f3f4f8, #14161c); --card: light-dark(#fff, #1f222b); --line: light-dark(#d5d8e2, #3d4250);
  --muted: light-dark(#575d6e, #a9afc0); --accent: light-dark(#4438ca, #a9a2ff); --danger: light-dark(#b3261e, #ffb4ab) }
* { box-sizing: border-box }
body { margin: 0; padding: 8vh 1rem; background: var(--page) }
main { max-width: 26rem; margin: auto; padding: 1.75rem; border: 1px solid var(--line); border-radius: 0.75rem;
  background: var(--card); overflow-wrap: anywhere }
h1 { margin: 0 0 1rem; font-size: 1.5rem; line-height: 1.25 }
form + table { margin-top: 1.5rem }
table { width: 100%; margin-bottom: 1.25rem; border-collapse: collapse }
th, td { padding: 0.3rem 0; font-weight: inherit; text-align: left; vertical-align: top }
td { padding-left: 1rem; text-align: right; white-space: nowrap; font-variant-numeric: tabular-nums }
tfoot { border-top: 1px solid var(--line); font-weight: 600 }
label { display: block; margin-bottom: 1rem; color: var(--muted) }
input, select, button, .button { display: block; width: 100%; padding: 0.6rem 0.75rem; border: 1px solid var(--muted);
  border-radius: 0.5rem; background: var(--card); color: CanvasText; font: inherit }
button, .button { margin-top: 0.75rem; font-weight: 600; text-align: center; text-decoration: none; cursor: pointer }
.primary { border-color: var(--accent); background: var(--accent); color: var(--card) }
a { color: var(--accent) }
:focus-visible { outline: 2px solid var(--accent); outline-offset: 2px }
[role=alert] { padding: 0.6rem 0.75rem; border: 1px solid; border-radius: 0.5rem; color: var(--danger) }
footer { margin-top: 1rem; color: var(--muted); font-size: 0.875rem; text-align: center }`

export function renderPage(status: number, title: string, content: Html): Delivery {
  const { markup: body } = html`<!doctype html>
    <html lang="en">
      <meta name="viewport" content="width=device-width" />
      <link rel="icon" href="data:," />
      <title>${title}</title>
      ${{ markup: `<style>${STYLE}</style>` }}
      <main>
        <h1>${title}</h1>
        ${content}
      </main>
      <footer>A fake Stripe for tests. No money moves.</footer>
    </html>`
  return { how: 'reply', status, headers: { 'content-type': 'text/html; charset=utf-8' }, body }
}

export function renderBackLink(url: string | null): Html | false {
  // Link only to HTTP(S) URLs, because a `javascript:` URL would run in the page.
  return url !== null && /^https?:/i.test(url) && html`<a class="button" href="${url}">Back to the shop</a>`
}

export function redirect(url: URL): Delivery {
  return { how: 'reply', status: 303, headers: { location: url.href }, body: '' }
}

/**
 * @param amount in Stripe's minor units, which differ from those of `Intl` for ISK, HUF and others
 *   (https://docs.stripe.com/currencies#minor-units)
 */
export function formatMoney(amount: number, currency: string): string {
  const isZeroDecimal = /bif|clp|djf|gnf|jpy|kmf|krw|mga|pyg|rwf|vnd|vuv|xaf|xof|xpf/i.test(currency)
  const decimals = isZeroDecimal ? 0 : /bhd|jod|kwd|omr|tnd/i.test(currency) ? 3 : 2
  const format = new Intl.NumberFormat('en', { style: 'currency', currency, maximumFractionDigits: decimals })
  return format.format(amount / 10 ** decimals)
}
