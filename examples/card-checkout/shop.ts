/** The shop's server: the checkout routes, the webhook, and shipping. */
import { createBillingClient } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import { sqliteJournal } from 'billonce/stores/sqlite'
import express from 'express'
import { cancelPayment, dialect } from './provider.ts'

export function createShop(providerUrl: string, journalPath: string) {
  // In a real shop, these two are tables.
  const orders = new Map<string, { readonly amount: number; readonly currency: string; paid: boolean }>()
  const parcels: string[] = []

  const journal = sqliteJournal({ path: journalPath })
  const billing = createBillingClient({
    baseUrl: providerUrl,
    scope: 'shop/test',
    dialect,
    journal,
    onSettled: {
      // This also runs for declines, and may run again after a crash.
      charge(outcome) {
        const order = orders.get(outcome.operationId)
        if (outcome.status !== 'succeeded' || order?.paid) return
        if (!order || outcome.receipt.amount !== order.amount) throw new Error('The payment does not match its order.')
        order.paid = true
        parcels.push(outcome.operationId)
      },
    },
  })
  // Finds the result of 3-D Secure even if the shopper never returns and the webhook is lost.
  billing.start()

  const routes = checkoutRoutes(billing, {
    // A real shop also checks that the order belongs to the request's session.
    order: (id) => orders.get(id),
    cancel: ({ receipt }) => cancelPayment(providerUrl, receipt.id),
  })

  const router = express.Router()
  router.use('/billing', routes.handleNode)
  // The event is only a reason to ask the provider, so a forged one cannot ship anything.
  router.post('/webhook/:order', async (req, res) => {
    if (orders.has(req.params.order)) await routes.refresh(req.params.order)
    res.sendStatus(204)
  })

  const close = async (): Promise<void> => {
    await billing.close()
    await journal.close()
  }
  return { router, orders, parcels, close }
}
