/** The rows that SQLite visits for a page, in `sqlJournal` and in the SQLite file. They must not grow with the journal. */
// @module-tag full
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import type { SQLInputValue } from 'node:sqlite'
import { findAlerts } from 'billonce/admin'
import type { JournalEntry, JournalStore, Page } from 'billonce/extend'
import { sqlJournal } from 'billonce/stores/sql'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import type { JournalFile } from '../../src/journals/sqlite/file.ts'
import type { ReadTask } from '../../src/journals/sqlite/protocol.ts'
import { runRead } from '../../src/journals/sqlite/reads.ts'
import { ThreadClient } from '../../src/journals/sqlite/thread-client.ts'
import { isOpen } from '../../src/core/model/entry/entry.ts'
import { getOutcomeId } from '../../src/core/model/entry/handler-state.ts'
import { sampleEntry } from '../../src/testing/store-suite.ts'
import { removeTree } from '../support/files.ts'
import { FLAGGED_SAMPLES, insertSamples } from './flagged-samples.ts'

const folder = mkdtempSync(join(tmpdir(), 'billonce-paging-'))
afterAll(() => removeTree(folder))

const TENANTS = 200
const OPEN = ['pending', 'sending', 'accepted', 'unknown'] as const
const { endpoint } = sampleEntry()
const small = { endpoint, scope: 'tenant-7' }
const large = { endpoint, scope: 'large' }
const due = { bodiesAtMs: Date.now(), entriesAtMs: { usage: Date.now() } }

/** 200 small tenants, a large one with a backlog, and 200 orders that were paid with a second card. */
function listEntries(): JournalEntry[] {
  const entries = Array.from({ length: TENANTS }, (_, n) => {
    const [scope, operationId] = [`tenant-${n}`, `order-${n}`]
    const second = sampleEntry({ ...large, operationId: `second-${n}`, revision: 2, state: 'succeeded' })
    return [
      ...(['succeeded', 'rejected', ...OPEN] as const).map((state) =>
        sampleEntry({ scope, operationId: state, state }),
      ),
      sampleEntry({ ...large, operationId, state: OPEN[n % 4] ?? 'pending' }),
      sampleEntry({ ...large, operationId, kind: 'credits', state: 'succeeded', body: null }),
      { ...second, notes: { isOnlyPayment: true } as const },
      toHandled(sampleEntry({ ...large, operationId: `handled-${n}`, state: 'succeeded' })),
    ]
  })
  return entries.flat()
}

function toHandled(entry: JournalEntry): JournalEntry {
  return { ...entry, notes: { onSettled: { done: getOutcomeId(entry) } } }
}

/** Adds a first condition to each query, which SQLite evaluates for every row that it visits. */
function countVisits(database: DatabaseSync) {
  const counter = {
    visits: 0,
    statement: (sql: string) =>
      database.prepare(sql.replaceAll(/FROM \w*entries (INDEXED BY \w+|NOT INDEXED)?\s*WHERE/g, '$& visit(id) AND')),
    all: (sql: string, values: SQLInputValue[] = []) => counter.statement(sql).all(...values),
  }
  database.function('visit', (_id) => ++counter.visits)
  return counter
}

const JOURNALS = {
  sqlJournal(_name?: string) {
    const database = new DatabaseSync(':memory:')
    const counter = countVisits(database)
    const reopen = () =>
      sqlJournal({
        all: (sql, values) => Promise.resolve().then(() => counter.all(sql, values)),
        run: (sql, values) => Promise.resolve().then(() => Number(database.prepare(sql).run(...values).changes)),
      })
    return Promise.resolve({
      journal: reopen(),
      reopen,
      database,
      counter,
      measure: (read: () => Promise<unknown>) => read(),
    })
  },
  async sqliteJournal(name = 'journal') {
    const path = join(folder, `${name}.sqlite`)
    const journal = sqliteJournal({ path })
    await journal.countOpen()
    const database = new DatabaseSync(path)
    const counter = countVisits(database)
    /** Runs the worker's reads in this thread, on the connection that counts. */
    const request = (task: string, ask: object) => {
      const reading = { task: { task, ...ask } as ReadTask, untilMs: Infinity, from: 0, rows: [] }
      for (;;) {
        const result = runRead(counter as unknown as JournalFile, reading)
        if (result !== undefined) return Promise.resolve(result)
      }
    }
    const measure = (read: () => Promise<unknown>) => {
      const spy = vi.spyOn(ThreadClient.prototype, 'request').mockImplementation(request as never)
      return read().finally(() => spy.mockRestore())
    }
    return { journal, reopen: () => sqliteJournal({ path }), database, counter, measure }
  },
}

