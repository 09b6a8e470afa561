/** A process that copies its own data folder loses SQLite's locks, and the next process to close the file deletes the WAL. */
import type { JournalStore } from 'billonce/extend'
import { sqliteJournal } from 'billonce/stores/sqlite'
import type { SqliteJournalOptions } from 'billonce/stores/sqlite'
import { execFileSync } from 'node:child_process'
import { existsSync, mkdtempSync, readdirSync, readFileSync, realpathSync, unlinkSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import type { DatabaseSync as Database } from 'node:sqlite'
import { afterEach, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { JournalFile } from '../../../src/journals/sqlite/file.ts'
import { GroupCommit } from '../../../src/journals/sqlite/group-commit.ts'
import type { TaskResult } from '../../../src/journals/sqlite/protocol.ts'
import { WalWatch } from '../../../src/journals/sqlite/wal-watch.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { isWindows } from '../../support/platform.ts'
import { endPrograms, startProgram } from '../programs.ts'

const { DatabaseSync } = process.getBuiltinModule('node:sqlite')
const isLinux = process.platform === 'linux'

let folder = ''
let path = ''
beforeEach(() => {
  folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-')))
  path = join(folder, 'journal.sqlite')
  onTestFinished(() => removeTree(folder))
})
afterEach(() => {
  endPrograms()
  vi.restoreAllMocks()
})

function open(options: SqliteJournalOptions = {}): JournalStore {
  const journal = sqliteJournal({ path, ...options })
  onTestFinished(() => journal.close())
  return journal
}

function store(journal: JournalStore, operationId: string): Promise<unknown> {
  return journal.insert(sampleEntry({ operationId }), [])
}

/** Opens and closes each file, as a copy or an archiving library does. */
function copyFolder(): void {
  for (const name of readdirSync(folder)) readFileSync(join(folder, name))
}

/** What a restart would find. The other process also closes the file, as a `billonce` command does. */
function listFromOtherProcess(): string[] {
  const program = `const db = new (require('node:sqlite').DatabaseSync)(process.argv[1])
    db.exec('PRAGMA busy_timeout = 30000')
    const rows = db.prepare('SELECT operation_id FROM entries ORDER BY id').all()
    console.log(JSON.stringify(rows.map((row) => row.operation_id)))
    db.close()`
  return JSON.parse(execFileSync(process.execPath, ['-e', program, path], { encoding: 'utf8' }))
}

/** The worker's objects in this thread, so that a test can act between their steps. */
function openInThisThread() {
  const settings = { path, isNamed: true, busyTimeoutMs: 1000, allowNetworkFileSystem: false, isLazy: false }
  const file = new JournalFile(settings)
  const results: TaskResult[] = []
  const receive = vi.fn<() => void>()
  const writes = new GroupCommit(file, settings, { receive, sendResults: (sent) => void results.push(...sent) })
  onTestFinished(() => {
    writes.close()
    file.close()
  })

  const insert = (id: string): TaskResult | undefined => {
    const row = ['api', id, 1, 'pending', null, 0, '{}', 'shop', 'usage', null, id] as const
    writes.add({ id: 1, task: 'insert', row, seen: [] }, Infinity)
    writes.commit()
    return results.pop()
  }
  return { insert, duringNextWrite: (act: () => void) => receive.mockImplementationOnce(act) }
}

// Windows has no such locks, and does not delete an open file.
describe.skipIf(isWindows)('after the process has copied its own folder', { tags: 'full' }, () => {
  test('keeps the writes that follow the deletion of the WAL', async () => {
    const journal = open()
    await store(journal, 'before')
    copyFolder()
    listFromOtherProcess()
    expect(existsSync(`${path}-wal`), 'the WAL exists').toBe(false)

    await store(journal, 'after')

    expect(listFromOtherProcess()).toEqual(['before', 'after'])
  })

  test.runIf(isLinux)('takes its locks again at the next write, so that the WAL stays', async () => {
    const journal = open()
    await store(journal, 'before')
    copyFolder()
    await store(journal, 'after')

    expect(listFromOtherProcess()).toEqual(['before', 'after'])
    expect(existsSync(`${path}-wal`), 'the WAL exists').toBe(true)
  })

  test.runIf(isLinux)('takes its locks again if the copy releases them during the reconnect too', () => {
    const { insert } = openInThisThread()
    insert('before')
    copyFolder()
    // This statement is the last one before the reconnect looks for its locks.
    // oxlint-disable-next-line typescript/unbound-method -- it is called with its connection below
    const { prepare } = DatabaseSync.prototype
    const copying = vi.spyOn(DatabaseSync.prototype, 'prepare').mockImplementation(function (this: Database, sql) {
      if (sql === 'PRAGMA user_version') copyFolder()
      return prepare.call(this, sql)
    })
    insert('during')
    copying.mockRestore()

    insert('after')

    expect(listFromOtherProcess()).toEqual(['before', 'during', 'after'])
    expect(existsSync(`${path}-wal`), 'the WAL exists').toBe(true)
  })

  test('notices the deleted WAL on a system that does not show locks', () => {
    vi.spyOn(WalWatch.prototype, 'locks', 'get').mockReturnValue('unknown')
    const { insert } = openInThisThread()
    insert('before')
    copyFolder()
    listFromOtherProcess()

    insert('after')

    expect(listFromOtherProcess()).toEqual(['before', 'after'])
  })

  test('reads what another process has written since', async () => {
    const journal = open()
    await store(journal, 'before')
    copyFolder()
    listFromOtherProcess()
    await startProgram(['crash', path, 1, 'killed']).ended

    expect((await journal.list({}, 10)).entries).toHaveLength(2)
  })

  test('does not delete the new WAL of a killed process when it closes', async () => {
    const journal = open()
    await store(journal, 'before')
    copyFolder()
    listFromOtherProcess()
    await startProgram(['crash', path, 1, 'killed']).ended

    await journal.close()

    expect(listFromOtherProcess()).toEqual(['before', 'killed-0'])
  })

  test('does not create an empty journal if the file is then removed', async () => {
    const journal = open()
    await store(journal, 'before')
    copyFolder()
    listFromOtherProcess()
    unlinkSync(path)

    await expect(store(journal, 'after')).rejects.toThrow('removed or replaced')
    expect(existsSync(path)).toBe(false)
  })

  test.runIf(isLinux)('rejects writes until a second connection has left the deleted WAL too', async () => {
    const [first, second] = [open(), open({ settle: 'lazy' })]
    await store(first, 'first')
    await store(second, 'second')
    copyFolder()
    listFromOtherProcess()

    await expect(store(first, 'too early')).rejects.toThrow('still uses the deleted file')
    await store(second, 'second again')
    await store(first, 'first again')

    expect(listFromOtherProcess()).toEqual(['first', 'second', 'second again', 'first again'])
  })
})

describe.skipIf(isWindows)('a WAL that another program deletes', () => {
  test('fails the write that is being committed', () => {
    const { insert, duringNextWrite } = openInThisThread()
    insert('before')
    duringNextWrite(() => unlinkSync(`${path}-wal`))

    expect(insert('during')).toMatchObject({ fault: 'unavailable', isOpenFailure: false })
  })

  test.runIf(isLinux)('stops the writes, and its entries are saved', { tags: 'full' }, async () => {
    const journal = open()
    await store(journal, 'before')
    unlinkSync(`${path}-wal`)

    await expect(store(journal, 'after')).rejects.toThrow('Its entries were saved')

    expect(listFromOtherProcess()).toEqual(['before'])
  })
})
