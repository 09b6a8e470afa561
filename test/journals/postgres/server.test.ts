/** Behaviour specific to PostgreSQL: migrations, durability, connection failures, leases, the clock and query plans. */
import { AsyncLocalStorage } from 'node:async_hooks'
import { execFileSync } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { mkdtempSync, writeFileSync } from 'node:fs'
import { statfs } from 'node:fs/promises'
import { createServer } from 'node:net'
import type { AddressInfo } from 'node:net'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createBillingClient, JournalUnavailableError } from 'billonce'
import { meter } from 'billonce/meter'
import { createFakeApi, delay, status } from 'billonce/testing'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { listFiltered } from '../../../src/journals/postgres/sql/listing.ts'
import {
  buildStatements,
  NOW_MS,
  toChangeArrays,
  toColumnArrays,
  toRow,
} from '../../../src/journals/postgres/sql/statements.ts'
import { Database } from '../../../src/journals/postgres/database.ts'
import { readTableNames } from '../../../src/journals/postgres/sql/schema.ts'
import { migratePostgresJournal, postgresJournal, postgresJournalSql } from '../../../src/journals/postgres/journal.ts'
import type { PostgresJournalOptions, PostgresPool } from '../../../src/journals/postgres/journal.ts'
import type { JournalStore, Page, Taking } from '../../../src/core/journal/store.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { isOurServer, startPostgres, startProxy } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { canMountDisk } from '../../support/disk.ts'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'

vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

const PATIENCE = { timeout: 20_000 }

let server: PostgresServer
let admin: pg.Pool
let pools: pg.Pool[] = []
let stores: JournalStore[] = []
let schema = ''
let schemas = 0

beforeAll(async () => {
  // Delay the WAL writer, so that a crash loses asynchronous commits.
  server = await startPostgres(['wal_writer_delay=10s'], fastTmpdir())
})
afterAll(async () => {
  await server?.stop()
})
beforeEach(() => {
  schema = `test_${++schemas}`
  admin = new pg.Pool({ connectionString: server.url, max: 3 })
  // Some tests stop the server.
  admin.on('error', () => {})
})
afterEach(async () => {
  await Promise.all(stores.map((store) => store.close()))
  await Promise.all([...pools, admin].map((pool) => pool.end()))
  stores = []
  pools = []
})

function poolOf(config: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: server.url, max: 8, ...config })
  pools.push(pool)
  return pool
}

function journal(options: Partial<PostgresJournalOptions> = {}, config: pg.PoolConfig = {}): JournalStore {
  const store = postgresJournal({ pool: poolOf(config), schema, ...options })
  stores.push(store)
  return store
}

async function faultOf(work: Promise<unknown>): Promise<string> {
  const error = await work.then(
    (value) => expect.fail(`It gave ${JSON.stringify(value)}.`),
    (reason: unknown) => reason as JournalUnavailableError,
  )
  expect(error.code, String(error)).toBe('ERR_JOURNAL_UNAVAILABLE')
  return error.fault
}

const order = (number: number, more: Parameters<typeof sampleEntry>[0] = {}): JournalEntry =>
  sampleEntry({ operationId: `order-${number}`, ...more })

async function rowsOf(text: string, values: unknown[] = []): Promise<Record<string, unknown>[]> {
  return (await admin.query<Record<string, unknown>>(text, values)).rows
}

describe('tables and migration', () => {
  test(
    'creates the tables once when eight journals start concurrently, and migrating again changes nothing',
    { tags: 'full' },
    async () => {
      const all = Array.from({ length: 8 }, () => journal())

      const births = await Promise.all(all.map((store) => store.knowsSinceMs('charge')))
      expect(new Set(births).size).toBe(1)

      await all[0]?.insert(order(1), [])
      await Promise.all([1, 2, 3].map(() => migratePostgresJournal(poolOf(), { schema })))
      await admin.query(postgresJournalSql({ schema }))
      expect(await journal().get(order(1).endpoint, order(1).key)).toEqual(order(1))
      expect(await journal().knowsSinceMs('charge')).toBe(births[0])
    },
  )

  test('keeps journals with different prefixes in one schema separate', { tags: 'full' }, async () => {
    const one = journal({ prefix: 'a_' })
    const other = journal({ prefix: 'b_' })
    await one.insert(order(1), [])
    expect(await other.get(order(1).endpoint, order(1).key)).toBeUndefined()
    const tables = await rowsOf('SELECT tablename FROM pg_tables WHERE schemaname = $1 ORDER BY 1', [schema])
    expect(tables.map((row) => row['tablename'])).toEqual(['a_entries', 'a_meta', 'b_entries', 'b_meta'])
  })

  test.each([
    { schema: 'a"; DROP TABLE x; --' },
    { schema: '' },
    { schema: 'x'.repeat(64) },
    { prefix: 'with space_' },
    { prefix: '1_' },
    { prefix: 'x'.repeat(33) },
    { pool: {} as PostgresPool },
    { connections: 0 },
    { timeoutMs: Number.NaN },
    { pollMs: 1 },
  ])('rejects the invalid options %o', (options) => {
    expect(() => postgresJournal({ pool: poolOf(), ...options })).toThrow(
      expect.objectContaining({ code: 'ERR_INVALID_INPUT', field: Object.keys(options)[0] }),
    )
  })

  test(
    'a role without CREATE gets a typed error, but can use tables that another role created',
    { tags: 'full' },
    async () => {
      const role = `app_${schemas}`

      await admin.query(`CREATE ROLE ${role} LOGIN`)
      const url = new URL(server.url)
      url.username = role
      const config = { connectionString: url.href }
      expect(await faultOf(journal({ migrate: false }, config).countOpen())).toBe('unavailable')
      await expect(journal({ migrate: false }, config).countOpen()).rejects.toThrow(/migratePostgresJournal/)
      expect(await faultOf(journal({}, config).countOpen())).toBe('unavailable')

      await admin.query(postgresJournalSql({ schema }))
      expect(await faultOf(journal({ migrate: false }, config).countOpen())).toBe('unavailable')

      await admin.query(`GRANT USAGE ON SCHEMA ${schema} TO ${role};
      GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA ${schema} TO ${role}`)
      const store = journal({ migrate: false }, config)
      expect(await store.insert(order(1), [])).toEqual({ inserted: true })
      expect(await store.replace(order(1, { version: 2, state: 'succeeded' }))).toBe(true)
      expect(await store.remove([order(1, { version: 2, state: 'succeeded' })])).toBe(true)

      await admin.query(`REVOKE INSERT ON ALL TABLES IN SCHEMA ${schema} FROM ${role}`)
      expect(await faultOf(store.insert(order(2), []))).toBe('unavailable')
      await admin.query(`DROP OWNED BY ${role}; DROP ROLE ${role}`)
    },
  )

  test('a failed migration leaves the connection usable', async () => {
    const role = `poor_${schemas}`

    await admin.query(`CREATE ROLE ${role} LOGIN`)
    const url = new URL(server.url)
    url.username = role
    const pool = poolOf({ connectionString: url.href, max: 1 })
    expect(await faultOf(journal({ pool }).countOpen())).toBe('unavailable')
    expect(await faultOf(migratePostgresJournal(pool, { schema }))).toBe('unavailable')
    // The next user of the connection must not get 25P02 (transaction aborted).
    expect((await pool.query('SELECT 1 AS one')).rows).toEqual([{ one: 1 }])
    await admin.query(`DROP ROLE ${role}`)
  })

  test('rejects tables that are newer, damaged, altered, unlogged or dropped', { tags: 'full' }, async () => {
    await journal().insert(order(1), [])

    await admin.query(`UPDATE ${schema}.billonce_meta SET value = '2' WHERE name = 'format'`)
    expect(await faultOf(journal().countOpen())).toBe('newer-format')

    await admin.query(`DELETE FROM ${schema}.billonce_meta WHERE name = 'format'`)
    expect(await faultOf(journal().countOpen())).toBe('damaged')

    await admin.query(`UPDATE ${schema}.billonce_meta SET name = 'format', value = '1' WHERE name = 'format'`)
    await admin.query(`INSERT INTO ${schema}.billonce_meta VALUES ('format', '1')`)
    expect(await journal().countOpen()).toHaveLength(1)

    await admin.query(`ALTER TABLE ${schema}.billonce_entries SET UNLOGGED`)
    expect(await faultOf(journal().countOpen())).toBe('unavailable')

    await admin.query(`ALTER TABLE ${schema}.billonce_entries SET LOGGED`)
    const store = journal()
    expect(await store.countOpen()).toHaveLength(1)

    await admin.query(`ALTER TABLE ${schema}.billonce_entries RENAME version TO edition`)
    expect(await faultOf(store.replace(order(1, { version: 2 })))).toBe('foreign')

    await admin.query(`DROP TABLE ${schema}.billonce_entries`)
    expect(await faultOf(store.insert(order(2), []))).toBe('unavailable')
  })

  test.skipIf(!isOurServer)(
    'rejects a server with fsync off unless allowFsyncOff is set',
    { tags: 'full' },
    async () => {
      await admin.query('ALTER SYSTEM SET fsync = off')

      await admin.query('SELECT pg_reload_conf()')
      try {
        await vi.waitFor(async () => expect(await rowsOf('SHOW fsync')).toEqual([{ fsync: 'off' }]), PATIENCE)
        expect(await faultOf(journal().countOpen())).toBe('unavailable')
        const store = journal({ allowFsyncOff: true })
        expect(await store.countOpen()).toEqual([])
        expect(store.durable).toBe(false)
      } finally {
        await admin.query('ALTER SYSTEM RESET fsync')
        await admin.query('SELECT pg_reload_conf()')
      }
    },
  )
})

