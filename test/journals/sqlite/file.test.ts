/** The SQLite file: how it is created, and that a damaged or foreign one is rejected and left unchanged. */
import { execFileSync } from 'node:child_process'
import {
  chmodSync,
  chownSync,
  closeSync,
  copyFileSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  openSync,
  readdirSync,
  readFileSync,
  renameSync,
  statSync,
  truncateSync,
  writeFileSync,
  writeSync,
} from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { createBillingClient } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { sqliteJournal, type SqliteJournalOptions } from '../../../src/journals/sqlite/journal.ts'
import type { JournalStore } from '../../../src/core/journal/store.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { startProgram } from '../programs.ts'
import { canMountDisk } from '../../support/disk.ts'
import { casesOfRun } from '../../support/length.ts'
import { isWindows } from '../../support/platform.ts'

// Generous timeouts, because disks and process startup are slow on a busy machine.
vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

let folder = ''
let path = ''
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  path = join(folder, 'journal.sqlite')
})
const journals: JournalStore[] = []
afterEach(async () => {
  vi.unstubAllEnvs()
  await Promise.all(journals.splice(0).map((journal) => journal.close()))
  removeTree(folder)
})

function open(options: SqliteJournalOptions = {}): JournalStore {
  const journal = sqliteJournal({ path, ...options })
  journals.push(journal)
  return journal
}

const unavailable = (fault: string): unknown => expect.objectContaining({ code: 'ERR_JOURNAL_UNAVAILABLE', fault })

/** Creates a journal with entries and closes it cleanly, which leaves no WAL. */
async function fill(count = 50): Promise<void> {
  const journal = sqliteJournal({ path })
  const entries = Array.from({ length: count }, (_, index) => sampleEntry({ operationId: `order-${index}` }))
  await Promise.all(entries.map((entry) => journal.insert(entry, [])))
  await journal.close()
  expect(readdirSync(folder)).toEqual(['journal.sqlite'])
}

/** Writes entries from a process that is then killed, so they exist only in the WAL. */
async function crash(count = 60): Promise<void> {
  await startProgram(['crash', path, count]).ended
  expect(statSync(`${path}-wal`).size).toBeGreaterThan(0)
}

function overwrite(at: number, bytes: Buffer, file = path): void {
  const handle = openSync(file, 'r+')
  writeSync(handle, bytes, 0, bytes.length, at)
  closeSync(handle)
}

function sql(text: string, file = path): void {
  const db = new DatabaseSync(file)
  db.exec(text)
  db.close()
}

describe('a new journal', () => {
  test('creates no file until it is used', async () => {
    path = join(folder, 'deep', 'er', 'journal.sqlite')
    const journal = open()
    expect(journal.durable).toBe(true)
    expect(journal.owner).not.toBe('')
    expect(readdirSync(folder)).toEqual([])
    await journal.close()
    expect(readdirSync(folder)).toEqual([])
  })

  // Windows has no file modes.
  test.skipIf(isWindows)('makes its folder and files accessible only to the owner, regardless of umask', async () => {
    path = join(folder, 'deep', 'er', 'journal.sqlite')
    const umask = process.umask(0)

    try {
      await open().insert(sampleEntry(), [])
    } finally {
      process.umask(umask)
    }
    const modeOf = (file: string): number => statSync(file).mode & 0o777
    expect([join(folder, 'deep'), join(folder, 'deep', 'er')].map(modeOf)).toEqual([0o700, 0o700])
    expect(readdirSync(join(path, '..'))).toEqual(['journal.sqlite', 'journal.sqlite-shm', 'journal.sqlite-wal'])
    expect([path, `${path}-wal`, `${path}-shm`].map(modeOf)).toEqual([0o600, 0o600, 0o600])
  })

  test('defaults to BILLONCE_JOURNAL, or else to .billonce in the working directory', { tags: 'full' }, async () => {
    vi.stubEnv('BILLONCE_JOURNAL', join(folder, 'env.sqlite'))
    const journal = sqliteJournal()
    vi.stubEnv('BILLONCE_JOURNAL', '')
    vi.spyOn(process, 'cwd').mockReturnValueOnce(folder)
    const other = sqliteJournal()
    journals.push(journal, other)

    await journal.knowsSinceMs('charge')
    await other.knowsSinceMs('charge')
    expect(readdirSync(folder).filter((name) => !name.includes('-'))).toEqual(['.billonce', 'env.sqlite'])
    expect(existsSync(join(folder, '.billonce', 'journal.sqlite'))).toBe(true)
    // The default folder is usually inside a Git checkout.
    expect(readFileSync(join(folder, '.billonce', '.gitignore'), 'utf8')).toBe('*\n')
  })

  test('uses WAL mode, and sets the application ID and format version', async () => {
    await fill(1)
    const db = new DatabaseSync(path, { readOnly: true })
    expect(db.prepare('PRAGMA journal_mode').get()).toEqual({ journal_mode: 'wal' })
    expect(db.prepare('PRAGMA application_id').get()).toEqual({ application_id: 0x62696c6c })
    expect(db.prepare('PRAGMA user_version').get()).toEqual({ user_version: 1 })
    db.close()
  })

  test.each(['', ':memory:', 'file:x?mode=memory', 'a\0b'])('rejects the path %j at construction', (wrong) => {
    expect(() => sqliteJournal({ path: wrong })).toThrow(expect.objectContaining({ code: 'ERR_INVALID_INPUT' }))
  })
})

