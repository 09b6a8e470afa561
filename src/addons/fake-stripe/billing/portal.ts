/** The customer portal: its sessions, and a page on which the customer cancels a subscription at once. */
import type { Delivery, IncomingRequest } from '../../../testing/wire.ts'
import { requireString, type Params } from '../form.ts'
import { formatMoney, html, redirect, renderBackLink, renderPage } from '../html.ts'
import type { Caller, Payments } from '../payments/payments.ts'
import { calculateTotals, formatInterval } from './pricing.ts'
import { withRequiredFields } from '../required-fields.ts'
import { readUrl } from './session-params.ts'
import type { Subscriptions } from './subscriptions.ts'

interface PortalSession {
  readonly account: string
  readonly customer: string
  readonly returnUrl: string | null
}

export class Portal {
  private readonly sessions = new Map<string, PortalSession>()
  private readonly payments: Payments
  private readonly subscriptions: Subscriptions

  constructor(payments: Payments, subscriptions: Subscriptions) {
    this.payments = payments
    this.subscriptions = subscriptions
  }

  /** @see https://docs.stripe.com/api/customer_portal/sessions/create */
  createSession(params: Params, { account, origin }: Caller): object {
    const [customer, returnUrl] = [requireString(params, 'customer'), readUrl(params, 'return_url')]
    const id = this.payments.newId('bps')
    this.sessions.set(id, { account, customer, returnUrl })
    return withRequiredFields({
      id,
      object: 'billing_portal.session',
      created: this.payments.nowS(),
      customer,
      return_url: returnUrl,
      url: `${origin}/p/session/${id}`,
    })
  }

  /** Serves the page and handles its form. `undefined` for any other URL. */
  servePage(request: IncomingRequest, url: URL): Delivery | undefined {
    const id = /^\/p\/session\/(\w+)$/.exec(url.pathname)?.[1]
    if (id === undefined) return undefined

    const session = this.sessions.get(id)
    if (!session) return renderPage(404, 'Portal not found', html`<p>No such portal session: ${id}</p>`)
    const plans = this.subscriptions.listPlans(session.account, session.customer)

    if (request.method === 'POST') {
      const chosen = new URLSearchParams(request.body).get('cancel')
      // After a double click, the subscription is no longer in the list.
      for (const { subscription } of plans) if (subscription.id === chosen) this.subscriptions.cancel(chosen)
      return redirect(url)
    }

    const forms = plans.map(({ subscription, cart }) => {
      const rows = calculateTotals(cart).lines.map(
        ({ name, amount }, index) =>
          html`<tr>
            <th scope="row">${name}</th>
            <td>${formatMoney(amount, cart.currency)} every ${formatInterval(cart.items[index])}</td>
          </tr>`,
      )
      return html`<table>
          ${rows}
        </table>
        <form method="post"><button name="cancel" value="${subscription.id}">Cancel plan</button></form>`
    })

    const content = forms.length > 0 ? forms : html`<p>You have no plan.</p>`
    return renderPage(200, 'Your plan', html`${content} ${renderBackLink(session.returnUrl)}`)
  }
}