describe('commits', { tags: 'full' }, () => {
  test.skipIf(!isOurServer)(
    'an acknowledged write survives a server crash even with synchronous_commit off',
    async () => {
      const lazy = { options: '-c synchronous_commit=off' }
      const store = journal({}, lazy)

      await store.countOpen()
      for (let number = 0; number < 5; number++) await store.insert(order(number), [])
      expect(await store.replace(order(0, { version: 2, state: 'succeeded' }))).toBe(true)

      await server.crash()
      await server.start()
      const left = await journal().list({}, 10)
      expect(left.entries.map(({ state }) => state)).toEqual(['succeeded', 'pending', 'pending', 'pending', 'pending'])

      // Control: an ordinary insert with the same settings is lost.
      const other = poolOf(lazy)
      other.on('error', () => {})
      await other.query(`CREATE TABLE ${schema}.lazy (number int)`)
      await admin.query('CHECKPOINT')
      await other.query(`INSERT INTO ${schema}.lazy VALUES (1)`)
      await server.crash()
      await server.start()
      expect(await rowsOf(`SELECT * FROM ${schema}.lazy`)).toEqual([])
    },
  )

  test('insert, replace and remove report success when only the commit response is lost', async () => {
    const proxy = await startProxy(server)
    const store = journal({}, { connectionString: proxy.url })

    await store.countOpen()
    try {
      proxy.cutAfter('insert_one')
      expect(await store.insert(order(1), [])).toEqual({ inserted: true })
      expect(proxy.cuts).toBe(1)
      proxy.cutAfter('replace_one')
      const second = order(1, { version: 2, state: 'succeeded' })
      expect(await store.replace(second)).toBe(true)
      expect(proxy.cuts).toBe(2)
      proxy.cutAfter('DELETE FROM')
      expect(await store.remove([second])).toBe(true)
      expect(proxy.cuts).toBe(3)
      expect(await journal().list({}, 10)).toEqual({ entries: [], unreadable: 0 })
    } finally {
      await proxy.stop()
    }
  })

  test.each(casesOfRun(['ECONNREFUSED', '57P03', '53300']))(
    'remembers that a commit is in doubt when reconnecting fails with %s',
    async (code) => {
      const proxy = await startProxy(server)
      const behind = poolOf({ connectionString: proxy.url })
      let refusedAfterCut = 0
      let staysAway = false
      const pool: PostgresPool = {
        async connect() {
          if (refusedAfterCut === proxy.cuts) return await behind.connect()
          if (!staysAway) refusedAfterCut = proxy.cuts
          throw Object.assign(new Error('refused'), { code })
        },
      }
      behind.on('error', () => {})
      const store = journal({ pool })

      try {
        await store.countOpen()
        proxy.cutAfter('insert_one')
        expect(await store.insert(order(1), [])).toEqual({ inserted: true })
        proxy.cutAfter('replace_one')
        expect(await store.replace(order(1, { version: 2 }))).toBe(true)
        expect(refusedAfterCut).toBe(2)
        staysAway = true
        proxy.cutAfter('insert_one')
        await expect(store.insert(order(2), [])).rejects.toThrow(
          'It is not known whether an earlier try has written it',
        )
        expect((await journal().list({}, 10)).entries).toEqual([order(1, { version: 2 }), order(2)])
      } finally {
        await proxy.stop()
      }
    },
  )

  test("does not mistake another writer's row for its own after a lost response", async () => {
    const proxy = await startProxy(server)
    const store = journal({}, { connectionString: proxy.url })
    const other = journal()

    await store.insert(order(1), [])
    try {
      // The other journal writes first, so the row that the retry finds is not this call's.
      expect(await other.replace(order(1, { version: 2, state: 'sending' }))).toBe(true)
      proxy.cutAfter('replace_one')
      expect(await store.replace(order(1, { version: 2, state: 'succeeded' }))).toBe(false)
      proxy.cutAfter('insert_one')
      const taken = order(1, { body: 'another' })
      expect(await store.insert(taken, [])).toEqual({
        inserted: false,
        found: [await other.get(taken.endpoint, taken.key)],
      })
      expect(proxy.cuts).toBe(2)
    } finally {
      await proxy.stop()
    }
  })

  test('throws a typed error if every commit response is lost or never arrives', async () => {
    const proxy = await startProxy(server)
    const store = journal({ timeoutMs: 1000 }, { connectionString: proxy.url })

    await store.countOpen()
    try {
      proxy.cutAfter('insert_one', 99)
      const lost = store.insert(order(1), [])
      await expect(lost).rejects.toThrow(/not known/)
      expect(await faultOf(lost)).toBe('unavailable')
      proxy.swallowAfter('replace_one')
      expect(await faultOf(store.replace(order(1, { version: 2 })))).toBe('timeout')
      // The journal still works afterwards.
      expect(await store.replace(order(1, { version: 3 }))).toBe(true)
    } finally {
      await proxy.stop()
    }
  })
})

