/** Where journal, inbox and ledger keep their tables: the default, the `schema` option, and `move-tables`. */
import { createCredits, creditsSql } from 'billonce/credits'
import { createInbox, inboxSql } from 'billonce/inbox'
import { migratePostgresJournal, postgresJournal, postgresJournalSql } from 'billonce/postgres'
import type { PostgresJournalLocation } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { billonce, jsonLines } from '../../cli/cli.ts'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

const ROLE = 'schemas_app'
let server: PostgresServer
let pool: pg.Pool
let warnings: string[]

beforeAll(async () => {
  server = await newDatabase()
})
afterAll(() => server.stop())
beforeEach(() => {
  pool = new pg.Pool({ connectionString: server.url })
  warnings = []
  vi.spyOn(console, 'warn').mockImplementation((text: string) => void warnings.push(text))
})
afterEach(async () => {
  await pool.query(
    `DROP SCHEMA IF EXISTS public, billonce, other CASCADE; CREATE SCHEMA public; DROP ROLE IF EXISTS ${ROLE}`,
  )
  await pool.end()
})

const write = (place: PostgresJournalLocation = { schema: 'public' }, on = pool) =>
  postgresJournal({ pool: on, ...place }).insert(sampleEntry({ state: 'unknown' }), [])

async function receive(place: PostgresJournalLocation = { schema: 'public' }, on = pool): Promise<Response> {
  const request = new Request('https://shop.example/', { method: 'POST', headers: { 'idempotency-key': 'key-1' } })
  let failure: Error | undefined
  const inbox = createInbox({ pool: on, ...place, onError: (error) => (failure = error as Error) })
  const response = await inbox.once(request, { account: 'ada' }, () => ({}))
  if (failure) throw failure
  return response
}

const grant = (place: PostgresJournalLocation = { schema: 'public' }, on = pool) =>
  createCredits({ pool: on, ...place }).grant('ada', 5, { operationId: 'pack' })

const listSchemas = async (): Promise<unknown[]> =>
  (
    await pool.query("SELECT DISTINCT schemaname FROM pg_tables WHERE tablename LIKE 'billonce%' ORDER BY 1")
  ).rows.flatMap(Object.values)

const run = (...args: string[]) => billonce([...args, '--journal', server.url])

describe.each([
  ['journal', write, postgresJournalSql],
  ['inbox', receive, inboxSql],
  ['ledger', grant, creditsSql],
])('the %s', (_, use, buildSql) => {
  test('creates its tables in billonce by default', async () => {
    await use({})
    expect(await listSchemas()).toEqual(['billonce'])
    expect(warnings).toEqual([])
  })

  test('does not start empty in billonce while public has rows', async () => {
    await use()
    await expect(use({})).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      message: expect.stringContaining('move-tables') as string,
    })
    await expect(pool.query(buildSql())).rejects.toThrow('move-tables')
    expect(await listSchemas()).toEqual(['public'])
  })

  test('does not start empty in billonce if it may not read the tables in public', { tags: 'full' }, async () => {
    await use()
    await pool.query(`CREATE ROLE ${ROLE}; CREATE SCHEMA billonce AUTHORIZATION ${ROLE}`)
    const restricted = new pg.Pool({ connectionString: server.url, options: `-c role=${ROLE}` })
    await expect(use({ schema: 'billonce' }, restricted)).rejects.toThrow('move-tables')
    await restricted.end()
  })

  test('starts in billonce if the tables in public are empty', { tags: 'full' }, async () => {
    await use({ schema: 'public' })
    const { rows } = await pool.query(
      "SELECT tablename FROM pg_tables WHERE tablename ~ '^billonce_(entries|requests|credit_.*)'",
    )
    for (const { tablename } of rows) await pool.query(`DELETE FROM ${String(tablename)}`)
    await use({ schema: 'billonce' })
    expect(await listSchemas()).toEqual(['billonce', 'public'])
    expect(warnings).toEqual([])
  })

  test.each([
    ['public', 'other'],
    ['billonce', 'public'],
  ])('warns if %s has rows when it starts in %s', { tags: 'full' }, async (old, schema) => {
    await use({ schema: old })
    await use({ schema })
    expect(warnings).toEqual([expect.stringContaining(`although the schema ${old} holds one`)])
  })
})

describe('a journal without a schema', () => {
  test(
    'does not start empty while public has entries, and opens them after move-tables',
    { tags: 'full' },
    async () => {
      await write()
      await expect(write({})).rejects.toThrow('set the schema option to public')

      await run('move-tables', '--stopped')
      expect(await write({})).toMatchObject({ inserted: false, found: [{ state: 'unknown' }] })
    },
  )
})

test(
  'move-tables brings an inbox and a ledger to a journal that is in billonce already',
  { tags: 'full' },
  async () => {
    await write({})
    await receive()
    await grant()

    await run('move-tables', '--stopped')

    expect((await receive({})).headers.get('idempotent-replayed')).toBe('true')
    expect(await grant({})).toMatchObject({ balance: 5, isRepeat: true })
  },
)

