/** A healthy database behind a pool that is exhausted, has dead connections, or caches reads. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createInbox } from 'billonce/inbox'
import { enqueueIn, postgresJournal } from 'billonce/postgres'
import type { PostgresPool } from 'billonce/postgres'
import pg from 'pg'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { findBouncer, newDatabase, startBouncer } from '../../support/postgres.ts'
import type { PostgresServer } from '../../support/postgres.ts'
import { coffee, setUp } from '../../support/world.ts'
import { blocksOf, textOf } from '../../docs/markdown.ts'
import { chairs, openShop } from '../../addons/stripe/shop.ts'

vi.setConfig({ testTimeout: 60_000, hookTimeout: 60_000 })

let server: PostgresServer
let schema = ''
let schemas = 0
beforeAll(async () => {
  server = await newDatabase()
})
afterAll(() => server.stop())
beforeEach(() => {
  schema = `pools_${++schemas}`
})

function openPool(config: pg.PoolConfig = {}): pg.Pool {
  const pool = new pg.Pool({ connectionString: server.url, ...config })
  onTestFinished(() => pool.end())
  return pool
}

const connectAll = (pool: pg.Pool) => Promise.all(Array.from({ length: 10 }, () => pool.connect()))

test('ten first transactions that hold all connections each enqueue a charge', { tags: 'full' }, async () => {
  const pool = openPool()
  const journal = postgresJournal({ pool, schema })
  const { billing, fakeApi } = setUp({ journal })

  const transactions = await connectAll(pool)
  await Promise.all(
    transactions.map(async (transaction, index) => {
      await transaction.query('BEGIN')
      await enqueueIn(billing, transaction, 'charge', coffee, { operationId: `order-${index}` })
    }),
  )
  for (const [index, transaction] of transactions.entries()) {
    await transaction.query(index === 0 ? 'ROLLBACK' : 'COMMIT')
    transaction.release()
  }
  await billing.resume()
  expect(fakeApi.ledger.effects).toHaveLength(9)
})

describe('a call at a full pool', () => {
  /** Starts a charge that waits for the pool's only connection. The test moves the clock of its deadline. */
  async function chargeAtFullPool({ timeoutMs = 20_000, connectionTimeoutMillis = 30_000 } = {}) {
    const pool = openPool({ max: 1, connectionTimeoutMillis })
    const { billing } = setUp({ journal: postgresJournal({ pool, schema, timeoutMs }) })
    await billing.charge(coffee, { operationId: 'first' })
    const held = await pool.connect()

    vi.useFakeTimers({ toFake: ['performance'] })
    onTestFinished(() => void vi.useRealTimers())
    const result = billing.charge(coffee, { operationId: 'order-1' }).catch((error: unknown) => error)
    while (pool.waitingCount === 0) await sleep(1)

    return { held, result, find: () => billing.find({ kind: 'charge', operationId: 'order-1' }) }
  }
  const namesPool = { code: 'ERR_JOURNAL_UNAVAILABLE', message: expect.stringContaining('The pool gave no connection') }

  test('stores nothing if it gets its connection with no time left', async () => {
    const { held, result, find } = await chargeAtFullPool()

    vi.advanceTimersByTime(19_900)
    held.release()

    expect(await result).toMatchObject({ ...namesPool, fault: 'timeout' })
    expect(await find()).toBeUndefined()
  })

  test('succeeds if it gets its connection in time', async () => {
    const { held, result } = await chargeAtFullPool()

    vi.advanceTimersByTime(19_500)
    held.release()

    expect(await result).toMatchObject({ status: 'succeeded' })
  })

  test.for([{ timeoutMs: 3000 }, { connectionTimeoutMillis: 3000 }])(
    'names the pool after %j',
    { tags: 'full' },
    async (limit) => {
      const { held, result } = await chargeAtFullPool(limit)

      vi.advanceTimersByTime(20_000)

      expect(await result.finally(() => held.release())).toMatchObject(namesPool)
    },
  )
})

describe('after a freeze has killed all ten idle connections', { tags: 'full' }, () => {
  /** The pool cannot know that a connection is dead until it is used. */
  async function freeze(pool: pg.Pool): Promise<void> {
    const reset = Object.assign(new Error('read ECONNRESET'), { code: 'ECONNRESET' })
    for (const client of await connectAll(pool)) {
      Object.assign(client, { query: () => Promise.reject(reset) })
      client.release()
    }
  }

  test.each([
    ['pg', (pool: pg.Pool): PostgresPool => pool],
    ['a wrapper', (pool: pg.Pool): PostgresPool => ({ connect: () => pool.connect() })],
  ])('a charge and a transaction succeed on a pool of %s', async (_, wrap) => {
    const pool = openPool()
    const journal = postgresJournal({ pool: wrap(pool), schema })
    const { billing, fakeApi } = setUp({ journal })

    await journal.countOpen()
    await freeze(pool)
    expect((await billing.charge(coffee, { operationId: 'order-1' })).status).toBe('succeeded')
    expect(fakeApi.ledger.requests).toHaveLength(1)

    await freeze(pool)
    const work = vi.fn<() => Promise<void>>(async () => {})
    await journal.transaction(work)
    expect(work).toHaveBeenCalledTimes(1)
  })

  test("the inbox's first and later requests succeed", async () => {
    const pool = openPool()
    const inbox = createInbox({ pool, schema })
    for (const key of ['first', 'second']) {
      await freeze(pool)
      const request = new Request('https://shop.example/', { method: 'POST', headers: { 'idempotency-key': key } })
      expect((await inbox.once(request, { account: 'ada' }, () => ({}))).status).toBe(200)
    }
  })
})

