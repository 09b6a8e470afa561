/** `pglitePool` under the ledger, the inbox and the journal. Each test has a schema without tables. */
// @module-tag full
import { setImmediate } from 'node:timers/promises'
import { PGlite } from '@electric-sql/pglite'
import { createBillingClient } from 'billonce'
import { createCredits, listAccounts } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { drizzleAdapter, enqueueIn, postgresJournal } from 'billonce/postgres'
import { createFakeApi, pglitePool } from 'billonce/testing'
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/pglite'
import { afterAll, afterEach, beforeAll, describe, expect, test, vi } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { testCreditsInCallbacks } from '../addons/credits/callbacks-suite.ts'
import { BASE_URL, coffee } from '../support/world.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 120_000 })
const pglite = new PGlite()
const pool = pglitePool(pglite)
let schemas = 0
const createPlace = () => ({ pool, schema: `test_${++schemas}` })

beforeAll(() => pglite.waitReady)
afterEach(() => void vi.useRealTimers())
afterAll(() => pglite.close())

describe.each(
  casesOfRun([
    ['without an ORM', {}],
    ['with Drizzle', { ormAdapter: drizzleAdapter(drizzle(pglite), sql) }],
  ] as const),
)('%s', (_, orm) => {
  testCreditsInCallbacks(() => {
    const place = createPlace()
    return { ...place, ...orm, journal: postgresJournal(place) }
  })
})

test("a confirmed consume survives other callers' rollbacks", async () => {
  const credits = createCredits(createPlace())

  await credits.grant('ada', 100, { operationId: 'pack' })
  const db = await pool.connect()
  await db.query('BEGIN')
  const consuming = credits.consume('ada', 1, { operationId: 'kept' })
  const direct = pglite.transaction((transaction) => setImmediate().then(() => transaction.rollback()))
  await credits.consume('ada', 20, { operationId: 'abandoned', db })
  db.release()
  await Promise.all([consuming, direct])
  expect((await listAccounts(credits)).accounts).toMatchObject([{ available: 99 }])
})

test('a faked Date expires grants and times out holds', async () => {
  const credits = createCredits(createPlace())
  vi.setSystemTime('2031-01-01')
  await credits.grant('ada', 100, { operationId: 'plan', expiresAt: new Date('2031-02-01') })
  await credits.hold('ada', 8, { operationId: 'job' })
  expect(await credits.balance('ada')).toMatchObject({ available: 92, held: 8 })
  vi.setSystemTime('2031-02-01')
  expect(await credits.balance('ada')).toMatchObject({ available: 0, held: 0 })
})

test('the inbox runs concurrent requests with one key once', async () => {
  const place = createPlace()
  const [inbox, credits] = [createInbox(place), createCredits(place)]
  const init = { method: 'POST', body: '{}', headers: { 'idempotency-key': 'key-1' } }
  const send = (operationId: string) =>
    inbox.once(new Request(BASE_URL, init), { account: 'ada' }, ({ db }) =>
      credits.grant('ada', 5, { operationId, db }),
    )

  await Promise.all(['a', 'b'].map(send))
  expect(await credits.balance('ada')).toMatchObject({ available: 5 })
})

test('enqueueIn and a grant work as the first calls, again after a rollback, while Date stands still', async () => {
  vi.setSystemTime(Date.now())
  const [place, api] = [createPlace(), createFakeApi()]
  const credits = createCredits(place)
  await using billing = createBillingClient({
    baseUrl: BASE_URL,
    scope: 'shop',
    fetch: api.fetch,
    journal: postgresJournal(place),
  })

  const db = await pool.connect()
  for (const end of ['ROLLBACK', 'COMMIT']) {
    await db.query('BEGIN')
    await enqueueIn(billing, db, 'charge', coffee, { operationId: end })
    for (const account of ['ada', 'bob']) await credits.grant(account, 5, { operationId: end, db })
    await db.query(end)
  }
  db.release()
  await billing.resume()
  expect(api.ledger.effects).toHaveLength(1)
  expect(await credits.balance('ada')).toMatchObject({ available: 5 })
})

test('query counts rows as pg does, and frees the connection after an error', async () => {
  await pool.query('CREATE TABLE users (id int)')
  await expect(pool.query('SELECT 1 / 0')).rejects.toMatchObject({ code: '22012' })
  expect(await pool.query('INSERT INTO users VALUES ($1)', [7])).toEqual({ rows: [], rowCount: 1 })
  expect(await pool.query('SELECT id FROM users')).toEqual({ rows: [{ id: 7 }], rowCount: 1 })
})

test('rejects a PGlite that was not awaited', () => {
  expect(() => pglitePool(Promise.resolve(pglite) as never)).toThrow('await PGlite.create()')
})
