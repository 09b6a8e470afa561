/** A fake provider, server processes, and a page's requests. All end with their test. */
import { fork } from 'node:child_process'
import { once } from 'node:events'
import { join } from 'node:path'
import { setTimeout as sleep } from 'node:timers/promises'
import { onTestFinished } from 'vitest'
import { listen } from '../../examples/card-checkout/serve.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'
import { createCancelableProvider, endPayment } from './checkout-provider.ts'
import { PRICE } from './programs/checkout-routes.ts'
import type { ServerOptions } from './programs/checkout-server.ts'

/** Less than any lease, and enough for a busy machine. */
export const SOON = { timeout: 20_000 }

export async function startProvider() {
  const { app, url, close } = await listen()
  onTestFinished(close)
  const { router, payments } = createCancelableProvider()
  /** One order ID for each run of the handler that ships. */
  const parcels: string[] = []
  let hold: { readonly what: 'request' | 'response'; readonly resolve: () => void } | undefined
  app.post('/parcels/:order', (req, res) => {
    parcels.push(req.params.order)
    res.sendStatus(204)
  })
  app.post('/payments', (_, res, next) => {
    const current = hold
    hold = undefined
    if (current?.what === 'request') return current.resolve()
    if (current) Object.assign(res, { json: current.resolve })
    return next()
  })
  app.use(router)
  return {
    url,
    payments,
    parcels,
    /** One order ID for each charge. */
    listCharges: () => payments.filter(({ status }) => status === 'paid').map(({ order }) => order),
    /** Resolves when the next payment's request or response has been dropped. Its connection stays open. */
    dropNext: (what: 'request' | 'response') => new Promise<void>((resolve) => (hold = { what, resolve })),
    /** The customer confirms every open challenge of the order. No webhook is sent. */
    confirm(order: string): void {
      for (const payment of payments) if (payment.order === order) endPayment(payment)
    },
  }
}

/** Sends a try again while its result is open, as the page does. */
export async function repeatWhileChecking(send: () => Promise<string>): Promise<string> {
  const deadlineMs = Date.now() + SOON.timeout
  for (;;) {
    const response = await send()
    if (response !== '503 checking' || Date.now() > deadlineMs) return response
    await sleep(20)
  }
}

let program: Promise<string> | undefined

export async function startServer(options: ServerOptions) {
  program ??= bundleProgram(join(import.meta.dirname, 'programs/checkout-server.ts'))
  const child = fork(await program, { execArgv: [...nodeArguments] })
  const exited = once(child, 'exit')
  const kill = async (): Promise<void> => {
    child.kill('SIGKILL')
    await exited
  }
  onTestFinished(kill)
  child.send(options)
  const failed = exited.then(() => Promise.reject(new Error('The server did not start.')))
  const [port] = (await Promise.race([once(child, 'message'), failed])) as [number]
  const url = `http://127.0.0.1:${port}`
  return { port, url, exited, kill, ...createRequests((path, init) => fetch(url + path, init)) }
}

type Send = (
  path: string,
  init?: { method: string; headers: Record<string, string>; body: string },
) => Promise<Response>

/** The page's two requests. They resolve to a summary, such as `200 succeeded` or `402 insufficient_funds`. */
export function createRequests(send: Send) {
  const summarize = async (response: Response): Promise<string> => {
    const { status, code, error } = await response.json()
    return `${response.status} ${error?.code ?? code ?? status}`
  }
  return {
    find: (order: string) => send(`/billing/charges/${order}`).then(summarize),
    pay: (order: string, paymentMethod: string, key = 'click-1') =>
      send('/billing/charges', {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'idempotency-key': key },
        body: JSON.stringify({ ...PRICE, operationId: order, paymentMethod }),
      }).then(summarize),
  }
}
