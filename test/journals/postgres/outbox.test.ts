// @fresh-modules
/** `enqueueIn` on a real PostgreSQL server: an order and its charge in one transaction. */
import { createBillingClient, defineWrite, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions, BillingEvent } from 'billonce'
import { enqueueIn, migratePostgresJournal, postgresJournal } from 'billonce/postgres'
import type { PostgresClient } from 'billonce/postgres'
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import pg from 'pg'
import { afterAll, afterEach, beforeAll, beforeEach, describe, expect, test, vi } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { newDatabase } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { BASE_URL, coffee, listAllEntries, SCOPE } from '../../support/world.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

let server: PostgresServer
let pool: pg.Pool
let fakeApi: FakeApi
let clients: BillingClient[] = []
let schemas = 0
let schema = ''

beforeAll(async () => {
  server = await newDatabase()
})
afterAll(async () => {
  await server?.stop()
})
beforeEach(async () => {
  schema = `enqueue_${++schemas}`
  pool = new pg.Pool({ connectionString: server.url })
  fakeApi = createFakeApi()
  await pool.query('CREATE TABLE IF NOT EXISTS orders (id text PRIMARY KEY)')
  await pool.query('TRUNCATE orders')
})
afterEach(async () => {
  // Close the transactions that a failed test left open, or cleanup would block on them.
  for (const connection of begun) connection.release(true)
  begun.clear()
  await Promise.all(clients.map((client) => client.close()))
  clients = []
  await pool.end()
})

const begun = new Set<pg.PoolClient>()

async function begin(): Promise<pg.PoolClient> {
  const transaction = await pool.connect()
  begun.add(transaction)
  await transaction.query('BEGIN')
  return transaction
}

async function end(transaction: pg.PoolClient, how: 'COMMIT' | 'ROLLBACK' | 'a lost connection'): Promise<void> {
  if (how !== 'a lost connection') await transaction.query(how)
  begun.delete(transaction)
  transaction.release(how === 'a lost connection')
}

/** Creates a client with its own journal on the shared tables, as another process would. */
function client(options: Partial<BillingClientOptions> = {}): BillingClient {
  const billing = createBillingClient({
    baseUrl: BASE_URL,
    scope: SCOPE,
    journal: postgresJournal({ pool, schema, pollMs: 20 }),
    fetch: fakeApi.fetch,
    credentials: { authorization: 'Bearer sk_test' },
    ...options,
  })
  clients.push(billing)
  return billing
}

async function inTransaction<T>(
  use: (transaction: PostgresClient) => Promise<T>,
  how: 'COMMIT' | 'ROLLBACK' = 'COMMIT',
): Promise<T> {
  const transaction = await begin()
  const result = await use(transaction)
  await end(transaction, how)
  return result
}

const place =
  (billing: BillingClient, id: string, amount: number = coffee.amount) =>
  async (transaction: PostgresClient) => {
    await transaction.query('INSERT INTO orders VALUES ($1)', [id])
    return await enqueueIn(billing, transaction, 'charge', { ...coffee, amount }, { operationId: id })
  }

const orders = async (): Promise<unknown[]> => (await pool.query('SELECT id FROM orders ORDER BY id')).rows

test('commits the order with its charge, which a running worker sends once', { tags: 'full' }, async () => {
  const worker = client()
  const stop = worker.start()
  const billing = client()

  const outcome = await inTransaction(place(billing, 'order-1'))
  expect(outcome).toMatchObject({ status: 'queued', revision: 1, attempts: 0, durable: true })

  await vi.waitFor(
    async () => expect(await billing.find({ key: outcome.key })).toMatchObject({ status: 'succeeded' }),
    {
      timeout: 10_000,
    },
  )
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(fakeApi.ledger.requests.map(({ key }) => key)).toEqual([outcome.key])
  expect(await orders()).toEqual([{ id: 'order-1' }])
  stop()
})

