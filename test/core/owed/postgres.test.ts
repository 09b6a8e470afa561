import type { JournalStore } from 'billonce/extend'
import { migratePostgresJournal, postgresJournal } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, describe, onTestFinished } from 'vitest'
import { newDatabase } from '../../support/postgres.ts'
import { testHistories } from './histories.ts'

let server: Awaited<ReturnType<typeof newDatabase>>
let pool: pg.Pool
let schemas = 0

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url })
})
afterAll(async () => {
  await pool.end()
  await server.stop()
})

async function openJournal(): Promise<JournalStore> {
  const schema = `history_${(schemas += 1)}`
  await migratePostgresJournal(pool, { schema })
  const journal = postgresJournal({ pool, schema })
  onTestFinished(() => journal.close())
  return journal
}

describe('a client', () => {
  testHistories(openJournal)
})
describe('tenants', { tags: 'full' }, () => {
  testHistories(openJournal, { hasTenants: true })
})
