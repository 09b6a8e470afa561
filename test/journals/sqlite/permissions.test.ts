/**
 * File ownership and permissions: another user's charges are never sent with our credentials, but users can share a
 * journal on purpose.
 */
import { chmodSync, chownSync, mkdirSync, mkdtempSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { sqliteJournal, type SqliteJournalOptions } from '../../../src/journals/sqlite/journal.ts'
import type { JournalStore } from '../../../src/core/journal/store.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun } from '../../support/length.ts'
import { endPrograms, startProgram, type ProgramOptions } from '../programs.ts'

// Generous timeouts, because disks and process startup are slow on a busy machine.
vi.setConfig({ testTimeout: 120_000, hookTimeout: 60_000 })

const isRoot = process.getuid?.() === 0
if (!isRoot) process.stderr.write('SKIPPED: journals of several users, for which this process has to be root\n')

let folder = ''
let path = ''
const journals: JournalStore[] = []
beforeEach(() => {
  folder = join(mkdtempSync(join(fastTmpdir(), 'billonce-')), 'data')
  path = join(folder, 'journal.sqlite')
  mkdirSync(folder)
  chmodSync(join(folder, '..'), 0o755)
})
afterEach(async () => {
  endPrograms()
  vi.restoreAllMocks()
  await Promise.all(journals.splice(0).map((journal) => journal.close()))
  removeTree(join(folder, '..'))
})

function open(options: SqliteJournalOptions = { path }): JournalStore {
  const journal = sqliteJournal(options)
  journals.push(journal)
  return journal
}

async function fill(): Promise<void> {
  const journal = sqliteJournal({ path })
  await journal.insert(sampleEntry(), [])
  await journal.close()
}

async function printed(args: readonly string[], surroundings: ProgramOptions): Promise<unknown> {
  const program = startProgram(args, surroundings)
  expect(await program.ended).toEqual({ code: 0, signal: null, trouble: '' })
  return program.lines[0]
}

async function expectRefused(message: RegExp, options: SqliteJournalOptions = { path }): Promise<void> {
  const journal = sqliteJournal(options)
  await expect(journal.countOpen()).rejects.toMatchObject({
    fault: 'foreign',
    message: expect.stringMatching(message) as string,
  })
  await journal.close()
}

describe.skipIf(process.platform === 'win32')('world-writable paths', () => {
  test('rejects a world-writable folder, even with the sticky bit as on /tmp', { tags: 'full' }, async () => {
    for (const mode of [0o777, 0o1777]) {
      chmodSync(folder, mode)
      await expectRefused(/chmod o-w\), or keep the journal in a folder of its own/)
      chmodSync(folder, 0o755)
      await fill()
      chmodSync(folder, mode)
      await expectRefused(/data, and could have charges sent/)
      removeTree(path)
    }
  })

  test.each(casesOfRun(['', '-wal', '-shm', '-journal']))(
    'rejects a world-writable journal.sqlite%s',
    { tags: 'full' },
    async (end) => {
      await fill()
      if (end !== '') writeFileSync(path + end, '')
      chmodSync(path + end, 0o666)
      await expectRefused(/chmod o-w\)\.$/)
      chmodSync(path + end, 0o600)
      expect((await open().list({}, 10)).entries).toHaveLength(1)
    },
  )

  test('rejects a symlink into a world-writable folder', { tags: 'full' }, async () => {
    await fill()
    mkdirSync(join(folder, 'shared'))
    renameSync(path, join(folder, 'shared', 'theirs.sqlite'))
    symlinkSync(join('shared', 'theirs.sqlite'), path)
    chmodSync(join(folder, 'shared'), 0o777)

    await expectRefused(/shared, and could/)

    chmodSync(join(folder, 'shared'), 0o700)
    expect((await open().list({}, 10)).entries).toHaveLength(1)
  })

  test('allows group write access', async () => {
    await fill()
    chmodSync(folder, 0o2770)
    chmodSync(path, 0o660)
    expect((await open().list({}, 10)).entries).toHaveLength(1)
  })
})

describe.runIf(isRoot)('several users', { tags: 'full' }, () => {
  const one: ProgramOptions = { uid: 65_533, gid: 65_533 }
  const other: ProgramOptions = { uid: 65_534, gid: 65_533 }

  test("rejects another user's default journal unless its path is given explicitly", async () => {
    chmodSync(folder, 0o1777)

    expect(await printed(['insert', ''], { ...one, cwd: folder })).toEqual({ inserted: true })

    vi.spyOn(process, 'cwd').mockReturnValue(folder)
    await expectRefused(/belongs to user 65533.*pass its path/, {})

    // An operator opens the journal by its path, while its owner keeps writing.
    const journal = open({ path: join(folder, '.billonce', 'journal.sqlite') })
    expect((await journal.list({}, 10)).entries).toHaveLength(1)
    expect(await printed(['insert', '', '0', 'later'], { ...one, cwd: folder })).toEqual({ inserted: true })
    expect((await journal.list({}, 10)).entries).toHaveLength(2)
  })

  test('accepts a root-owned, group-writable mount as the default folder', async () => {
    const mounted = join(folder, '.billonce')
    mkdirSync(mounted)
    chownSync(mounted, 0, 65_533)
    chmodSync(mounted, 0o2775)
    expect(await printed(['insert', ''], { ...one, cwd: folder })).toEqual({ inserted: true })
  })

  test("two users can share a file, and each sees whether the other's process is alive", async () => {
    chownSync(folder, 65_533, 65_533)
    chmodSync(folder, 0o2770)
    expect(await printed(['insert', path], one)).toEqual({ inserted: true })
    chmodSync(path, 0o660)
    const billing = [one, other].map((user, index) => printed(['bill', path, '40', `user-${index}`], user))
    expect(await Promise.all(billing)).toEqual([{ done: 40 }, { done: 40 }])

    const holder = startProgram(['owner', path], one)
    await holder.printed(1)
    const owner = String(holder.lines[0])
    expect(await printed(['gone', path, '0', owner], other)).toBe(false)
    holder.kill()
    await holder.ended
    expect(await printed(['gone', path, '0', owner], other)).toBe(true)
  })
})
