/** What a failed or blocked callback leaves behind on plain `pg`. orms/ has the same for the ORMs. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { drizzleAdapter, postgresJournal } from 'billonce/postgres'
import type { OrmAdapter, PostgresClient } from 'billonce/postgres'
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import pg from 'pg'
import { beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { coffee, setUp } from '../../support/world.ts'
import { createRequest, testLateWrites } from './orms/late-writes.ts'
import type { Shop } from './orms/late-writes.ts'

const ada = { account: 'ada' }
const INSERT = "INSERT INTO grants VALUES ('late')"

let url: string
let shop: Shop<PostgresClient>
let schemas = 0

function createPool(config: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: url, ...config })
  onTestFinished(() => pool.end())
  return pool
}

beforeAll(async () => {
  const server = await newDatabase()
  url = server.url
  return () => server.stop()
})

beforeEach(async () => {
  const pool = createPool()
  await pool.query('CREATE TABLE IF NOT EXISTS grants (id text); TRUNCATE grants')
  const schema = `shop_${++schemas}`
  const { billing, journal } = setUp({ journal: postgresJournal({ pool, schema }) })
  const writer: typeof shop.writer = {
    grant: (db, id) => db.query('INSERT INTO grants VALUES ($1)', [id]),
    nest: (db, work) => db.query('SAVEPOINT nested').then(() => work(db)),
  }
  shop = { pool, schema, billing, journal, writer }

  return () => billing.close()
})

testLateWrites(() => shop, 'also after a decline')

type Run = (work: (db: object) => Promise<undefined>) => Promise<unknown>
const runInInbox: Run = (work) =>
  createInbox({ pool: shop.pool, schema: shop.schema, onError() {} }).once(createRequest(), ada, ({ db }) => work(db))

describe.each<{ name: string; run: Run; closedConnections: number }>([
  { name: 'the inbox', run: runInInbox, closedConnections: 0 },
  { name: "the journal's transaction", run: (work) => shop.journal.transaction!(work), closedConnections: 1 },
])('in $name', ({ run, closedConnections }) => {
  /** Returns the `query` function that the callback had. */
  async function keepQuery(end: 'fails' | 'succeeds'): Promise<pg.Client['query']> {
    let query!: pg.Client['query']
    const running = run(async (db) => {
      query = (db as pg.Client).query.bind(db)
      if (end === 'fails') throw new Error('The mail server is down.')
    })
    await Promise.allSettled([running])
    return query
  }

  test('a late query rejects, also if it is prepared or has a callback', async () => {
    const query = await keepQuery('fails')

    const notSent = { name: 'JournalUnavailableError', fault: 'unavailable' }
    await expect(query({ name: 'prepared', text: INSERT })).rejects.toMatchObject(notSent)
    expect(await new Promise((resolve) => query(INSERT, resolve))).toMatchObject(notSent)
  })

  test('a late query that nothing awaits does not end the process', async () => {
    const query = await keepQuery('fails')
    const onUnhandled = vi.fn()
    process.on('unhandledRejection', onUnhandled)
    onTestFinished(() => void process.off('unhandledRejection', onUnhandled))

    void query(INSERT)
    await sleep(10)

    expect(onUnhandled).not.toHaveBeenCalled()
  })

  test(`a failure closes ${closedConnections} connections`, async () => {
    let closed = 0
    shop.pool.on('release', (isClosed) => (closed += isClosed ? 1 : 0))

    await keepQuery('fails')

    expect(closed).toBe(closedConnections)
  })

  test('a successful callback keeps its client', async () => {
    const query = await keepQuery('succeeds')

    expect(await query(INSERT)).toMatchObject({ rowCount: 1 })
  })
})

describe('statement_timeout', () => {
  const readTimeout = async (db: PostgresClient) =>
    ((await db.query("SELECT current_setting('statement_timeout') AS value")).rows[0] as { value: string }).value

  test.each([
    { driver: 'pg', config: {}, inside: '1min', outside: '0' },
    { driver: 'pg', config: { idle_in_transaction_session_timeout: 30_000 }, inside: '1min', outside: '0' },
    { driver: 'Drizzle', config: {}, inside: '1min', outside: '0' },
    { driver: 'pg', config: { statement_timeout: 300_000 }, inside: '5min', outside: '5min' },
    { driver: 'Drizzle', config: { statement_timeout: 300_000 }, inside: '5min', outside: '5min' },
  ])('is $inside in the inbox on $driver, and $outside afterwards', async ({ driver, config, inside, outside }) => {
    const pool = createPool({ ...config, max: 1 })
    const ormAdapter = driver === 'pg' ? undefined : (drizzleAdapter(drizzle(pool), sql) as OrmAdapter<unknown>)
    const inbox = createInbox({ pool: ormAdapter ? shop.pool : pool, schema: shop.schema, ormAdapter })

    const response = await inbox.once(createRequest(), ada, async ({ db }) => ({
      inside: await readTimeout(ormAdapter?.wrap(db) ?? db),
    }))

    expect(await response.json()).toMatchObject({ inside })
    expect(await readTimeout(pool)).toBe(outside)
  })

  test("is not set in the user's own transaction", async () => {
    expect(await shop.journal.transaction!((db) => readTimeout(db as PostgresClient))).toBe('0')
  })
})

describe('the reads of the journal and the ledger', () => {
  /** Fills both, and then holds a lock on each of their tables. */
  async function lockTables(toStatement: (table: string) => string, pool = shop.pool) {
    const { schema } = shop
    const { billing } = setUp({ journal: postgresJournal({ pool, schema }) })
    const credits = createCredits({ pool, schema })
    const { key } = await billing.charge(coffee, { operationId: 'order-1' })
    await credits.grant('ada', 100, { operationId: 'pack' })

    const locker = await shop.pool.connect()
    onTestFinished(() => locker.release(true))
    const { rows } = await locker.query('SELECT tablename FROM pg_tables WHERE schemaname = $1', [schema])
    await locker.query(['BEGIN', ...rows.map(({ tablename }) => toStatement(`${schema}.${tablename}`))].join('; '))

    return { findCharge: () => billing.find({ key }), readBalance: () => credits.balance('ada') }
  }

  test('do not wait for locked rows', { tags: 'full' }, async () => {
    const { findCharge, readBalance } = await lockTables((table) => `SELECT FROM ${table} FOR UPDATE`)

    expect(await findCharge()).toMatchObject({ status: 'succeeded' })
    expect(await readBalance()).toMatchObject({ available: 100 })
  })

  test('leave no session behind a locked table if the pool has a statement_timeout', { tags: 'long' }, async () => {
    const pool = createPool({ statement_timeout: 2000, application_name: 'limited' })
    const { findCharge, readBalance } = await lockTables((table) => `LOCK ${table}`, pool)

    const results = await Promise.allSettled([findCharge(), readBalance()])

    expect(results).toMatchObject([{ status: 'rejected' }, { status: 'rejected' }])
    const waiting = "SELECT FROM pg_stat_activity WHERE application_name = 'limited' AND wait_event_type = 'Lock'"
    await expect.poll(() => shop.pool.query(waiting), { timeout: 10_000 }).toMatchObject({ rowCount: 0 })
  })
})
