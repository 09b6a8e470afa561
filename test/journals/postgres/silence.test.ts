/** A database that stops responding. Our limits run in virtual time, and the server's are shortened, except in `long`. */
import { setTimeout as sleep } from 'node:timers/promises'
import { createCredits } from 'billonce/credits'
import { createInbox } from 'billonce/inbox'
import { drizzleAdapter, migratePostgresJournal, postgresJournal } from 'billonce/postgres'
import type { OrmAdapter, PostgresClient } from 'billonce/postgres'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { sql } from 'drizzle-orm'
import { drizzle } from 'drizzle-orm/node-postgres'
import pg from 'pg'
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { billonce } from '../../cli/cli.ts'
import { casesOfRun } from '../../support/length.ts'
import { newDatabase } from '../../support/postgres.ts'
import { startSilentProxy } from '../../support/silent-proxy.ts'

const DRIVERS = ['pg', 'Drizzle'] as const
const PATIENCE = { timeout: 20_000 }
const AT = { BEGIN: /^Q.{4}BEGIN/is, write: /INTO \w+\.tickets/, COMMIT: /COMMIT\0/i }

let url: string
let direct: pg.Pool
let schemas = 0

beforeAll(async () => {
  const server = await newDatabase()
  url = server.url
  direct = new pg.Pool({ connectionString: url })

  return async () => {
    await direct.end()
    await server.stop()
  }
})

function allowTimeJumps(): void {
  vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout'], shouldAdvanceTime: true })
  onTestFinished(() => void vi.useRealTimers())
}

async function readSetting(db: PostgresClient, name = 'idle_in_transaction_session_timeout'): Promise<string> {
  const { rows } = await db.query(`SELECT current_setting('${name}') AS value`)
  return (rows[0] as { value: string }).value
}

async function setUp(driver: (typeof DRIVERS)[number] = 'pg', config: pg.PoolConfig = {}) {
  const schema = `shop_${(schemas += 1)}`
  await migratePostgresJournal(direct, { schema })
  await direct.query(`CREATE TABLE ${schema}.tickets (id text)`)

  const proxy = await startSilentProxy(url)
  const pool = new pg.Pool({ connectionString: proxy.url, application_name: schema, ...config })
  pool.on('error', () => {})
  const journal = postgresJournal({ pool, schema, allowFsyncOff: true })
  const ormAdapter = driver === 'pg' ? undefined : (drizzleAdapter(drizzle(pool), sql) as OrmAdapter<unknown>)

  const stripe = createStripe()
  const errors: unknown[] = []
  const issue = (id: string, db: PostgresClient): Promise<unknown> =>
    db.query(`INSERT INTO ${schema}.tickets VALUES ($1)`, [id])
  const onPaid = vi.fn(issue)
  const payments = stripePayments({
    scope: 'cinema/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://cinema.test',
    fetch: stripe.fetch,
    journal,
    ormAdapter,
    onPaid: (id, _payment, db) => onPaid(id, ormAdapter?.wrap(db) ?? db!),
    onError: (error) => void errors.push(error),
  })
  onTestFinished(async () => {
    await payments.close()
    proxy.close()
  })

  const pay = (id = 'a') => payments.charge(id, { amount: 1200, currency: 'eur', paymentMethod: 'pm_card_visa' })
  const countTickets = async () => (await direct.query(`SELECT FROM ${schema}.tickets`)).rowCount
  const countSessions = async (where: string) =>
    (await direct.query(`SELECT FROM pg_stat_activity WHERE application_name = $1 AND ${where}`, [schema])).rowCount

  return {
    schema,
    proxy,
    pool,
    journal,
    payments,
    errors,
    onPaid,
    issue,
    pay,
    countTickets,
    countSessions,
    /** Pays an order, and lets our limit pass while its callback's connection is silent. */
    async payInSilence(pattern: RegExp) {
      allowTimeJumps()
      proxy.silenceAt(pattern)
      const paying = pay()
      while (proxy.silenced === 0) await sleep(5)

      await vi.advanceTimersByTimeAsync(90_000)
      expect(await paying).toMatchObject({ status: 'paid' })
      expect(errors).toHaveLength(1)
    },
    /** Starts a run, and returns once the callback's new transaction waits for the lock of the old one. */
    async retryUntilBlocked() {
      // The run first stores its schedule. That write would wait 30 seconds for the same lock, and then fail.
      vi.spyOn(journal, 'replace').mockRejectedValueOnce(new Error('locked'))
      const retrying = payments.resume()

      await expect.poll(() => countSessions("wait_event_type = 'Lock'"), PATIENCE).toBe(1)
      return { retrying }
    },
    async expectShippedOnce() {
      await expect.poll(() => payments.resume().then(countTickets), PATIENCE).toBe(1)
      expect(stripe.ledger.charges).toHaveLength(1)
    },
  }
}

