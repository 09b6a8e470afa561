// @module-tag full
import type { JournalStore } from 'billonce/extend'
import { postgresJournal } from 'billonce/postgres'
import type { PostgresPool } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, onTestFinished } from 'vitest'
import { newDatabase } from '../support/postgres.ts'
import type { PostgresServer } from '../support/postgres.ts'
import { virtualTime } from '../support/world.ts'
import { holdTime } from './clock.ts'
import { testHistories } from './play-histories.ts'

let server: PostgresServer
let pool: pg.Pool
let schemas = 0

beforeAll(async () => {
  server = await newDatabase()
  pool = new pg.Pool({ connectionString: server.url, idleTimeoutMillis: 0 })
})
afterAll(async () => {
  await pool?.end()
  await server?.stop()
})
virtualTime()

/** Leases and due times are compared in SQL, so the statements get the virtual time in place of the server's. */
const virtualPool: PostgresPool = {
  async connect() {
    const client = await holdTime(pool.connect())
    return {
      query: (text, values) =>
        holdTime(client.query(text.replaceAll('clock_timestamp()', `to_timestamp(${Date.now() / 1000})`), values)),
      release: (error) => client.release(error),
    }
  },
}

function openJournal(): JournalStore {
  const journal = postgresJournal({ pool: virtualPool, schema: `journal_${(schemas += 1)}`, pollMs: 30_000 })
  onTestFinished(() => journal.close())
  // The procedures keep the time of their creation, which would set this clock back.
  const { clock: _clock, ...withoutClock } = journal
  return withoutClock
}

testHistories(openJournal, ({ dependsOnDriver }, driver) =>
  driver === 'resume()' || (driver === 'start()' && dependsOnDriver) ? 'full' : 'long',
)
