/** Lists and alerts on PostgreSQL: they read index ranges, and give the same result on tables without those indexes. */
// @module-tag full
import { acknowledgeAlert, findAlerts, recordEvidence } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { enqueueIn, migratePostgresJournal, postgresJournal, postgresJournalSql } from 'billonce/postgres'
import { status } from 'billonce/testing'
import pg from 'pg'
import { afterAll, beforeAll, expect, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { billonce } from '../../cli/cli.ts'
import { FLAGGED_SAMPLES, insertSamples } from '../flagged-samples.ts'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { BASE_URL, coffee, SCOPE, setUp } from '../../support/world.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const COPIES = 8000
const INDEXES = ['by_operation', 'by_prefix', 'settled', 'alerting', 'open', 'by_scope', 'unhandled']
  .map((name) => `billonce_entries_${name}`)
  .join(', ')
const OPEN = ['pending', 'sending', 'accepted', 'unknown'] as const
const declined = { ...coffee, paymentMethod: 'pm_declined' }
const paid = { found: 'applied', receipt: { id: 'ch_first' } } as const
const note = { by: 'Ada', why: 'checked' }

let server: PostgresServer
let pool: pg.Pool
let journal: JournalStore
let key = ''

/** Copies an entry. The keys are as random as real ones. */
async function addCopies(from: number, to: number, operationId = 'order-991'): Promise<void> {
  const same =
    'endpoint, version, scope, kind, subject, state, is_lean, subject_id, nth, place_id, named_at_ms, prunable_from_ms'
  await pool.query(`INSERT INTO billonce_entries (${same}, key, operation_id, entry, key_id, name_id)
    SELECT ${same}, uuid::text, 'copy-' || n, replace(replace(entry, key, uuid::text), operation_id, 'copy-' || n), uuid, uuid
    FROM (SELECT * FROM billonce_entries WHERE operation_id = '${operationId}') e, generate_series(${from}, ${to}) n,
      LATERAL (SELECT md5(n::text)::uuid AS uuid) u`)
  await pool.query('VACUUM billonce_entries')
  // A small sample misses the rare entries, as the usual one does in a large table.
  await pool.query('SET LOCAL default_statistics_target = 1; ANALYZE billonce_entries')
}

beforeAll(async () => {
  server = await newDatabase()
  // A parallel scan tempts the planner only in a large table, unless starting its workers is free.
  pool = new pg.Pool({ connectionString: server.url, options: '-c parallel_setup_cost=0 -c parallel_tuple_cost=0' })
  journal = postgresJournal({ pool, schema: 'public' })
  const { billing, fakeApi } = setUp({ journal })
  ;({ key } = await billing.charge(coffee, { operationId: 'order-991' }))
  await billing.charge(declined, { operationId: 'seen' })
  await billing.charge(coffee, { operationId: 'contradicted' })
  await recordEvidence(
    billing,
    { kind: 'charge', operationId: 'contradicted' },
    { source: 'webhook', found: 'not-applied' },
  )
  const first = await billing.charge(declined, { operationId: 'twice' })
  await billing.charge(coffee, { operationId: 'twice', revision: 2 })
  await recordEvidence(billing, { key: first.key }, { source: 'webhook', ...paid })
  await recordEvidence(billing, { key: first.key }, { source: 'decision', ...note, ...paid })
  await billing.charge(coffee, { operationId: 'damaged' })
  await billing.charge(coffee, { operationId: 'newer' })
  await pool.query(`UPDATE billonce_entries SET entry = left(entry, 200) WHERE operation_id = 'damaged';
    UPDATE billonce_entries SET entry = '[2' || substr(entry, 3) WHERE operation_id = 'newer'`)

  const enqueue = async (operationId: string, options = {}): Promise<void> => {
    const transaction = await pool.connect()
    await transaction.query('BEGIN')
    await enqueueIn(billing, transaction, 'charge', coffee, { operationId, ...options })
    await transaction.query('COMMIT')
    transaction.release()
  }
  fakeApi.faults.add(status(402, { body: { error: { code: 'card_declined' } } }))
  await enqueue('rejected')
  await enqueue('expired', { sendBeforeMs: 1 })
  await new Promise((resolve) => setTimeout(resolve, 20))
  await billing.resume()
  await enqueue('stranded')
  await billing.close()
  const waiting = sampleEntry({ operationId: 'waiting', key: 'some-key', state: 'accepted', namedAtMs: Date.now() })
  await journal.insert(waiting, [])
  await addCopies(-COPIES / 4, 0, 'waiting')
  await addCopies(1, COPIES)
})
afterAll(async () => {
  await journal?.close()
  await pool?.end()
  await server?.stop()
})

const READS: Readonly<Record<string, (store: JournalStore) => Promise<unknown>>> = {
  'an operation ID': (store) => store.list({ operationId: 'order-991' }, 10),
  'a key prefix': (store) => store.list({ keyPrefix: key.slice(0, 8) }, 10),
  'a long key prefix': (store) => store.list({ keyPrefix: key.slice(0, 30) }, 10),
  contradictions: async (store) => await store.listNewest?.({ contradicted: true }, 10),
  'the first page of contradictions': async (store) => await store.listNewest?.({ contradicted: true }, 51),
  "a small tenant's alerts": (store) => findAlerts(store, { endpoint: 'none', scope: 'org_7/test' }),
  'a rare state': async (store) => await store.listNewest?.({ states: ['canceled'] }, 10),
  'all final states': async (store) => await store.listNewest?.({ states: ['succeeded', 'rejected', 'canceled'] }, 10),
  'flagged entries': async (store) => await store.listNewest?.({ flagged: true }, 256),
  'the due handlers': async (store) => await store.listUnhandled?.({ endpoint: BASE_URL, scope: SCOPE }, 256),
  "a small tenant's entries": (store) => store.list({ scope: 'org_7/test' }, 10),
  'the scopes to prune': async (store) => await store.listPrunableScopes?.('none', { bodiesAtMs: 0, entriesAtMs: {} }),
  'all open entries, newest first': async (store) => await store.listNewest?.({ states: OPEN }, 10),
  'the deliverable entries of all scopes': (store) => store.list({ states: ['pending', 'sending'] }, 1000),
  'a later page of all open entries': async (store) =>
    await store.list({ states: OPEN }, 10, (await store.list({ states: OPEN }, 10)).next),
  'the counts': async (store) => await store.countByState?.({}),
}

test('finds every kind of alert among the other entries', async () => {
  const alerts = await findAlerts(journal, { olderThanMs: 0 })

  expect(
    alerts
      .map((alert) => `${alert.reason} ${'count' in alert ? alert.count : (alert as EntryAlert).operationId}`)
      .toSorted(),
  ).toEqual([
    'contradicted contradicted',
    'expired expired',
    'paid-twice twice',
    'rejected rejected',
    'undelivered stranded',
    'unreadable 2',
  ])
})

/** Counts the pages of the entries' table and its indexes that the statements of `read` touch. */
async function countPages(read: () => Promise<unknown>): Promise<number> {
  const sent: { text: string; values: unknown[] | undefined }[] = []
  const { prototype } = pg.Client
  const spy = vi.spyOn(prototype, 'query')
  await read()
  for (const [first, values] of spy.mock.calls as unknown as [
    string | { text: string; values?: unknown[] },
    unknown[]?,
  ][])
    sent.push(
      typeof first === 'string' ? { text: first, values } : { text: first.text, values: first.values ?? values },
    )
  spy.mockRestore()

  let pages = 0
  for (const { text, values } of sent.filter((statement) => statement.text.includes('"billonce_entries"'))) {
    const { rows } = await pool.query(`EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) ${text}`, values)
    const { Plan: plan } = rows[0]['QUERY PLAN'][0] as { Plan: Record<string, number> }
    pages += plan['Shared Hit Blocks']! + plan['Shared Read Blocks']!
  }
  return pages
}

test.each(Object.entries(READS))('reads few pages of the table for %s', async (name, read) => {
  const pages = await countPages(() => read(journal))

  // The table has about 2,000 pages. Counting reads the 400 that have open entries.
  expect(pages).toBeGreaterThan(0)
  expect(pages).toBeLessThan(name === 'the counts' ? 700 : 200)
})

test('returns the same results from an older schema, and the migration adds the indexes', async () => {
  const readAll = (): Promise<unknown[]> => Promise.all(Object.values(READS).map((read) => read(journal)))
  const listIndexes = async (): Promise<unknown[]> =>
    (
      await pool.query(
        "SELECT indexdef FROM pg_indexes WHERE tablename = 'billonce_entries' AND schemaname = 'public' ORDER BY 1",
      )
    ).rows

  const [results, indexes] = [await readAll(), await listIndexes()]
  await pool.query(`DROP INDEX ${INDEXES}`)
  expect(await readAll()).toEqual(results)

  await migratePostgresJournal(pool, { schema: 'public' })
  expect(await listIndexes()).toEqual(indexes)
})

test.each(['with', 'without'])('lists only entries that may raise an alert, %s their index', async (variant) => {
  const schema = `${variant}_index`
  const store = postgresJournal({ pool, schema })

  await insertSamples(store)
  if (variant === 'without') await pool.query(`DROP INDEX ${schema}.billonce_entries_alerting`)
  expect(await store.listNewest?.({ flagged: true }, 100)).toEqual({
    entries: FLAGGED_SAMPLES.toReversed(),
    unreadable: 0,
  })
  await store.close()
})

test('a repeated migration does not wait for an open transaction', async () => {
  const transaction = await pool.connect()
  await transaction.query('BEGIN; LOCK billonce_entries IN ROW EXCLUSIVE MODE')
  await expect(migratePostgresJournal(pool, { schema: 'public' })).resolves.toBeUndefined()
  await transaction.query('ROLLBACK')
  transaction.release()
})

test('acknowledging a rejection removes its entry from the list of flagged entries', async () => {
  const listFlagged = async (): Promise<unknown> =>
    (await journal.listNewest?.({ flagged: true, states: ['rejected'] }, 10))?.entries
  expect(await listFlagged()).toHaveLength(1)
  const alert = (await findAlerts(journal)).find(({ reason }) => reason === 'rejected') as EntryAlert
  await acknowledgeAlert(journal, alert, note)
  expect(await listFlagged()).toEqual([])
})

test('list, show and alerts read few pages with a million entries', { tags: ['long'], timeout: 900_000 }, async () => {
  await pool.query(`DROP INDEX ${INDEXES}`)
  await addCopies(COPIES + 1, 1_000_000)
  await pool.query(postgresJournalSql({ schema: 'public' }))

  for (const command of ['list', 'show order-991', `show ${key.slice(0, 8)}`, 'alerts']) {
    const pages = await countPages(async () => {
      const { stdout } = await billonce([...command.split(' '), '--journal', server.url])
      expect(stdout).toMatch(/charge/)
    })

    // The table has about 250,000 pages. To print the total, `list` counts an index of about 5,000.
    expect(pages, command).toBeGreaterThan(0)
    expect(pages, command).toBeLessThan(command === 'list' ? 7000 : 1000)
  }
})
