/** Several backends on one PostgreSQL database. A callback's writes commit once, together with the payment's final entry. */
import { postgresJournal } from 'billonce/postgres'
import type { JournalStore } from 'billonce/extend'
import pg from 'pg'
import { afterAll, beforeAll, expect, test, vi } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { chairs, openShop, order } from './shop.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

let server: PostgresServer
let pool: pg.Pool
beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url, max: 8 })
  await pool.query('CREATE TABLE parcels (id text)')
})
afterAll(async () => {
  await pool.end()
  await server.stop()
})

test(
  'commits the writes of onPaid once, in the transaction that completes the order, across four backends',
  { tags: 'full' },
  async () => {
    const journalOf = (): JournalStore => postgresJournal({ pool, allowFsyncOff: true })
    let failures = 2
    const shop = openShop({
      journal: journalOf(),
      stripe: { latencyMs: 20 },
      backend: {
        async onPaid(id, _payment, db) {
          await db?.query('INSERT INTO parcels VALUES ($1)', [id])
          if (--failures >= 0) throw new Error('The warehouse is down.')
        },
      },
    })
    const backends = [shop.payments, ...[1, 2, 3].map(() => shop.newBackend({ journal: journalOf() }))]
    const charge = (index: number): Request =>
      new Request('https://shop.example/billing/charges', {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'idempotency-key': `k${index}` },
        body: JSON.stringify({ ...order, ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }),
      })
    const press = async (): Promise<unknown[]> =>
      await Promise.all(backends.map(async (backend, index) => await (await backend.handle(charge(index))).json()))
    const paid = { status: 'succeeded', amount: 5000 }

    expect(await press()).toMatchObject([paid, paid, paid, paid])

    for (const backend of backends) backend.start()
    await expect.poll(async () => (await pool.query('SELECT id FROM parcels')).rows).toEqual([{ id: 'order-991' }])
    expect(await press()).toMatchObject([paid, paid, paid, paid])
    expect((await pool.query('SELECT id FROM parcels')).rows).toHaveLength(1)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    await Promise.all(backends.map(async (backend) => await backend.close()))
  },
)

test('three backends create one refund, and onRefundFailed commits once', async () => {
  await pool.query('CREATE TABLE debts (id text)')
  let failures = 1
  const shop = openShop({
    backend: {
      scope: 'refunds/test',
      async onRefundFailed(_order, id, _code, db) {
        await db?.query('INSERT INTO debts VALUES ($1)', [id])
        if (--failures >= 0) throw new Error('The mail server is down.')
      },
    },
  })
  const backends = [1, 2, 3].map(() => shop.newBackend({ journal: postgresJournal({ pool, allowFsyncOff: true }) }))

  await backends[0]?.charge('order-7', { ...chairs, paymentMethod: 'pm_card_visa' })
  await Promise.all(backends.map((one) => one.refund('order-7', { id: 'return-7', amount: 500 })))
  expect(shop.stripe.ledger.refunds).toHaveLength(1)

  shop.stripe.settleRefund(shop.stripe.ledger.refunds[0]?.id ?? '', 'failed')
  for (let round = 0; round < 2; round += 1) await Promise.all(backends.map((one) => one.resume()))
  expect((await pool.query('SELECT id FROM debts')).rows).toEqual([{ id: 'return-7' }])
})
