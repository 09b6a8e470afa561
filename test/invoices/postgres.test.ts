import { enqueueIn, postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { testHistories } from './histories.ts'
import { ID, Shop } from './shop.ts'
import type { ShopOptions } from './shop.ts'

let server: PostgresServer
let pool: pg.Pool
let schemas = 0

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })
}, 60_000)
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})

function openShop(options: ShopOptions): Shop {
  const journal = postgresJournal({ pool, schema: `journal_${(schemas += 1)}` })
  onTestFinished(() => journal.close())
  // The server's clock would undo the hours that a history skips.
  const { clock: _clock, ...withoutClock } = journal
  return new Shop({ ...options, journal: withoutClock })
}

describe.each(['client', 'fresh', 'tenants'] as const)('driven by %s', { tags: 'full' }, (driver) => {
  testHistories((options) => openShop({ ...options, driver }))
})

test.for([
  ['integer', '4711'],
  ['bigint', '4711'],
  ['uuid', 'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'],
  ['char(20)', 'pay_1'],
] as const)('ships if the payment ID is stored as %s', async ([type, paymentId]) => {
  await pool.query(`DROP TABLE IF EXISTS invoices;
    CREATE TABLE invoices (id text, status text, amount bigint, payment_id ${type});
    INSERT INTO invoices VALUES ('${ID}', 'open', 5000)`)
  const load = `SELECT status, amount, 'usd' AS currency, 'old' AS "paymentMethod", payment_id AS "paymentId" FROM invoices`
  const shop = openShop({
    driver: 'client',
    table: {
      load: async () => (await pool.query(load)).rows[0],
      markPaid: (_id, payment) =>
        pool.query(`UPDATE invoices SET status = 'paid', payment_id = $1`, [payment.paymentId]),
    },
  })
  shop.api.createId = () => paymentId

  await shop.job()
  await shop.work()

  expect(shop.api.charged).toEqual(['old 5000'])
  expect(shop.calls).toEqual(['paid'])
  expect(await shop.listAlerts()).toEqual([])
})

test.for(['text', 'uuid', 'integer'])('a charge for no invoice throws if the column id is %s', async (type) => {
  await pool.query(`DROP TABLE IF EXISTS invoices; CREATE TABLE invoices (id ${type})`)
  const load = async (id: string) => (await pool.query('SELECT * FROM invoices WHERE id = $1', [id])).rows[0]
  const shop = openShop({ driver: 'client', table: { load } })

  await expect(shop.charge('own', { operationId: 'top-up-1' })).rejects.toThrow('isInvoice')

  expect(shop.api.requests).toBe(0)
})

test('ships a charge that is enqueued in the transaction that inserts its invoice', async () => {
  await pool.query(`DROP TABLE IF EXISTS invoices;
    CREATE TABLE invoices (status text, amount integer, currency text, "paymentId" text)`)
  const shop = openShop({
    driver: 'client',
    table: {
      load: async () => (await pool.query('SELECT * FROM invoices')).rows[0],
      markPaid: (_id, { paymentId }) =>
        pool.query(`UPDATE invoices SET status = 'paid', "paymentId" = $1`, [paymentId]),
    },
  })
  const charge = { amount: 5000, currency: 'usd', paymentMethod: 'own' }

  const transaction = await pool.connect()
  onTestFinished(() => transaction.release())
  await transaction.query("BEGIN; INSERT INTO invoices VALUES ('open', 5000, 'usd')")
  await shop.run((billing) => enqueueIn(billing, transaction, 'charge', charge, { operationId: ID }))
  await transaction.query('COMMIT')
  await shop.work()

  expect(shop.api.charged).toEqual(['own 5000'])
  expect(shop.calls).toEqual(['paid'])
})