describe('concurrent calls', () => {
  test('batches 500 inserts into a few statements within the connection limit', { tags: 'full' }, async () => {
    const pool = poolOf()
    let [statements, open, most] = [0, 0, 0]
    const counting: PostgresPool = {
      async connect() {
        const client = await pool.connect()
        most = Math.max(most, ++open)
        return {
          query: (text, values) => {
            statements += 1
            return client.query(text, values)
          },
          release: (destroy) => {
            open -= 1
            client.release(destroy)
          },
        }
      },
    }
    const store = journal({ pool: counting, connections: 3 })

    await store.countOpen()
    statements = 0
    const results = await Promise.all(Array.from({ length: 500 }, (_, number) => store.insert(order(number), [])))
    expect(results.every(({ inserted }) => inserted)).toBe(true)
    expect(statements).toBeLessThan(10)
    expect(most).toBeLessThanOrEqual(3)

    // Each batch inserts in call order.
    const { entries } = await store.listDeliverable(order(0), 500)
    const numbers = entries.map(({ operationId }) => Number(operationId.slice('order-'.length)))
    expect(new Set(numbers).size).toBe(500)

    const first = numbers.filter((number) => number < 256)
    expect(first).toEqual(first.toSorted((one, other) => one - other))
  })

  test('close() waits for a write that has only just begun, so that the pool can be ended next', async () => {
    const store = journal()
    await store.countOpen()
    const onStored = vi.fn()

    const inserting = store.insert(sampleEntry(), []).then(onStored)
    await store.close()

    expect(onStored).toHaveBeenCalledExactlyOnceWith({ inserted: true })
    await inserting
  })

  test('close() resolves although a call that it waits for fails', async () => {
    const store = journal({ migrate: false })

    const results = await Promise.allSettled([store.insert(sampleEntry(), []), store.close()])

    expect(results).toMatchObject([{ status: 'rejected' }, { status: 'fulfilled' }])
  })

  test('kinds that share a read each get the time of their own prune', async () => {
    const store = journal()
    const bornAtMs = await store.knowsSinceMs('charge')
    const pruned = sampleEntry({ kind: 'usage', state: 'canceled', namedAtMs: bornAtMs + 1000 })
    await store.insert(pruned, [])
    await store.remove([pruned])

    const times = await Promise.all(['charge', 'usage'].map((kind) => store.knowsSinceMs(kind)))

    expect(times).toEqual([bornAtMs, pruned.namedAtMs])
  })

  test('the first counts of 200 meters share a few statements', { tags: 'full' }, async () => {
    const store = journal()
    const { fetch } = createFakeApi()
    const billing = createBillingClient({ baseUrl: 'https://api.test', scope: 'shop/test', journal: store, fetch })
    const counters = Array.from({ length: 200 }, (_, number) =>
      meter(billing, 'exports', { customer: `cus_${number}`, flushEveryMs: 600_000 }),
    )
    await store.countOpen()
    using query = vi.spyOn(pg.Client.prototype, 'query')

    await Promise.all(counters.map((counter) => counter.add()))
    await billing.close()

    expect(query.mock.calls.length).toBeLessThan(20)
    expect(await store.countOpen()).toMatchObject([{ state: 'pending', count: 200 }])
  })

  test('an insert that waits for a row lock does not block the rest of its batch', { tags: 'full' }, async () => {
    const store = journal()

    await store.countOpen()
    const within = await admin.connect()
    await within.query('BEGIN')
    const inside = (await store.within?.(within)) ?? expect.fail()
    await inside.insert(order(1), [])
    await inside.insert(order(2), [])
    let isHeld = true
    const beganAtMs = performance.now()
    const held = store.insert(order(1, { body: 'later' }), []).finally(() => (isHeld = false))
    const free = store.insert(order(2, { body: 'later' }), [])
    const others = await Promise.all([3, 4, 5].map((number) => store.insert(order(number), [])))
    expect(others).toEqual([{ inserted: true }, { inserted: true }, { inserted: true }])
    expect(isHeld).toBe(true)
    // Well below the 30 s timeout of the blocked call.
    expect(performance.now() - beganAtMs).toBeLessThan(10_000)

    await within.query('ROLLBACK')
    within.release()
    expect(await held).toEqual({ inserted: true })
    expect(await free).toEqual({ inserted: true })
  })

  test('fails with fault timeout if another transaction never releases its lock', { tags: 'full' }, async () => {
    const store = journal({ timeoutMs: 1500 })

    await store.insert(order(1), [])
    const within = await admin.connect()
    await within.query('BEGIN')
    await (await store.within?.(within))?.replace(order(1, { version: 2 }))
    expect(await faultOf(store.replace(order(1, { version: 2 })))).toBe('timeout')

    await within.query('ROLLBACK')
    within.release()
    // The write that timed out may still have been committed, so ignore the retry's result.
    await store.replace(order(1, { version: 2 }))
    expect(await store.get(order(1).endpoint, order(1).key)).toEqual(order(1, { version: 2 }))
  })
})

describe('an unavailable database', { tags: 'full' }, () => {
  test.skipIf(!isOurServer)(
    'fails with fault unavailable while the server is down, and recovers afterwards',
    async () => {
      const store = journal()

      await store.insert(order(1), [])
      await server.crash()
      expect(await faultOf(store.insert(order(2), []))).toBe('unavailable')
      expect(await faultOf(store.get(order(1).endpoint, order(1).key))).toBe('unavailable')
      expect(await faultOf(journal().countOpen())).toBe('unavailable')

      await server.start()
      expect(await store.insert(order(2), [])).toEqual({ inserted: true })
      expect((await store.list({}, 10)).entries).toHaveLength(2)
    },
  )

  test('rejects writes on a read-only database, but still reads', async () => {
    await journal().insert(order(1), [])
    const store = journal({}, { options: '-c default_transaction_read_only=on' })
    expect(await store.get(order(1).endpoint, order(1).key)).toEqual(order(1))
    const refused = await store.replace(order(1, { version: 2 })).catch((reason: unknown) => reason)
    expect(refused).toMatchObject({ fault: 'unavailable', cause: { code: '25006' } })
    // The server rejected every try, so the result is not in doubt.
    expect(String(refused)).not.toContain('not known')
  })

  test('reports statement_timeout as fault timeout', async () => {
    const store = journal({}, { statement_timeout: 300 })
    await store.insert(order(1), [])
    const blocker = await admin.connect()
    await blocker.query(`BEGIN; LOCK TABLE ${schema}.billonce_entries IN ACCESS EXCLUSIVE MODE`)
    expect(await faultOf(store.get(order(1).endpoint, order(1).key))).toBe('timeout')
    await blocker.query('ROLLBACK')
    blocker.release()
  })

  test("reports the server's connection limit as unavailable, and an exhausted pool as timeout", async () => {
    const role = `few_${schemas}`

    await journal().countOpen()
    await admin.query(`CREATE ROLE ${role} LOGIN CONNECTION LIMIT 1; GRANT ${role} TO CURRENT_USER`)
    const url = new URL(server.url)
    url.username = role
    const holder = poolOf({ connectionString: url.href })
    const held = await holder.connect()
    expect(await faultOf(journal({}, { connectionString: url.href }).countOpen())).toBe('unavailable')

    held.release()
    const small = poolOf({ max: 1 })
    const only = await small.connect()
    expect(await faultOf(journal({ pool: small, timeoutMs: 300 }).countOpen())).toBe('timeout')

    only.release()
    await admin.query(`DROP ROLE ${role}`)
  })

  test.each([
    ['53100', 'full'],
    ['57014', 'timeout'],
    ['XX001', 'damaged'],
    ['28P01', 'unavailable'],
    ['3D000', 'unavailable'],
    ['ECONNREFUSED', 'unavailable'],
    [undefined, 'unavailable'],
  ])("maps error code %s to fault %s without leaking the server's message", async (code, fault) => {
    const pool: PostgresPool = {
      // oxlint-disable-next-line typescript/require-await
      connect: async () => ({
        query: () =>
          Promise.reject(
            Object.assign(new Error('secret in the text'), { code, detail: 'Key (body)=(secret) exists' }),
          ),
        release: () => {},
      }),
    }

    const error = await journal({ pool })
      .insert(order(1), [])
      .catch((reason: unknown) => reason as JournalUnavailableError)
    expect(error).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault })

    const isOfServer = code !== undefined && /\d/.test(code)
    if (isOfServer) expect([error, (error as Error).cause].map(String).join(' ')).not.toContain('secret')
  })
})