describe('behind a cache of reads', () => {
  function openCachingPool(isCacheable: (text: string) => boolean) {
    const pool = openPool()
    const cache = new Map<string, pg.QueryResult>()
    const counts = { statements: 0 }
    const connect: PostgresPool['connect'] = async () => {
      const client = await pool.connect()
      const query = async (text: string, values?: unknown[]) => {
        counts.statements += 1
        const key = JSON.stringify([text, values])
        const result = cache.get(key) ?? (await client.query(text, values))
        if (/^\s*(SELECT|WITH|\()/.test(text) && !/INSERT|UPDATE|DELETE/.test(text) && isCacheable(text))
          cache.set(key, result)
        return result
      }
      return { query, release: (error) => client.release(error) }
    }
    return { connect, cache, counts }
  }
  const order = { ...chairs, paymentMethod: 'pm_card_visa' }

  test("no read is cached by Hyperdrive's rules", { tags: 'full' }, async () => {
    const pool = openCachingPool((text) => !text.includes('now()'))
    const shop = openShop({ journal: postgresJournal({ pool, schema }) })

    expect(await shop.payments.find('order-991')).toBeUndefined()
    expect((await shop.payments.charge('order-991', order)).status).toBe('paid')

    await shop.payments.resume()
    await shop.journal.listNewest?.({ flagged: true }, 10)
    await shop.journal.listSuccesses?.({ endpoint: 'none', scope: 'none', kind: 'charge', atMs: 0, side: 'later' }, 10)
    await shop.journal.listPrunableScopes?.('none', { bodiesAtMs: 0, entriesAtMs: {} })
    expect((await shop.payments.find('order-991'))?.status).toBe('paid')
    expect([...pool.cache.keys()]).toEqual([])
  })

  test(
    'a read that stays stale gets an error that names the cause, after a few statements',
    { tags: 'full' },
    async () => {
      const direct = openShop({ journal: postgresJournal({ pool: openPool(), schema }) })

      await direct.payments.resume()
      const pool = openCachingPool(() => true)
      const cached = direct.newBackend({ journal: postgresJournal({ pool, schema }) })
      await cached.find('order-991')
      await direct.payments.charge('order-991', order)
      pool.counts.statements = 0
      await expect(cached.charge('order-991', order)).rejects.toThrow(/stale reads.*Hyperdrive/)
      expect(pool.counts.statements).toBeLessThan(20)
      expect(direct.stripe.ledger.charges).toHaveLength(1)
    },
  )

  test('a read that is stale only briefly is repeated', { tags: 'full' }, async () => {
    const pool = openCachingPool((text) => text.includes('for_id'))
    const journal = postgresJournal({ pool, schema })
    const entry = sampleEntry()

    await journal.get(entry.endpoint, entry.key)
    await journal.insert(entry, [])
    const reading = journal.get(entry.endpoint, entry.key)
    const { statements } = pool.counts
    await vi.waitFor(() => expect(pool.counts.statements).toBeGreaterThan(statements + 2), {
      interval: 1,
      timeout: 10_000,
    })
    pool.cache.clear()
    expect(await reading).toEqual(entry)
  })

  test('an entry that another process has pruned is not taken for a stale read', async () => {
    const [journal, other] = [
      postgresJournal({ pool: openPool(), schema }),
      postgresJournal({ pool: openPool(), schema }),
    ]
    const entry = sampleEntry({ state: 'succeeded' })

    await journal.insert(entry, [])
    await other.remove([entry])
    expect(await journal.get(entry.endpoint, entry.key)).toBeUndefined()
    expect(await journal.history(entry)).toEqual([])
  })
})

test.each([
  ['may only select', '-c role=pools_reader'],
  ['is read-only', '-c default_transaction_read_only=on'],
])('find reports a paid order if the session %s', { tags: 'full' }, async (_, options) => {
  const owner = openPool()
  const withoutCallbacks = { onPaid: undefined, onFailed: undefined }
  const shop = openShop({ journal: postgresJournal({ pool: owner, schema }), backend: withoutCallbacks })

  await shop.payments.charge('order-991', { ...chairs, paymentMethod: 'pm_card_visa' })
  await owner.query(`CREATE ROLE pools_reader; GRANT USAGE ON SCHEMA ${schema} TO pools_reader;
    GRANT SELECT ON ALL TABLES IN SCHEMA ${schema} TO pools_reader`)
  onTestFinished(async () => void (await owner.query('DROP OWNED BY pools_reader; DROP ROLE pools_reader')))
  const journal = postgresJournal({ pool: openPool({ options }), schema, migrate: false })
  expect((await shop.newBackend({ journal, onPaid() {} }).find('order-991'))?.status).toBe('paid')
})

test.runIf(findBouncer())(
  "PgBouncer takes the manual's statement_timeout on the role, but none on the pool",
  { tags: 'full' },
  async () => {
    const printed = blocksOf(textOf('docs/production/postgres.md'), 'sql').find(({ code }) =>
      code.includes('statement_timeout'),
    )!
    // Other test files share the role.
    const inThisDatabase = `ROLE CURRENT_USER IN DATABASE ${new URL(server.url).pathname.slice(1)}`
    await openPool().query(printed.code.replace('ROLE app', inThisDatabase))
    const bouncer = await startBouncer(server)
    onTestFinished(() => bouncer.stop())
    const showTimeout = (config = {}) =>
      openPool({ connectionString: bouncer.url, ...config }).query('SHOW statement_timeout')

    expect(await showTimeout()).toMatchObject({ rows: [{ statement_timeout: '70s' }] })
    await expect(showTimeout({ statement_timeout: 70_000 })).rejects.toThrow('unsupported startup parameter')
  },
)
