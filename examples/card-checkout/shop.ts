/** The shop's server: the checkout routes, the webhook, and shipping. */
import { createBillingClient } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { checkoutRoutes, checkoutWebhook } from 'billonce/checkout'
import { defineInvoices } from 'billonce/invoices'
import { sqliteJournal } from 'billonce/stores/sqlite'
import express from 'express'

type Provider = Pick<BillingClientOptions, 'baseUrl' | 'credentials' | 'dialect' | 'fetch'>

interface Order {
  readonly amount: number
  readonly currency: string
  status: 'open' | 'paid' | 'void'
  paymentId: string | null
}

export function createShop(provider: Provider, webhookPath: string, journalPath: string) {
  // In a real shop, these are tables.
  const orders = new Map<string, Order>()
  const parcels: string[] = []

  const invoices = defineInvoices({
    load: (id) => orders.get(id),
    // In a database, this is one conditional UPDATE.
    markPaid(id, { paymentId, amount }) {
      const order = orders.get(id)
      if (order?.status === 'open' && order.amount === amount) Object.assign(order, { status: 'paid', paymentId })
    },
    // This may run again after a crash.
    onPaid(id) {
      if (!parcels.includes(id)) parcels.push(id)
    },
  })

  const journal = sqliteJournal({ path: journalPath })
  const billing = createBillingClient({ ...provider, scope: 'shop/test', journal, invoices })
  // Finds a payment even if the customer never returns and the webhook is lost.
  billing.start()

  const routes = checkoutRoutes(billing, {
    // A real shop also checks that the order belongs to the request's session.
    order(id) {
      const order = orders.get(id)
      return order && order.status !== 'void' ? { ...order, paid: order.status === 'paid' } : undefined
    },
  })
  // An event is only a reason to ask the provider, so a forged one cannot ship anything.
  const webhook = checkoutWebhook(billing, {
    onUnknownPayment: ({ id }) => console.error(`Review ${id}: the journal does not have this payment.`),
  })

  const router = express.Router()
  router.use('/billing', routes.handleNode)
  router.post(webhookPath, webhook.handleNode)

  const close = async (): Promise<void> => {
    await billing.close()
    await journal.close()
  }
  return { billing, router, orders, parcels, close }
}
