/** Listings skip payment sessions in backoff. */
import { findAlerts } from 'billonce/admin'
import { postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { beforeAll, expect, test } from 'vitest'
import { buildInBackoff, testBackoffHint } from '../session-backoff-cases.ts'
import { newDatabase } from '../../support/postgres.ts'

let pool: pg.Pool
beforeAll(async () => {
  const server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })

  return async () => {
    await pool.end()
    await server.stop()
  }
})

let schemas = 0
testBackoffHint(() => postgresJournal({ pool, schema: `shop_${(schemas += 1)}` }))

test.each([
  ['truncated', 'left(entry, -1)'],
  ['newer', `'[2' || substr(entry, 3)`],
])('reports a %s row of a payment session in backoff as unreadable', async (schema, changed) => {
  const journal = postgresJournal({ pool, schema })
  await journal.insert(buildInBackoff('a'), [])

  await pool.query(`UPDATE ${schema}.billonce_entries SET entry = ${changed}`)
  expect(await findAlerts(journal)).toEqual([{ reason: 'unreadable', count: 1 }])
})
