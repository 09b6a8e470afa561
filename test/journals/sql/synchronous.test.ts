/** Which databases get `PRAGMA synchronous = EXTRA`, and what happens if it fails. test/crash checks the flush itself. */
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { setTimeout as sleep } from 'node:timers/promises'
import { createClient } from '@libsql/client'
import {
  capacitorDriver,
  d1Driver,
  durableObjectDriver,
  expoDriver,
  libsqlDriver,
  sqlJournal,
} from 'billonce/stores/sql'
import type { SqlDriver, SqlValue } from 'billonce/stores/sql'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { createFakeCapacitor, createFakeExpo } from './phone-sqlite.ts'

const EXTRA = 3

/** `onPragma` runs before each statement that sets `synchronous`, and can throw to reject it. */
function setUp(kind: string, mode = 'delete') {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-synchronous-'))
  onTestFinished(() => removeTree(folder))
  const path = join(folder, 'app.db')
  const database = new DatabaseSync(path)
  database.exec(`PRAGMA journal_mode = ${mode}`)

  const onPragma = vi.fn<() => void>()
  const watch = (sql: string): string => {
    if (sql.includes('synchronous =')) onPragma()
    return sql
  }

  if (kind === 'Expo' || kind === 'Capacitor') {
    onTestFinished(() => database.close())
    const prepare = database.prepare.bind(database)
    database.prepare = (sql) => prepare(watch(sql))
    const driver =
      kind === 'Expo' ? expoDriver(createFakeExpo(database)) : capacitorDriver(createFakeCapacitor(database))
    return { driver, onPragma }
  }

  database.close()
  const client = createClient({ url: `file:${path}` })
  onTestFinished(() => client.close())
  const executeMultiple = client.executeMultiple.bind(client)
  client.executeMultiple = (sql) => executeMultiple(watch(sql))
  const wrapper = {
    protocol: 'file',
    execute: ({ sql, args }: { sql: string; args: SqlValue[] }) => client.execute({ sql: watch(sql), args }),
    sync: () => client.sync(),
  }
  return { driver: libsqlDriver(kind === 'libSQL' ? client : wrapper), onPragma }
}

describe.each(['libSQL', 'a libSQL wrapper without batch()', 'Expo', 'Capacitor'])('%s', (kind) => {
  test.each(['delete', 'wal'])('sets synchronous and fullfsync, and keeps the journal mode %s', async (mode) => {
    const { driver } = setUp(kind, mode)
    await driver.run('CREATE TABLE seen AS SELECT synchronous FROM pragma_synchronous', [])
    expect(await driver.all('SELECT * FROM seen', [])).toEqual([{ synchronous: EXTRA }])
    expect(await driver.all('PRAGMA fullfsync', [])).toEqual([{ fullfsync: 1 }])
    expect(await driver.all('PRAGMA journal_mode', [])).toEqual([{ journal_mode: mode }])
  })

  test('throws and stores nothing while the connection stays in a transaction', { tags: 'full' }, async () => {
    const { driver, onPragma } = setUp(kind)
    const journal = sqlJournal(driver)
    await journal.countOpen()
    onPragma.mockImplementation(() => {
      throw new Error('Safety level may not be changed inside a transaction')
    })

    await expect(journal.insert(sampleEntry(), [])).rejects.toThrow('connection of its own')
    expect((await journal.list({}, 10)).entries).toEqual([])
  })

  test('writes although a wrapper takes no pragma', async () => {
    const { driver, onPragma } = setUp(kind)
    onPragma.mockImplementation(() => {
      throw new Error('Unsupported statement')
    })
    expect(await sqlJournal(driver).insert(sampleEntry(), [])).toEqual({ inserted: true })
    expect(onPragma).toHaveBeenCalled()
  })
})

test.each(['libSQL', 'Expo', 'Capacitor'])('%s retries a pragma that found the file locked', async (kind) => {
  const { driver, onPragma } = setUp(kind)
  const journal = sqlJournal(driver)
  await journal.countOpen()

  onPragma.mockClear().mockImplementationOnce(() => {
    throw new Error('database is locked')
  })
  expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
  expect(onPragma).toHaveBeenCalledTimes(2)
})

test("Expo waits for the app's transaction, whose rollback would undo the write", { tags: 'full' }, async () => {
  using database = new DatabaseSync(':memory:')
  const journal = sqlJournal(expoDriver(createFakeExpo(database)))
  await journal.countOpen()

  database.exec('BEGIN')
  await Promise.all([journal.insert(sampleEntry(), []), sleep(50).then(() => database.exec('ROLLBACK'))])

  expect((await journal.list({}, 10)).entries).toHaveLength(1)
})

const sync = (): Promise<void> => Promise.resolve()
const remoteDrivers: Record<string, (query: (sql: string) => unknown[]) => SqlDriver> = {
  D1: (query) =>
    d1Driver({
      prepare: (sql) => ({ bind: () => ({ all: async () => ({ results: query(sql), meta: { changes: 1 } }) }) }),
    }),
  'a Durable Object': (query) => durableObjectDriver({ sql: { exec: (sql) => ({ toArray: () => query(sql) }) }, sync }),
  Turso: (query) =>
    libsqlDriver({ protocol: 'http', execute: async ({ sql }) => ({ rows: query(sql), rowsAffected: 1 }), sync }),
  'Turso through expo-sqlite'(query) {
    const database = {
      options: { libSQLOptions: { remoteOnly: true } },
      getAllAsync: async (sql: string) => query(sql),
      runAsync: async (sql: string) => ({ changes: query(sql).length }),
    }
    return expoDriver(database)
  },
}

test.each(Object.entries(remoteDrivers))('sends no pragma to %s', async (_, createDriver) => {
  const query = vi.fn<(sql: string) => unknown[]>(() => [{ changes: 1 }])
  expect(await createDriver(query).run('DELETE FROM notes', [])).toBe(1)
  expect(query.mock.calls.join()).not.toContain('PRAGMA')
})