test('hides the entry and sends nothing until the commit', { tags: 'full' }, async () => {
  const billing = client()

  const transaction = await begin()
  await place(billing, 'order-1')(transaction)
  expect(await billing.resume()).toMatchObject({ total: 0 })
  expect(await client().find({ kind: 'charge', operationId: 'order-1' })).toBeUndefined()
  expect(fakeApi.ledger.requests).toEqual([])

  await end(transaction, 'COMMIT')
  expect(await billing.resume()).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each(casesOfRun(['ROLLBACK', 'a lost connection'] as const))(
  'stores neither the order nor the charge after %s',
  async (how) => {
    const billing = client()

    const transaction = await begin()
    const outcome = await place(billing, 'order-1')(transaction)
    expect(outcome.status).toBe('queued')

    await end(transaction, how)
    expect(await billing.resume()).toMatchObject({ total: 0 })
    expect(await listAllEntries(billing)).toEqual([])
    expect(await orders()).toEqual([])
    expect(fakeApi.ledger.requests).toEqual([])

    // The operation ID can be reused, even with another amount.
    await inTransaction(place(billing, 'order-1', 999))
    expect(await billing.resume()).toMatchObject({ succeeded: 1 })
    expect(fakeApi.ledger.effects.map(({ params }) => params['amount'])).toEqual([999])
  },
)

test('validates built-in and custom writes, and derives the same keys as a direct call', { tags: 'full' }, async () => {
  const refund = defineWrite({
    kind: 'refund',
    path: 'v1/charges',
    method: 'POST',
    readParams: (params: { readonly charge: string }) => ({ ...params, amount: 1, currency: 'eur' }),
    readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
  })
  const billing = client({ writes: [refund] })

  await inTransaction(async (transaction) => {
    await enqueueIn(billing, transaction, 'usage', { meter: 'exports', quantity: 3 }, { operationId: 'job-7' })
    await enqueueIn(billing, transaction, 'credits', { amount: 4 }, { operationId: 'image-5' })
    await enqueueIn(billing, transaction, refund, { charge: 'ch_1' }, { operationId: 'refund-1' })
    await expect(
      enqueueIn(billing, transaction, 'charge', { amount: 0.5, currency: 'eur' }, { operationId: 'order-1' }),
    ).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'amount' })
    await expect(
      enqueueIn(billing, transaction, 'charge', coffee, {
        operationId: 'order-1',
        signal: AbortSignal.abort(),
      } as never),
    ).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'signal' })
    await expect(
      enqueueIn(billing, transaction, 'nothing' as 'charge', coffee, { operationId: 'order-1' }),
    ).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'write' })
  })
  const views = await listAllEntries(billing)
  expect(views.map(({ kind, state }) => [kind, state])).toEqual([
    ['usage', 'pending'],
    ['credits', 'pending'],
    ['refund', 'pending'],
  ])

  // The key is the same as for a direct call.
  const direct = createBillingClient({
    baseUrl: BASE_URL,
    scope: SCOPE,
    journal: memoryJournal(),
    fetch: fakeApi.fetch,
  })
  const same = await direct.recordUsage({ meter: 'exports', quantity: 3 }, { operationId: 'job-7' })
  expect(views[0]?.key).toBe(same.key)
  await direct.close()
})