describe('the command line', () => {
  const listIds = async (): Promise<unknown[]> =>
    jsonLines((await run('list', '--json')).stdout).map((row) => row['operationId'])

  test('finds the schema billonce if public has no journal, or an empty one', { tags: 'full' }, async () => {
    await write({ schema: 'billonce' })
    await receive({ schema: 'billonce' })
    expect(await listIds()).toEqual(['order-1'])
    expect(await run('webhooks')).toMatchObject({ code: 0 })
    await migratePostgresJournal(pool, { schema: 'public' })
    expect(await listIds()).toEqual(['order-1'])
  })

  test('uses public, and warns, if both schemas have entries', { tags: 'full' }, async () => {
    await write({ schema: 'billonce' })
    await postgresJournal({ pool, schema: 'public' }).insert(sampleEntry({ operationId: 'in-public' }), [])
    expect(await listIds()).toEqual(['in-public'])
    expect((await run('list')).stderr).toContain('--schema billonce')
  })

  test('move-tables only says to stop every process, unless that is confirmed', { tags: 'full' }, async () => {
    await write()
    expect(await run('move-tables')).toMatchObject({ code: 1, stderr: expect.stringMatching(/Stop every\s+process/) })
    expect(await listSchemas()).toEqual(['public'])
  })

  test('move-tables keeps the entries, keys, credits, privileges and procedures', { tags: 'full' }, async () => {
    await write()
    await grant()
    await receive()
    await pool.query(
      `CREATE ROLE ${ROLE}; GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA public TO ${ROLE}`,
    )
    const sinceMs = await postgresJournal({ pool, schema: 'public' }).knowsSinceMs('charge')
    for (const changed of [true, false])
      expect(jsonLines((await run('move-tables', '--stopped', '--json')).stdout)).toMatchObject([{ changed }])

    const app = new pg.Pool({ connectionString: server.url, options: `-c role=${ROLE}` })
    const journal = postgresJournal({ pool: app, schema: 'billonce', migrate: false })
    const query = vi.spyOn(pg.Client.prototype, 'query')
    expect(await journal.insert(sampleEntry(), [])).toMatchObject({ inserted: false, found: [{ state: 'unknown' }] })
    expect(await journal.insert(sampleEntry({ operationId: 'order-2' }), [])).toEqual({ inserted: true })
    expect(query).toHaveBeenLastCalledWith(expect.stringMatching(/^CALL "billonce"/), expect.anything())
    expect(await journal.knowsSinceMs('charge')).toBe(sinceMs)
    expect((await receive({ schema: 'billonce' }, app)).headers.get('idempotent-replayed')).toBe('true')
    expect(await grant({ schema: 'billonce' }, app)).toMatchObject({ balance: 5, isRepeat: true })
    expect(query).toHaveBeenLastCalledWith(expect.stringMatching(/^CALL "billonce".*credit_read/), expect.anything())
    await app.end()
    expect((await pool.query("SELECT FROM pg_proc WHERE pronamespace = 'public'::regnamespace")).rows).toEqual([])
  })

  test('move-tables succeeds without --stopped if the tables are already moved', async () => {
    await write({ schema: 'billonce' })

    const { code, stdout } = await run('move-tables')

    expect(code).toBe(0)
    expect(stdout).toContain('already in the schema billonce')
  })

  test('move-tables rejects the current schema as its target', async () => {
    const { code, stderr } = await run('move-tables', '--stopped', '--to', 'public')

    expect(code).toBe(2)
    expect(stderr).toContain('--to must name another schema')
  })

  test('move-tables rejects a SQLite journal', async () => {
    const { code, stderr } = await billonce(['move-tables', '--journal', 'journal.sqlite'])

    expect(code).toBe(2)
    expect(stderr).toContain('needs a PostgreSQL database')
  })

  test('after move-tables, a process without the schema option does not start empty', { tags: 'full' }, async () => {
    await write()
    await receive()
    await grant()
    await run('move-tables', '--stopped', '--to', 'other')
    for (const use of [write, receive, grant])
      await expect(use({})).rejects.toThrow('was moved out of the schema public')
    expect(await listSchemas()).toEqual(['other'])
  })

  test(
    'move-tables changes nothing if the new schema has such tables, or a process holds a lock',
    { tags: 'full' },
    async () => {
      await write()

      await migratePostgresJournal(pool, { schema: 'other' })
      expect(await run('move-tables', '--stopped', '--to', 'other')).toMatchObject({ code: 5 })

      const busy = await pool.connect()
      await busy.query('BEGIN; SELECT FROM billonce_meta')
      expect(await run('move-tables', '--stopped', '--wait', '1s')).toMatchObject({ code: 3 })

      busy.release(true)
      expect(await listSchemas()).toEqual(['other', 'public'])
      expect(await run('move-tables', '--to', 'a"b')).toMatchObject({ code: 2 })
    },
  )
})
