/** The ORM suite for Drizzle and postgres.js, and what does not depend on the ORM. */
import { createBillingClient, memoryJournal } from 'billonce'
import { createInbox } from 'billonce/inbox'
import type { Transaction } from 'billonce/inbox'
import { drizzleAdapter, enqueueIn, postgresJournal, postgresJsAdapter, prismaAdapter } from 'billonce/postgres'
import type { PostgresClient } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import { pgTable, text } from 'drizzle-orm/pg-core'
import { drizzle as drizzleOnPostgresJs } from 'drizzle-orm/postgres-js'
import { inspect } from 'node:util'
import pg from 'pg'
import postgres from 'postgres'
import { afterAll, beforeAll, describe, expect, expectTypeOf, onTestFinished, test } from 'vitest'
import { newDatabase } from '../../../support/postgres.ts'
import type { PostgresServer } from '../../../support/postgres.ts'
import { defineOrm, testOrm } from './suite.ts'

const grants = pgTable('grants', { id: text() })
const price = { amount: 900, currency: 'eur' }
const shop = { scope: 'shop', secretKey: 'sk_test_1', returnUrl: 'https://shop.example', order: () => undefined }
let server: PostgresServer

beforeAll(async () => {
  server = await newDatabase()
}, 60_000)
afterAll(async () => await server?.stop())

const getUrl = (): string => server.url

describe('Drizzle on pg', { tags: 'full' }, () => {
  testOrm(
    getUrl,
    (url) => {
      const db = drizzle(new pg.Pool({ connectionString: url, max: 1 }))
      return defineOrm(drizzleAdapter(db, sql), {
        root: db,
        grant: (tx, id) => tx.insert(grants).values({ id }),
        nest: (tx, work) => tx.transaction(work),
        close: () => db.$client.end(),
      })
    },
    'also after a decline',
  )
})

describe('Drizzle on postgres.js with camelCase columns', { tags: 'full' }, () => {
  testOrm(getUrl, (url) => {
    const db = drizzleOnPostgresJs(postgres(url, { max: 1, transform: postgres.camel }))
    return defineOrm(drizzleAdapter(db, sql), {
      root: db,
      grant: (tx, id) => tx.insert(grants).values({ id }),
      nest: (tx, work) => tx.transaction(work),
      close: () => db.$client.end(),
    })
  })
})

describe('postgres.js with kebab-case columns', { tags: ['long'] }, () => {
  testOrm(getUrl, (url) => {
    const db = postgres(url, { max: 1, transform: postgres.kebab })
    return defineOrm(postgresJsAdapter(db), {
      root: db,
      grant: (tx, id) => tx`INSERT INTO grants VALUES (${id})`,
      nest: (tx, work) => tx.savepoint(work),
      close: () => db.end(),
    })
  })
})

/** Drizzle and the journal on one pool of one connection. */
function setUp(url = server.url) {
  const pool = new pg.Pool({ connectionString: url, max: 1 })
  const db = drizzle(pool, { schema: { grants } })
  const journal = postgresJournal({ pool })
  const billing = createBillingClient({
    baseUrl: 'https://api.test',
    scope: 'shop',
    journal,
    fetch: createStripe().fetch,
  })
  onTestFinished(async () => {
    await billing.close()
    await journal.close()
    await pool.end()
  })
  return { pool, db, journal, billing, ormAdapter: drizzleAdapter(db, sql) }
}

test('needs only one connection if the ORM, the journal and the inbox share a pool', { tags: 'full' }, async () => {
  const { pool, db, journal, billing, ormAdapter } = setUp()

  await pool.query('CREATE TABLE IF NOT EXISTS grants (id text); TRUNCATE grants')
  const stripe = createStripe()
  const payments = stripePayments({
    ...shop,
    fetch: stripe.fetch,
    journal,
    ormAdapter,
    async onPaid(id, _payment, tx) {
      await tx.insert(grants).values({ id })
      await enqueueIn(billing, ormAdapter.wrap(tx), 'charge', price, { operationId: id })
    },
  })
  onTestFinished(() => payments.close())
  const inbox = createInbox({ pool, ormAdapter })
  const order = { ...price, customer: 'cus_1', paymentMethod: stripe.saveCard('pm_card_visa', 'cus_1') }
  const request = (key: string) => new Request(shop.returnUrl, { method: 'POST', headers: { 'idempotency-key': key } })
  await Promise.all(
    ['a', 'b', 'c', 'd', 'e'].flatMap((id) => [
      payments.charge(id, order),
      inbox.once(request(id), { account: 'ada' }, async ({ db: tx }) => void (await tx.insert(grants).values({ id }))),
    ]),
  )
  await payments.resume()
  expect(
    (await db.query.grants.findMany())
      .map(({ id }) => id)
      .toSorted((a, b) => String(a).localeCompare(String(b)))
      .join(''),
  ).toBe('aabbccddee')
})