test('does not crash the process when the server closes a connection during checkout', { tags: 'full' }, async () => {
  const message = (type: string, body: Buffer): Buffer => {
    const head = Buffer.alloc(5)
    head.write(type)
    head.writeInt32BE(body.length + 4, 1)
    return Buffer.concat([head, body])
  }
  // ReadyForQuery and a fatal error in one packet, as from a server that is shutting down.
  const end = Buffer.from('SFATAL\0C57P01\0Mterminating connection due to administrator command\0\0')
  const farewell = [message('R', Buffer.alloc(4)), message('Z', Buffer.from('I')), message('E', end)]
  const stranger = createServer((socket) => {
    socket.on('error', () => {})
    socket.once('data', () => socket.end(Buffer.concat(farewell)))
  })

  await new Promise<void>((resolve) => stranger.listen(0, '127.0.0.1', resolve))
  const { port } = stranger.address() as AddressInfo
  const config = { connectionString: `postgres://anybody@127.0.0.1:${port}/any` }
  expect(await faultOf(journal({ timeoutMs: 2000 }, config).countOpen())).toMatch(/unavailable|timeout/)
  await new Promise((resolve) => stranger.close(resolve))
})

describe('leasing entries', () => {
  test('a worker leases only a few entries while the billing API returns 503', { tags: 'full' }, async () => {
    const store = journal()
    const fakeApi = createFakeApi({ faults: [status(503)] })
    const billing = createBillingClient({
      baseUrl: 'https://api.example.com',
      scope: 'org_1/test',
      journal: store,
      fetch: fakeApi.fetch,
    })
    const nowMs = Date.now()

    // More entries than a client sends one at a time after starting.
    for (let number = 1; number <= 300; number += 1) await store.insert(order(number, { namedAtMs: nowMs }), [])
    const stop = billing.start()
    await vi.waitFor(() => expect(fakeApi.ledger.requests.length).toBeGreaterThan(0), PATIENCE)
    await new Promise((resolve) => setTimeout(resolve, 500))
    const held = `SELECT 1 FROM ${schema}.billonce_entries WHERE held_until_ms > extract(epoch FROM now()) * 1000`
    // No more than the worker starts at once.
    expect((await rowsOf(held)).length).toBeLessThanOrEqual(8)

    stop()
    await billing.close()
  })

  test('a client that was not started does not lease older entries', { tags: 'full' }, async () => {
    const store = journal()
    const fakeApi = createFakeApi({ faults: [delay(200)] })
    const billing = createBillingClient({
      baseUrl: 'https://api.example.com',
      scope: 'org_1/test',
      journal: store,
      fetch: fakeApi.fetch,
      concurrency: 1,
    })

    await store.insert(order(1, { namedAtMs: Date.now() - 60_000 }), [])
    // With concurrency 1, the second charge is read back from the journal when its turn comes.
    for (const operationId of ['own-1', 'own-2'])
      await billing.charge({ amount: 1, currency: 'eur' }, { operationId, background: true })
    await vi.waitFor(() => expect(fakeApi.ledger.effects).toHaveLength(2), { timeout: 10_000 })
    expect(await rowsOf(`SELECT held_by FROM ${schema}.billonce_entries WHERE operation_id = 'order-1'`)).toEqual([
      { held_by: null },
    ])
    await billing.close()
  })

  const kinds = ['charge']
  const take = (store: JournalStore, owner: string, more: Partial<Taking> = {}): Promise<Page> =>
    store.listDeliverable(order(1), 100, undefined, {
      owner,
      most: 10,
      holdMs: 60_000,
      kinds,
      due: 'any',
      sinceMs: 0,
      ...more,
    })

  test('leases each entry to only one of several concurrent workers', { tags: 'full' }, async () => {
    const all = [journal(), journal(), journal(), journal()]
    await Promise.all(Array.from({ length: 40 }, (_, number) => (all[0] ?? expect.fail()).insert(order(number), [])))
    const pages = await Promise.all(all.map((store, index) => take(store, `w#${index}`)))
    const keys = pages.flatMap(({ entries }) => entries.map(({ key }) => key))
    expect(new Set(keys).size).toBe(keys.length)
    expect((await take(journal(), 'late#1', { most: 99 })).entries).toHaveLength(40 - keys.length)
  })

  test('leases an entry again after an update, to the same owner, or after expiry', { tags: 'full' }, async () => {
    const store = journal()

    for (const number of [1, 2, 3]) await store.insert(order(number), [])
    expect((await take(store, 'a#1', { holdMs: 30_000 })).entries).toHaveLength(3)
    expect((await take(store, 'b#1')).entries).toEqual([])

    await store.replace(order(1, { version: 2 }))
    expect((await take(store, 'b#1')).entries).toEqual([order(1, { version: 2 })])
    expect((await take(store, 'a#1', { holdMs: 300 })).entries).toHaveLength(2)

    await new Promise((resolve) => setTimeout(resolve, 350))
    expect((await take(store, 'b#1')).entries).toHaveLength(3)
  })

  test('leases only entries that are due, of a requested kind, and not already leased', { tags: 'full' }, async () => {
    const store = journal()
    const nowMs = Date.now()
    const due = order(1)
    const later = { ...order(2), nextAttemptAtMs: nowMs + 50_000, notBeforeMs: nowMs + 40_000 } as JournalEntry
    const planned = { ...order(3), nextAttemptAtMs: nowMs + 30_000, notBeforeMs: 0 } as JournalEntry
    const claimed = {
      ...order(4, { state: 'sending' }),
      claim: { owner: 'other#1', untilMs: nowMs + 20_000 },
    } as JournalEntry
    const strange = order(5, { kind: 'usage' })

    for (const entry of [due, later, planned, claimed, strange]) await store.insert(entry, [])
    const names = async (how: Taking['due'], owner: string): Promise<string[]> =>
      (await take(store, owner, { due: how, holdMs: 1 })).entries.map(({ operationId }) => operationId)
    expect(await names('planned', 'a#1')).toEqual(['order-1'])

    await new Promise((resolve) => setTimeout(resolve, 20))
    expect(await names('not-before', 'b#1')).toEqual(['order-1', 'order-3'])

    await new Promise((resolve) => setTimeout(resolve, 20))
    expect(await names('any', 'c#1')).toEqual(['order-1', 'order-2', 'order-3'])

    const { left } = await take(store, 'd#1', { due: 'planned' })
    expect(left?.strange).toBe(1)

    await new Promise((resolve) => setTimeout(resolve, 20))
    const after = await take(store, 'e#1', { due: 'planned' })
    expect(after.left?.nextAtMs).toBe(nowMs + 20_000)
  })

  test('immediately takes over the leases of a dead process on this machine', async () => {
    const store = journal()

    await store.insert(order(1), [])
    const gone = store.owner.replace(/\/\d+\//, '/4194305/')
    expect(await store.isGone(gone)).toBe(true)
    expect((await take(store, `${gone}#1`)).entries).toHaveLength(1)
    expect((await take(store, 'b#1')).entries).toHaveLength(1)
    // An owner on another machine cannot be checked.
    expect(await store.isGone(`elsewhere${gone}`)).toBe(false)
  })

  test(
    'notifies watchers about an entry inserted by another process until the entry is leased',
    { tags: 'full' },
    async () => {
      const store = journal({ pollMs: 20 })
      let calls = 0
      const stop = store.watchDeliverable?.(
        order(1),
        () => kinds,
        () => (calls += 1),
      )

      await new Promise((resolve) => setTimeout(resolve, 100))
      expect(calls).toBe(0)

      await journal().insert(order(1), [])
      await vi.waitFor(() => expect(calls).toBeGreaterThan(0), PATIENCE)
      await take(store, 'a#1')
      // A poll that started before the lease may still call back, so wait for the calls to stop.
      const callsMeanwhile = async (): Promise<number> => {
        const before = calls
        await new Promise((resolve) => setTimeout(resolve, 150))
        return calls - before
      }
      await expect.poll(callsMeanwhile, PATIENCE).toBe(0)
      stop?.()
    },
  )

  test(
    'tells a watcher once about an entry that stays due, and again about a newer one',
    { tags: 'full' },
    async () => {
      const store = journal({ pollMs: 10 })
      const onDeliverable = vi.fn()
      await store.insert(order(1), [])

      // Each poll asks for the kinds.
      const listKinds = vi.fn(() => kinds)
      store.watchScopes?.(order(1).endpoint, listKinds, onDeliverable)
      await expect.poll(() => listKinds.mock.calls.length, PATIENCE).toBeGreaterThan(3)
      expect(onDeliverable).toHaveBeenCalledOnce()

      await store.insert(order(2), [])
      await expect.poll(() => onDeliverable.mock.calls.length, PATIENCE).toBe(2)
    },
  )

  test(
    'tells a watcher about an entry that another process has canceled and then reopened',
    { tags: 'full' },
    async () => {
      const { fetch } = createFakeApi()
      const credentials = () => Promise.reject(new Error('Signed out.'))
      const other = createBillingClient({
        baseUrl: 'https://api.test',
        scope: 'shop',
        journal: journal(),
        fetch,
        credentials,
      })
      const call = { operationId: 'order-1', background: true } as const
      const [listKinds, onDeliverable] = [vi.fn(() => kinds), vi.fn()]
      const waitForPolls = async (): Promise<void> => {
        const before = listKinds.mock.calls.length
        await expect.poll(() => listKinds.mock.calls.length, PATIENCE).toBeGreaterThan(before + 2)
      }
      journal({ pollMs: 10 }).watchScopes?.('https://api.test/', listKinds, onDeliverable)

      await other.charge({ amount: 450, currency: 'eur' }, call)
      await expect.poll(() => onDeliverable.mock.calls.length, PATIENCE).toBeGreaterThan(0)
      await other.cancel({ kind: 'charge', operationId: 'order-1' })
      await waitForPolls()
      onDeliverable.mockClear()

      // The reopened entry keeps its row ID.
      await other.charge({ amount: 450, currency: 'eur' }, { ...call, reopen: true })
      await other.close()

      await expect.poll(() => onDeliverable.mock.calls, PATIENCE).toContainEqual(['shop'])
    },
  )

  test.each([
    ['again after a failed read, which may have been its scan', 'unavailable', 2],
    ['only once if a read times out, because more scans would add to the load', 'timeout', 1],
  ] as const)('tells a watcher about a due entry %s', { tags: 'full' }, async (_, fault, count) => {
    const store = journal({ pollMs: 10 })
    const [listKinds, onDeliverable] = [vi.fn(() => kinds), vi.fn()]
    await store.insert(order(1), [])
    store.watchScopes?.(order(1).endpoint, listKinds, onDeliverable)
    await expect.poll(() => onDeliverable.mock.calls.length, PATIENCE).toBe(1)

    using run = vi.spyOn(Database.prototype, 'run')
    run.mockRejectedValueOnce(new JournalUnavailableError('The read has failed.', { fault }))
    await expect(store.countOpen()).rejects.toMatchObject({ fault })

    listKinds.mockClear()
    await expect.poll(() => listKinds.mock.calls.length, PATIENCE).toBeGreaterThan(3)
    expect(onDeliverable).toHaveBeenCalledTimes(count)
  })
})

test.runIf(isOurServer && canMountDisk())(
  'sends nothing while the disk is full, and recovers once there is space',
  { tags: 'full' },
  async () => {
    const own = await startPostgres()
    const disk = mkdtempSync(join(tmpdir(), 'billonce-disk-'))
    const ballast = join(disk, 'ballast')
    execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=8m', 'tmpfs', disk])
    const pool = poolOf({ connectionString: own.url, options: '-c default_tablespace=small' })
    pool.on('error', () => {})

    try {
      execFileSync('chown', ['postgres', disk])
      const maker = poolOf({ connectionString: own.url })
      maker.on('error', () => {})
      await maker.query(`CREATE TABLESPACE small LOCATION '${disk}'`)
      const fakeApi = createFakeApi()
      const { scope } = order(1)
      const retry = { baseDelayMs: 5 }
      const store = journal({ pool, pollMs: 20 })
      const billing = createBillingClient({
        baseUrl: 'https://api.example.com',
        scope,
        credentials: {},
        journal: store,
        fetch: fakeApi.fetch,
        retry,
      })
      // Random data, which PostgreSQL cannot compress.
      const notes = Array.from({ length: 80 }, () => randomBytes(6000).toString('base64'))
      const charge = (number: number): Promise<unknown> =>
        billing.charge(
          { amount: 500, currency: 'eur', metadata: { note: notes[number] ?? '' } },
          { operationId: `order-${number}`, background: number % 2 === 0 },
        )
      for (let number = 0; number < 10; number += 1) await charge(number)
      await vi.waitFor(async () => expect(await store.countOpen()).toEqual([]), PATIENCE)
      writeFileSync(ballast, new Uint8Array(await roomIn(disk)))
      let [sent, refused] = [0, 0]
      for (let number = 10; number < 80; number += 1) {
        sent = fakeApi.ledger.requests.length
        const fault = await charge(number).then(
          () => undefined,
          (error: unknown) => error as JournalUnavailableError,
        )
        // Inserts still succeed while existing pages have room.
        if (!fault) continue
        expect(fault).toMatchObject({
          code: 'ERR_JOURNAL_UNAVAILABLE',
          fault: 'full',
          sentByThisCall: false,
          cause: { code: '53100' },
        })
        expect(fakeApi.ledger.requests.length).toBe(sent)
        refused += 1
        if (refused === 5) break
      }
      expect(refused).toBe(5)
      removeTree(ballast)
      for (let number = 0; number < 80; number += 1) await charge(number)
      await vi.waitFor(async () => expect(await store.countOpen()).toEqual([]), PATIENCE)
      expect(fakeApi.ledger.effects).toHaveLength(80)
      await billing.close()
      await store.close()
    } finally {
      await own.stop()
      execFileSync('umount', [disk])
      removeTree(disk)
    }
  },
)

async function roomIn(place: string): Promise<number> {
  const { bavail, bsize } = await statfs(place)
  return bavail * bsize
}

test("corrects a wrong local clock to the database server's time", { tags: 'full' }, async () => {
  const store = journal()

  await store.clock?.look()
  expect(Math.abs((store.clock?.atMs(Date.now()) ?? 0) - Date.now())).toBeLessThan(100)

  const real = Date.now
  const beganAtMs = real()
  // A correction can be off by the round trip of its query, which is at most the time that has passed.
  const expectCorrected = ({ clock }: JournalStore): void =>
    expect(Math.abs((clock?.atMs(Date.now()) ?? 0) - real())).toBeLessThan(real() - beganAtMs + 100)
  vi.spyOn(Date, 'now').mockImplementation(() => real() + 3_600_000)
  try {
    const other = journal()
    await other.clock?.look()
    expectCorrected(other)
    // An open journal adjusts its clock with the next commit.
    await store.insert(order(1), [])
    expectCorrected(store)
  } finally {
    vi.restoreAllMocks()
  }
})

describe('two machines whose clocks differ by ten minutes', { tags: 'full' }, () => {
  const clocks = new AsyncLocalStorage<number>()
  /** The clock of the machine that runs `start()`, whose work has no context. */
  let startedOffMs = 0
  beforeEach(() => {
    const real = Date.now
    startedOffMs = 0
    vi.spyOn(Date, 'now').mockImplementation(() => real() + (clocks.getStore() ?? startedOffMs))
  })
  afterEach(() => {
    vi.restoreAllMocks()
  })

  test.each([
    ['behind', -300_000],
    ['ahead', 300_000],
  ])("a lease from the machine that is %s expires by the server's clock", async (_, offMs) => {
    const fakeApi = createFakeApi()
    const options = { baseUrl: 'https://api.example.com', scope: 'org_1/test' }
    const first = clocks.run(offMs, () =>
      createBillingClient({
        ...options,
        journal: journal(),
        async fetch(...request) {
          await fakeApi.fetch(...request)
          return await new Promise(() => {})
        },
      }),
    )
    const paying = clocks.run(offMs, () => first.charge({ amount: 1250, currency: 'eur' }, { operationId: 'order-1' }))
    paying.catch(() => {})
    await vi.waitFor(() => expect(fakeApi.ledger.effects).toHaveLength(1), PATIENCE)
    const [held] = await rowsOf(
      `SELECT (held_until_ms - extract(epoch FROM clock_timestamp()) * 1000)::float8 AS ms FROM ${schema}.billonce_entries`,
    )
    // The lease covers up to two 30 s attempts plus a minute.
    expect(held?.['ms']).toBeGreaterThan(80_000)
    expect(held?.['ms']).toBeLessThan(121_000)

    startedOffMs = -offMs
    const store = journal({ pollMs: 20 })
    const second = createBillingClient({ ...options, journal: store, fetch: fakeApi.fetch })
    const stop = second.start()
    await new Promise((resolve) => setTimeout(resolve, 1500))
    expect(fakeApi.ledger.requests).toHaveLength(1)

    // Expire the lease.
    const [entry = expect.fail()] = (await store.list({}, 1)).entries
    const untilMs = Number((await rowsOf(`SELECT (${NOW_MS})::float8 AS ms`))[0]?.['ms']) - 1
    const claim = { owner: entry.claim?.owner ?? '', untilMs }
    expect(await store.replace({ ...entry, version: entry.version + 1, claim })).toBe(true)
    await vi.waitFor(() => expect(fakeApi.ledger.requests).toHaveLength(2), PATIENCE)
    await vi.waitFor(async () => expect((await store.list({}, 1)).entries[0]?.state).toBe('succeeded'), PATIENCE)
    expect(fakeApi.ledger.effects).toHaveLength(1)
    stop()
    await Promise.all([first.close({ withinMs: 0 }), second.close()])
  })
})

describe('session settings', { tags: 'full' }, () => {
  /** Reads all session settings, as the next user of the connection would see them. */
  const settingsOf = async (client: pg.Pool | pg.PoolClient): Promise<unknown> =>
    (await client.query(`SELECT name, setting FROM pg_settings WHERE name !~ '[.]' ORDER BY name`)).rows

  test('returns pooled connections with unchanged settings, even after errors', async () => {
    const options =
      '-c synchronous_commit=off -c lock_timeout=7s -c statement_timeout=61s -c search_path=elsewhere -c idle_in_transaction_session_timeout=62s'
    const pool = poolOf({ max: 1, options })

    const before = await settingsOf(pool)
    const store = journal({ pool })
    const taking: Taking = { owner: 'a#1', most: 9, holdMs: 1, kinds: ['charge'], due: 'any', sinceMs: 0 }
    const next = order(1, { version: 2, state: 'succeeded' })
    const steps: Readonly<Record<string, () => Promise<unknown>>> = {
      'the making of the tables': () => store.countOpen(),
      insert: () => store.insert(order(1), []),
      'conflicting insert': () => store.insert(order(1), []),
      'handing out': () => store.listDeliverable(order(1), 9, undefined, taking),
      replace: () => store.replace(next),
      'conflicting replace': () => store.replace(next),
      prune: () => store.listPrunable?.(next, { bodiesAtMs: Date.now(), entriesAtMs: {} }, 9) ?? expect.fail(),
      remove: () => store.remove([next]),
      migration: () => migratePostgresJournal(pool, { schema }),
      'a statement that fails': async () => {
        await admin.query(`ALTER TABLE ${schema}.billonce_entries ADD CONSTRAINT no CHECK (operation_id <> 'order-2')`)
        expect(await faultOf(store.insert(order(2), []))).toBe('unavailable')
      },
      'a migration that fails': async () => {
        await admin.query(`UPDATE ${schema}.billonce_meta SET value = 'x' WHERE name = 'format'`)
        expect(await faultOf(migratePostgresJournal(pool, { schema }))).toBe('damaged')
      },
    }
    for (const [name, step] of Object.entries(steps)) {
      await step()
      expect(await settingsOf(pool), name).toEqual(before)
    }
    expect(pool.totalCount).toBe(1)
  })

  test("does not change the settings of the caller's transaction", async () => {
    const pool = poolOf({ options: '-c synchronous_commit=off -c lock_timeout=7s' })
    const store = journal({ pool })

    await store.countOpen()
    const transaction = await pool.connect()
    try {
      await transaction.query('BEGIN')
      const before = await settingsOf(transaction)
      const within = await store.within?.(transaction)
      expect(await within?.insert(order(1), [])).toEqual({ inserted: true })
      expect(await within?.replace(order(1, { version: 2 }))).toBe(true)
      expect(await settingsOf(transaction)).toEqual(before)
      await transaction.query('COMMIT')
    } finally {
      transaction.release()
    }
  })
})

/** Captures the statement for the first page of a listing. */
async function listOf(
  filter: Parameters<typeof listFiltered>[2],
  isNewestFirst = false,
): Promise<{ text: string; values: unknown[] }> {
  let last = { text: '', values: [] as unknown[] }
  const runStatement = (text: string, values: unknown[]): Promise<[]> => {
    last = { text, values }
    return Promise.resolve([])
  }
  await listFiltered(runStatement, readTableNames({ schema }), filter, { limit: 10, after: undefined, isNewestFirst })
  return last
}

test('every statement uses an index on a table with 200,000 final entries', { tags: 'long' }, async () => {
  const store = journal()

  await store.insert(order(0), [])
  await store.insert(order(1, { state: 'unknown' }), [])
  const columns = 'subject_id, nth, place_id, endpoint, version, scope, subject, operation_id, named_at_ms, entry'
  await admin.query(`INSERT INTO ${schema}.billonce_entries (key_id, name_id, state, kind, key, prunable_from_ms, is_lean, ${columns})
    SELECT gen_random_uuid(), gen_random_uuid(), 'succeeded', (ARRAY['charge', 'usage', 'credits'])[1 + number % 3],
      'key-' || number, 1760000000000 + number, number % 2 = 0, ${columns}
    FROM ${schema}.billonce_entries, generate_series(1, 100000) AS number`)
  const names = readTableNames({ schema })
  const sql = buildStatements(names, { ownsTransaction: true })
  const { place_id: place, key_id: id, name_id: nameId } = toRow(order(0))
  const { endpoint, scope } = order(0)
  const open = await listOf({ endpoint, scope, states: ['pending', 'sending', 'accepted', 'unknown'] })
  const newest = await listOf({ endpoint, scope, states: ['pending', 'unknown'] }, true)
  const openAnywhere = await listOf({ states: ['unknown'] })
  const named = await listOf({ scope, kind: 'charge', operationId: 'order-0' })
  const row = toRow(order(7))
  const many = Array.from({ length: 256 }, (_, number) => toRow(order(1000 + number)))
  const ids = many.map((one) => one.key_id)
  const changes = toRow(order(0, { version: 2 }))
  const { insert, replace, remove, get, getByKey, history, found, deliverable, count, knowsSince } = sql
  const dueNow = [place, 1_759_999_999_999, ['usage'], [1_760_000_000_050], '', false, -Number.MAX_VALUE, '0', 101]
  const explained: readonly (readonly [name: string, text: string, values: unknown[]])[] = [
    ['insert', insert, ['200', ...toColumnArrays([row]), ['']]],
    ['replace', replace, ['200', ...toChangeArrays([changes])]],
    ['insertOne', sql.insertOne, ['200', ...toColumnArrays([row]).flat()]],
    ['replaceOne', sql.replaceOne, ['200', ...toChangeArrays([changes]).flat()]],
    ['remove', remove, ['200', [0], [id], [1], [nameId]]],
    ['confirm', sql.confirm, ['200']],
    ['get', get, [[id]]],
    ['getFromPrimary', sql.getFromPrimary, [id]],
    ['historyFromPrimary', sql.historyFromPrimary, [nameId]],
    ['prunableScopes', sql.prunableScopes, [endpoint]],
    ['getByKey', getByKey, ['key-7']],
    ['history', history, [[nameId]]],
    ['found', found, [[id], [nameId], ['00000000-0000-0000-0000-000000000000']]],
    ['deliverable', deliverable, [place, '0', 64]],
    ['count', count, []],
    ['knowsSince', knowsSince, [[nameId]]],
    ['prunable', sql.prunable, dueNow],
    ['take', sql.take, [place, '0', ['charge'], 'planned', ['a'], 16, 'a', 60_000, '-Infinity']],
    ['left', sql.left, [place, ['charge'], 'a']],
    ['dueScopes', sql.dueScopes, [['charge']]],
    ['list newest open', newest.text, newest.values],
    ['list open', open.text, open.values],
    ['list open anywhere', openAnywhere.text, openAnywhere.values],
    ['list of a name', named.text, named.values],
    // Batches of the maximum size.
    ['insert of many', insert, ['200', ...toColumnArrays(many), many.map(() => '')]],
    ['replace of many', replace, ['200', ...toChangeArrays(many)]],
    ['remove of many', remove, ['200', many.map((_, task) => task), ids, many.map(() => 1), ids]],
    ['get of many', get, [ids]],
    ['history of many', history, [ids]],
    ['found of many', found, [ids, ids, ids]],
  ]
  // Fails when a new statement is missing from the list above.
  expect(explained.map(([name]) => name)).toEqual(expect.arrayContaining(Object.keys(sql)))

  // Check the plans both without and with table statistics.
  for (const step of ['SELECT 1', `VACUUM ANALYZE ${schema}.billonce_entries`]) {
    await admin.query(step)
    for (const [name, text, values] of explained) {
      const client = await admin.connect()
      await client.query('BEGIN')
      const { rows } = await client.query<Record<string, unknown>>(
        `EXPLAIN (ANALYZE, BUFFERS, COSTS OFF, TIMING OFF) ${text}`,
        values,
      )
      await client.query('ROLLBACK')
      client.release()
      const plan = rows.map((line) => String(line['QUERY PLAN'])).join('\n')
      expect(plan, name).not.toMatch(/Seq Scan on billonce_entries/)
      // Count the 8 kB pages that were read. The table and its indexes have about 40,000.
      const [, hit, read] = /Buffers: shared(?: hit=(\d+))?(?: read=(\d+))?/.exec(plan) ?? expect.fail(plan)
      const most = name.endsWith('of many') ? 40 * 256 : 300
      expect(Number(hit ?? 0) + Number(read ?? 0), `${name}\n${plan}`).toBeLessThan(most)
    }
  }
  expect(await store.countOpen()).toHaveLength(2)
  expect((await store.list({ states: ['unknown', 'pending'], endpoint, scope }, 10)).entries).toHaveLength(2)
})

test('polls and listings use the partial indexes even with stale planner statistics', { tags: 'full' }, async () => {
  const store = journal()

  await store.insert(order(0), [])
  const columns =
    'subject_id, nth, place_id, endpoint, key, version, scope, kind, subject, operation_id, named_at_ms, is_lean, entry'
  await admin.query(`ALTER TABLE ${schema}.billonce_entries SET (autovacuum_enabled = off)`)
  await admin.query(`INSERT INTO ${schema}.billonce_entries (key_id, name_id, state, planned_at_ms, not_before_ms, ${columns})
    SELECT gen_random_uuid(), gen_random_uuid(), CASE number % 3 WHEN 0 THEN 'unknown' ELSE 'pending' END, 0, 0, ${columns}
    FROM ${schema}.billonce_entries, generate_series(1, 20000) AS number`)
  await admin.query(`ANALYZE ${schema}.billonce_entries`)
  await admin.query(`UPDATE ${schema}.billonce_entries SET state = 'succeeded', prunable_from_ms = 1, is_lean = false`)
  await admin.query(`VACUUM ${schema}.billonce_entries`)
  const { dueScopes, deliverable, take, left } = buildStatements(readTableNames({ schema }), { ownsTransaction: true })
  const { place_id: place } = toRow(order(0))
  const { endpoint, scope } = order(0)
  const waiting = await listOf({ endpoint, scope, states: ['unknown'] })
  const explained: readonly (readonly [string, unknown[]])[] = [
    [dueScopes, [['charge']]],
    [deliverable, [place, '0', 64]],
    [left, [place, ['charge'], 'a']],
    [take, [place, '0', ['charge'], 'planned', ['a'], 16, 'a', 60_000, '-Infinity']],
    [waiting.text, waiting.values],
  ]
  for (const [text, values] of explained) {
    const plan = (await rowsOf(`EXPLAIN ${text}`, values)).map((row) => String(row['QUERY PLAN'])).join('\n')
    expect(plan).toMatch(/billonce_entries_(deliverable|waiting)/)
    expect(plan).not.toMatch(/Seq Scan on billonce_entries|entries_by_id on billonce_entries(?! e)/)
  }
})

describe('single writes and stored procedures', () => {
  test('writes nothing if synchronous_commit cannot be turned on', { tags: 'full' }, async () => {
    await journal().insert(order(1), [])

    await admin.query(
      `CREATE FUNCTION ${schema}.set_config(text, text, boolean) RETURNS text LANGUAGE sql AS $$SELECT 'off'$$`,
    )
    await admin.query(`SET LOCAL search_path = ${schema}, pg_catalog; ${postgresJournalSql({ schema })}`)
    const store = journal({}, { options: `-c search_path=${schema},pg_catalog` })
    expect(await faultOf(store.insert(order(2), []))).toBe('unavailable')
    expect(await faultOf(store.replace(order(1, { version: 2 })))).toBe('unavailable')
    expect((await store.list({}, 10)).entries).toEqual([order(1)])
  })

  test('does not reinsert a removed first revision while a later one exists', async () => {
    const store = journal()
    const [first, second] = [order(1), order(1, { revision: 2 })]
    await store.insert(first, [])
    await store.insert(second, [first])
    await store.remove([first])
    expect(await store.insert(first, [])).toEqual({ inserted: false, found: [second] })
  })

  /** Creates a journal on a single connection, and counts its procedure calls. */
  function watched(config: pg.PoolConfig = {}) {
    const pool = poolOf({ max: 1, ...config })
    const texts: string[] = []
    pool.on('connect', (client) => {
      const query = client.query.bind(client) as (...all: unknown[]) => never
      client.query = (...all: unknown[]) => {
        texts.push(String(all[0]))
        return query(...all)
      }
    })
    return { pool, store: journal({ pool }), calls: () => texts.filter((text) => text.startsWith('CALL')).length }
  }

  async function beginAndSettle(store: JournalStore, number: number): Promise<void> {
    const settled = order(number, { version: 2, state: 'succeeded' })
    expect(await store.insert(order(number), [])).toEqual({ inserted: true })
    expect(await store.replace(settled)).toBe(true)
    expect(await store.getByKey(settled.key)).toEqual([settled])
  }

  const dropProcedures = (): Promise<unknown> =>
    admin.query(`DROP PROCEDURE ${schema}.billonce_insert_one, ${schema}.billonce_replace_one`)

  test('calls the procedures and leaves no prepared statement in the session', { tags: 'full' }, async () => {
    const { pool, store, calls } = watched()
    await beginAndSettle(store, 1)
    expect(calls()).toBe(2)
    expect((await pool.query('SELECT FROM pg_prepared_statements')).rows).toEqual([])
  })

  test('works without the procedures, and postgresJournalSql() adds them', { tags: 'full' }, async () => {
    await migratePostgresJournal(admin, { schema })
    await dropProcedures()
    const [before, after] = [watched(), watched()]
    await beginAndSettle(before.store, 1)
    await admin.query(postgresJournalSql({ schema }).replaceAll('\n', '\r\n'))
    await beginAndSettle(after.store, 2)
    expect(before.calls()).toBe(0)
    expect(after.calls()).toBe(2)
  })

  test('falls back to plain statements if the procedures are dropped while running', { tags: 'full' }, async () => {
    const { store, calls } = watched()
    await beginAndSettle(store, 1)
    await dropProcedures()
    await beginAndSettle(store, 2)
    await beginAndSettle(store, 3)
    expect(calls()).toBe(4)
  })

  test('writes to the right table after the schema was renamed', { tags: 'full' }, async () => {
    const old = `${schema}_old`
    await migratePostgresJournal(admin, { schema: old })
    await admin.query(`ALTER SCHEMA ${old} RENAME TO ${schema}`)
    await migratePostgresJournal(admin, { schema: old })
    await beginAndSettle(journal(), 1)
    expect((await journal({ schema: old }).list({}, 10)).entries).toEqual([])
  })

  describe.skipIf(!isOurServer)('with a second role', { tags: 'full' }, () => {
    let role = ''
    beforeEach(async () => {
      role = `${schema}_app`
      await migratePostgresJournal(admin, { schema })
      await admin.query(`CREATE ROLE ${role}; GRANT ALL ON SCHEMA ${schema} TO ${role};
        GRANT ALL ON ALL TABLES IN SCHEMA ${schema} TO ${role}`)
    })

    test('migrates and writes without permission to replace or call the procedures', async () => {
      await admin.query(`REVOKE EXECUTE ON ALL PROCEDURES IN SCHEMA ${schema} FROM PUBLIC`)
      const { pool, store } = watched({ options: `-c role=${role}` })
      await migratePostgresJournal(pool, { schema })
      await beginAndSettle(store, 1)
    })

    test("does not call a procedure whose owner differs from the table's", async () => {
      await admin.query(`ALTER PROCEDURE ${schema}.billonce_insert_one OWNER TO ${role}`)
      const { store, calls } = watched()
      await beginAndSettle(store, 1)
      expect(calls()).toBe(1)
    })
  })

  test('does not cache a sequential scan plan while the table is small', { tags: 'full' }, async () => {
    const { pool, store } = watched()

    await beginAndSettle(store, 0)
    await admin.query(`VACUUM ANALYZE ${schema}.billonce_entries`)
    const scans = async (): Promise<unknown> =>
      (await pool.query('SELECT sum(seq_scan) FROM pg_stat_xact_user_tables WHERE schemaname = $1', [schema])).rows
    // The statistics are per transaction. PostgreSQL may cache a generic plan from the sixth call on.
    await pool.query('BEGIN')
    const before = await scans()
    for (let number = 1; number <= 8; number += 1) {
      await store.insert(order(number), [])
      await store.replace(order(number, { version: 2 }))
    }
    expect(await scans()).toEqual(before)
    await pool.query('ROLLBACK')
  })
})
