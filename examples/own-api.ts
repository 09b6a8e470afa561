/**
 * An Express route in a format of its own, and a client that is billed once through a lost response and a kill.
 *
 *     node --conditions=billonce-source examples/own-api.ts
 */
import { spawn } from 'node:child_process'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { apiDialect, createBillingClient, unwrap } from 'billonce'
import express from 'express'

const [, , baseUrl] = process.argv
if (baseUrl === undefined) await runServer()
else await runClient(baseUrl)

/** The program that gets killed. It does the same on every start. */
async function runClient(url: string): Promise<void> {
  const dialect = apiDialect({
    name: 'shop',
    key: { header: 'X-Request-Id' },
    writes: {
      credits: {
        path: '/users/{account}/spend',
        body: ({ amount }) => ({ cost: amount }),
        read: ({ json }) => (json.success ? { status: 'succeeded', balance: json.left } : undefined),
      },
    },
  })
  const billing = createBillingClient({ baseUrl: url, scope: 'ada/test', dialect })
  const outcome = await billing.consumeCredits({ account: 'ada', amount: 5 }, { operationId: 'export:job-7' })
  console.log(`client  ${outcome.status} after ${outcome.attempts} attempts, credits left: ${unwrap(outcome).balance}`)
  await billing.close()
}

/** Serves the route, starts the client twice, and counts what was billed. */
async function runServer(): Promise<void> {
  const db = new DatabaseSync(':memory:')
  db.exec('CREATE TABLE spends (account TEXT, request_key TEXT, cost INTEGER, UNIQUE (account, request_key))')
  let requests = 0

  const app = express().use(express.json())
  app.post('/api/users/:account/spend', (req, res) => {
    const { account } = req.params
    const key = req.get('X-Request-Id') ?? randomUUID()
    // The unique index makes a repeat harmless.
    db.prepare('INSERT INTO spends VALUES (?, ?, ?) ON CONFLICT DO NOTHING').run(account, key, req.body.cost)
    const wallet = db.prepare('SELECT 100 - sum(cost) AS credits FROM spends WHERE account = ?').get(account)

    requests += 1
    if (requests === 1) {
      console.log('server  request 1: billed, but the response is lost')
      req.socket.destroy()
    } else if (requests === 2) {
      console.log('server  request 2: the client is killed before the response')
      firstClient.kill('SIGKILL')
    } else res.json({ success: true, left: wallet?.['credits'] })
  })
  const server = app.listen(0, '127.0.0.1')
  await once(server, 'listening')

  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/api`
  const folder = mkdtempSync(join(tmpdir(), 'billonce-own-api-'))
  const env = { ...process.env, BILLONCE_JOURNAL: join(folder, 'journal.sqlite') }
  const startClient = () =>
    spawn(process.execPath, [...process.execArgv, import.meta.filename, url], { stdio: 'inherit', env })
  const firstClient = startClient()
  await once(firstClient, 'exit')
  await once(startClient(), 'exit')

  const billed = db.prepare('SELECT * FROM spends').all().length
  console.log(`server  requests: ${requests}, billed: ${billed}`)
  if (billed !== 1) process.exitCode = 1
  server.close().closeAllConnections()
  await rm(folder, { recursive: true, force: true })
}