describe('an unusable path', { tags: 'full' }, () => {
  test('rejects a path below a file, a folder, and a path in /proc', async () => {
    writeFileSync(join(folder, 'file'), '')

    for (const wrong of [join(folder, 'file', 'journal.sqlite'), folder, '/proc/billonce/journal.sqlite']) {
      const journal = open({ path: wrong })
      await expect(journal.insert(sampleEntry(), [])).rejects.toEqual(unavailable('unavailable'))
      await expect(journal.knowsSinceMs('charge')).rejects.toEqual(unavailable('unavailable'))
    }
    await expect(open({ path: folder }).countOpen()).rejects.toThrow(/is a folder/)

    // The message has the path and the alternatives.
    const nowhere = open({ path: '/proc/billonce/journal.sqlite' })
    await expect(nowhere.countOpen()).rejects.toThrow(
      /\/proc\/billonce\/journal\.sqlite.*sqliteJournal\(\{ path \}\) or BILLONCE_JOURNAL.*billonce\/postgres/,
    )
  })

  // Root ignores file modes, so run the child process as the user `nobody`.
  const uid: { uid?: number } = process.getuid?.() === 0 ? { uid: 65534 } : {}

  test('rejects a read-only folder, even if the file is writable', async () => {
    await fill(1)
    if (uid.uid !== undefined) chownSync(path, uid.uid, uid.uid)
    chmodSync(folder, 0o555)

    for (const target of [join(folder, 'new.sqlite'), join(folder, 'sub', 'new.sqlite'), path]) {
      const program = startProgram(['insert', target], uid)
      expect(await program.ended).toEqual({ code: 0, signal: null, trouble: '' })
      expect(program.lines).toEqual([expect.objectContaining({ fault: 'unavailable' })])
    }
    chmodSync(folder, 0o755)
    expect(readdirSync(folder)).toEqual(['journal.sqlite'])
  })

  test('rejects a read-only file', async () => {
    await fill(1)
    chmodSync(path, 0o444)
    if (uid.uid !== undefined) chownSync(folder, uid.uid, uid.uid)
    const program = startProgram(['insert', path], uid)
    await program.ended
    expect(program.lines).toEqual([expect.objectContaining({ fault: 'unavailable' })])
  })

  test('recovers once the path becomes usable', async () => {
    writeFileSync(join(folder, 'file'), '')
    const journal = open({ path: join(folder, 'file', 'journal.sqlite') })
    await expect(journal.insert(sampleEntry(), [])).rejects.toEqual(unavailable('unavailable'))
    removeTree(join(folder, 'file'))
    expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
  })
})