describe('enqueueing an existing operation', () => {
  test('throws on different parameters and leaves the transaction usable', { tags: 'full' }, async () => {
    const billing = client()
    const events: BillingEvent[] = []
    billing.subscribe((event) => events.push(event))

    await billing.charge(coffee, { operationId: 'order-1' })
    events.length = 0
    await inTransaction(async (transaction) => {
      await transaction.query("INSERT INTO orders VALUES ('order-0')")
      await expect(place(billing, 'order-1', 999)(transaction)).rejects.toMatchObject({
        code: 'ERR_OPERATION_CONFLICT',
        fields: ['amount'],
      })
      await expect(
        enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-2', revision: 1 }),
      ).resolves.toMatchObject({ status: 'queued' })
      await expect(
        enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-2', revision: 2 }),
      ).rejects.toMatchObject({ code: 'ERR_REVISION_REFUSED', reason: 'earlier-revision-open' })
      await transaction.query("INSERT INTO orders VALUES ('order-3')")
    })
    expect(await orders()).toHaveLength(3)
    expect(events.map(({ type }) => type)).toEqual(['conflict', 'revision-refused'])
  })

  test('returns the outcome of a final entry, and queued for an open one', { tags: 'full' }, async () => {
    const billing = client()

    const made = await billing.charge(coffee, { operationId: 'order-1' })
    await inTransaction(async (transaction) => {
      expect(await place(billing, 'order-1')(transaction)).toMatchObject({ status: 'succeeded', key: made.key })
      const queued = await place(billing, 'order-2')(transaction)
      expect(await enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-2' })).toEqual(queued)
    })
    expect(await listAllEntries(billing)).toHaveLength(2)
    expect(await billing.resume()).toMatchObject({ total: 1, succeeded: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(2)
  })

  test(
    'matches another Unicode form of the ID, and rejects an ID that contains "undefined"',
    { tags: 'full' },
    async () => {
      const billing = client()
      const [typed, listed] = ['Müller.pdf'.normalize('NFC'), 'Müller.pdf'.normalize('NFD')]

      const first = await inTransaction((db) => enqueueIn(billing, db, 'charge', coffee, { operationId: typed }))
      await inTransaction(async (db) => {
        const again = await enqueueIn(billing, db, 'charge', coffee, { operationId: listed })
        expect(again).toMatchObject({ status: 'queued', key: first.key })
        await expect(
          enqueueIn(billing, db, 'charge', coffee, { operationId: 'order-undefined' }),
        ).rejects.toMatchObject({
          code: 'ERR_INVALID_INPUT',
          field: 'operationId',
        })
        // The transaction is still usable.
        await db.query("INSERT INTO orders VALUES ('order-0')")
      })
      expect(await billing.resume()).toMatchObject({ total: 1, succeeded: 1 })
      expect(fakeApi.ledger.effects).toHaveLength(1)
      expect(await orders()).toEqual([{ id: 'order-0' }])
    },
  )

  test('ignores an invisible character in the ID, and emits suspicious-id', { tags: 'full' }, async () => {
    const billing = client()
    const events: BillingEvent[] = []
    billing.subscribe((event) => events.push(event))

    for (const operationId of ['seat:None:2026-12', 'seat:None:2026-12\u200b'])
      await inTransaction((db) => enqueueIn(billing, db, 'charge', coffee, { operationId }))
    expect(events).toMatchObject([{ type: 'suspicious-id', part: 'None' }])

    await billing.resume()
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('ignores the options of a waiting call if they are undefined', async () => {
    const options = { operationId: 'order-1', background: undefined, deadlineMs: undefined, signal: undefined }

    const outcome = await inTransaction((db) => enqueueIn(client(), db, 'charge', coffee, options))

    expect(outcome.status).toBe('queued')
  })

  test('reopens a canceled entry only if the transaction commits', { tags: 'full' }, async () => {
    const billing = client()

    await billing.charge(coffee, { operationId: 'order-1', background: true, sendBeforeMs: 3_600_000 })
    await vi.waitFor(() => expect(fakeApi.ledger.effects).toHaveLength(1), 20_000)
    await inTransaction((transaction) => enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-2' }))
    await billing.cancel({ kind: 'charge', operationId: 'order-2' })
    const again = (transaction: PostgresClient) =>
      enqueueIn(billing, transaction, 'charge', { ...coffee, amount: 7 }, { operationId: 'order-2', reopen: true })
    expect(await inTransaction(again, 'ROLLBACK')).toMatchObject({ status: 'queued' })
    expect(await billing.find({ kind: 'charge', operationId: 'order-2' })).toMatchObject({ status: 'canceled' })
    expect(await inTransaction(again)).toMatchObject({ status: 'queued' })
    expect(await billing.resume()).toMatchObject({ succeeded: 1 })
  })

  test('makes a concurrent transaction wait, and stores one entry', { tags: 'full' }, async () => {
    const billing = client()

    const [one, two] = [await begin(), await begin()]
    const first = await enqueueIn(billing, one, 'charge', coffee, { operationId: 'order-1' })
    const second = enqueueIn(billing, two, 'charge', coffee, { operationId: 'order-1' })
    const third = client().charge(coffee, { operationId: 'order-1' })
    await new Promise((resolve) => setTimeout(resolve, 100))
    expect(fakeApi.ledger.requests).toEqual([])

    await end(one, 'COMMIT')
    // The third caller may have completed the charge by now.
    expect(await second).toMatchObject({ status: expect.stringMatching(/queued|succeeded/) as string, key: first.key })

    await end(two, 'COMMIT')
    expect(await third).toMatchObject({ status: 'succeeded', key: first.key })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expect(await listAllEntries(billing)).toHaveLength(1)
  })
})

describe('an unusable transaction', () => {
  test('rejects a pool, a client without BEGIN, or a non-PostgreSQL journal', async () => {
    const billing = client()
    const options = { operationId: 'order-1' }

    const idle = await pool.connect()
    for (const wrong of [pool, idle, {}, null, 'BEGIN']) {
      await expect(enqueueIn(billing, wrong as PostgresClient, 'charge', coffee, options)).rejects.toMatchObject({
        code: 'ERR_INVALID_INPUT',
        field: 'transaction',
      })
    }

    idle.release()
    const other = createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal: memoryJournal() })
    await inTransaction((transaction) =>
      expect(enqueueIn(other, transaction, 'charge', coffee, options)).rejects.toMatchObject({ field: 'billing' }),
    )
    expect(await listAllEntries(billing)).toEqual([])
  })

  test.each(
    casesOfRun([
      ['already opened', true],
      ['not opened yet', false],
    ] as const),
  )('rejects a transaction in another database (journal %s)', { tags: 'full' }, async (_, isKnown) => {
    const name = `other_${schemas}`

    await pool.query(`CREATE DATABASE ${name}`)
    const url = new URL(server.url)
    url.pathname = `/${name}`
    const elsewhere = new pg.Pool({ connectionString: url.href })
    try {
      const billing = client()
      await (isKnown ? billing : client()).find({ key: 'k' })
      await new Promise((resolve) => setTimeout(resolve, 5))
      await migratePostgresJournal(elsewhere, { schema })
      const transaction = await elsewhere.connect()
      await transaction.query('BEGIN')
      await expect(enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-1' })).rejects.toMatchObject(
        {
          code: 'ERR_INVALID_INPUT',
          field: 'transaction',
        },
      )
      transaction.release(true)
    } finally {
      await elsewhere.end()
      await pool.query(`DROP DATABASE ${name}`)
    }
  })

  test('rejects an aborted transaction with JournalUnavailableError', async () => {
    const billing = client()

    await billing.find({ key: 'k' })
    const transaction = await begin()
    await transaction.query('SELECT nothing').catch(() => {})
    await expect(enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-1' })).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      fault: 'unavailable',
    })

    await end(transaction, 'ROLLBACK')
    expect(await listAllEntries(billing)).toEqual([])
  })
})

test(
  'exposes SQLSTATE 40001 on a serialization failure, and a retry gets the existing entry',
  { tags: 'full' },
  async () => {
    const billing = client()

    await billing.find({ key: 'k' })
    const [one, two] = [await begin(), await begin()]
    for (const transaction of [one, two]) {
      await transaction.query('SET TRANSACTION ISOLATION LEVEL SERIALIZABLE')
      await transaction.query('SELECT FROM orders')
    }
    const first = await place(billing, 'order-1')(one)
    await end(one, 'COMMIT')
    const late = await enqueueIn(billing, two, 'charge', coffee, { operationId: 'order-1' }).catch(
      (reason: unknown) => reason,
    )
    expect(late).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault: 'timeout', cause: { code: '40001' } })

    await end(two, 'ROLLBACK')
    const again = await inTransaction((transaction) =>
      enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-1' }),
    )
    expect(again).toMatchObject({ status: 'queued', key: first.key })
    expect(await listAllEntries(billing)).toHaveLength(1)
  },
)

test('reports a snapshot that predates the tables as unavailable, not as damaged', async () => {
  const billing = client()

  const transaction = await begin()
  await transaction.query('SET TRANSACTION ISOLATION LEVEL REPEATABLE READ')
  await transaction.query('SELECT FROM orders')
  await expect(place(billing, 'order-1')(transaction)).rejects.toMatchObject({
    code: 'ERR_JOURNAL_UNAVAILABLE',
    fault: 'unavailable',
    message: expect.stringContaining('snapshot') as string,
  })

  await end(transaction, 'ROLLBACK')
  expect(await inTransaction(place(billing, 'order-1'))).toMatchObject({ status: 'queued' })
})

test('rejects an unlogged table when enqueueIn is the first call', async () => {
  await migratePostgresJournal(pool, { schema })

  await pool.query(`ALTER TABLE ${schema}.billonce_entries SET UNLOGGED`)
  await inTransaction(async (transaction) => {
    await expect(place(client(), 'order-1')(transaction)).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
      message: expect.stringContaining('unlogged') as string,
    })
  })
})

