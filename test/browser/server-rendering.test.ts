/** Server-side rendering of the React hooks has no side effects. */
import { createBillingClient } from 'billonce'
import type { BillingClient } from 'billonce'
import { createOperationStore } from 'billonce/browser'
import { useOperation, usePayment } from 'billonce/react'
import { createElement, StrictMode } from 'react'
import { renderToString } from 'react-dom/server'
import { expect, test, vi } from 'vitest'
import { interceptJournal } from '../core/delivery/fault-injection.ts'
import { setUp } from '../support/world.ts'

function Hooks({ billing }: { readonly billing: BillingClient }): string {
  const { state } = useOperation(billing, 'charge', { operationId: 'order-991' })
  const { status, canPay } = usePayment({ url: '/billing', order: 'order-991' })
  return [state.phase, status, canPay].join()
}

const page = (billing: BillingClient) => createElement(StrictMode, null, createElement(Hooks, { billing }))

test('server rendering does not read the journal, subscribe, set timers or send requests', async () => {
  const world = setUp()

  await world.billing.charge({ amount: 5000, currency: 'eur' }, { operationId: 'order-991' })
  const requests = world.fakeApi.ledger.requests.length
  const touched: string[] = []
  const journal = interceptJournal(world.journal, async (call, run) => {
    touched.push(call.method)
    return await run()
  })
  const billing = createBillingClient({
    baseUrl: 'https://billing.test/',
    scope: 'org_42/test',
    journal,
    fetch: world.fakeApi.fetch,
  })
  const subscribe = vi.spyOn(billing, 'subscribe')
  const timer = vi.spyOn(globalThis, 'setTimeout')
  const html = renderToString(page(billing))
  // Svelte subscribes while it renders.
  createOperationStore(billing, 'charge', { operationId: 'order-991' }).subscribe(() => {})
  expect(timer).not.toHaveBeenCalled()

  timer.mockRestore()
  await new Promise((resolve) => setTimeout(resolve, 20))
  expect(subscribe).not.toHaveBeenCalled()
  expect(touched).toEqual([])
  expect(world.fakeApi.ledger.requests).toHaveLength(requests)
  // The order is paid, but server rendering does not read the journal.
  expect(html).toBe('idle,checking,false')
})

test('renders on the server with a client that has no journal', () => {
  const billing = createBillingClient({ baseUrl: 'https://billing.test/', scope: 'org_42/test' })
  expect(renderToString(page(billing))).toContain('idle')
})
