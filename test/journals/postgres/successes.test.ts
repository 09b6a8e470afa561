/** The cost of `listSuccesses` on PostgreSQL, whatever the planner knows about the table. */
// @module-tag full
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { expect, onTestFinished, test } from 'vitest'
import { listSuccesses } from '../../../src/journals/postgres/sql/listing.ts'
import { readTableNames } from '../../../src/journals/postgres/sql/schema.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { newDatabase } from '../../support/postgres.ts'

const { endpoint, scope, kind, namedAtMs: START_MS } = sampleEntry()
const names = readTableNames({ schema: 'public' })
const LIMIT = 256
const SAMPLES = [
  sampleEntry({ operationId: 'wanted', state: 'succeeded' }),
  sampleEntry({ operationId: 'other', state: 'succeeded', kind: 'usage' }),
  sampleEntry({ operationId: 'other', state: 'succeeded', kind: 'usage', scope: 'org_2/test' }),
  sampleEntry({ operationId: 'open', state: 'pending', kind: 'usage' }),
]

/** Copies each sample with this operation ID `count` times. The copies are settled a millisecond apart. */
async function addCopies(pool: pg.Pool, operationId: string, count: number): Promise<void> {
  const same = 'subject_id, nth, endpoint, version, scope, kind, state, named_at_ms, is_lean, entry'
  // With many scopes, the planner expects an index scan to jump around in the table, and would rather sort.
  const place = `CASE WHEN scope = '${scope}' THEN place_id ELSE gen_random_uuid() END`
  await pool.query(`INSERT INTO ${names.entries} (${same}, place_id, operation_id, key, key_id, name_id, prunable_from_ms)
    SELECT ${same}, ${place}, 'copy', 'key-' || n, gen_random_uuid(), gen_random_uuid(), prunable_from_ms + n
    FROM ${names.entries}, generate_series(1, ${count}) n WHERE operation_id = '${operationId}' ORDER BY n`)
}

/** Returns the rows that the statement finds, and the pages that it touches. */
async function explain(pool: pg.Pool, text: string, values: unknown[]): Promise<{ found: number; pages: number }> {
  const literals = values.map((value) => pg.escapeLiteral(String(value)))
  await pool.query(`DEALLOCATE ALL; PREPARE listing AS ${text}`)
  const { rows } = await pool.query(`EXPLAIN (ANALYZE, BUFFERS, FORMAT JSON) EXECUTE listing(${literals.join()})`)
  const { Plan: plan } = rows[0]['QUERY PLAN'][0] as { Plan: Record<string, number> }
  return { found: plan['Actual Rows']!, pages: plan['Shared Hit Blocks']! + plan['Shared Read Blocks']! }
}

async function checkCost(copies: number): Promise<void> {
  const server = await newDatabase()
  // One connection keeps the prepared statement and the setting.
  const pool = new pg.Pool({ connectionString: server.url, max: 1 })
  const journal = postgresJournal({ pool, schema: 'public' })
  onTestFinished(async () => {
    await journal.close()
    await pool.end()
    await server.stop()
  })
  for (const entry of SAMPLES) await journal.insert(entry, [])
  await pool.query(`ALTER TABLE ${names.entries} SET (autovacuum_enabled = false)`)

  const expectFewPages = async (statistics: string, successes: number): Promise<void> => {
    for (const mode of ['force_custom_plan', 'force_generic_plan']) {
      await pool.query(`SET plan_cache_mode = ${mode}`)
      for (const side of ['earlier', 'later'] as const) {
        const run = async (text: string, values: unknown[]): Promise<[]> => {
          const { found, pages } = await explain(pool, text, values)
          const label = `${statistics}, ${mode}, ${side}`
          expect(found, label).toBe(Math.min(LIMIT, successes))
          expect(pages, label).toBeLessThan(found + 20)
          return []
        }
        const atMs = side === 'later' ? START_MS : 2 * START_MS
        await listSuccesses(run, names, { endpoint, scope, kind, atMs, side }, LIMIT)
      }
    }
  }

  await addCopies(pool, 'open', copies)
  await pool.query(`ANALYZE ${names.entries}`)
  await addCopies(pool, 'other', copies)
  await expectFewPages('one success, statistics of a backlog', 1)

  await addCopies(pool, 'wanted', 200)
  await pool.query(`ANALYZE ${names.entries}`)
  await expectFewPages('few successes, fresh statistics', 201)

  await addCopies(pool, 'wanted', copies)
  await expectFewPages('many successes, stale statistics', copies)

  await pool.query(`ANALYZE ${names.entries}`)
  await expectFewPages('many successes, fresh statistics', copies)

  // Changing a column's type deletes its statistics, even if the type stays the same.
  const columns = { place_id: 'uuid', kind: 'text COLLATE "C"', is_lean: 'boolean', prunable_from_ms: 'float8' }
  const changes = Object.entries(columns).map(([column, type]) => `ALTER ${column} TYPE ${type}`)
  await pool.query(`ALTER TABLE ${names.entries} ${changes.join()}`)
  await expectFewPages('many successes, no statistics', copies)
}

test('reads at most one page for each success, among 20,000 entries', { timeout: 60_000 }, () => checkCost(5000))

test('reads at most one page for each success, among 200,000 entries', { tags: 'long', timeout: 300_000 }, () =>
  checkCost(50_000),
)