const LISTINGS: Record<string, (store: JournalStore, after?: string) => Promise<Page> | undefined> = {
  'all entries': (store, after) => store.list({}, 5, after),
  'all open entries': (store, after) => store.list({ states: OPEN }, 5, after),
  'the open entries of an endpoint, newest first': (store, after) =>
    store.listNewest?.({ endpoint, states: OPEN }, 5, after),
  'the pending entries of an endpoint': (store, after) => store.list({ endpoint, states: ['pending'] }, 5, after),
  "a tenant's open entries": (store, after) => store.list({ ...large, states: OPEN }, 5, after),
  "a tenant's open entries, newest first": (store, after) => store.listNewest?.({ ...large, states: OPEN }, 5, after),
  "a tenant's deliverable entries": (store, after) => store.listDeliverable(large, 5, after),
  "a small tenant's entries": (store, after) => store.list(small, 5, after),
  "a small tenant's entries, newest first": (store, after) => store.listNewest?.({ scope: small.scope }, 5, after),
  'an operation ID': (store, after) => store.list({ ...large, operationId: 'order-7' }, 5, after),
  'a key prefix': (store, after) => store.list({ keyPrefix: 'key/["tenant-7"' }, 5, after),
  'flagged entries': (store, after) => store.listNewest?.({ flagged: true }, 5, after),
  contradictions: (store, after) => store.listNewest?.({ contradicted: true }, 5, after),
  "a small tenant's prunable entries": (store, after) => store.listPrunable?.(small, due, 5, after),
  "a large tenant's prunable entries": (store, after) => store.listPrunable?.(large, due, 5, after),
}

describe.each(Object.entries(JOURNALS))('%s', (_, open) => {
  let place: Awaited<ReturnType<typeof open>>
  beforeAll(async () => {
    place = await open()
    await Promise.all(listEntries().map((entry) => place.journal.insert(entry, [])))
    await insertSamples(place.journal)
  })
  afterAll(async () => {
    place.database.close()
    await place.journal.close()
  })

  test.each(Object.entries(LISTINGS))('visits few rows for each page of %s', async (_name, list) => {
    const { journal, counter, measure } = place
    let page: Page | undefined

    for (let pages = 0; pages === 0 || (pages < 30 && page?.next); pages++) {
      counter.visits = 0
      await measure(async () => (page = await list(journal, page?.next)))
      expect(page?.entries.length).toBeGreaterThan(0)
      expect(counter.visits).toBeGreaterThan(0)
      expect(counter.visits).toBeLessThan(40)
    }
  })

  test.each(['earlier', 'later'] as const)('visits only the successes that it returns on the %s side', async (side) => {
    const { journal, counter, measure } = place
    const filter = { ...large, kind: 'charge', atMs: side === 'later' ? 0 : Date.now(), side }
    counter.visits = 0

    const successes = await measure(async () => await journal.listSuccesses?.(filter, 5))

    expect(successes).toHaveLength(5)
    expect(counter.visits).toBe(5)
  })

  test('lists the scopes to prune with a few rows for each', async () => {
    place.counter.visits = 0
    const scopes = await place.measure(async () => await place.journal.listPrunableScopes?.(endpoint, due))
    expect(scopes).toHaveLength(TENANTS + 2)
    expect(place.counter.visits).toBeLessThan(4 * TENANTS)
  })

  test('lists only the entries that may raise an alert', async () => {
    const page = await place.journal.listNewest?.({ flagged: true }, 100)
    expect(new Set(page?.entries)).toEqual(new Set(FLAGGED_SAMPLES))
  })

  test('findAlerts reads no history for an operation that was paid once', async () => {
    const history = vi.spyOn(place.journal, 'history')
    await findAlerts(place.journal)
    const flaggedIds: string[] = FLAGGED_SAMPLES.map(({ operationId }) => operationId)
    expect(history.mock.calls.filter(([{ operationId }]) => !flaggedIds.includes(operationId))).toEqual([])
  })

  test('finds a due handler without visiting the old entries, or the open ones', async () => {
    const { journal, counter, measure } = await open('due')
    const notes = { onSettled: { unseen: true } } as const
    const entries = listEntries().map((entry) => (isOpen(entry) ? { ...entry, notes } : entry))
    const owed = { ...sampleEntry({ ...large, operationId: 'owed', state: 'succeeded' }), notes }

    await Promise.all([...entries, owed].map((entry) => journal.insert(entry, [])))
    expect(await measure(async () => await journal.listUnhandled?.(large, 5))).toMatchObject({ entries: [owed] })
    // A query may visit the row twice: for its ID, and for its columns.
    expect(counter.visits).toBeLessThanOrEqual(2)
    await journal.close()
  })

  test('adds its newer indexes to an older journal', async () => {
    const { journal, database } = place
    const listIndexes = () => database.prepare("SELECT name FROM sqlite_schema WHERE type = 'index' ORDER BY 1").all()
    const readAll = () => Promise.all(Object.values(LISTINGS).map(async (list) => await list(journal)))

    const [indexes, pages] = [listIndexes(), await readAll()]
    for (const name of indexes.map((index) => String(index['name'])))
      if (/by_state|by_scope|entries_flagged|billonce_prunable/.test(name)) database.exec(`DROP INDEX ${name}`)
    // First while no index can be created.
    database.exec('BEGIN IMMEDIATE; PRAGMA query_only = 1')
    expect(await readAll()).toEqual(pages)

    database.exec('PRAGMA query_only = 0; COMMIT')
    expect(listIndexes()).toHaveLength(indexes.length - 3)

    await journal.close()
    place = { ...place, journal: place.reopen() }
    expect(await Promise.all(Object.values(LISTINGS).map(async (list) => await list(place.journal)))).toEqual(pages)
    expect(listIndexes()).toEqual(indexes)
  })
})
