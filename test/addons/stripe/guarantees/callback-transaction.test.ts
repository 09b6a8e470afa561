/** A callback cannot end the PostgreSQL transaction that holds its "done" mark. */
import { postgresJournal } from 'billonce/postgres'
import type { PostgresClient, StripePaymentsOptions } from 'billonce/stripe'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, expect, test, vi } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { newDatabase } from '../../../support/postgres.ts'
import type { PostgresServer } from '../../../support/postgres.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

let server: PostgresServer
let pool: pg.Pool
let scopes = 0
beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url, max: 4 })
  await pool.query('CREATE TABLE steps (name text)')
})
beforeEach(async () => {
  await pool.query('TRUNCATE steps')
})
afterAll(async () => {
  await pool.end()
  await server.stop()
})

function open(backend: Partial<StripePaymentsOptions>): Shop {
  const journal = postgresJournal({ pool, allowFsyncOff: true })
  return openShop({ journal, backend: { scope: `shop-${++scopes}/test`, ...backend } })
}

async function listSteps(): Promise<string[]> {
  return (await pool.query<{ name: string }>('SELECT name FROM steps ORDER BY name')).rows.map(({ name }) => name)
}

/** Its first run sends `statements` between two writes and then fails. Later runs are in order. */
function createCallback(statements: readonly unknown[]): (db: PostgresClient | undefined) => Promise<void> {
  let runs = 0
  return async (db) => {
    await db?.query("INSERT INTO steps VALUES ('paid')")
    if (++runs === 1) {
      for (const statement of statements) await db?.query(statement as string)
      throw new Error('The warehouse is down.')
    }
    await db?.query("INSERT INTO steps VALUES ('shipped')")
  }
}

test.each(
  casesOfRun([
    ['BEGIN and COMMIT', ['BEGIN', 'COMMIT']],
    ['a transaction as Drizzle sends it', [{ text: 'begin' }, { text: 'commit' }]],
    ['END', ['END']],
    ['a bare COMMIT', ['COMMIT']],
    ['a bare ROLLBACK', ['ROLLBACK']],
    ['COMMIT AND CHAIN', ['BEGIN', 'COMMIT AND CHAIN']],
    ['one COMMIT too many', ['BEGIN', 'COMMIT', 'COMMIT']],
    ['a transaction in one string', ["BEGIN; INSERT INTO steps VALUES ('gift'); COMMIT;"]],
    ['COMMIT after another statement', ["SELECT 'a;b'; /* done */ commit"]],
    ['COMMIT after a comment with a quote', ["-- that's it\nCOMMIT"]],
    ['COMMIT after a nested comment', ['/* a /* b */ c */ COMMIT']],
  ] as const),
)('reruns an onPaid callback that executed %s and then threw', { tags: 'full' }, async (_, statements) => {
  const callback = createCallback(statements)
  const shop = open({ onPaid: async (_id, _payment, db) => await callback(db) })

  expect(await shop.payments.charge('order-1', { ...chairs, paymentMethod: 'pm_card_visa' })).toMatchObject({
    status: 'paid',
  })

  for (let round = 0; round < 2; round += 1) await shop.payments.resume()
  expect(await listSteps()).toEqual(['paid', 'shipped'])
  expect(shop.errors).toHaveLength(1)
})

test('reruns an onFailed callback that executed COMMIT and then threw', { tags: 'full' }, async () => {
  const callback = createCallback(['COMMIT'])
  const shop = open({ onFailed: async (_id, _code, db) => await callback(db) })
  const paymentMethod = shop.stripe.saveCard('pm_sepaDebit_successDelayed_de', 'cus_1')

  await shop.payments.charge('order-1', { ...chairs, customer: 'cus_1', paymentMethod })
  shop.stripe.settle(String(shop.stripe.events[0]?.data.object['id']), 'failed')
  await shop.payments.find('order-1')
  for (let round = 0; round < 2; round += 1) await shop.payments.resume()
  expect(await listSteps()).toEqual(['paid', 'shipped'])
})

test('reruns an onRefundFailed callback that executed COMMIT and then threw', { tags: 'full' }, async () => {
  const callback = createCallback(['COMMIT'])
  const shop = open({ onRefundFailed: async (_order, _id, _code, db) => await callback(db) })
  await shop.payments.charge('order-1', { ...chairs, paymentMethod: 'pm_card_visa' })
  await shop.payments.refund('order-1', { id: 'return-7', amount: 500 })
  shop.stripe.settleRefund(shop.stripe.ledger.refunds[0]?.id ?? '', 'failed')
  for (let round = 0; round < 3; round += 1) await shop.payments.resume()
  expect(await listSteps()).toEqual(['paid', 'shipped'])
})

test('onPaid may undo a part of its work with a savepoint', async () => {
  const shop = open({
    async onPaid(_id, _payment, db) {
      await db?.query("INSERT INTO steps VALUES ('paid')")
      await db?.query('SAVEPOINT gift')
      await db?.query("INSERT INTO steps VALUES ('gift')")
      await db?.query('ROLLBACK TO SAVEPOINT gift')
    },
  })

  await shop.payments.charge('order-1', { ...chairs, paymentMethod: 'pm_card_visa' })
  await shop.payments.resume()
  expect(await listSteps()).toEqual(['paid'])
  expect(shop.errors).toEqual([])
})

test.each([
  ['a separate transaction', ['BEGIN', "INSERT INTO steps VALUES ('paid')", 'COMMIT']],
  ['a transaction in one string', ["BEGIN; INSERT INTO steps VALUES ('paid'); COMMIT"]],
  [
    'a transaction that it rolls back',
    ["INSERT INTO steps VALUES ('paid')", 'BEGIN', "INSERT INTO steps VALUES ('gift')", 'ROLLBACK'],
  ],
  ['these words in strings', [`INSERT INTO steps SELECT 'paid' AS "; end" WHERE '; commit' <> E'\\'; rollback'`]],
  ['a DO block', ["DO $body$ BEGIN INSERT INTO steps VALUES ('paid'); END $body$"]],
  ['a CASE expression', ["INSERT INTO steps SELECT CASE WHEN true THEN 'paid'\nEND"]],
])('commits the writes of an onPaid callback that executes %s', async (_, statements) => {
  const shop = open({
    async onPaid(_id, _payment, db) {
      for (const statement of statements) await db?.query(statement)
    },
  })

  await shop.payments.charge('order-1', { ...chairs, paymentMethod: 'pm_card_visa' })
  await shop.payments.resume()
  expect(await listSteps()).toEqual(['paid'])
  expect(shop.errors).toEqual([])
})
