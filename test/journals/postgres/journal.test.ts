/** Runs the store suite on a real PostgreSQL server, directly and behind PgBouncer. */
import pg from 'pg'
import { afterAll, beforeAll, describe, test, vi } from 'vitest'
import { postgresJournal } from '../../../src/journals/postgres/journal.ts'
import { toKeyId } from '../../../src/journals/postgres/sql/statements.ts'
import type { JournalStore } from '../../../src/core/journal/store.ts'
import { storeSuite } from '../../../src/testing/store-suite.ts'
import type { StoreLocation } from '../../../src/testing/store-suite.ts'
import { casesOfRun } from '../../support/length.ts'
import { findBouncer, newDatabase, startBouncer } from '../../support/postgres.ts'
import type { Bouncer, PostgresServer } from '../../support/postgres.ts'
import {
  testAcceptedAlerts,
  testAtomicRemoval,
  testCustomerFilter,
  testLargeEntries,
  testListingOrder,
} from '../own-cases.ts'

vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

let server: PostgresServer
let bouncer: Bouncer | undefined
beforeAll(async () => {
  server = await newDatabase()
  if (findBouncer() !== undefined) bouncer = await startBouncer(server)
})
afterAll(async () => {
  await bouncer?.stop()
  await server?.stop()
})

let places = 0

/** Each test gets its own schema. Each journal gets its own pool, as if it were in another process. */
function placeAt(urlOf: () => string): StoreLocation {
  const schema = `place_${++places}`
  const pools: pg.Pool[] = []
  const open = (): JournalStore => {
    const pool = new pg.Pool({ connectionString: urlOf(), max: 6 })
    pools.push(pool)
    return postgresJournal({ pool, schema })
  }
  return {
    open,
    keeps: true,
    async editText(entry, edit) {
      const table = `${schema}.billonce_entries`
      const id = toKeyId(entry)
      await admin(async (client) => {
        const { rows } = await client.query<{ entry: string }>(`SELECT entry FROM ${table} WHERE key_id = $1`, [id])
        await client.query(`UPDATE ${table} SET entry = $2 WHERE key_id = $1`, [id, edit(rows[0]?.entry ?? '')])
      })
    },
    async dispose() {
      await Promise.all(pools.map((pool) => pool.end()))
      await admin((client) => client.query(`DROP SCHEMA IF EXISTS ${schema} CASCADE`))
    },
  }
}

async function admin<T>(use: (client: pg.Client) => Promise<T>): Promise<T> {
  const client = new pg.Client({ connectionString: server.url })
  await client.connect()
  try {
    return await use(client)
  } finally {
    await client.end()
  }
}

describe('postgresJournal', () => {
  for (const { name, run } of casesOfRun(
    storeSuite(() => placeAt(() => server.url)),
    8,
  ))
    test(`${name}`, run)
  testListingOrder(() => placeAt(() => server.url))
  testLargeEntries(() => placeAt(() => server.url))
  testAcceptedAlerts(() => placeAt(() => server.url))
  testCustomerFilter(() => placeAt(() => server.url))
  testAtomicRemoval(() => placeAt(() => server.url))
})

describe.skipIf(findBouncer() === undefined)(
  'postgresJournal behind PgBouncer in transaction mode',
  { tags: 'full' },
  () => {
    for (const { name, run } of storeSuite(() => placeAt(() => bouncer?.url ?? ''))) test(`${name}`, run)
  },
)
