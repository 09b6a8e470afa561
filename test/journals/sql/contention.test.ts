/** `sqlJournal` while something else uses its database: real locks on a libSQL file, and expo-sqlite's shared connection. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { createClient } from '@libsql/client'
import { expoDriver, libsqlDriver, sqlJournal } from 'billonce/stores/sql'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'

const HOLD_LOCK = `const database = new (require('node:sqlite').DatabaseSync)(process.argv[1])
  database.exec('PRAGMA busy_timeout = 5000;' + process.argv[2])
  console.log('locked')
  setTimeout(() => database.close(), 100)`

describe.each(casesOfRun(['DELETE', 'WAL']))('a libSQL file in %s mode', (mode) => {
  const setUp = async () => {
    const folder = mkdtempSync(join(tmpdir(), 'billonce-libsql-'))
    const path = join(folder, 'app.db')
    // Also libSQL, because two copies of SQLite in one process do not see each other's locks.
    const other = createClient({ url: `file:${path}` })
    await other.executeMultiple(`PRAGMA journal_mode = ${mode}; CREATE TABLE notes (text)`)
    const client = createClient({ url: `file:${path}` })
    onTestFinished(() => {
      client.close()
      other.close()
      removeTree(folder)
    })
    const journal = sqlJournal(libsqlDriver(client))
    await journal.countOpen()
    /** What another connection sees, and so what is committed. It fails if a lock was left behind. */
    const countCommitted = async (table = 'billonce_entries'): Promise<unknown> => {
      await other.executeMultiple('BEGIN EXCLUSIVE; COMMIT')
      return (await other.execute(`SELECT count(*) AS count FROM ${table}`)).rows[0]?.['count']
    }
    return { path, other, client, journal, countCommitted }
  }

  test.each(casesOfRun(['BEGIN IMMEDIATE', 'BEGIN EXCLUSIVE', 'BEGIN; SELECT * FROM notes']))(
    'commits a write after another process has run %s',
    { tags: 'full' },
    async (lock) => {
      const { path, client, journal, countCommitted } = await setUp()
      const holder = spawn(process.execPath, ['-e', HOLD_LOCK, path, lock])
      const exited = once(holder, 'exit')

      await once(holder.stdout, 'data')
      expect(await journal.history(sampleEntry())).toEqual([])
      expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })

      await exited
      await client.execute("INSERT INTO notes VALUES ('ours')")
      expect(await countCommitted()).toBe(1)
      expect(await countCommitted('notes')).toBe(1)
    },
  )

  test("commits a write after the application's own statement got SQLITE_BUSY", { tags: 'full' }, async () => {
    const { other, client, journal, countCommitted } = await setUp()
    await client.execute('PRAGMA busy_timeout = 0')
    const lock = await other.transaction('write')
    await expect(client.execute("INSERT INTO notes VALUES ('lost')")).rejects.toThrow('SQLITE_BUSY')
    lock.close()
    expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
    expect(await countCommitted()).toBe(1)
  })

  test('commits a write whose statement got SQLITE_BUSY after the wait for the lock', { tags: 'full' }, async () => {
    const { other, client, journal, countCommitted } = await setUp()
    const batch = client.batch.bind(client)
    vi.spyOn(client, 'batch').mockImplementationOnce(async (statements, batchMode) => {
      const lock = await other.transaction('write')
      return await batch(statements.with(0, 'PRAGMA busy_timeout = 0'), batchMode).finally(() => lock.close())
    })

    expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
    expect(await countCommitted()).toBe(1)
  })

  test(
    'waits for a transaction of the application on the same client, and leaves it intact',
    { tags: 'full' },
    async () => {
      const { client, journal, countCommitted } = await setUp()

      const transaction = await client.transaction('write')
      await transaction.execute("INSERT INTO notes VALUES ('ours')")
      const inserting = journal.insert(sampleEntry(), [])
      await new Promise(setImmediate)
      await transaction.commit()
      expect(await inserting).toEqual({ inserted: true })
      expect(await countCommitted()).toBe(1)
      expect(await countCommitted('notes')).toBe(1)
    },
  )

  test(
    "lets the application's transaction finish before the next queued write waits for its lock",
    { tags: 'full' },
    async () => {
      const { client, journal, countCommitted } = await setUp()
      const transaction = await client.transaction('write')
      const waits = vi.spyOn(client, 'executeMultiple')
      setTimeout(() => void transaction.commit(), 0)
      await Promise.all(['a', 'b', 'c'].map((operationId) => journal.insert(sampleEntry({ operationId }), [])))
      expect(waits.mock.settledResults.filter(({ type }) => type === 'rejected')).toHaveLength(1)
      expect(await countCommitted()).toBe(3)
    },
  )

  test('rejects a wrapper without batch() once it has had SQLITE_BUSY', async () => {
    const { other, client } = await setUp()
    const journal = sqlJournal(
      libsqlDriver({ protocol: 'file', execute: (statement) => client.execute(statement), sync: () => client.sync() }),
    )

    expect(await journal.insert(sampleEntry({ operationId: 'order-0' }), [])).toEqual({ inserted: true })

    await client.execute('PRAGMA busy_timeout = 0')
    const lock = await other.transaction('write')
    await expect(journal.insert(sampleEntry(), [])).rejects.toThrow('createClient()')

    lock.close()
    await expect(journal.insert(sampleEntry(), [])).rejects.toThrow('createClient()')
  })
})

test('of two equal writes through expo-sqlite one wins, although another write changes the count', async () => {
  const database = new DatabaseSync(':memory:')
  database.exec('CREATE TABLE notes (text)')
  let [running, maxRunning] = [0, 0]
  /** Like expo-sqlite, it reads the connection's count some time after the statement has run. */
  const execute = async (sql: string, values: (string | number | null)[]) => {
    const rows = database.prepare(sql).all(...values)
    maxRunning = Math.max(maxRunning, ++running)
    database.exec("INSERT INTO notes VALUES ('ours')")
    await new Promise(setImmediate)
    running -= 1
    return { rows, changes: Number(database.prepare('SELECT changes() AS count').get()?.['count']) }
  }
  const expo = {
    runAsync: execute,
    getAllAsync: async (...args: Parameters<typeof execute>) => (await execute(...args)).rows,
  }
  const journals = [sqlJournal(expoDriver(expo)), sqlJournal(expoDriver(expo))]

  const inserts = await Promise.all(journals.map((journal) => journal.insert(sampleEntry(), [])))
  expect(inserts.filter(({ inserted }) => inserted)).toHaveLength(1)

  const replaces = await Promise.all(journals.map((journal) => journal.replace(sampleEntry({ version: 2 }))))
  expect(replaces).toEqual([true, false])
  expect(maxRunning).toBe(1)
})
