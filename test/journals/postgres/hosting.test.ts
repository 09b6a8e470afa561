/** The journal and the inbox in production setups: replicas, failovers, standbys, poolers and restricted roles. */
// @module-tag full
import { createInbox } from 'billonce/inbox'
import { postgresJournal } from 'billonce/postgres'
import type { PostgresPool } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { casesOfRun } from '../../support/length.ts'
import { isOurServer, startPostgres } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'

vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

let server: PostgresServer
let admin: pg.Pool
let schema = ''
let schemas = 0

beforeAll(async () => {
  server = await startPostgres()
  admin = new pg.Pool({ connectionString: server.url, max: 1, options: '-c synchronous_commit=local' })
})
afterAll(async () => {
  await admin.end()
  await server.stop()
})
beforeEach(() => {
  schema = `hosting_${++schemas}`
})

const order = (number: number, version = 1) => sampleEntry({ operationId: `order-${number}`, version })

function poolOf(config: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: server.url, ...config })
  onTestFinished(() => pool.end())
  return pool
}

/** Connects as a new role without privileges, named after the schema. */
async function poolOfRole(): Promise<pg.Pool> {
  await admin.query(`CREATE ROLE ${schema}`)
  onTestFinished(async () => void (await admin.query(`DROP OWNED BY ${schema}; DROP ROLE ${schema}`)))
  return poolOf({ options: `-c role=${schema}` })
}

async function configure(name: string, value: string): Promise<void> {
  await admin.query(`ALTER SYSTEM SET ${name} = '${value}'`)
  await admin.query('SELECT pg_reload_conf()')
  await vi.waitFor(async () => expect((await admin.query(`SHOW ${name}`)).rows).toEqual([{ [name]: value }]), 30_000)
}

function setUp(pool: PostgresPool = poolOf()) {
  const errors: unknown[] = []
  const effects: string[] = []
  const inbox = createInbox({ pool, schema, onError: (error) => errors.push(error) })
  const endpoint = inbox.events({ name: 'mail', read: ({ text }) => [{ id: text, event: {} }] }, ({ id }) =>
    effects.push(id),
  )
  const post = (body: string, key = '') =>
    new Request('https://shop.example/', { method: 'POST', body, headers: { 'idempotency-key': key } })
  const ada = { account: 'ada' }
  return {
    errors,
    effects,
    inbox,
    journal: postgresJournal({ pool, schema }),
    hear: async (id: string) => (await endpoint(post(id), ada)).status,
    debit: async (key: string) => (await inbox.once(post('{}', key), ada, () => undefined)).status,
  }
}

describe('after a switchover to a logical replica, whose sequences are behind', () => {
  async function switchOver() {
    const shop = setUp()
    for (let number = 0; number < 9; number += 1) {
      await shop.journal.insert(order(number), [])
      await shop.hear(`old-${number}`)
    }
    await admin.query(
      `ALTER TABLE ${schema}.billonce_entries ALTER id RESTART; ALTER TABLE ${schema}.billonce_events ALTER nr RESTART`,
    )
    return shop
  }

  test('stores new entries and events, and still detects duplicates', async () => {
    const { journal, hear, inbox, effects } = await switchOver()
    for (const result of await Promise.all([10, 11, 12].map((number) => journal.insert(order(number), []))))
      expect(result).toEqual({ inserted: true })
    expect(await journal.insert(order(1), [])).toEqual({ inserted: false, found: [order(1)] })
    expect(await Promise.all(['a', 'b', 'old-1'].map(hear))).toEqual([200, 200, 200])
    await inbox.resume()
    expect(effects).toHaveLength(11)
  })

  test('stores an entry inside a transaction', async () => {
    const { journal } = await switchOver()
    await journal.transaction?.((_, within) => within.insert(order(10), []))
    expect(await journal.getByKey(order(10).key)).toEqual([order(10)])
  })

  test('gives the SQL that repairs the sequence if the role may not update it', async () => {
    await switchOver()

    const { journal, hear, errors } = setUp(await poolOfRole())
    await admin.query(`GRANT USAGE ON SCHEMA ${schema} TO ${schema};
      GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ${schema} TO ${schema}`)
    expect(await hear('a')).toBe(500)

    await journal.insert(order(10), []).catch((error: unknown) => errors.push(error))
    for (const error of errors)
      await admin.query(/SELECT setval.*;/.exec(String(error))?.[0] ?? expect.fail(String(error)))
    expect(await hear('a')).toBe(200)
    expect(await journal.insert(order(10), [])).toEqual({ inserted: true })
  })
})