test('works with a pool of one connection', { tags: 'full' }, async () => {
  const small = new pg.Pool({ connectionString: server.url, max: 1 })

  await migratePostgresJournal(small, { schema })
  const billing = client({ journal: postgresJournal({ pool: small, schema, migrate: false }) })
  const transaction = await small.connect()
  await transaction.query('BEGIN')
  expect(await enqueueIn(billing, transaction, 'charge', coffee, { operationId: 'order-1' })).toMatchObject({
    status: 'queued',
  })

  await transaction.query('COMMIT')
  transaction.release()
  expect(await billing.resume()).toMatchObject({ succeeded: 1 })

  await billing.close()
  await small.end()
})

test(
  "takes over another machine's lease only when it has expired by the server's clock",
  { tags: 'full' },
  async () => {
    const billing = client()

    await inTransaction(place(billing, 'order-1'))
    const [view] = await listAllEntries(billing)
    const store = postgresJournal({ pool, schema })
    const entry = (await store.get(BASE_URL, view?.key ?? '')) ?? expect.fail('It is there.')
    const nowMs = Date.now()
    await store.replace({
      ...entry,
      version: entry.version + 1,
      claim: { owner: 'another-machine#1', untilMs: nowMs + 1500 },
    })
    const real = Date.now
    // The local clock is an hour ahead, so by that clock the lease has expired.
    vi.spyOn(Date, 'now').mockImplementation(() => real() + 3_600_000)
    try {
      const worker = client()
      const stop = worker.start()
      await new Promise((resolve) => setTimeout(resolve, 700))
      expect(fakeApi.ledger.requests).toEqual([])
      await vi.waitFor(() => expect(fakeApi.ledger.effects).toHaveLength(1), { timeout: 10_000 })
      expect(real() - nowMs).toBeGreaterThanOrEqual(1400)
      stop()
    } finally {
      vi.restoreAllMocks()
    }
  },
)

