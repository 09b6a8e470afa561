/**
 * A shop that charges and ships with `onSettled`. Four orders meet an outage, a kill after the receipt, a failing
 * handler and a declined card, and each ends with one charge and one parcel.
 *
 *     node --conditions=billonce-source examples/shop.ts
 *
 * The shop runs in a child process. This process plays the billing API, the warehouse and the customers.
 */
import { fork, type ChildProcess } from 'node:child_process'
import { EventEmitter, once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { apiDialect, createBillingClient } from 'billonce'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'

interface Click {
  readonly order: string
  readonly card: string
}

const [, , billingUrl, warehouseUrl] = process.argv
if (billingUrl && warehouseUrl) runShop(billingUrl, warehouseUrl)
else await runScenario()

/** The program to copy. It has no code for outages or crashes. */
function runShop(baseUrl: string, warehouse: string): void {
  const dialect = apiDialect({
    name: 'shop',
    key: { header: 'Idempotency-Key' },
    writes: {
      charge: {
        path: '/v1/charges',
        // `amount` is in minor units. This API declines with a 402, which needs no code here.
        read: ({ json }) =>
          json.status === 'succeeded'
            ? { status: 'succeeded', id: json.id, amount: json.amount, currency: json.currency }
            : undefined,
      },
    },
  })

  const billing = createBillingClient({
    baseUrl,
    scope: 'shop/test',
    dialect,
    retry: { maxAttempts: 2 }, // only so that a short outage outlasts the call
    onSettled: {
      // Runs at least once for each final outcome, in this process or a later one. If it throws, it runs again.
      async charge(outcome) {
        if (outcome.status !== 'succeeded') return console.log(`shop       ${outcome.operationId} is not paid`)
        // Safe to repeat: the warehouse keeps one parcel for each order ID.
        const response = await fetch(`${warehouse}/parcels/${outcome.operationId}`, { method: 'PUT' })
        if (!response.ok) throw new Error(`The warehouse responded with ${response.status}.`)
      },
    },
  })
  billing.start() // delivers open charges, and runs the handlers that are due

  // A real shop reads this from its table of orders.
  async function isPaid(order: string): Promise<boolean> {
    const response = await fetch(`${warehouse}/parcels/${order}`)
    if (!response.ok && response.status !== 404) throw new Error(`The warehouse responded with ${response.status}.`)
    return response.ok
  }

  // In a real shop, this is the checkout route. The outcome only decides what the customer is told.
  async function checkOut({ order, card }: Click): Promise<string> {
    // After a decline, `tryAgain` gets a new key. So never call for a paid order, and give all processes one journal.
    if (await isPaid(order)) {
      console.log(`shop       ${order} is already paid`)
      return 'succeeded'
    }

    const params = { amount: 5000, currency: 'usd', paymentMethod: card, metadata: { operation: order } }
    const outcome = await billing.charge(params, { operationId: order, tryAgain: true })
    console.log(`shop       the call for ${order} returns ${outcome.status}`)
    return outcome.status
  }
  process.on('message', (click: Click) => void checkOut(click).then((result) => process.send?.(result)))
  process.on('disconnect', () => void billing.close())
}

/** Places the orders, injects the failures, and counts charges and parcels. */
async function runScenario(): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-shop-'))
  const api = createFakeApi()
  const billingServer = await startServer(api)

  const parcels: string[] = []
  const confirmations = new EventEmitter()
  let nextFault: 'kill' | 'error' | undefined
  const warehouse = await startServer({
    async handle({ method, url }) {
      const order = url.replace('/parcels/', '')
      if (method === 'GET') return { how: 'reply', status: parcels.includes(order) ? 204 : 404, headers: {}, body: '' }

      const fault = nextFault
      nextFault = undefined
      if (fault === 'kill') {
        console.log(`           the shop has the receipt of ${order}, and is killed before it can ship`)
        shop.kill('SIGKILL')
        return { how: 'closed' }
      }
      const isRepeat = parcels.includes(order)
      if (!isRepeat) parcels.push(order)
      console.log(`warehouse  ${isRepeat ? 'already has' : 'packs'} ${order}${fault ? ', but responds with 500' : ''}`)
      if (!fault) confirmations.emit(order)
      return { how: 'reply', status: fault ? 500 : 204, headers: {}, body: '' }
    },
  })

  const startShop = (): ChildProcess =>
    fork(fileURLToPath(import.meta.url), [billingServer.url, warehouse.url], {
      env: { ...process.env, BILLONCE_JOURNAL: join(folder, 'journal.sqlite') },
    })
  let shop = startShop()
  const signal = AbortSignal.timeout(120_000)
  const placeOrder = (order: string, card = 'pm_card'): Promise<unknown> => {
    shop.send({ order, card })
    return once(shop, 'message', { signal })
  }
  const waitForParcel = (order: string): Promise<unknown> => once(confirmations, order, { signal })

  try {
    console.log('1. An outage outlasts the call')
    api.faults.add(status(503))
    await placeOrder('order-1')
    api.faults.clear()
    console.log('           the outage ends')
    await waitForParcel('order-1')

    console.log('\n2. A kill after the receipt')
    nextFault = 'kill'
    shop.send({ order: 'order-2', card: 'pm_card' })
    await once(shop, 'exit')
    console.log('           the shop restarts')
    shop = startShop()
    await waitForParcel('order-2')

    console.log('\n3. A failing handler')
    nextFault = 'error'
    await Promise.all([placeOrder('order-3'), waitForParcel('order-3')])

    console.log('\n4. A declined card, another card, and one click too many')
    await placeOrder('order-4', 'pm_declined')
    await Promise.all([placeOrder('order-4'), waitForParcel('order-4')])
    await placeOrder('order-4')

    shop.disconnect()
    await once(shop, 'exit')
    console.log()
    for (const order of ['order-1', 'order-2', 'order-3', 'order-4']) {
      const charges = api.ledger.effectsOf({ name: order }).length
      const packed = parcels.filter((parcel) => parcel === order).length
      console.log(`${order}    charges: ${charges}, parcels: ${packed}`)
      if (charges !== 1 || packed !== 1) process.exitCode = 1
    }
  } finally {
    shop.kill('SIGKILL')
    await Promise.all([billingServer.close(), warehouse.close()])
    await rm(folder, { recursive: true, force: true, maxRetries: 3 })
  }
}
