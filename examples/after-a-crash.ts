/**
 * Shows what happens to a charge whose process is killed while the request is in flight.
 *
 *     node --conditions=billonce-source examples/after-a-crash.ts
 *
 * A fake server listens on a real socket, and a worker runs in a child process. The worker gets SIGKILL after the server
 * has made the charge, but before the response arrives. A second worker then runs the same program.
 */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { createBillingClient, unwrap } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'

const [, , baseUrl] = process.argv
if (baseUrl === undefined) await watch()
else await work(baseUrl)

/** The program that gets killed. It has no special code for crashes, and does the same on every start. */
async function work(url: string): Promise<void> {
  // The journal is the SQLite file that BILLONCE_JOURNAL names.
  const billing = createBillingClient({ baseUrl: url, scope: 'shop/test' })
  billing.subscribe((event) => {
    if (event.type === 'attempt-began') console.log(`worker    attempt ${event.attempt} of key ${event.key} begins`)
  })
  // Sends whatever an earlier process left open. Here the call below would do so too, because it has the same operation ID.
  const { total } = await billing.resume()
  console.log(`worker    started; left open by an earlier process: ${total}`)
  const outcome = await billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-991' })
  const receipt = unwrap(outcome)
  console.log(`worker    order-991 ${outcome.status}, receipt ${receipt.id}, attempts: ${outcome.attempts}`)
  await billing.close()
}

/** Starts the server and the worker, kills and restarts the worker, and counts the charges. */
async function watch(): Promise<void> {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-crash-'))
  const fakeApi = createFakeApi()
  let kill: (() => void) | undefined
  const server = await startServer({
    async handle(request) {
      const delivery = await fakeApi.handle(request)
      // The charge is made, but the response is not sent yet, so only the server knows about it.
      kill?.()
      return delivery
    },
  })
  const start = () =>
    spawn(process.execPath, [...process.execArgv, fileURLToPath(import.meta.url), server.url], {
      stdio: ['ignore', 'inherit', 'inherit'],
      env: { ...process.env, BILLONCE_JOURNAL: join(folder, 'journal.sqlite') },
    })
  try {
    const first = start()
    kill = () => {
      first.kill('SIGKILL')
      kill = undefined
      console.log(`server    charges made: ${fakeApi.ledger.effects.length}; killing the worker before the response`)
    }
    await once(first, 'exit')

    await once(start(), 'exit')
    const { requests, effects } = fakeApi.ledger
    const keys = new Set(requests.map((request) => request.key)).size
    const bodies = new Set(requests.map((request) => request.body)).size
    console.log(
      `server    requests: ${requests.length}, keys: ${keys}, bodies: ${bodies}, charges made: ${effects.length}`,
    )
    if (effects.length !== 1) process.exitCode = 1
  } finally {
    await server.close()
    await rm(folder, { recursive: true, force: true })
  }
}
