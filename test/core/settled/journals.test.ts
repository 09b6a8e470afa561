/** `onSettled` on the SQL journals, in real time: beside 0.7.0, without its index, and in a fleet. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import type * as Billonce from 'billonce'
import { findAlerts } from 'billonce/admin'
import type * as Admin from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import * as postgres from 'billonce/postgres'
import * as sql from 'billonce/stores/sql'
import * as sqlite from 'billonce/stores/sqlite'
import pg from 'pg'
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { removeTree } from '../../support/files.ts'
import { newDatabase } from '../../support/postgres.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'
import { BASE_URL, coffee, SCOPE } from '../../support/world.ts'
import { byAda, order, orderRef, setUpShop, signedOut, sleep } from './shop.ts'

type Stores = typeof postgres & typeof sql
const current: Stores = { ...postgres, ...sql }

function closeLater(journal: JournalStore): JournalStore {
  onTestFinished(() => journal.close())
  return journal
}

async function createPool(): Promise<pg.Pool> {
  const server = await newDatabase()
  const pool = new pg.Pool({ connectionString: server.url })
  onTestFinished(async () => {
    await pool.end()
    await server.stop()
  })
  return pool
}

interface Place {
  /** Opens the same database with a version's journal. */
  readonly open: (stores: Stores) => JournalStore
  readonly migrate?: () => Promise<void>
}

const PLACES: Record<string, () => Promise<Place>> = {
  async PostgreSQL() {
    const pool = await createPool()
    return {
      open: (stores) => closeLater(stores.postgresJournal({ pool, schema: 'billonce' })),
      migrate: () => postgres.migratePostgresJournal(pool, { schema: 'billonce' }),
    }
  },
  async sqlJournal() {
    const db = new DatabaseSync(':memory:')
    const driver: sql.SqlDriver = {
      all: async (text, values) => db.prepare(text).all(...values),
      run: async (text, values) => Number(db.prepare(text).run(...values).changes),
    }
    return { open: (stores) => stores.sqlJournal(driver) }
  },
  async SQLite() {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-settled-'))
    onTestFinished(() => removeTree(folder))
    // A release's worker thread cannot be loaded from the history. It writes the same columns as ours.
    return { open: () => closeLater(sqlite.sqliteJournal({ path: join(folder, 'journal.sqlite') })) }
  },
}

describe.runIf(hasReleases())('beside 0.7.0, which has no handlers', () => {
  let previous: typeof Billonce & typeof Admin & Stores
  beforeAll(async () => {
    const stores = ['billonce/postgres', 'billonce/stores/sql']
    previous = await loadRelease('0.7.0', 'billonce', 'billonce/admin', ...stores)
  })

  test.each(Object.keys(PLACES))('what it settles in %s is handled', async (name) => {
    const { open, migrate } = await PLACES[name]!()
    const oldJournal = open(previous)
    await oldJournal.countOpen()
    const { billing, anotherClient, shop, fakeApi, journal } = setUpShop({ journal: open(current), client: signedOut })
    const old = previous.createBillingClient({
      baseUrl: BASE_URL,
      scope: SCOPE,
      journal: oldJournal,
      fetch: fakeApi.fetch,
    })
    await old.charge(coffee, { operationId: 'history' })
    await billing.charge(coffee, order)
    await billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'order-2' })
    expect(await old.resume()).toMatchObject({ succeeded: 1, rejected: 1 })
    // A caller receives the rejection, so 0.7.0 rewrites that entry's notes.
    await old.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'order-2' })
    expect(await previous.findAlerts(oldJournal, { olderThanMs: 0 })).toEqual([])
    expect(await findAlerts(journal, { olderThanMs: 0 })).toMatchObject(Array(2).fill({ reason: 'callback-due' }))

    expect(await billing.resume()).toMatchObject({ handlersDue: 0 })
    expect(await anotherClient().resume()).toMatchObject({ handlersDue: 0 })
    expect(shop.begun.toSorted()).toEqual(['order-1 succeeded', 'order-2 rejected'])
    expect((await journal.listUnhandled?.({}, 10))?.entries).toEqual([])
    expect(await old.charge(coffee, order)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(3)

    // It overturns a handled outcome, which only the index for handlers shows.
    await migrate?.()
    await previous.recordEvidence(old, orderRef, { source: 'webhook', found: 'not-applied' })
    await previous.recordEvidence(old, orderRef, { source: 'decision', ...byAda, found: 'not-applied' })
    await billing.resume()
    expect(shop.begun.slice(2)).toEqual(['order-1 rejected'])
  })
})

test(
  'two workers on PostgreSQL handle each write of enqueueIn once, and none that was rolled back',
  { tags: 'full' },
  async () => {
    const pool = await createPool()
    const open = () => closeLater(postgres.postgresJournal({ pool, schema: 'billonce', pollMs: 20 }))
    const { billing, anotherClient, shop, fakeApi } = setUpShop({ journal: open() })
    const orders = Array.from({ length: 30 }, (_, index) => `order-${index}`)

    const transaction = await pool.connect()
    for (const operationId of [...orders, 'rolled-back']) {
      await transaction.query('BEGIN')
      await postgres.enqueueIn(billing, transaction, 'charge', coffee, { operationId })
      await transaction.query(operationId === 'rolled-back' ? 'ROLLBACK' : 'COMMIT')
    }
    transaction.release()
    // A process without the handler sends half of them, so that the workers compete for those.
    const sender = anotherClient({ onSettled: undefined })
    await Promise.all(orders.slice(15).map((operationId) => sender.charge(coffee, { operationId })))
    expect(shop.begun).toEqual([])

    shop.work = () => sleep(20)
    const workers = [anotherClient({ journal: open() }), anotherClient({ journal: open() })]
    for (const worker of workers) worker.start()
    await vi.waitFor(() => expect(shop.handled).toHaveLength(30), { timeout: 60_000 })
    for (const worker of workers) await worker.close()
    expect(await billing.resume()).toMatchObject({ handlersDue: 0 })
    expect(shop.begun.toSorted()).toEqual(orders.map((id) => `${id} succeeded`).toSorted())
    expect(fakeApi.ledger.effects).toHaveLength(30)
  },
)
