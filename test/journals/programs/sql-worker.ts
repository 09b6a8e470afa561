/** A Worker that runs one case of the store suite for each request, on D1 or in a Durable Object. */
import { d1Driver, durableObjectDriver, sqlJournal } from 'billonce/stores/sql'
import type { SqlDriver } from 'billonce/stores/sql'
import { storeSuite } from 'billonce/testing'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { createSqlPlace } from '../sql/support.ts'

interface D1Database {
  prepare(sql: string): {
    bind(...values: unknown[]): { all(): Promise<{ results: unknown[]; meta: { changes: number; rows_read: number } }> }
  }
  withSession(): D1Database
}

interface Env {
  readonly DB: D1Database
  readonly OBJECTS: { getByName(name: string): { fetch(url: string): Promise<Response> } }
}

async function runCase(url: string, driver: SqlDriver): Promise<Response> {
  const name = new URL(url).searchParams.get('case')
  const found = storeSuite(() => createSqlPlace(driver)).find((candidate) => candidate.name === name)
  if (!found) return new Response('no such case')
  await found.run()
  return new Response('passed')
}

/** The number of rows that D1 scans for each call, in a journal with 2,000 entries in one state and one pending. */
async function countScannedRows(database: D1Database, state: string): Promise<Response> {
  let scanned = 0
  const execute = async (sql: string, values: unknown[]) => {
    const result = await database
      .prepare(sql)
      .bind(...values)
      .all()
    scanned += result.meta.rows_read
    return result
  }
  const journal = sqlJournal({
    all: async (sql, values) => (await execute(sql, values)).results,
    run: async (sql, values) => (await execute(sql, values)).meta.changes,
  })
  const entry = sampleEntry()
  const { endpoint, scope } = entry
  await journal.insert(entry, [])
  await execute(
    `WITH RECURSIVE n(i) AS (SELECT 1 UNION ALL SELECT i + 1 FROM n WHERE i < 2000)
    INSERT INTO billonce_entries (endpoint, key, version, scope, kind, operation_id, state, is_lean, is_flagged, entry)
    SELECT ?, 'old' || i, 1, ?, 'charge', 'old' || i, ?, 0, 0, '[1,""]' FROM n`,
    [endpoint, scope, state],
  )
  const next = sampleEntry({ revision: 2 })
  const calls = {
    insert: () => journal.insert(next, [entry]),
    conflict: () => journal.insert(next, []),
    replace: () => journal.replace({ ...next, version: 2 }),
    history: () => journal.history(entry),
    listDeliverable: () => journal.listDeliverable(entry, 10),
    listOpen: () => journal.list({ endpoint, scope, states: ['pending', 'sending', 'accepted', 'unknown'] }, 10),
    listFlagged: async () => await journal.listNewest?.({ states: ['succeeded', 'rejected'], flagged: true }, 10),
    countOpen: () => journal.countOpen(),
    remove: () => journal.remove([entry]),
  }
  const counts: Record<string, number> = {}
  for (const [name, call] of Object.entries(calls)) {
    scanned = 0
    await call()
    counts[name] = scanned
  }
  await createSqlPlace(d1Driver(database)).dispose()
  return Response.json(counts)
}

export class SuiteObject {
  readonly #driver: SqlDriver

  constructor({ storage }: { storage: Parameters<typeof durableObjectDriver>[0] }) {
    this.#driver = durableObjectDriver(storage)
  }

  fetch({ url }: Request): Promise<Response> {
    return runCase(url, this.#driver)
  }
}

export const worker = {
  async fetch({ url }: Request, { DB, OBJECTS }: Env) {
    const { pathname, search } = new URL(url)
    try {
      if (pathname === '/object') return await OBJECTS.getByName('suite').fetch(url)
      if (pathname === '/scanned') return await countScannedRows(DB, search.slice(1))
      return await runCase(url, d1Driver(pathname === '/session' ? DB.withSession() : DB))
    } catch (error) {
      return new Response(String(error))
    }
  },
}
