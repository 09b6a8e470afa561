/**
 * Compares a payment through `stripePayments` with the Stripe SDK and a fixed key. Both use an in-process fake that
 * responds at once, so the difference is the cost of the journal. A bare loop adds six plain statements to the SDK's
 * requests, which shows how much of that cost is the database's.
 */
import assert from 'node:assert/strict'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { JournalStore } from 'billonce/extend'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import pg from 'pg'
import Stripe from 'stripe'
import { newDatabase } from '../test/support/postgres.ts'
import { median, progress, ratios, report } from './report.ts'
import { firstRound, roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(7)
const PAYMENTS = sized(200, 16)
const CALLERS = [1, 16]
const chairs = { amount: 5000, currency: 'eur' }
const returnUrl = 'https://shop.example/thanks'

const folder = mkdtempSync(join(tmpdir(), 'billonce-bench-'))
const server = await newDatabase()
const pool = new pg.Pool({ connectionString: server.url })
const [sqlite, postgres] = [
  sqliteJournal({ path: join(folder, 'journal.sqlite') }),
  postgresJournal({ pool, schema: 'billonce' }),
]

/** Both are recreated for each measurement. */
let fake = createStripe()
let trips = { reads: 0, writes: 0 }
const fetchFake = (async (url: string, init?: RequestInit) => await fake.fetch(url, init)) as typeof fetch

function withCallCounter(journal: JournalStore): JournalStore {
  return new Proxy(journal, {
    get(target, name: keyof JournalStore) {
      const member: unknown = Reflect.get(target, name)
      if (typeof member !== 'function') return member
      return (...args: unknown[]): unknown => {
        trips[['insert', 'replace', 'transaction'].includes(name) ? 'writes' : 'reads'] += 1
        return Reflect.apply(member, target, args)
      }
    },
  })
}

function withJournal(journal: JournalStore, onPaid?: () => void): (id: string) => Promise<unknown> {
  const order = () => ({ ...chairs, createdAt: new Date() })
  const scope = onPaid ? 'with-callback' : 'bench'
  const options = { scope, secretKey: 'sk_test_1', returnUrl, fetch: fetchFake, order, onPaid }
  const payments = stripePayments({ ...options, journal: withCallCounter(journal) })
  return async (operationId) => {
    const headers = { 'content-type': 'application/json', 'idempotency-key': operationId }
    const body = JSON.stringify({ ...chairs, operationId, paymentMethod: 'pm_card_visa' })
    return await payments.handle(new Request('https://shop.example/charges', { method: 'POST', headers, body }))
  }
}

const { paymentIntents } = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fetchFake) })
async function withFixedKey(id: string): Promise<unknown> {
  const intent = await paymentIntents.create(chairs, { idempotencyKey: id })
  const card = { payment_method: 'pm_card_visa', return_url: returnUrl }
  return await paymentIntents.confirm(intent.id, card, { idempotencyKey: `${id}/confirm` })
}

await pool.query('CREATE TABLE bare (id text PRIMARY KEY, entry text NOT NULL)')
/** About as long as an order's entry. */
const entry = 'x'.repeat(900)
async function withBareLoop(id: string): Promise<void> {
  const query = async (kind: keyof typeof trips, text: string, ...values: string[]): Promise<void> => {
    trips[kind] += 1
    await pool.query(text, [id, ...values])
  }
  await query('reads', 'SELECT entry FROM bare WHERE id = $1')
  await query('writes', 'INSERT INTO bare VALUES ($1, $2)', entry)
  await withFixedKey(id)
  await query('reads', 'SELECT entry FROM bare WHERE id = $1')
  for (const state of ['open', 'paid', 'done'])
    await query('writes', 'UPDATE bare SET entry = $2 WHERE id = $1', entry + state)
}

const subjects = [
  { name: 'stripe, fixed key', pay: withFixedKey },
  { name: 'stripe and a bare loop, PostgreSQL', pay: withBareLoop },
  { name: 'billonce, SQLite', pay: withJournal(sqlite) },
  { name: 'billonce, PostgreSQL', pay: withJournal(postgres) },
  { name: 'the same, onPaid in a transaction', pay: withJournal(postgres, () => {}) },
].map((subject) => ({ ...subject, timesMs: CALLERS.map((): number[] => []), counts: [0] }))

try {
  for (let round = firstRound; round <= ROUNDS; round += 1) {
    for (const [column, callers] of CALLERS.entries()) {
      for (const subject of subjects) {
        progress(`round ${round} of ${ROUNDS}, ${callers} callers: ${subject.name}`)
        fake = createStripe()
        trips = { reads: 0, writes: 0 }
        let left = PAYMENTS
        const began = performance.now()
        const call = async (): Promise<void> => {
          while (left > 0) await subject.pay(`order-${round}-${callers}-${left--}`)
        }
        await Promise.all(Array.from({ length: callers }, call))
        if (round > 0) subject.timesMs[column]?.push((performance.now() - began) / PAYMENTS)
        assert.equal(fake.ledger.charges.length, PAYMENTS)
        // One more write records, once, that the scope has an `onPaid`.
        assert.ok(trips.writes <= 4 * PAYMENTS + 1, 'A payment takes more than four writes.')
        subject.counts = [fake.ledger.requests.length, trips.reads, trips.writes].map((all) => all / PAYMENTS)
      }
    }
  }
  progress()
  for (const journal of [sqlite, postgres]) assert.deepEqual(await journal.countOpen(), [])
  const base = subjects[0]?.timesMs ?? []
  report({
    name: 'payment',
    tables: [
      {
        title: 'One payment, and the ratio of its time to that of Stripe’s client',
        head: [
          '',
          'requests',
          'reads',
          'writes',
          ...CALLERS.flatMap((callers) => [`ms, ${callers} at a time`, 'ratio']),
        ],
        rows: subjects.map(({ name, counts, timesMs }) => [
          name,
          ...counts,
          ...timesMs.flatMap((times, column) => [median(times), median(ratios(times, base[column] ?? []))]),
        ]),
      },
    ],
    summary: subjects.slice(3).flatMap(({ name, timesMs }) =>
      CALLERS.map((callers, column) => ({
        name: `${callers} at a time: ${name} / bare loop`,
        measured: median(ratios(timesMs[column] ?? [], subjects[1]?.timesMs[column] ?? [])),
      })),
    ),
  })
} finally {
  await Promise.all([sqlite.close(), postgres.close()])
  await pool.end()
  await server.stop()
  await rm(folder, { recursive: true })
}
