/**
 * What the tests of docs/guides/checkout/carts.md share: a payment page's requests, and a checkout at a fake provider.
 */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import type { CheckoutRoutes, CheckoutRoutesOptions } from 'billonce/checkout'
import { onTestFinished } from 'vitest'
import type { FakeProvider } from '../support/providers/index.ts'
import { blocksOf, textOf } from './markdown.ts'

export const PAGE = 'docs/guides/checkout/carts.md'
export const RETURN_URL = 'https://shop.example/order'

export const findSql = (marker: string): string =>
  blocksOf(textOf(PAGE), 'sql').find(({ code }) => code.includes(marker))!.code

type ChargeHandler = (outcome: object) => Promise<void>

export function openCheckout(
  { baseUrl, credentials, fetch }: FakeProvider,
  dialect: NonNullable<BillingClientOptions['dialect']>,
  { order, charge }: { order: CheckoutRoutesOptions['order']; charge: ChargeHandler },
) {
  const provider = { baseUrl, credentials, fetch, dialect }
  const billing = createBillingClient({ ...provider, scope: 'shop', journal: memoryJournal(), onSettled: { charge } })
  onTestFinished(() => billing.close({ withinMs: 0 }))

  return { billing, routes: checkoutRoutes(billing, { order }) }
}

/** Clicks Pay, or without `click` reads the status. Returns the response's status or error code. */
export async function sendFromPage(
  routes: Pick<CheckoutRoutes, 'handle'>,
  id: string,
  click?: { amount: number; currency?: string; paymentMethod: string },
  req: object = { user: { id: 'ada' } },
): Promise<string> {
  const url = 'https://shop.example/charges'
  const headers = { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() }
  const body = JSON.stringify({ operationId: id, currency: 'usd', ...click })
  const request = click ? new Request(url, { method: 'POST', headers, body }) : new Request(`${url}/${id}`)

  const json = JSON.parse(await (await routes.handle(request, req)).text())
  return json.error?.code ?? json.status
}