describe.for(casesOfRun(DRIVERS))('onPaid with %s', (driver) => {
  test.for(casesOfRun(Object.entries(AT)))(
    'is retried after silence at its %s',
    { tags: 'full' },
    async ([, pattern]) => {
      const shop = await setUp(driver, { idle_in_transaction_session_timeout: 1500 })
      await shop.payInSilence(pattern)
      await shop.expectShippedOnce()
    },
  )

  test.for([
    ['limits the idle time of only its transaction', {}, ['70s', '0']],
    ["keeps the user's idle timeout", { idle_in_transaction_session_timeout: 300_000 }, ['5min', '5min']],
  ] as const)('%s', async ([, config, [inTransaction, afterwards]]) => {
    const { onPaid, pay, pool } = await setUp(driver, { ...config, max: 1 })
    onPaid.mockImplementation((_, db) => readSetting(db))
    await pay()

    expect(await onPaid.mock.results[0]?.value).toBe(inTransaction)
    expect(await readSetting(pool)).toBe(afterwards)
  })

  test.for([
    ['limits the statements of only its transaction', {}, ['70s', '0']],
    ["keeps the user's statement timeout", { statement_timeout: 300_000 }, ['5min', '5min']],
  ] as const)('%s', async ([, config, [inTransaction, afterwards]]) => {
    const { onPaid, pay, pool } = await setUp(driver, { ...config, max: 1 })
    onPaid.mockImplementation((_, db) => readSetting(db, 'statement_timeout'))
    await pay()

    expect(await onPaid.mock.results[0]?.value).toBe(inTransaction)
    expect(await readSetting(pool, 'statement_timeout')).toBe(afterwards)
  })

  test('cannot write after it has failed', { tags: 'full' }, async () => {
    const shop = await setUp(driver)
    let late: Promise<unknown> | undefined
    shop.onPaid.mockImplementationOnce((id, db) => {
      late = shop.issue(id, db).then(() => sleep(200).then(() => shop.issue(id, db)))
      return Promise.all([late, Promise.reject(new Error('The mail server is down.'))])
    })
    await shop.pay()
    await Promise.allSettled([late])

    expect(await shop.countTickets()).toBe(0)
    await shop.expectShippedOnce()
  })

  test('commits after 50 seconds of work', { tags: 'full' }, async () => {
    const shop = await setUp(driver)
    allowTimeJumps()
    shop.onPaid.mockImplementationOnce((id, db) => vi.advanceTimersByTimeAsync(50_000).then(() => shop.issue(id, db)))
    await shop.pay()

    await expect.poll(async () => shop.errors.length + Number(await shop.countTickets()), PATIENCE).toBe(1)
    expect(shop.errors).toEqual([])
  })

  test('loses its connection if it is late behind a statement, despite query_timeout', { tags: 'full' }, async () => {
    const shop = await setUp(driver, { query_timeout: 5000, idleTimeoutMillis: 0 })
    allowTimeJumps()
    shop.proxy.silenceAt(AT.write)
    shop.onPaid.mockImplementationOnce((id, db) => shop.issue(id, db).catch(() => new Promise(() => {})))
    const paying = shop.pay()
    while (shop.proxy.silenced === 0) await sleep(5)
    const inTransaction = "SELECT pid FROM pg_stat_activity WHERE application_name = $1 AND state ~ 'in transaction'"
    const [{ pid }] = (await direct.query(inTransaction, [shop.schema])).rows

    await vi.advanceTimersByTimeAsync(71_000)
    shop.proxy.thaw()
    await paying
    await shop.expectShippedOnce()

    await expect(shop.issue(...shop.onPaid.mock.calls[0]!)).rejects.toThrow(/./)
    // A user's own adapter has no guard, so only this stops its late writes.
    await expect.poll(() => shop.countSessions(`pid = ${pid}`), PATIENCE).toBe(0)
  })

  test('does not run again if its COMMIT succeeds after our limit', { tags: 'full' }, async () => {
    const shop = await setUp(driver)
    await shop.payInSilence(AT.COMMIT)

    const { retrying } = await shop.retryUntilBlocked()
    shop.proxy.thaw()
    await retrying

    await shop.expectShippedOnce()
    expect(shop.onPaid).toHaveBeenCalledOnce()
  })

  test('does not start if it gets the lock only after our limit', { tags: 'full' }, async () => {
    const shop = await setUp(driver)
    await shop.payInSilence(AT.write)

    const { retrying } = await shop.retryUntilBlocked()
    await vi.advanceTimersByTimeAsync(90_000)
    shop.proxy.thaw()
    await retrying
    await expect.poll(() => shop.countSessions("state <> 'idle'"), PATIENCE).toBe(0)

    expect(shop.onPaid).toHaveBeenCalledOnce()
    await shop.expectShippedOnce()
  })

  test('loses its connection if it is late', { tags: 'full' }, async () => {
    const shop = await setUp(driver, { idleTimeoutMillis: 0 })
    allowTimeJumps()
    shop.onPaid.mockImplementationOnce(() => new Promise(() => {}))
    const paying = shop.pay()
    while (shop.onPaid.mock.calls.length === 0) await sleep(5)

    await vi.advanceTimersByTimeAsync(60_001)
    await paying
    await shop.expectShippedOnce()

    await expect(shop.issue(...shop.onPaid.mock.calls[0]!)).rejects.toThrow(/./)
    expect(await shop.countTickets()).toBe(1)
  })

  test('leaves no open transaction in a pool with query_timeout', { tags: 'full' }, async () => {
    const shop = await setUp(driver, { query_timeout: 5000, idleTimeoutMillis: 0 })
    allowTimeJumps()
    shop.proxy.silenceAt(AT.write)
    const paying = shop.pay()
    while (shop.proxy.silenced === 0) await sleep(5)

    await vi.advanceTimersByTimeAsync(21_000)
    shop.proxy.thaw()
    await paying

    await expect.poll(() => shop.countSessions("state <> 'idle'"), PATIENCE).toBe(0)
    await shop.expectShippedOnce()
  })
})