describe('a damaged, foreign or newer file', { tags: 'full' }, () => {
  const pageSize = 4096
  const forms: Readonly<Record<string, readonly [fault: string, make: () => Promise<void> | void]>> = {
    empty: ['damaged', () => writeFileSync(path, '')],
    'emptied, with a WAL': [
      'damaged',
      async () => {
        await crash()
        truncateSync(path, 0)
      },
    ],
    'deleted, with a leftover WAL': [
      'damaged',
      async () => {
        await crash()
        removeTree(path)
      },
    ],
    'deleted, with a leftover rollback journal': ['damaged', () => writeFileSync(`${path}-journal`, 'x'.repeat(600))],
    'truncated in its last page': [
      'damaged',
      async () => {
        await fill()
        truncateSync(path, statSync(path).size - 100)
      },
    ],
    'truncated after its first page': [
      'damaged',
      async () => {
        await fill()
        truncateSync(path, pageSize)
      },
    ],
    'truncated in its header': [
      'damaged',
      async () => {
        await fill()
        truncateSync(path, 50)
      },
    ],
    'truncated, with a WAL that lacks the missing pages': [
      'damaged',
      async () => {
        await fill(200)
        const whole = statSync(path).size
        await crash(1)
        truncateSync(path, whole - 20 * pageSize)
      },
    ],
    'random bytes for a header': [
      'damaged',
      async () => {
        await fill()
        overwrite(0, Buffer.from(crypto.getRandomValues(new Uint8Array(100))))
      },
    ],
    'an impossible page size': [
      'damaged',
      async () => {
        await fill()
        overwrite(16, Buffer.from([3, 3]))
      },
    ],
    'a first page of random bytes after a valid header': [
      'damaged',
      async () => {
        await fill()
        overwrite(100, Buffer.from(crypto.getRandomValues(new Uint8Array(pageSize - 100))))
      },
    ],
    'a WAL with a broken header': [
      'damaged',
      async () => {
        await crash()
        overwrite(0, Buffer.from('nonsense'), `${path}-wal`)
      },
    ],
    'a text file': [
      'damaged',
      () => writeFileSync(path, 'My shopping list, and it is longer than a header. '.repeat(10)),
    ],
    'an unrelated database': ['foreign', () => sql('CREATE TABLE customers (name)')],
    'an unrelated database in WAL mode': [
      'foreign',
      () => sql('PRAGMA journal_mode = WAL; CREATE TABLE entries (name)'),
    ],
    'a database without tables': ['foreign', () => sql('PRAGMA user_version = 1')],
    'a database with another application ID': [
      'foreign',
      async () => {
        await fill()
        sql('PRAGMA application_id = 7')
      },
    ],
    'a newer format': [
      'newer-format',
      async () => {
        await fill()
        sql('PRAGMA user_version = 99')
      },
    ],
    'a journal without the entries table': [
      'damaged',
      async () => {
        await fill()
        sql('DROP TABLE entries')
      },
    ],
    'a journal without the table of pruning cutoffs': [
      'damaged',
      async () => {
        await fill()
        sql('DROP TABLE forgotten')
      },
    ],
    'a journal without the pruning index': [
      'damaged',
      async () => {
        await fill()
        sql('DROP INDEX entries_prunable')
      },
    ],
    'a journal without the unique index on keys': [
      'damaged',
      async () => {
        await fill()
        sql('DROP INDEX entries_by_key')
      },
    ],
  }

  const formsOfRun = casesOfRun(Object.entries(forms), 2)
  test.each(casesOfRun(formsOfRun))('rejects the file and leaves it unchanged: %s', async (_name, [fault, make]) => {
    await make()
    const contents = (): Record<string, string> =>
      Object.fromEntries(
        readdirSync(folder)
          // Ignore the -shm file, which SQLite rebuilds, and an empty WAL.
          .filter((name) => !name.endsWith('-shm') && (!name.endsWith('-wal') || statSync(join(folder, name)).size > 0))
          .map((name) => [name, readFileSync(join(folder, name)).toString('base64')]),
      )
    const before = contents()

    for (let turn = 0; turn < 2; turn++) {
      const journal = sqliteJournal({ path })
      await expect(journal.insert(sampleEntry(), [])).rejects.toEqual(unavailable(fault))
      await expect(journal.listDeliverable(sampleEntry(), 10)).rejects.toEqual(unavailable(fault))
      await expect(journal.knowsSinceMs('charge')).rejects.toEqual(unavailable(fault))
      await journal.close()
      expect(contents()).toEqual(before)
    }
  })

  test('reports corrupt pages as damaged when a query reads them', async () => {
    await fill(200)
    for (let page = 6; page < 40; page++)
      overwrite(page * pageSize, Buffer.from(crypto.getRandomValues(new Uint8Array(pageSize))))
    await expect(open().list({}, 1000)).rejects.toEqual(unavailable('damaged'))
  })

  test('accepts a short file whose missing pages are in the WAL', async () => {
    await crash()
    expect((await open().list({}, 1000)).entries).toHaveLength(60)
  })

  test('accepts a file past 1 GiB, where SQLite skips the lock-byte page', async () => {
    await fill(1)
    // Make a sparse file, and put its page count in the header (SQLite file format, 1.3.7).
    truncateSync(path, 2 ** 30)
    const pages = Buffer.alloc(4)
    pages.writeUInt32BE(2 ** 30 / pageSize)
    overwrite(28, pages)

    await crash()
    expect((await open().list({}, 1000)).entries).toHaveLength(61)
  })

  test('recovers without a restart once the damaged file is restored', async () => {
    await fill(3)
    copyFileSync(path, `${path}.good`)
    truncateSync(path, pageSize)
    const journal = open()
    await expect(journal.list({}, 10)).rejects.toEqual(unavailable('damaged'))
    renameSync(`${path}.good`, path)
    expect((await journal.list({}, 10)).entries).toHaveLength(3)
  })
})

