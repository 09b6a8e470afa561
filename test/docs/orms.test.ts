/**
 * Runs the Drizzle program of docs/production/postgres.md. test/journals/postgres/orms/apps.test.ts runs the page's other
 * adapters.
 */
// @module-tag long
import { createBillingClient } from 'billonce'
import { postgresJournal } from 'billonce/postgres'
import type { StripePayments } from 'billonce/stripe'
import { createFakeApi } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import pg from 'pg'
import { expect, onTestFinished, test, vi } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { newDatabase } from '../support/postgres.ts'
import { blocksOf, textOf } from './markdown.ts'

interface Program {
  readonly payments: StripePayments
  placeOrder(id: string, amount: number): Promise<void>
}

test('the Drizzle program charges an order and fulfills a payment', { tags: ['long'] }, async () => {
  const server = await newDatabase()
  const stripe = createStripe()
  const pool = new pg.Pool({ connectionString: server.url })
  vi.stubEnv('STRIPE_SECRET_KEY', 'sk_test_1').stubGlobal('pool', pool)
  vi.stubGlobal('fetch', stripe.fetch).stubGlobal('findOrder', () => undefined)
  const folder = join(repositoryRoot, '.cache/orms')
  mkdirSync(folder, { recursive: true })
  const block = blocksOf(textOf('docs/production/postgres.md'), 'ts').find(({ code }) =>
    code.includes('drizzleAdapter('),
  )
  writeFileSync(join(folder, 'program.ts'), block?.code ?? '')
  const program = (await import(join(folder, 'program.ts'))) as Program
  const { payments } = program
  const fakeApi = createFakeApi()
  const journal = postgresJournal({ pool, schema: 'billonce' })
  const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop', journal, fetch: fakeApi.fetch })
  vi.stubGlobal('billing', billing)
  onTestFinished(async () => {
    await Promise.all([billing.close(), payments.close()])
    vi.unstubAllEnvs().unstubAllGlobals()
    await pool.end()
    await server.stop()
  })
  await pool.query('CREATE TABLE orders (id text PRIMARY KEY); CREATE TABLE purchases (id text PRIMARY KEY)')

  await program.placeOrder('order-1', 900)
  await billing.resume()
  expect(fakeApi.ledger.effects).toHaveLength(1)

  const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')
  await payments.charge('order-2', { amount: 900, currency: 'eur', customer: 'cus_1', paymentMethod })
  await payments.resume()
  expect((await pool.query('SELECT id FROM purchases')).rows).toEqual([{ id: 'order-2' }])
})