test("a failed callback cannot queue a statement ahead of Drizzle's ROLLBACK", { tags: 'full' }, async () => {
  const shop = await setUp('Drizzle')
  shop.proxy.silenceAt(/SELECT 1 AS ok/)
  shop.onPaid.mockRejectedValueOnce(new Error('The mail server is down.'))
  const paying = shop.pay()
  while (shop.proxy.silenced === 0) await sleep(5)

  const late = Promise.allSettled([shop.issue(...shop.onPaid.mock.calls[0]!)])
  shop.proxy.thaw()
  await paying

  expect(await late).toMatchObject([{ status: 'rejected' }])
})

test('ships every order after silence in all four callback slots, in real time', { tags: 'long' }, async () => {
  const run = async (driver: (typeof DRIVERS)[number], pattern: RegExp): Promise<void> => {
    const { proxy, payments, pay, countTickets } = await setUp(driver)
    proxy.silenceAt(pattern, 4)
    await Promise.all(['a', 'b', 'c', 'd', 'e', 'f'].map(pay))
    payments.start()

    await expect.poll(countTickets, { timeout: 180_000, interval: 1000 }).toBe(6)
    expect(proxy.silenced).toBe(4)
  }

  await Promise.all(DRIVERS.flatMap((driver) => Object.values(AT).map((pattern) => run(driver, pattern))))
})

test('four callbacks behind a lock keep at most eight sessions, in real time', { tags: 'long' }, async () => {
  const locker = await direct.connect()
  await locker.query('SELECT pg_advisory_lock(1)')

  const run = async (driver: (typeof DRIVERS)[number]): Promise<void> => {
    const shop = await setUp(driver)
    shop.onPaid.mockImplementation((id, db) =>
      id.startsWith('blocked') ? db.query('SELECT pg_advisory_xact_lock(1)') : shop.issue(id, db),
    )
    shop.payments.start()
    await Promise.all([1, 2, 3, 4].map((number) => shop.pay(`blocked-${number}`)))

    for (let number = 1; number <= 40; number++) {
      await Promise.all([shop.pay(`other-${number}`), sleep(5000)])
      expect(await shop.countSessions("wait_event_type = 'Lock'"), driver).toBeLessThanOrEqual(8)
      expect(await shop.countSessions("xact_start < now() - interval '150 seconds'"), driver).toBe(0)
    }
    await expect.poll(shop.countTickets, { timeout: 180_000, interval: 1000 }).toBe(40)
  }

  await Promise.all(DRIVERS.map(run)).finally(() => locker.release(true))
})

