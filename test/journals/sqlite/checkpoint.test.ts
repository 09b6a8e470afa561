/** The checkpoint that brings the main file of a quiet process up to date. */
// @module-tag full
import { copyFileSync, mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { setTimeout as sleep } from 'node:timers/promises'
import { expect, onTestFinished, test, vi } from 'vitest'
import { JournalFile } from '../../../src/journals/sqlite/file.ts'
import { GroupCommit } from '../../../src/journals/sqlite/group-commit.ts'
import { removeTree } from '../../support/files.ts'
import { startProgram } from '../programs.ts'
import type { Program } from '../programs.ts'

function createPath(): string {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  onTestFinished(() => removeTree(folder))
  return join(folder, 'journal.sqlite')
}

async function kill(program: Program): Promise<void> {
  program.kill()
  await program.ended
}

/** Starts a process, and waits until it has written its entries. */
async function start(...args: (string | number)[]): Promise<Program> {
  const program = startProgram(args)
  onTestFinished(() => kill(program))
  await program.printed(1)
  return program
}

/** Counts the entries in a copy of the main file without its WAL. */
function countInMainFile(path: string): unknown {
  const copy = join(mkdtempSync(join(dirname(path), 'copy-')), 'journal.sqlite')
  copyFileSync(path, copy)
  const db = new DatabaseSync(copy)
  try {
    return db.prepare('SELECT count(*) AS count FROM entries').get()?.['count']
  } finally {
    db.close()
  }
}

test('the main file alone has the entries of two quiet processes that were killed', async () => {
  const path = createPath()
  const programs = await Promise.all([start('idle', path, 5), start('idle', path, 5)])

  await expect.poll(() => countInMainFile(path)).toBe(10)
  await Promise.all(programs.map(kill))

  expect(countInMainFile(path)).toBe(10)
})

test('a long reader delays the checkpoint, but no write', async () => {
  const path = createPath()
  await start('close-and-end', path)
  const reader = new DatabaseSync(path)
  onTestFinished(() => reader.close())
  reader.exec('BEGIN; SELECT count(*) FROM entries')

  await start('idle', path, 5)
  await sleep(300)
  await kill(await start('idle', path, 2))
  expect(countInMainFile(path)).toBe(1)

  reader.exec('COMMIT')
  await expect.poll(() => countInMainFile(path)).toBe(8)
})

test.for(['end', 'close-and-end'])('a script does not wait for the checkpoint: %s', async (command) => {
  const { ended } = await start(command, createPath())

  expect(await ended).toMatchObject({ code: 0 })
})

test('checkpoints a minute after a commit, and again only if another writer has prevented that', () => {
  const path = createPath()
  const settings = { path, isNamed: true, busyTimeoutMs: 1000, allowNetworkFileSystem: false, isLazy: false }
  const [file, other] = [new JournalFile(settings), new JournalFile(settings)]
  const writes = new GroupCommit(file, settings, { receive() {}, sendResults() {} })
  const checkpoint = vi.spyOn(file, 'checkpoint')
  vi.useFakeTimers()
  onTestFinished(() => {
    vi.useRealTimers()
    other.close()
    file.close()
  })

  for (let second = 0; second < 59; second++) {
    writes.commit()
    vi.advanceTimersByTime(1000)
  }
  expect(checkpoint).not.toHaveBeenCalled()

  other.begin(true)
  vi.advanceTimersByTime(1000)
  other.rollBack()
  vi.advanceTimersByTime(600_000)
  expect(checkpoint.mock.results).toMatchObject([{ type: 'throw' }, { value: true }])

  writes.commit()
  writes.close()
  expect(vi.getTimerCount()).toBe(0)
})
