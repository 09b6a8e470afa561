/**
 * The page that react.browser.test.ts loads into an iframe. It has its own modules, React and client, so removing the
 * iframe simulates a reload. Requests go through the parent window, because the fake server must outlive the page.
 */
import { createBillingClient } from 'billonce'
import { useOperation } from 'billonce/react'
import { indexedDbJournal } from 'billonce/stores/indexeddb'
import { createElement, StrictMode } from 'react'
import type { ReactElement } from 'react'
import { createRoot } from 'react-dom/client'

/** The bridge from the iframe to the test. It passes plain values, because a `Request` cannot cross windows. */
export interface PageWire {
  readonly database: string
  post(url: string, headers: readonly (readonly [string, string])[], body: string): Promise<PageReply>
}

export interface PageReply {
  readonly status: number
  readonly headers: readonly (readonly [string, string])[]
  readonly body: string
}

const { pageWire } = window.parent as unknown as { readonly pageWire: PageWire }

const billing = createBillingClient({
  baseUrl: 'https://billing.test/',
  scope: 'org_42/test',
  journal: indexedDbJournal({ name: pageWire.database }),
  credentials: { authorization: 'Bearer t' },
  async fetch(input, init) {
    const request = new Request(input, init)
    const reply = await pageWire.post(request.url, [...request.headers], await request.text())
    return new Response(reply.body, {
      status: reply.status,
      headers: reply.headers.map(([name, value]) => [name, value]),
    })
  },
})
billing.start()

function Pay(): ReactElement {
  const { state, start } = useOperation(billing, 'charge', { operationId: 'order-991' })
  const onClick = (): void => void start({ amount: 5000, currency: 'usd', paymentMethod: 'pm_card' })
  return createElement('button', { onClick }, state.phase === 'known' ? state.outcome.status : state.phase)
}

const container = document.body.appendChild(document.createElement('main'))
createRoot(container).render(createElement(StrictMode, null, createElement(Pay)))
