/** A shop with `checkoutWebhook`, at the fake of its provider. */
import { checkoutWebhook } from 'billonce/checkout'
import type { UnknownPayment } from 'billonce/checkout'
import { expect } from 'vitest'
import { postJson } from '../../support/providers/index.ts'
import { settled } from '../../support/world.ts'
import { openShopAt, SETUPS } from './dialects/provider-shop.ts'
import type { Name } from './dialects/provider-shop.ts'
import { ORDER } from './shop.ts'

export const WEBHOOK_URL = 'https://shop.test/webhook'

/** An event that claims a capture, whatever the provider knows. */
export function makeUpEvent(name: Name, id: string, orderId: string | number = ORDER): Request {
  if (name === 'mollie' || name === 'mollieCards')
    return new Request(`${WEBHOOK_URL}?order=${orderId}`, { method: 'POST', body: new URLSearchParams({ id }) })
  const price = { amount: 1, currency: 'USD' }
  const bodies = {
    checkoutCom: { type: 'payment_captured', data: { id, reference: orderId, ...price } },
    paystack: { event: 'charge.success', data: { reference: id, metadata: { order_id: orderId }, ...price } },
    razorpay: { event: 'order.paid', payload: { order: { entity: { id, notes: { order_id: orderId }, ...price } } } },
    square: { data: { object: { payment: { id, status: 'COMPLETED', reference_id: orderId, amount_money: price } } } },
  }
  return postJson(WEBHOOK_URL, JSON.stringify(bodies[name]))
}

export function openWebhookShop(name: Name, options?: Parameters<typeof openShopAt>[1]) {
  const shop = openShopAt(name, options)
  const { provider } = shop
  const reports: UnknownPayment[] = []
  const webhook = checkoutWebhook(shop.billing, { onUnknownPayment: (payment) => reports.push(payment) })
  const createEvent = () => provider.createWebhook(`${WEBHOOK_URL}?order=${ORDER}`)
  return {
    ...shop,
    reports,
    webhook,
    createEvent,
    /** Sends an event, by default the provider's own for its latest payment, and returns the status. */
    deliver: async (event = createEvent()) => {
      const response = await settled(webhook.handle(event))
      expect(response.body).toBeNull()
      return response.status
    },
    /** The customer pays, and closes the tab. */
    payUnseen: async () => {
      await shop.begin()
      provider.pay()
    },
    /** Starts a payment for the same order and price, which the journal does not know. */
    beginElsewhere: async () => {
      const other = openShopAt(name, { provider, client: { scope: 'other/test' } })
      const token = SETUPS[name].waitingToken
      await other.pay(token === 'hosted' ? token : `${token}-elsewhere`, 'other-click')
    },
  }
}
