/** `sqlJournal` in Node: on libSQL, behind the phone adapters, and with a driver that fails. */
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { inspect } from 'node:util'
import { createClient } from '@libsql/client'
import { capacitorDriver, d1Driver, expoDriver, libsqlDriver, sqlJournal } from 'billonce/stores/sql'
import type { SqlDriver } from 'billonce/stores/sql'
import { stripePayments } from 'billonce/stripe'
import { storeSuite } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import { afterAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { coffee, settled, setUp, virtualTime } from '../../support/world.ts'
import { createFakeCapacitor, createFakeExpo } from './phone-sqlite.ts'
import { createSqlPlace } from './support.ts'
import {
  testAcceptedAlerts,
  testAtomicRemoval,
  testCustomerFilter,
  testLargeEntries,
  testListingOrder,
} from '../own-cases.ts'

const folder = mkdtempSync(join(fastTmpdir(), 'billonce-sql-'))
afterAll(() => removeTree(folder))

function createNodeDriver(database = new DatabaseSync(':memory:')): SqlDriver {
  return {
    all: (sql, values) => Promise.resolve().then(() => database.prepare(sql).all(...values)),
    run: (sql, values) => Promise.resolve().then(() => Number(database.prepare(sql).run(...values).changes)),
  }
}

/** Replaces the writes of a driver. `next` runs the real statement. */
function interceptWrites(
  driver: SqlDriver,
  intercept: (sql: string, next: () => Promise<number>) => Promise<number>,
): SqlDriver {
  return { ...driver, run: (sql, values) => intercept(sql, () => driver.run(sql, values)) }
}

/** Applies each write, and then loses the response to its first try. */
function loseEachResponseOnce(driver: SqlDriver): SqlDriver {
  let tries = 0
  return interceptWrites(driver, async (_, next) => {
    const changes = await next()
    if (++tries % 2 === 1) throw new Error('D1_ERROR: Network connection lost.')
    return changes
  })
}

const drivers: Record<string, () => SqlDriver> = {
  'a libSQL file': () => libsqlDriver(createClient({ url: `file:${join(folder, 'suite.db')}`, intMode: 'bigint' })),
  'a fake of expo-sqlite': () => expoDriver(createFakeExpo(new DatabaseSync(':memory:'))),
  'a fake of Capacitor SQLite': () => capacitorDriver(createFakeCapacitor(new DatabaseSync(':memory:'))),
}
describe.each(casesOfRun(Object.entries(drivers)))('on %s', (_, createDriver) => {
  const driver = createDriver()
  test.each(
    casesOfRun(
      storeSuite(() => createSqlPlace(driver)).map(({ name, run }) => [name, run] as const),
      8,
    ),
  )('%s', (_name, run) => expect(run()).resolves.toBeUndefined())
  testListingOrder(() => createSqlPlace(driver))
  testLargeEntries(() => createSqlPlace(driver))
  testAcceptedAlerts(() => createSqlPlace(driver))
  testCustomerFilter(() => createSqlPlace(driver))
  testAtomicRemoval(() => createSqlPlace(driver))
})

describe('when the database fails', () => {
  virtualTime()

  test('a write reports its real result even if the database response was lost', async () => {
    const journal = sqlJournal(loseEachResponseOnce(createNodeDriver()))
    const [first, second] = [sampleEntry(), sampleEntry({ version: 2, state: 'succeeded' })]

    expect(await settled(journal.insert(first, []))).toEqual({ inserted: true })
    expect(await settled(journal.insert(sampleEntry({ body: 'other' }), []))).toEqual({
      inserted: false,
      found: [first],
    })
    expect(await settled(journal.replace(second))).toBe(true)
    expect(await settled(journal.replace(sampleEntry({ version: 2, state: 'rejected' })))).toBe(false)
    expect(await settled(journal.remove([first]))).toBe(false)
    expect(await settled(journal.remove([second]))).toBe(true)
    expect((await journal.list({}, 10)).entries).toEqual([])
  })

  test('a charge is sent once although every database write loses a response', async () => {
    const { billing, fakeApi } = setUp({ journal: sqlJournal(loseEachResponseOnce(createNodeDriver())) })
    const outcome = await settled(billing.charge(coffee, { operationId: 'order-1' }))
    expect(outcome).toMatchObject({ status: 'succeeded', durable: true })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('an order is paid and fulfilled once although every database write loses a response', async () => {
    const stripe = createStripe()
    const onPaid = vi.fn<() => void>()
    const payments = stripePayments({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      returnUrl: 'https://shop.test/',
      journal: sqlJournal(loseEachResponseOnce(createNodeDriver())),
      fetch: stripe.fetch,
      order: () => undefined,
      onPaid,
    })
    const paymentMethod = stripe.saveCard('pm_card_visa', 'cus_1')
    const order = { amount: 1250, currency: 'eur', customer: 'cus_1', paymentMethod }

    expect((await settled(payments.charge('rent-1', order))).status).toBe('paid')
    expect((await settled(payments.charge('rent-1', order))).status).toBe('paid')
    expect((await settled(payments.refund('rent-1', { id: 'return-1' }))).status).toBe('refunded')

    await settled(payments.resume())
    expect(stripe.ledger.charges).toHaveLength(1)
    expect(stripe.ledger.refunds).toHaveLength(1)
    expect(onPaid.mock.calls).toHaveLength(1)
  })

  test('a write that hit "database is locked" does not mistake another process\'s identical write for its own', async () => {
    const node = createNodeDriver()
    await sqlJournal(node).insert(sampleEntry(), [])
    const run = vi.fn<SqlDriver['run']>((sql, values) => node.run(sql, values))
    run.mockRejectedValueOnce(new Error('database is locked'))
    expect((await settled(sqlJournal({ ...node, run }).insert(sampleEntry(), []))).inserted).toBe(false)
  })

  test('a write outlasts a lock that is held for a second', async () => {
    const node = createNodeDriver()
    const freeAtMs = Date.now() + 1000
    const run: SqlDriver['run'] = (sql, values) =>
      Date.now() < freeAtMs ? Promise.reject(new Error('database is locked')) : node.run(sql, values)
    expect(await settled(sqlJournal({ ...node, run }).insert(sampleEntry(), []))).toEqual({ inserted: true })
  })

  test('an insert is repeated if the conflicting entry is pruned before it can be read', async () => {
    const node = createNodeDriver()
    const other = sqlJournal(node)

    await other.insert(sampleEntry(), [])
    const journal = sqlJournal(
      interceptWrites(node, async (_, next) => {
        const changes = await next()
        if (changes === 0) await other.remove([sampleEntry()])
        return changes
      }),
    )
    expect(await journal.insert(sampleEntry({ body: 'new' }), [])).toEqual({ inserted: true })
  })

  // Eleven writes create the journal, one inserts the entry, and two remove it.
  test.each(Array.from({ length: 14 }, (_, index) => index + 1))(
    'a process that dies after write %i leaves a consistent journal',
    async (last) => {
      const node = createNodeDriver()
      const entry = sampleEntry({ state: 'succeeded', namedAtMs: Date.now() + 60_000 })
      let writes = 0

      await new Promise<void>((died) => {
        const dying = sqlJournal(
          interceptWrites(node, async (_, next) => {
            const changes = await next()
            return ++writes < last ? changes : await new Promise<never>(() => died())
          }),
        )
        void dying.insert(entry, []).then(() => dying.remove([entry]))
      })
      const journal = sqlJournal(node)
      expect(await journal.history(entry)).toEqual(last === 12 || last === 13 ? [entry] : [])
      expect(await journal.knowsSinceMs('charge')).toBe(last >= 13 ? entry.namedAtMs : Date.now())
      expect(await journal.insert(sampleEntry({ operationId: 'order-2' }), [])).toEqual({ inserted: true })
    },
  )

  test('a first call that never ends does not block the next', async () => {
    const node = createNodeDriver()
    const all = vi.fn<SqlDriver['all']>((sql, values) => node.all(sql, values))
    all.mockReturnValueOnce(new Promise(() => {}))
    const journal = sqlJournal({ ...node, all })
    void journal.countOpen()
    expect(await journal.countOpen()).toEqual([])
  })

  test.each([
    ['DROP TABLE billonce_entries', 'damaged'],
    ['UPDATE billonce_journal SET format = 2', 'newer-format'],
    ['ALTER TABLE billonce_entries RENAME entry TO data', 'foreign'],
    ['PRAGMA query_only = 1', 'unavailable'],
    ['PRAGMA max_page_count = 1', 'full'],
  ])('after %s, a charge fails with fault %s and sends nothing', async (sql, fault) => {
    const database = new DatabaseSync(':memory:')
    await sqlJournal(createNodeDriver(database)).countOpen()
    database.exec(sql)
    const { billing, fakeApi } = setUp({ journal: sqlJournal(createNodeDriver(database)) })
    const charging = billing.charge({ ...coffee, description: 'x'.repeat(9000) }, { operationId: 'order-1' })
    await expect(settled(charging)).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault })
    expect(fakeApi.ledger.requests).toEqual([])
  })

  test('an error keeps the reason of the driver, but not the values that it quotes', async () => {
    const node = createNodeDriver()

    await sqlJournal(node).countOpen()
    const run: SqlDriver['run'] = (_, values) =>
      Promise.reject(new Error(`params: ${values.join()} ${JSON.stringify(values)}`, { cause: new Error('HTTP 401') }))
    const entry = sampleEntry({ operationId: 'ada@example.com', body: '{"name":"Lovelace is locked"}' })
    const error = await settled(sqlJournal({ ...node, run }).insert(entry, [])).catch((thrown: unknown) => thrown)
    expect(error).toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', fault: 'unavailable' })
    expect(inspect(error)).toContain('HTTP 401')
    expect(inspect(error)).not.toMatch(/Lovelace|ada@/)
  })
})

test('lists newest first, and counts by state', async () => {
  const journal = sqlJournal(createNodeDriver())
  const entries = (['succeeded', 'pending', 'succeeded'] as const).map((state, index) =>
    sampleEntry({ operationId: `order-${index}`, key: `key-${index}`, state }),
  )

  for (const entry of entries) await journal.insert(entry, [])
  const first = await journal.listNewest?.({}, 2)
  const second = await journal.listNewest?.({}, 2, first?.next)
  expect(first?.entries).toEqual([entries[2], entries[1]])
  expect(second).toEqual({ entries: [entries[0]], unreadable: 0 })
  expect((await journal.list({ keyPrefix: 'key-1' }, 10)).entries).toEqual([entries[1]])
  expect(await journal.countByState?.({})).toEqual({ succeeded: 2, pending: 1 })
})

test('an entry leaves the flagged entries when it is seen, and joins them when it is damaged', async () => {
  const driver = createNodeDriver()
  const journal = sqlJournal(driver)
  const torn = sampleEntry({ operationId: 'torn', state: 'succeeded' })

  await journal.insert(torn, [])
  await journal.insert({ ...sampleEntry({ state: 'rejected' }), notes: { unseen: true } }, [])
  await journal.replace(sampleEntry({ state: 'rejected', version: 2 }))
  await createSqlPlace(driver).editText?.(torn, (text) => text.slice(0, 40))
  expect(await journal.listNewest?.({ flagged: true }, 10)).toEqual({ entries: [], unreadable: 1 })
})

test('a charge runs two SQL statements, plus one on first use of the journal', async () => {
  const node = createNodeDriver()
  await sqlJournal(node).countOpen()
  const [all, run] = [vi.spyOn(node, 'all'), vi.spyOn(node, 'run')]
  await setUp({ journal: sqlJournal(node) }).billing.charge(coffee, { operationId: 'order-1' })
  expect(all.mock.calls).toHaveLength(1)
  expect(run.mock.calls).toHaveLength(2)
})

test('creates its tables through a driver whose errors are plain objects', async () => {
  const driver = createNodeDriver()
  const journal = sqlJournal({
    ...driver,
    all: (sql, values) =>
      driver.all(sql, values).catch((error: unknown) => Promise.reject({ code: 5, message: (error as Error).message })),
  })

  expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
})

test('rejects a driver that does not report its changes, instead of assuming a conflict', async () => {
  const journal = sqlJournal(
    interceptWrites(createNodeDriver(), async (_, next) => ({ changes: await next() }) as never),
  )
  await expect(journal.insert(sampleEntry(), [])).rejects.toThrow(/run\(\) must return the number/)
})

test.each([
  ['online', () => Promise.resolve({ frame_no: 1 })],
  ['offline', () => Promise.reject(new Error('error trying to connect'))],
])('rejects an embedded replica of libSQL that is %s', async (_, sync) => {
  const client = Object.assign(createClient({ url: ':memory:' }), { sync })
  await expect(sqlJournal(libsqlDriver(client)).countOpen()).rejects.toThrow(/syncUrl/)
})

test('rejects Capacitor SQLite on the web, where writes stay in memory', () => {
  vi.stubGlobal('Capacitor', { getPlatform: () => 'web' })
  onTestFinished(() => void vi.unstubAllGlobals())
  expect(drivers['a fake of Capacitor SQLite']).toThrow(/IndexedDB/)
})

test('rejects a database without its adapter, and a missing binding', () => {
  expect(() => sqlJournal(createClient({ url: ':memory:' }) as never)).toThrow(/libsqlDriver/)
  expect(() => d1Driver(undefined as never)).toThrow(/D1 binding/)
})
