/** The shop's server: the checkout routes, the webhook, and shipping. */
import { createBillingClient } from 'billonce'
import type { ChargeReceipt } from 'billonce'
import { checkoutRoutes } from 'billonce/checkout'
import { sqliteJournal } from 'billonce/stores/sqlite'
import express from 'express'
import { cancelPayment, dialect } from './provider.ts'

interface Order {
  readonly amount: number
  readonly currency: string
  readonly isCanceled?: boolean
  /** The ID of the payment that has claimed the order. */
  paidBy?: string
}

export function createShop(providerUrl: string, journalPath: string) {
  // In a real shop, these are tables.
  const orders = new Map<string, Order>()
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
        if (outcome.status !== 'succeeded') return
        const { operationId: id, receipt } = outcome
        if (!claimOrder(orders.get(id), receipt)) console.error(`Review ${receipt.id}: it does not pay for ${id}.`)
        else if (!parcels.includes(id)) parcels.push(id)
      },
    },
  })
  // Finds the result of 3-D Secure even if the shopper never returns and the webhook is lost.
  billing.start()

  const routes = checkoutRoutes(billing, {
    // A real shop also checks that the order belongs to the request's session.
    order(id) {
      const order = orders.get(id)
      return order && !order.isCanceled ? { ...order, paid: Boolean(order.paidBy) } : undefined
    },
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

/** In a database, this is one conditional UPDATE. It succeeds again for the payment that has claimed the order. */
function claimOrder(order: Order | undefined, { id, amount, currency }: ChargeReceipt): boolean {
  if (!order || order.isCanceled) return false
  if (amount === order.amount && currency?.toLowerCase() === order.currency.toLowerCase()) order.paidBy ??= id
  return order.paidBy === id
}
