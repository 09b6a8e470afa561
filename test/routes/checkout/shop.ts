/** A shop with `checkoutRoutes` at the fake card provider. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { checkoutRoutes } from 'billonce/checkout'
import type { CheckoutOrder, CheckoutRoutesOptions } from 'billonce/checkout'
import { onTestFinished, vi } from 'vitest'
import { cardDialect, CardProvider } from '../../support/card-provider.ts'
import { settled } from '../../support/world.ts'

export const ORDER = 'order-1'
export const ref = { kind: 'charge', operationId: ORDER }
export const CHARGES_URL = 'https://shop.test/billing/charges'

export function createTry(paymentMethod: unknown, { key = 'click', ...fields }: Record<string, unknown> = {}): Request {
  return new Request(CHARGES_URL, {
    method: 'POST',
    headers: { 'content-type': 'application/json', 'idempotency-key': String(key) },
    body: JSON.stringify({ operationId: ORDER, amount: 5000, currency: 'eur', paymentMethod, ...fields }),
  })
}

/** A response in a few words, such as `402 declined` or `200 requires_action https://…`. */
export async function summarize(responding: Promise<Response>): Promise<string> {
  const response = await responding
  const { status, code, error, nextAction, amount } = await response.json()
  return [response.status, status, code, error?.code, nextAction?.url, amount].filter(Boolean).join(' ')
}

export function openShop(
  client: Partial<BillingClientOptions> = {},
  more: Partial<CheckoutRoutesOptions> = {},
  provider = new CardProvider(),
) {
  const order: { -readonly [Name in keyof CheckoutOrder]: CheckoutOrder[Name] } = { amount: 5000, currency: 'eur' }
  const parcels: string[] = []
  const options = {
    baseUrl: 'https://cards.test',
    scope: 'shop/test',
    journal: memoryJournal(),
    fetch: provider.fetch,
    dialect: cardDialect(),
    onSettled: { charge: (outcome) => void (outcome.status === 'succeeded' && parcels.push(outcome.receipt.id)) },
    ...client,
  } satisfies BillingClientOptions
  const billing = createBillingClient(options)
  const routes = checkoutRoutes(billing, {
    order: (id) => (id.startsWith('order') ? { ...order } : undefined),
    ...more,
  })
  const logged = vi.spyOn(console, 'error').mockImplementation(() => {})
  onTestFinished(async () => {
    await billing.close({ withinMs: 0 })
    logged.mockRestore()
  })
  const send = (request: Request) => settled(summarize(routes.handle(request)))
  return {
    billing,
    options,
    order,
    parcels,
    provider,
    routes,
    send,
    pay: (...args: Parameters<typeof createTry>) => send(createTry(...args)),
    ask: () => send(new Request(`${CHARGES_URL}/${ORDER}`)),
    readLog: () => logged.mock.calls.flat().map(String).join('\n'),
    listAlerts: async () =>
      (await settled(findAlerts(billing, { olderThanMs: 0 }))).map((alert) =>
        'detail' in alert ? `${alert.reason} ${alert.detail}` : alert.reason,
      ),
  }
}