test('infers the type of db from the adapter, and keeps it without one', async () => {
  const { pool, db, journal, ormAdapter } = setUp()
  type Tx = Parameters<Parameters<typeof db.transaction>[0]>[0]
  const source = { name: 'sender', read: () => [] }
  await stripePayments({
    ...shop,
    journal,
    ormAdapter,
    onPaid: (_id, _payment, tx) => expectTypeOf(tx).toEqualTypeOf<Tx>(),
    onFailed: (_id, _code, tx) => expectTypeOf(tx).toEqualTypeOf<Tx>(),
  }).close()
  createInbox({ pool, ormAdapter }).events(source, (due) => expectTypeOf(due.db).toEqualTypeOf<Tx>())
  // @ts-expect-error -- an annotation does not replace the adapter
  await stripePayments({ ...shop, journal, onPaid: (_id, _payment, tx: Tx) => tx }).close()

  type OnPaid = NonNullable<Parameters<typeof stripePayments>[0]['onPaid']>
  expectTypeOf<Parameters<OnPaid>[2]>().toEqualTypeOf<PostgresClient | undefined>()
  const inbox: ReturnType<typeof createInbox> = createInbox({ pool })
  inbox.events(source, (due) => expectTypeOf(due.db).toEqualTypeOf<Transaction>())
})

test('lists the supported ORM adapters in the error for an unrecognized transaction or ormAdapter', async () => {
  const { pool, db, billing, ormAdapter } = setUp()
  const unwrapped = db.transaction((tx) => enqueueIn(billing, tx as never, 'charge', price, { operationId: 'a' }))
  const adapters = /drizzleAdapter, prismaAdapter, kyselyAdapter or postgresJsAdapter/

  await expect(unwrapped).rejects.toThrow(adapters)
  expect(() => createInbox({ pool, ormAdapter: db as never })).toThrow(adapters)
  expect(() => stripePayments({ ...shop, ormAdapter: null as never })).toThrow(adapters)
  expect(() => stripePayments({ ...shop, ormAdapter, journal: memoryJournal() })).toThrow(
    /journal must be a postgresJournal/,
  )
  expect(() => prismaAdapter(db as never)).toThrow(/must be a PrismaClient/)
  expect(() => drizzleAdapter(db, undefined as never)).toThrow(/sql export/)
})

test('rejects Drizzle on a single connection, where concurrent transactions would commit each other', () => {
  expect(() => drizzleAdapter(drizzle(new pg.Client(server.url)), sql)).toThrow(/on a pg Pool/)
})

test('rejects a pool behind a wrapper that prepares every statement', async () => {
  const { pool, billing } = setUp()
  const prepared: PostgresClient = {
    query: (statement, values = []) => pool.query({ text: statement, values, name: crypto.randomUUID() }),
  }
  await expect(enqueueIn(billing, prepared, 'charge', price, { operationId: 'a' })).rejects.toThrow(/No transaction/)
})

test('does not leak a driver error message that quotes the SQL statement and its values', async () => {
  const { db, journal, billing, ormAdapter } = setUp()

  await journal.countOpen()
  const error = await db.transaction(async (tx) => {
    const query: PostgresClient['query'] = (statement, values) =>
      statement.includes('INSERT')
        ? Promise.reject(new Error(`${statement} ${String(values)} - Connection terminated`))
        : ormAdapter.wrap(tx).query(statement, values)
    return await enqueueIn(billing, { query }, 'charge', price, { operationId: 'private-id' }).catch(
      (thrown: unknown) => thrown,
    )
  })
  expect(error).toMatchObject({ name: 'JournalUnavailableError' })
  expect(inspect(error, { depth: 10 })).not.toContain('private-id')
})

test('runs no handler if the ORM uses another database than the inbox', { tags: 'full' }, async () => {
  const other = await newDatabase()
  onTestFinished(() => other.stop())
  const errors: unknown[] = []
  const { ormAdapter } = setUp(other.url)
  const inbox = createInbox({ pool: setUp().pool, ormAdapter, onError: (error) => void errors.push(error) })
  const request = new Request(shop.returnUrl, { method: 'POST', headers: { 'idempotency-key': 'other' } })

  expect((await inbox.once(request, { account: 'ada' }, () => ({}))).status).toBe(500)
  expect(errors).toMatchObject([{ name: 'InvalidInputError', field: 'ormAdapter' }])
})
