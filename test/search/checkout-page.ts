/** The requests of a payment page to the shop's `checkoutRoutes`. */
import { checkoutRoutes } from 'billonce/checkout'
import { ID, PRICE } from './shop.ts'
import type { Shop } from './shop.ts'

const price = { amount: PRICE.amount, currency: PRICE.currency }

/** A new click on "Pay". Returns the response's body. */
export function clickPay(shop: Shop, paymentMethod: string, operationId = ID): Promise<unknown> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': crypto.randomUUID() }
  const body = JSON.stringify({ operationId, ...price, paymentMethod })
  return send(shop, new Request('https://shop.test/billing/charges', { method: 'POST', headers, body }))
}

export function pollStatus(shop: Shop): Promise<unknown> {
  return send(shop, new Request(`https://shop.test/billing/charges/${ID}`))
}

function send(shop: Shop, request: Request): Promise<unknown> {
  return shop.run(async (billing) => {
    const routes = checkoutRoutes(billing, { order: () => ({ ...price, paid: false }) })
    return await (await routes.handle(request)).json()
  })
}