test('resume() counts entries that other workers have leased as waiting', { tags: 'full' }, async () => {
  const billing = client()
  for (const id of ['order-1', 'order-2', 'order-3']) await inTransaction(place(billing, id))
  const store = postgresJournal({ pool, schema })
  const page = await store.listDeliverable({ endpoint: BASE_URL, scope: SCOPE }, 2)
  const claim = { owner: 'another-machine#1', untilMs: Date.now() + 60_000 }
  for (const entry of page.entries) await store.replace({ ...entry, claim, version: entry.version + 1 })
  expect(await billing.resume()).toMatchObject({ total: 3, succeeded: 1, waiting: 2 })
})

test.each(['ROLLBACK', 'ROLLBACK; BEGIN', 'ROLLBACK TO nested'])(
  'enqueueIn stores nothing if %s comes between any two of its statements',
  { tags: 'full' },
  async (rollback) => {
    await migratePostgresJournal(pool, { schema })
    const billing = client()
    let position = 0

    for (let isOvertaken = true; isOvertaken;) {
      position += 1
      const transaction = await begin()
      await transaction.query('SAVEPOINT nested')
      let sent = 0
      const query = async (text: string, values?: unknown[]) => {
        if (sent++ === position) await transaction.query(rollback)
        return await transaction.query(text, values)
      }
      const result = await enqueueIn(billing, { query }, 'charge', coffee, { operationId: 'order-1' }).catch(
        (error: unknown) => error,
      )
      isOvertaken = sent > position
      await end(transaction, isOvertaken ? 'COMMIT' : 'ROLLBACK')
      expect(result).toMatchObject(
        isOvertaken ? { message: expect.stringContaining('transaction end') } : { status: 'queued' },
      )
    }
    expect(position).toBeGreaterThan(2)
    expect((await pool.query(`SELECT FROM ${schema}.billonce_entries`)).rows).toEqual([])
  },
)

test('warns of usage that is older than the journal, which no worker will send', async () => {
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  const usage = { meter: 'exports', quantity: 3, occurredAt: new Date(Date.now() - 2 * 86_400_000) }

  await inTransaction((transaction) => enqueueIn(client(), transaction, 'usage', usage, { operationId: 'job-7' }))

  expect(warn).toHaveBeenCalledWith(expect.stringContaining('older than the journal'))
})
