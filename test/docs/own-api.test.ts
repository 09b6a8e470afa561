/** Runs the client, both routes and the check of docs/your-own-api.md on Express and PostgreSQL. */
import * as billonce from 'billonce'
import type { BillingClient, BillingClientOptions, Outcome } from 'billonce'
import type { Dialect } from 'billonce/extend'
import * as inbox from 'billonce/inbox'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import * as testing from 'billonce/testing'
import { randomUUID } from 'node:crypto'
import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import express from 'express'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'
import { runBlock } from './run-block.ts'

const PAGE = 'docs/your-own-api.md'
let database: PostgresServer
let pool: pg.Pool

beforeAll(async () => {
  database = await newDatabase()
  pool = new pg.Pool({ connectionString: database.url })
})
afterAll(async () => {
  await pool.end()
  await database.stop()
})
beforeEach(async () => {
  await pool.query(`DROP TABLE IF EXISTS wallets, spends; DROP SCHEMA IF EXISTS billonce CASCADE;
    CREATE TABLE wallets (account text, credits int); INSERT INTO wallets VALUES ('ada', 100);
    CREATE TABLE spends (account text, cost int); ${blocksOf(textOf(PAGE), 'sql')[0]?.code}`)
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  return () => warn.mockRestore()
})

function Pool(): pg.Pool {
  return pool
}

const listCosts = async (): Promise<unknown[]> =>
  (await pool.query('SELECT cost FROM spends')).rows.map((row) => row.cost)

async function listen(app: express.Express): Promise<string> {
  const server = app.listen(0, '127.0.0.1')
  onTestFinished(() => server.close().closeAllConnections())
  await once(server, 'listening')
  return `http://127.0.0.1:${(server.address() as AddressInfo).port}/api`
}

const signIn: express.RequestHandler = (_req, res, next) => {
  res.locals['account'] = 'ada'
  next()
}

async function serve(marker: string): Promise<string> {
  const scope = { ...inbox, express, randomUUID, signIn, Pool, DatabaseError: pg.DatabaseError }
  return await listen(await runBlock(PAGE, marker, scope, 'app'))
}

function createScope(overrides: Partial<BillingClientOptions>): object {
  const createBillingClient = (options: BillingClientOptions): BillingClient => {
    const journal = billonce.memoryJournal()
    const billing = billonce.createBillingClient({ ...options, journal, retry: { baseDelayMs: 1 }, ...overrides })
    onTestFinished(() => billing.close())
    return billing
  }
  return { ...billonce, createBillingClient }
}

function runClient(overrides: Partial<BillingClientOptions>, page = PAGE) {
  type Result = { billing: BillingClient; dialect: Dialect; outcome: Outcome }
  return runBlock<Result>(page, "name: 'shop'", createScope(overrides), '{ billing, dialect, outcome }')
}

async function runCheck(baseUrl: string): Promise<testing.ServerReport> {
  const { dialect } = await runClient({ baseUrl })
  const checkServer = (options: testing.CheckServerOptions) =>
    testing.checkServer({ ...options, client: { ...options.client, baseUrl } })
  return await runBlock(PAGE, 'checkServer(', { checkServer, dialect, Pool }, 'report')
}

describe.each([
  ['a unique column', 'DatabaseError'],
  ['the inbox', 'createInbox'],
])('the route with %s', (_, marker) => {
  test('passes the check', async () => {
    expect((await runCheck(await serve(marker))).checks).toHaveLength(4)
    expect(await listCosts()).toEqual([5, 1, 1, 1, 1])
  })

  test('spends the last credits once after a lost response, and takes a revision after a top-up', async () => {
    await pool.query('UPDATE wallets SET credits = 5')
    const lossy = vi.fn<typeof fetch>(fetch).mockImplementationOnce(async (url, init) => {
      await fetch(url, init)
      throw new TypeError('fetch failed')
    })
    const { billing, outcome } = await runClient({ baseUrl: await serve(marker), fetch: lossy })
    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2, receipt: { balance: 0 } })
    const spend = (revision: number) =>
      billing.consumeCredits({ account: 'ada', amount: 2 }, { operationId: 'b', revision })
    expect(await spend(1)).toMatchObject({ status: 'rejected', rejection: { code: 'no_credits' } })
    await pool.query('UPDATE wallets SET credits = 5')
    expect((await spend(2)).status).toBe('succeeded')
    expect(await listCosts()).toEqual([5, 2])
  })

  test('serves and validates old pages that send no key', async () => {
    const url = `${await serve(marker)}/users/ada/spend`
    const headers = { 'content-type': 'application/json' }
    for (const cost of [3, 3, -1]) await fetch(url, { method: 'POST', headers, body: JSON.stringify({ cost }) })
    expect(await listCosts()).toEqual([3, 3])
  })
})

test('the check fails for a route that looks the key up without a lock', async () => {
  await pool.query('DROP INDEX spends_key')
  const app = express().post('/api/users/ada/spend', async (req, res) => {
    const key = [req.get('Idempotency-Key')]
    const { rowCount } = await pool.query('SELECT FROM spends WHERE request_key = $1', key)
    if (!rowCount) await pool.query('INSERT INTO spends (request_key) VALUES ($1)', key)
    res.json({ success: true })
  })
  await expect(runCheck(await listen(app))).rejects.toThrow(/^10 requests at once.*unique index/)
})

test.each([PAGE, 'README.md'])("the client of %s works with the fake's route", async (page) => {
  const api = await runBlock<testing.Receiver>(PAGE, 'routes:', testing, 'api')
  const { billing, outcome } = await runClient({ fetch: api.fetch }, page)
  expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2, receipt: { balance: 95 } })
  api.faults.clear()
  const refused = await billing.consumeCredits({ account: 'ada', amount: 101 }, { operationId: 'b' })
  expect(refused).toMatchObject({ status: 'rejected', rejection: { status: 403, code: 'no_credits' } })
  expect(api.ledger.effects).toHaveLength(1)
})

test('a sale with parameters of its own is made once, also through enqueueIn', async () => {
  const api = testing.createFakeApi({
    keyOf: ({ body }) => JSON.parse(body).requestId,
    faults: [testing.loseResponse({ attempt: 1 })],
    routes: {
      'tills/front/sales': { kind: 'sale', idPrefix: 's', respond: () => ({ receipt: { data: { number: 7 } } }) },
    },
  })
  const journal = postgresJournal({ pool, schema: 'billonce' })
  onTestFinished(() => journal.close())
  const { billing, sale, sell } = await runBlock<{
    billing: BillingClient
    sale: billonce.AnyWriteDefinition
    sell: (id: string, params: object) => Promise<Outcome>
  }>(PAGE, 'interface Sale', createScope({ fetch: api.fetch, journal }), '{ billing, sale, sell }')
  const params = { till: 'front', lines: [{ item: 'tea', count: 2 }], soldAt: new Date() }
  const db = await pool.connect()
  await db.query('BEGIN')
  await enqueueIn(billing, db, sale, params, { operationId: 'cart-1' })
  await db.query('COMMIT')
  db.release()
  expect(await sell('cart-1', params)).toMatchObject({ status: 'succeeded', receipt: { id: '7' } })
  expect(api.ledger.effects).toHaveLength(1)
})