test.each(['hear', 'debit'] as const)('the inbox discards a read-only connection after a failover: %s', async (way) => {
  const pool = poolOf({ max: 1 })
  const send = setUp(pool)[way]
  await send('before')
  await pool.query('SET default_transaction_read_only = on')
  // A webhook is stored by the opening statements, which are retried on another connection.
  expect(await send('after')).toEqual(way === 'hear' ? 200 : 500)
  expect(await send('after')).toBe(200)
})

test('closing a journal keeps the error listener for an inbox on the same pool', async () => {
  const pool = poolOf()
  const { journal } = setUp(pool)
  await journal.countOpen()
  expect(pool.listenerCount('error')).toBe(1)
  await journal.close()
  await journal.close()
  expect(pool.listenerCount('error')).toBe(1)
})

describe.runIf(isOurServer).each(['terminate', 'cancel'])(
  'when pg_%s_backend interrupts the wait for the synchronous standby',
  (how) => {
    const waiting = (but = 0): Promise<number> =>
      vi.waitFor(async () => {
        const sql = "SELECT pid FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND pid <> $1"
        return (await admin.query<{ pid: number }>(sql, [but])).rows[0]?.pid ?? expect.fail('Nobody waits.')
      }, 20_000)

    test.each(casesOfRun(['replace', 'remove', 'hear', 'debit'] as const))(
      'the %s write waits for the standby again before reporting success',
      async (way) => {
        const { journal, hear, debit } = setUp()

        await Promise.all([journal.insert(order(1), []), hear('first')])
        await configure('synchronous_standby_names', 'away')
        onTestFinished(() => configure('synchronous_standby_names', ''))
        // Backends learn about this setting from the checkpointer.
        await admin.query('CHECKPOINT')
        const done = {
          replace: () => journal.replace(order(1, 2)),
          remove: () => journal.remove([order(1)]),
          hear: async () => (await hear('a')) === 500 && (await hear('a')) === 200,
          debit: async () => (await debit('a')) === 500 && (await debit('a')) === 200,
        }[way]()
        const first = await waiting()
        await admin.query(`SELECT pg_${how}_backend($1)`, [first])
        expect(await Promise.race([done, waiting(first).then(() => 'waits')])).toBe('waits')

        await configure('synchronous_standby_names', '')
        expect(await done).toBe(true)
      },
    )
  },
)

test.each(['XX000', '25P03', '25P04', '57P04'])(
  'discards the connection after error %s, and detects that the insert was committed',
  async (code) => {
    const behind = poolOf()
    let [failures, ended] = [0, 0]
    const { journal } = setUp({
      async connect() {
        const client = await behind.connect()
        return {
          async query(text, values) {
            const result = await client.query(text, values)
            if (text.includes('ON CONFLICT') && failures++ === 0) throw Object.assign(new Error('ended'), { code })
            return result
          },
          release(destroy) {
            if (destroy) ended += 1
            client.release(destroy)
          },
        }
      },
    })

    expect(await journal.insert(order(1), [])).toEqual({ inserted: true })
    expect(ended).toBe(1)
  },
)

test('explains how to migrate if the role may not create tables', async () => {
  const { journal, hear, errors } = setUp(await poolOfRole())
  await expect(journal.countOpen()).rejects.toThrow(/create tables in the schema .*postgresJournalSql/)
  expect(await hear('a')).toBe(500)
  expect(String(errors)).toEqual(expect.stringContaining('inboxSql'))
})

test.runIf(isOurServer)('treats Neon as durable although fsync is off', async () => {
  await configure('fsync', 'off')
  onTestFinished(() => configure('fsync', 'on'))
  await expect(setUp().journal.countOpen()).rejects.toThrow('fsync off')
  const { journal } = setUp(poolOf({ options: '-c neon.timeline_id=0123456789abcdef0123456789abcdef' }))
  expect(await journal.insert(order(1), [])).toEqual({ inserted: true })
  expect(journal.durable).toBe(true)
})

test('filters a listing by key prefix in SQL', async () => {
  const { journal } = setUp()
  for (const number of [1, 2, 3]) await journal.insert(order(number), [])
  expect((await journal.list({ keyPrefix: order(2).key.slice(0, -3) }, 9)).entries).toEqual([order(2)])
  expect((await journal.list({ keyPrefix: '%', states: ['pending'] }, 9)).entries).toEqual([])
})