describe('an open journal', () => {
  test(
    "waits for another process's write lock until busyTimeoutMs, and still serves reads",
    { tags: 'full' },
    async () => {
      await fill(1)
      const other = new DatabaseSync(path)
      other.exec('BEGIN IMMEDIATE')
      const impatient = open({ busyTimeoutMs: 50 })

      await expect(impatient.insert(sampleEntry({ operationId: 'late' }), [])).rejects.toEqual(unavailable('timeout'))

      const patient = open({ busyTimeoutMs: 20_000 })
      let isInserted = false
      const inserting = patient.insert(sampleEntry({ operationId: 'later' }), []).then((result) => {
        isInserted = true
        return result
      })
      for (let turn = 0; turn < 5; turn++) expect((await patient.list({}, 10)).entries).toHaveLength(1)
      expect(isInserted).toBe(false)

      other.exec('COMMIT')
      other.close()
      expect(await inserting).toEqual({ inserted: true })
      expect(await impatient.replace(sampleEntry({ operationId: 'order-0', version: 2 }))).toBe(true)
    },
  )

  // Windows cannot move an open file.
  test.skipIf(isWindows)('stops writing once its file has been moved away', async () => {
    const journal = open()

    await journal.insert(sampleEntry(), [])
    mkdirSync(join(folder, 'aside'))
    for (const end of ['', '-wal', '-shm']) renameSync(path + end, join(folder, 'aside', `journal.sqlite${end}`))
    await expect(journal.insert(sampleEntry({ operationId: 'b' }), [])).rejects.toEqual(unavailable('unavailable'))
    // It must not create a new, empty journal either, which would forget what was sent.
    await expect(journal.insert(sampleEntry({ operationId: 'c' }), [])).rejects.toEqual(unavailable('unavailable'))
    expect(readdirSync(folder)).toEqual(['aside'])
  })

  test('a failed statement does not fail the other writes in its group', async () => {
    const journal = open()

    await journal.knowsSinceMs('charge')
    sql(`CREATE TRIGGER refuse BEFORE INSERT ON entries WHEN new.operation_id = 'bad' BEGIN SELECT raise(ABORT, 'refused'); END;
         CREATE TRIGGER undo BEFORE INSERT ON entries WHEN new.operation_id = 'worse' BEGIN SELECT raise(ROLLBACK, 'refused'); END`)
    const names = ['a', 'bad', 'b', 'worse', 'c']
    const results = await Promise.allSettled(
      names.map((operationId) => journal.insert(sampleEntry({ operationId }), [])),
    )
    expect(results.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled', 'rejected', 'fulfilled'])
    expect((await journal.list({}, 10)).entries.map(({ operationId }) => operationId)).toEqual(['a', 'b', 'c'])
  })

  test('a failed COMMIT rejects every write in the group and stores none', async () => {
    const journal = open()

    await journal.knowsSinceMs('charge')
    // A deferred constraint fails at COMMIT, like a full disk.
    sql(`CREATE TABLE parent (id INTEGER PRIMARY KEY);
         CREATE TABLE child (id REFERENCES parent (id) DEFERRABLE INITIALLY DEFERRED);
         CREATE TRIGGER doom AFTER INSERT ON entries WHEN new.operation_id = 'doomed' BEGIN INSERT INTO child VALUES (1); END`)
    const names = ['a', 'doomed', 'b']
    const insert = (operationId: string) => journal.insert(sampleEntry({ operationId }), [])
    const results = await Promise.allSettled(names.map(insert))
    expect(results.map(({ status }) => status)).toEqual(['rejected', 'rejected', 'rejected'])
    expect((await journal.list({}, 10)).entries).toEqual([])
    expect(await insert('a')).toEqual({ inserted: true })
  })

  test('lets writes run during a long table scan', { tags: 'full' }, async () => {
    const journal = open()
    const rows = 20_000

    await journal.insert(sampleEntry(), [])
    sql(`WITH RECURSIVE n (i) AS (VALUES (2) UNION ALL SELECT i + 1 FROM n WHERE i < ${rows})
         INSERT INTO entries (id, endpoint, key, version, scope, kind, subject, operation_id, state, is_lean, entry)
         SELECT i, endpoint, key || i, version, scope, kind, subject, operation_id || i, state, is_lean, entry FROM entries, n`)
    const order: string[] = []
    const listing = journal.list({ scope: 'nobody' }, 10).then((page) => {
      order.push('list')
      return page
    })
    await journal.insert(sampleEntry({ operationId: 'meanwhile' }), [])
    order.push('insert')
    expect(await listing).toEqual({ entries: [], unreadable: 0 })
    expect(order).toEqual(['insert', 'list'])
    expect((await journal.list({ operationId: 'meanwhile' }, 10)).entries).toHaveLength(1)
    // The copied rows are unreadable, because their encoded entry does not match their columns.
    expect(await journal.list({}, 30_000)).toMatchObject({ entries: { length: 2 }, unreadable: rows - 1 })
  })

  test('lists open entries without scanning the final ones', { tags: 'full' }, async () => {
    const journal = open()

    await journal.insert(sampleEntry({ state: 'succeeded' }), [])
    sql(`WITH RECURSIVE n (i) AS (VALUES (2) UNION ALL SELECT i + 1 FROM n WHERE i < 20000)
         INSERT INTO entries (id, endpoint, key, version, scope, kind, subject, operation_id, state, is_lean, entry)
         SELECT i, endpoint, key || i, version, scope, kind, subject, operation_id || i, state, is_lean, entry FROM entries, n`)
    const entry = sampleEntry({ operationId: 'open', state: 'unknown' })
    await journal.insert(entry, [])
    const { endpoint, scope, kind, operationId } = entry
    for (const filter of [{}, { endpoint, scope }, { kind, operationId }]) {
      const order: string[] = []
      const name = `meanwhile-${Object.keys(filter).join()}`
      const [page] = await Promise.all([
        journal.list({ ...filter, states: ['accepted', 'unknown'] }, 10).finally(() => order.push('list')),
        journal.insert(sampleEntry({ operationId: name }), []).finally(() => order.push('insert')),
      ])
      expect(page).toEqual({ entries: [entry], unreadable: 0 })
      // A table scan would have let the insert finish first.
      expect(order).toEqual(['list', 'insert'])
    }
  })

  test('erases pruned bodies from disk while the journal stays open', { tags: 'full' }, async () => {
    const journal = open()
    // A second connection, like another process that reads occasionally.
    const other = open({ busyTimeoutMs: 1 })
    const entries = Array.from({ length: 600 }, (_, index) =>
      sampleEntry({ operationId: `order-${index}`, state: 'succeeded', body: `pm_TOKEN ${'x'.repeat(index)}` }),
    )

    await Promise.all(entries.map((entry) => journal.insert(entry, [])))
    await other.list({}, 10)
    const [kept, lean, gone] = [entries.slice(0, 1), entries.slice(1, 300), entries.slice(300)]
    await Promise.all(
      lean.map((entry) => journal.replace({ ...entry, version: 2, request: { ...entry.request, body: null } })),
    )
    expect(await journal.remove(gone)).toBe(true)

    const left = (): number =>
      readdirSync(folder).reduce(
        (sum, name) => sum + readFileSync(join(folder, name), 'latin1').split('pm_TOKEN').length - 1,
        0,
      )
    await vi.waitFor(() => expect(left()).toBe(kept.length), { timeout: 30_000, interval: 200 })
  })

  test('stops using the file once a newer version has migrated it', { tags: 'full' }, async () => {
    const journal = open()
    await journal.insert(sampleEntry({ operationId: 'before' }), [])
    sql('PRAGMA user_version = 99')
    await expect(journal.insert(sampleEntry({ operationId: 'after' }), [])).rejects.toEqual(unavailable('newer-format'))
    await expect(journal.list({}, 10)).rejects.toEqual(unavailable('newer-format'))
    sql('PRAGMA user_version = 1')
    expect((await open({ busyTimeoutMs: 1 }).list({}, 10)).entries).toMatchObject([{ operationId: 'before' }])
  })

  test('skips an entry of a newer format and still delivers the others', { tags: 'full' }, async () => {
    const journal = open()
    const fakeApi = createFakeApi()
    const billing = createBillingClient({
      baseUrl: 'https://api.example.com',
      scope: 'org_1/test',
      journal,
      fetch: fakeApi.fetch,
    })

    for (const operationId of ['newer', 'ours'])
      await journal.insert(sampleEntry({ operationId, namedAtMs: Date.now() }), [])
    const text = '[2,{"of":"a newer version"}]'
    sql(`UPDATE entries SET entry = '${text}' WHERE operation_id = 'newer'`)
    expect(await billing.resume()).toMatchObject({ total: 1, succeeded: 1, unreadable: 1 })

    const again = billing.charge({ amount: 1250, currency: 'eur' }, { operationId: 'newer' })
    await expect(again).rejects.toMatchObject({ fault: 'newer-format', sentByThisCall: false })
    expect(fakeApi.ledger.requests).toHaveLength(1)

    const db = new DatabaseSync(path, { readOnly: true })
    expect(db.prepare("SELECT entry FROM entries WHERE operation_id = 'newer'").get()).toEqual({ entry: text })

    db.close()
    await billing.close()
  })

  test(
    'a removal that fails halfway removes nothing and does not fail the rest of its group',
    { tags: 'full' },
    async () => {
      const journal = open()
      const entries = ['a', 'bad', 'c', 'd'].map((operationId) => sampleEntry({ operationId, state: 'succeeded' }))

      await Promise.all(entries.map((entry) => journal.insert(entry, [])))
      const sinceMs = await journal.knowsSinceMs('charge')
      sql(
        `CREATE TRIGGER refuse BEFORE DELETE ON entries WHEN old.operation_id = 'bad' BEGIN SELECT raise(ABORT, 'refused'); END`,
      )
      const late = entries.slice(0, 3).map((entry) => ({ ...entry, namedAtMs: sinceMs + 60_000 }))
      const results = await Promise.allSettled([
        journal.insert(sampleEntry({ operationId: 'e' }), []),
        journal.remove(late),
        journal.remove(entries.slice(3)),
      ])
      expect(results.map(({ status }) => status)).toEqual(['fulfilled', 'rejected', 'fulfilled'])

      const left = (await journal.list({}, 10)).entries.map(({ operationId }) => operationId)
      expect(left).toEqual(['a', 'bad', 'c', 'e'])
      expect(await journal.knowsSinceMs('charge')).toBe(sinceMs)
    },
  )

  test.runIf(canMountDisk())(
    'fails with fault full on a full disk, and keeps the acknowledged writes',
    { tags: 'full' },
    async () => {
      execFileSync('mount', ['-t', 'tmpfs', '-o', 'size=1m,mode=700', 'tmpfs', folder])

      try {
        const journal = open()
        const insert = (index: number) =>
          journal.insert(sampleEntry({ operationId: `order-${index}`, body: 'x'.repeat(20_000) }), [])
        let kept = 0
        await expect(
          (async () => {
            for (; kept < 200; kept++) await insert(kept)
          })(),
        ).rejects.toEqual(unavailable('full'))
        expect(kept).toBeGreaterThan(3)
        expect((await journal.list({}, 1000)).entries).toHaveLength(kept)
        // Writes that change nothing still get their result, even in a group with one that does not fit.
        const known = sampleEntry({ operationId: 'order-0', body: 'x'.repeat(20_000) })
        const [there, absent, stale] = await Promise.allSettled([
          journal.insert(known, []),
          insert(kept),
          journal.replace({ ...known, version: 9 }),
        ])
        expect(there).toEqual({ status: 'fulfilled', value: { inserted: false, found: [known] } })
        expect(absent).toMatchObject({ status: 'rejected', reason: { fault: 'full' } })
        expect(stale).toEqual({ status: 'fulfilled', value: false })
        await journal.close()
        expect((await open().list({}, 1000)).entries).toHaveLength(kept)
      } finally {
        await Promise.all(journals.map((one) => one.close()))
        execFileSync('umount', [folder])
      }
    },
  )
})

test('lists entries by key prefix, oldest first, across pages', { tags: 'full' }, async () => {
  const journal = open()

  for (const key of ['a_z', 'abc', 'a_', 'A_1', 'a_other', 'a`', 'a_0']) {
    await journal.insert(sampleEntry({ key, operationId: key, kind: key === 'a_other' ? 'usage' : 'charge' }), [])
  }
  const filter = { keyPrefix: 'a_', kind: 'charge' }
  const first = await journal.list(filter, 2)
  const second = await journal.list(filter, 2, first.next)
  expect([first, second].map(({ entries }) => entries.map(({ key }) => key))).toEqual([['a_z', 'a_'], ['a_0']])
  expect(second.next).toBeUndefined()
})
