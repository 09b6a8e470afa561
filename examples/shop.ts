/**
 * A shop that charges and ships with `onSettled`. Three orders meet an outage, a kill after the receipt and a failing
 * handler, and each ends with one charge and one parcel.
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
import { createBillingClient, standard } from 'billonce'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'

const [, , billingUrl, warehouseUrl] = process.argv
if (billingUrl && warehouseUrl) runShop(billingUrl, warehouseUrl)
else await runScenario()

/** The program to copy. It has no code for outages or crashes, and no order is ever placed twice. */
function runShop(baseUrl: string, warehouse: string): void {
  const billing = createBillingClient({
    baseUrl,
    scope: 'shop/test',
    dialect: standard({ statuses: { paid: 'succeeded', '*': 'processing' } }), // an unknown status does not ship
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

  // In a real shop, this is the checkout route. The outcome only decides what the customer is told.
  async function checkOut(order: string): Promise<void> {
    const params = { amount: 5000, currency: 'usd', metadata: { operation: order } }
    const outcome = await billing.charge(params, { operationId: order })
    console.log(`shop       the call for ${order} returns ${outcome.status}`)
    process.send?.(outcome.status)
  }
  process.on('message', (order: string) => void checkOut(order))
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
    async handle({ url }) {
      const order = url.replace('/parcels/', '')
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
  const placeOrder = (order: string): Promise<unknown> => {
    shop.send(order)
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
    shop.send('order-2')
    await once(shop, 'exit')
    console.log('           the shop restarts')
    shop = startShop()
    await waitForParcel('order-2')

    console.log('\n3. A failing handler')
    nextFault = 'error'
    await Promise.all([placeOrder('order-3'), waitForParcel('order-3')])

    shop.disconnect()
    await once(shop, 'exit')
    console.log()
    for (const order of ['order-1', 'order-2', 'order-3']) {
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
