/**
 * Plays the billing API, the warehouse and the customers for server.ts. Four orders meet an outage, a kill, a failing
 * handler and a declined card, and each ends with one charge and one parcel.
 */
import { EventEmitter, once } from 'node:events'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { startProgram } from '../start-program.ts'

const signal = AbortSignal.timeout(120_000)
const api = createFakeApi()
const billingServer = await startServer(api)

const parcels = new Set<string>()
const confirmations = new EventEmitter()
let nextFault: 'kill' | 'error' | undefined
const warehouse = await startServer({
  async handle({ url }) {
    const orderId = url.replace('/parcels/', '')
    const fault = nextFault
    nextFault = undefined

    if (fault === 'kill') {
      console.log(`           the shop has the receipt of ${orderId}, and is killed before it can ship`)
      shop.program.kill('SIGKILL')
      return { how: 'closed' }
    }

    const action = parcels.has(orderId) ? 'already has' : 'packs'
    console.log(`warehouse  ${action} ${orderId}${fault ? ', but responds with 500' : ''}`)
    parcels.add(orderId)
    if (!fault) confirmations.emit(orderId)
    return { how: 'reply', status: fault ? 500 : 204, headers: {}, body: '' }
  },
})

let shop = await startShop()

console.log('\n1. An outage outlasts the call')
api.faults.add(status(503))
await pay('order-1')
api.faults.clear()
console.log('           the outage ends')
await waitForParcel('order-1')

console.log('\n2. A kill after the receipt')
nextFault = 'kill'
await pay('order-2').catch(() => console.log('customer   pays order-2, and gets no response'))
await shop.program.exited
const shipped = waitForParcel('order-2')
shop = await startShop()
await shipped

console.log('\n3. A failing handler')
nextFault = 'error'
await Promise.all([pay('order-3'), waitForParcel('order-3')])

console.log('\n4. A declined card, another card, and one click too many')
await pay('order-4', 'pm_declined')
await Promise.all([pay('order-4'), waitForParcel('order-4')])
await pay('order-4')

shop.program.kill('SIGTERM')
await shop.program.exited
await Promise.all([billingServer.close(), warehouse.close()])

console.log()
for (const orderId of ['order-1', 'order-2', 'order-3', 'order-4']) {
  const charges = api.ledger.effects.filter(({ params }) => JSON.stringify(params).includes(orderId)).length
  console.log(`${orderId}    charges: ${charges}, parcels: ${Number(parcels.has(orderId))}`)
  if (charges !== 1 || !parcels.has(orderId)) process.exitCode = 1
}

async function startShop() {
  const env = { PORT: '0', BILLING_URL: billingServer.url, WAREHOUSE_URL: warehouse.url }
  const program = startProgram(new URL('server.ts', import.meta.url), env)

  const [firstLine] = await once(program.stdout, 'data', { signal })
  return { program, url: /http:\S+/.exec(String(firstLine))?.[0] ?? '' }
}

async function pay(orderId: string, card = 'pm_card'): Promise<void> {
  const response = await fetch(shop.url, { method: 'POST', body: JSON.stringify({ orderId, card }), signal })
  console.log(`customer   pays ${orderId}, and gets ${await response.text()}`)
}

function waitForParcel(orderId: string): Promise<unknown> {
  return once(confirmations, orderId, { signal })
}
