/** `backup` and `confirm-backup`: copying a journal that is in use, and restoring the copy. */
import { execFileSync } from 'node:child_process'
import { mkdirSync, readdirSync, readFileSync, statSync, writeFileSync } from 'node:fs'
import { DatabaseSync } from 'node:sqlite'
import { backend, createBillingClient, memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { meter } from 'billonce/meter'
import { postgresJournal } from 'billonce/postgres'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import pg from 'pg'
import { beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { sampleEntry } from '../../src/testing/store-suite.ts'
import { chairs, openShop, order } from '../addons/stripe/shop.ts'
import { canMountDisk } from '../support/disk.ts'
import { newDatabase } from '../support/postgres.ts'
import { billonce, jsonLines, SCOPE, temporaryFolder } from './cli.ts'
import type { Folder } from './cli.ts'

vi.setConfig({ testTimeout: 120_000 })

let folder: Folder
let path = ''
let copy = ''
let journal: JournalStore
let restored: JournalStore
beforeEach(async () => {
  folder = temporaryFolder()
  path = folder.file('journal.sqlite')
  copy = folder.file("Ada's copy.sqlite")
  journal = sqliteJournal({ path })
  restored = sqliteJournal({ path: copy })
  await journal.countOpen()
  return async () => {
    await Promise.all([journal.close(), restored.close()])
    folder.remove()
  }
})

const refusal = { code: 'ERR_JOURNAL_UNAVAILABLE', message: expect.stringContaining('confirm-backup') }

test('a backup taken during writes is complete, private, and locked against older versions', async () => {
  let written = 0
  const write = (): Promise<unknown> => journal.insert(sampleEntry({ operationId: `order-${written++}` }), [])
  await Promise.all(Array.from({ length: 100 }, write))
  const ended = new AbortController()
  const command = billonce(['backup', copy, '-j', path, '--json']).finally(() => ended.abort())
  while (!ended.signal.aborted) await write()
  const { code, stdout } = await command
  expect(code).toBe(0)
  expect(readdirSync(folder.path).filter((name) => name.includes('copy'))).toHaveLength(1)
  if (process.platform !== 'win32') expect(statSync(copy).mode & 0o777).toBe(0o600)

  const db = new DatabaseSync(copy, { readOnly: true })
  const names = db.prepare('SELECT operation_id AS name FROM entries ORDER BY id').all()
  expect(names.length).toBeGreaterThanOrEqual(100)
  expect(names).toEqual(names.map((_, index) => ({ name: `order-${index}` })))
  expect(jsonLines(stdout)).toEqual([{ file: copy, entries: names.length }])
  expect(db.prepare('PRAGMA integrity_check').get()).toEqual({ integrity_check: 'ok' })
  expect(db.prepare('PRAGMA user_version').get()?.['user_version']).toBeGreaterThan(1)
  db.close()
})

test(
  'a restored backup sends nothing until it is confirmed, and then only open entries',
  { tags: 'full' },
  async () => {
    const fakeApi = createFakeApi()
    const server = await startServer(fakeApi)
    onTestFinished(() => server.close())
    const options = { baseUrl: server.url, scope: SCOPE }
    const loggedOut = createBillingClient({
      ...options,
      journal,
      credentials: () => Promise.reject(new Error('logged out')),
    })
    await loggedOut.charge(chairs, order)
    await loggedOut.close()
    const before = createBillingClient({ ...options, journal })
    const counter = meter(before, 'exports', { flushEveryMs: 600_000 })
    await counter.add(3)
    await billonce(['backup', copy, '-j', path])
    await counter.add(2)
    await counter.flush()
    await expect.poll(() => fakeApi.ledger.effects, { timeout: 60_000 }).toHaveLength(1)
    await before.close()

    const after = createBillingClient({ ...options, journal: restored })
    await expect(after.resume()).rejects.toMatchObject(refusal)
    await expect(after.charge(chairs, order)).rejects.toMatchObject(refusal)
    await expect(meter(after, 'exports').add()).rejects.toMatchObject({ ...refusal, counted: 'no' })
    for (const command of [['resume'], ['retry', order.operationId]]) {
      expect(
        await billonce([...command, '-j', copy, '--base-url', server.url, '--header', 'authorization: Bearer 1']),
      ).toMatchObject({ code: 3, stderr: refusal.message })
    }
    const listed = await billonce(['confirm-backup', '-j', copy, '--json'])
    const open = jsonLines(listed.stdout)
    expect(listed.code).toBe(1)
    expect(open.map((row) => row['kind'])).toEqual(['charge', 'usage'])
    const found = ['--applied', '--receipt', '{"id":"use_1"}', '--by', 'Ada', '--why', 'in the dashboard']
    expect(await billonce(['evidence', String(open[1]?.['key']), ...found, '-j', copy])).toMatchObject({ code: 0 })
    await expect(after.resume()).rejects.toMatchObject(refusal)
    expect(fakeApi.ledger.requests).toHaveLength(1)

    const confirmedAtMs = Date.now()
    for (const changed of [true, false]) {
      expect(jsonLines((await billonce(['confirm-backup', '--checked', '-j', copy, '--json'])).stdout)).toEqual([
        { changed },
      ])
    }
    expect(await restored.knowsSinceMs('usage')).toBeGreaterThanOrEqual(confirmedAtMs)
    await after.resume()
    await after.close()
    expect(await restored.countOpen()).toEqual([])
    expect(fakeApi.ledger.requests).toHaveLength(2)
    expect(fakeApi.ledger.effects).toHaveLength(2)
  },
)

test('an order in a restored backup reaches Stripe only after confirm-backup', { tags: 'full' }, async () => {
  const shop = openShop({ journal })
  await shop.newPage().charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_chargeDeclined') }, order)
  await billonce(['backup', copy, '-j', path])
  const asked = shop.stripe.ledger.requests.length
  shop.payments = shop.newBackend({ journal: restored })
  const params = { ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }
  const page = createBillingClient({
    baseUrl: 'https://shop.example/billing',
    scope: 'guest',
    dialect: backend(),
    journal: memoryJournal(),
    retry: { maxAttempts: 1 },
    fetch: (input, init) => shop.payments.handle(new Request(input, init)),
  })
  await page.charge(params, order)
  await page.close()
  expect(shop.errors).toMatchObject([refusal])
  await expect(shop.payments.cancel(order.operationId)).rejects.toMatchObject(refusal)
  expect(shop.stripe.ledger.requests).toHaveLength(asked)

  await billonce(['confirm-backup', '--checked', '-j', copy])
  await shop.newPage().charge(params, order)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test(
  'backup rejects an existing file, a leftover WAL or a missing folder, and writes nothing',
  { tags: 'full' },
  async () => {
    writeFileSync(copy, 'yesterday')
    writeFileSync(folder.file('old-wal'), 'of another file')
    const files = readdirSync(folder.path)

    for (const target of [copy, path, folder.file('old'), folder.file('missing/copy')]) {
      expect(await billonce(['backup', target, '-j', path])).toMatchObject({
        code: 3,
        stderr: expect.stringContaining('Pass a new path'),
      })
    }
    expect(readFileSync(copy, 'utf8')).toBe('yesterday')
    expect(readdirSync(folder.path)).toEqual(files)
  },
)

test.runIf(canMountDisk())('backup reports a full disk and removes the partial copy', { tags: 'full' }, async () => {
  await Promise.all(
    Array.from({ length: 200 }, (_, index) => journal.insert(sampleEntry({ operationId: `order-${index}` }), [])),
  )
  const disk = folder.file('disk')
  mkdirSync(disk)
  execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=64k', 'tmpfs', disk])

  try {
    expect(await billonce(['backup', `${disk}/copy`, '-j', path])).toMatchObject({
      code: 3,
      stderr: expect.stringContaining('Free some space'),
    })
    expect(readdirSync(disk)).toEqual([])
  } finally {
    execFileSync('umount', [disk])
  }
})

test('backup rejects a PostgreSQL journal and suggests pg_dump', { tags: 'full' }, async () => {
  const server = await newDatabase()
  onTestFinished(() => server.stop())
  const pool = new pg.Pool({ connectionString: server.url })

  await postgresJournal({ pool, schema: 'public' }).countOpen()
  await pool.end()
  expect(await billonce(['backup', copy, '-j', server.url])).toMatchObject({
    code: 2,
    stderr: expect.stringContaining('pg_dump'),
  })
})