test('journal.transaction() can set its isolation level, and work for two minutes', async () => {
  const { journal, issue, countTickets } = await setUp()
  allowTimeJumps()

  const settings = await journal.transaction(async (client) => {
    const db = client as PostgresClient
    await db.query('SET TRANSACTION ISOLATION LEVEL SERIALIZABLE')
    await vi.advanceTimersByTimeAsync(120_000)
    await issue('a', db)
    return [await readSetting(db, 'transaction_isolation'), await readSetting(db)]
  })

  const tickets = await countTickets()

  expect(settings).toEqual(['serializable', '0'])
  expect(tickets).toBe(1)
})

describe.for(['our own limit', 'query_timeout'])('after %s', (limit) => {
  type Place = { pool: pg.Pool; schema: string }
  const grant = (place: Place) => createCredits(place).grant('ada', 5, { operationId: 'pack-1' })
  const receive = (place: Place) => {
    const request = new Request('https://shop.test', {
      method: 'POST',
      headers: { 'idempotency-key': 'k' },
      body: '{}',
    })
    return createInbox({ ...place, onError() {} }).once(request, { account: 'ada' }, () => ({ id: 1 }))
  }

  test.for([
    ['a migration', /advisory/, ({ pool, schema }: Place) => migratePostgresJournal(pool, { schema })],
    ['the ledger', /pack-1/, grant],
    ['the inbox', /try_advisory/, receive],
  ] as const)('%s closes a silent connection', async ([, pattern, run]) => {
    const isOwn = limit !== 'query_timeout'
    const { proxy, pool, schema } = await setUp('pg', { idleTimeoutMillis: 0, query_timeout: isOwn ? 0 : 5000 })
    allowTimeJumps()
    proxy.silenceAt(pattern)
    const running = Promise.allSettled([run({ pool, schema })])
    while (proxy.silenced === 0) await sleep(5)

    const onRelease = vi.fn()
    pool.once('release', onRelease)
    await vi.advanceTimersByTimeAsync(isOwn ? 3_600_000 : 11_000)
    await running

    expect(onRelease.mock.calls[0]?.[0]).toBe(true)
  })
})

test.for([
  ['names the settings if a pool without a timeout gives no connection', {}, /^/, true],
  ['gives no advice for a pool that has one', { connectionTimeoutMillis: 60_000 }, /^/, false],
  ['gives no advice if a statement gets no response', {}, /SELECT/, false],
] as const)('a timeout %s', async ([, config, pattern, hasAdvice]) => {
  const { proxy, pool, journal } = await setUp('pg', config)
  const options = { ...pool.options }
  allowTimeJumps()
  proxy.silenceAt(pattern)
  const counting = journal.countOpen().catch((error: unknown) => error)
  while (proxy.silenced === 0) await sleep(5)

  await vi.advanceTimersByTimeAsync(30_000)
  const error = await counting

  expect(error).toMatchObject({ fault: 'timeout' })
  expect(String(error).includes('failoverSettings')).toBe(hasAdvice)
  expect(pool.options).toEqual(options)
})

test('move-tables limits its idle time while it locks the tables', async () => {
  const { schema } = await setUp()
  await direct.query(`CREATE TABLE settings (value text);
    CREATE FUNCTION record_setting() RETURNS event_trigger LANGUAGE plpgsql
      AS $$ BEGIN INSERT INTO settings VALUES (current_setting('idle_in_transaction_session_timeout')); END $$;
    CREATE EVENT TRIGGER on_move ON ddl_command_end WHEN TAG IN ('ALTER TABLE') EXECUTE FUNCTION record_setting()`)

  expect(await billonce(['move-tables', '--journal', url, '--schema', schema, '--stopped'])).toMatchObject({ code: 0 })
  expect((await direct.query('SELECT DISTINCT value FROM settings')).rows).toEqual([{ value: '70s' }])
})
