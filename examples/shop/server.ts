/** The shop's only route takes a POST with `{ orderId, card }`, and responds with the payment's status. */
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { IncomingMessage, ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import { billing, payOrder } from './billing.ts'
import { findOrder } from './orders.ts'

async function handlePayment(request: IncomingMessage, response: ServerResponse): Promise<void> {
  try {
    const { orderId, card } = (await json(request)) as { orderId: string; card: string }

    // A real shop also checks that the order and the saved card belong to the signed-in customer.
    if (findOrder(orderId)) response.end(await payOrder(orderId, card))
    else response.writeHead(404).end()
  } catch (error) {
    // An error is not a decline: this card or an earlier one may be charged.
    console.error(error)
    response.writeHead(500).end('unknown')
  }
}

const server = createServer((request, response) => void handlePayment(request, response))
await once(server.listen(Number(process.env['PORT'] ?? 3000), '127.0.0.1'), 'listening')
console.log(`shop       listens on http://127.0.0.1:${(server.address() as AddressInfo).port}`)

billing.start() // continues the charges and handlers that an outage or a crash has interrupted
process.once('SIGTERM', () => server.close(() => void billing.close()))
