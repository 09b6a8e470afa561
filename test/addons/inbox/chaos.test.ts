/**
 * Plain HTTP clients call a backend that is killed and frozen, through a proxy that drops, truncates and duplicates
 * requests. Effects are counted in the backend's tables.
 */
// @module-tag full
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { createServer, request as send } from 'node:http'
import type { ClientRequest, IncomingMessage, ServerResponse } from 'node:http'
import type { AddressInfo } from 'node:net'
import { join } from 'node:path'
import { buffer } from 'node:stream/consumers'
import { setTimeout as sleep } from 'node:timers/promises'
import ky from 'ky'
import pg from 'pg'
import { afterAll, beforeAll, expect, onTestFinished, test } from 'vitest'
import { bundleProgram, nodeArguments } from '../../support/node-program.ts'
import { startPostgres } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { seeded } from '../../support/seeded.ts'
import { createBalances } from './shop.ts'

const program = await bundleProgram(join(import.meta.dirname, 'programs/backend.ts'))
const CLIENTS = 20
const EACH = 25
const accounts = Array.from({ length: CLIENTS }, (_, index) => `client-${index}`)

interface Backend {
  readonly process: ChildProcess
  readonly port: number
}

/** Stops the clients and the fault injection, even if the test fails or is canceled. */
const ended = new AbortController()
const processes: ChildProcess[] = []
let postgres: PostgresServer
let pool: pg.Pool

beforeAll(async () => {
  postgres = await startPostgres()
  pool = new pg.Pool({ connectionString: postgres.url })
  await createBalances(pool)
  await pool.query('INSERT INTO balances SELECT unnest($1::text[]), 1000', [accounts])
}, 60_000)
afterAll(async () => {
  for (const child of processes) child.kill('SIGKILL')
  await pool.end()
  await postgres.stop()
})

/** PostgreSQL aborts a frozen backend's transactions after 500 ms, which releases their locks. */
async function startBackend(): Promise<Backend> {
  ended.signal.throwIfAborted()
  const database = new URL(postgres.url)
  database.searchParams.set('options', '-c idle_in_transaction_session_timeout=500')
  const args = [...nodeArguments, program, database.href, '0', 'never']
  const child = spawn(process.execPath, args, { stdio: ['ignore', 'pipe', 'inherit'] })
  processes.push(child)
  const [port] = (await once(child.stdout, 'data')) as [Buffer]
  return { process: child, port: Number(port) }
}

async function countHeld(): Promise<number> {
  return (await pool.query(`SELECT FROM pg_stat_activity WHERE state = 'idle in transaction'`)).rows.length
}

/** A proxy that injects a fault into 30% of the requests, and counts the faults. */
function createBadNetwork(portNow: () => number) {
  const random = seeded(5)
  const faults = { lost: 0, cut: 0, doubled: 0 }
  const open = ({ method, url: path, headers }: IncomingMessage): ClientRequest =>
    // `forward` sees the same error while it waits for the response.
    send({ host: '127.0.0.1', port: portNow(), method, path, headers, agent: false }).on('error', () => {})
  const forward = async (incoming: IncomingMessage, body: Buffer): Promise<[status: number, text: Buffer]> => {
    const [reply] = (await once(open(incoming).end(body), 'response')) as [IncomingMessage]
    return [reply.statusCode ?? 0, await buffer(reply)]
  }
  const answer = async (incoming: IncomingMessage, outgoing: ServerResponse): Promise<void> => {
    const body = await buffer(incoming)
    const chance = random()
    if (chance < 0.1) {
      faults.cut += 1
      const outward = open(incoming)
      outward.write(body.subarray(0, -1), () => outward.destroy())
      throw new Error('cut')
    }
    const copies = [forward(incoming, body)]
    if (chance < 0.2) copies.push(forward(incoming, body))
    const [status, text] = await Promise.any(copies)
    if (chance > 0.9) {
      faults.lost += 1
      throw new Error('lost')
    }
    faults.doubled += copies.length - 1
    outgoing.writeHead(status, { 'content-type': 'application/json' }).end(text)
  }
  const server = createServer((incoming, outgoing) => {
    answer(incoming, outgoing).catch(() => incoming.socket.destroy())
  })
  return { server, faults }
}

/** Debits each amount once, so an account's debits must be exactly 1, 2, 3 and so on. */
async function consumeAll(url: string, account: string, onAnswer: () => void): Promise<void> {
  const statusCodes = [409, 500]
  const retry = { limit: 1000, methods: ['post' as const], statusCodes, retryOnTimeout: true, delay: () => 20 }
  for (let amount = 1; amount <= EACH; amount += 1) {
    const key = `${account}-${amount}`
    const headers = { 'idempotency-key': key, 'x-account': account }
    const reply = await ky.post(url, { json: { amount }, headers, retry, timeout: 300, signal: ended.signal }).json()
    expect(reply).toEqual({ id: key, balance: 1000 - (amount * (amount + 1)) / 2 })
    onAnswer()
  }
}

test('applies each request once despite five crashes, a frozen process and a faulty network', async () => {
  onTestFinished(() => ended.abort())
  let backend = await startBackend()
  const { server, faults } = createBadNetwork(() => backend.port)
  onTestFinished(() => server.close().closeAllConnections())
  server.listen(0, '127.0.0.1')
  await once(server, 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/v1/credits/consume`

  let answered = 0
  const random = seeded(6)
  /** Waits for a number of responses instead of a time, so that a slow machine tests just as much. */
  const progress = async (): Promise<void> => {
    const enough = answered + 10 + random() * 40
    while (answered < enough) await sleep(1, undefined, ended)
  }
  const disturb = async (): Promise<void> => {
    for (let kill = 1; kill <= 5; kill += 1) {
      await progress()
      backend.process.kill('SIGKILL')
      backend = await startBackend()
    }
    const frozen = backend
    do {
      frozen.process.kill('SIGCONT')
      await sleep(5, undefined, ended)
      frozen.process.kill('SIGSTOP')
      await sleep(20)
    } while ((await countHeld()) === 0)
    while ((await countHeld()) > 0) await sleep(10, undefined, ended)
    backend = await startBackend()
    await progress()
    // The thawed backend tries to continue its aborted transactions, and serves requests again.
    frozen.process.kill('SIGCONT')
    backend = frozen
  }
  const clients = accounts.map(async (account) => await consumeAll(url, account, () => (answered += 1)))
  await Promise.all([disturb(), ...clients])

  const sql = 'SELECT account, array_agg(amount ORDER BY amount) AS amounts FROM debits GROUP BY account'
  const { rows } = await pool.query<{ account: string; amounts: number[] }>(sql)
  const amounts = Array.from({ length: EACH }, (_, index) => index + 1)
  expect(new Map(rows.map((row) => [row.account, row.amounts]))).toEqual(new Map(accounts.map((one) => [one, amounts])))
  for (const count of Object.values(faults)) expect(count).toBeGreaterThan(10)
})
