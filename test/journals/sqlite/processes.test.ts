/** Several processes share one SQLite journal, and some are killed. */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import type { JournalStore } from '../../../src/core/journal/store.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { casesOfRun, isLong, shareOf } from '../../support/length.ts'
import { SELF_KILL_SIGNAL } from '../../support/platform.ts'
import { endPrograms, startProgram } from '../programs.ts'

// Generous timeouts, because disks and process startup are slow on a busy machine.
vi.setConfig({ testTimeout: isLong ? 900_000 : 240_000, hookTimeout: 60_000 })

let folder = ''
let path = ''
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  path = join(folder, 'journal.sqlite')
})
afterEach(() => {
  endPrograms()
  removeTree(folder)
})

const peaceful = { code: 0, signal: null, trouble: '' }

async function opened<T>(use: (journal: JournalStore) => Promise<T>): Promise<T> {
  const journal = sqliteJournal({ path })
  try {
    return await use(journal)
  } finally {
    await journal.close()
  }
}

async function everything(journal: JournalStore): Promise<JournalEntry[]> {
  const { entries, unreadable } = await journal.list({}, 1_000_000)
  expect(unreadable).toBe(0)
  return [...entries]
}

function expectIntact(): void {
  const db = new DatabaseSync(path)
  expect(db.prepare('PRAGMA integrity_check').all()).toEqual([{ integrity_check: 'ok' }])
  db.close()
}

test('eight processes complete 200 operations each without lock errors', { tags: 'full' }, async () => {
  const programs = Array.from({ length: 8 }, (_, index) => startProgram(['bill', path, 200, `p${index}`]))

  expect(await Promise.all(programs.map(({ ended }) => ended))).toEqual(programs.map(() => peaceful))
  expect(programs.map(({ lines }) => lines)).toEqual(programs.map(() => [{ done: 200 }]))

  const entries = await opened(everything)
  expect(entries).toHaveLength(1600)
  expect(new Set(entries.map(({ key }) => key)).size).toBe(1600)
  expect(entries.every(({ state, version }) => state === 'succeeded' && version === 2)).toBe(true)
  expect(await opened((journal) => journal.countOpen())).toEqual([])
  expectIntact()
})

test('two competing processes never lease the same entry', { tags: 'full' }, async () => {
  const keys = await opened(async (journal) => {
    const entries = Array.from({ length: 300 }, (_, index) => sampleEntry({ operationId: `order-${index}` }))
    await Promise.all(entries.map((entry) => journal.insert(entry, [])))
    return entries.map(({ key }) => key)
  })
  const programs = [startProgram(['claim', path]), startProgram(['claim', path])]

  await Promise.all(programs.map((program) => program.printed(1)))
  writeFileSync(`${path}-go`, '')
  expect(await Promise.all(programs.map(({ ended }) => ended))).toEqual([peaceful, peaceful])

  const claimed = programs.map(({ lines }) => lines[1] as string[])
  expect(claimed.flat().toSorted()).toEqual(keys.toSorted())
  // The test only proves something if both processes got leases.
  expect(Math.min(...claimed.map(({ length }) => length))).toBeGreaterThan(0)
})

test('sixteen processes can create the same journal concurrently', { tags: 'full' }, async () => {
  const rounds = Math.max(2, shareOf(10))
  const programs = Array.from({ length: 16 }, (_, index) => startProgram(['open', folder, rounds, `p${index}`]))

  await Promise.all(programs.map((program) => program.printed(1)))
  for (let round = 0; round < rounds; round++) {
    writeFileSync(join(folder, `go-${round}`), '')
    await Promise.all(programs.map((program) => program.printed(round + 2)))
    path = join(folder, `round-${round}`, 'journal.sqlite')
    expect(await opened(everything)).toHaveLength(16)
  }
  expect(await Promise.all(programs.map(({ ended }) => ended))).toEqual(programs.map(() => peaceful))
})

test('loses no write while processes repeatedly open and close the journal', { tags: 'full' }, async () => {
  const times = shareOf(150)
  const programs = Array.from({ length: 2 }, (_, index) => startProgram(['reopen', path, times, `p${index}`]))
  expect(await Promise.all(programs.map(({ ended }) => ended))).toEqual(programs.map(() => peaceful))
  expect(await opened(everything)).toHaveLength(2 * times)
})

test('killing a process while it creates the journal leaves a valid file or none', { tags: 'full' }, async () => {
  for (let round = 0; round < 12; round++) {
    path = join(folder, `round-${round}`, 'journal.sqlite')
    const programs = [0, 1, 2].map((index) => startProgram(['stream', path, 0, `p${index}`]))
    // Startup takes about 100 ms, so the kills range from before the file is created to after.
    await new Promise((resolve) => setTimeout(resolve, 60 + round * 12))
    for (const program of programs) program.kill()
    await Promise.all(programs.map(({ ended }) => ended))
    const there = (await opened(everything)).map(({ operationId }) => String(operationId))
    for (const [index, { lines }] of programs.entries()) {
      expect(there).toEqual(expect.arrayContaining(lines.map((line) => `p${index}-${String(line)}`)))
    }
    expectIntact()
  }
})

test('keeps a write if the process is killed right after it was acknowledged', { tags: 'full' }, async () => {
  for (const count of casesOfRun([1, 2, 300])) {
    const program = startProgram(['crash', path, count, `crash-of-${count}`])
    expect((await program.ended).signal).toBe(SELF_KILL_SIGNAL)
    const there = (await opened(everything)).filter(({ operationId }) => operationId.startsWith(`crash-of-${count}-`))
    expect(there).toHaveLength(count)
  }
})

test('keeps every acknowledged write when processes are killed at random points', { tags: 'full' }, async () => {
  const acknowledged: string[] = []

  for (let round = 0; round < 5; round++) {
    const programs = [0, 1].map((index) => startProgram(['stream', path, 0, `r${round}p${index}`]))
    // Wait for a number of writes instead of a time, so that the test is as strong on a slow disk.
    await Promise.all(programs.map((program) => program.printed(6 + Math.floor(Math.random() * 40))))
    for (const program of programs) program.kill()
    await Promise.all(programs.map(({ ended }) => ended))
    for (const [index, { lines }] of programs.entries()) {
      acknowledged.push(...lines.map((line) => `r${round}p${index}-${String(line)}`))
    }
    const there = new Set((await opened(everything)).map(({ operationId }) => String(operationId)))
    expect(acknowledged.filter((name) => !there.has(name))).toEqual([])
  }
  expect(acknowledged.length).toBeGreaterThan(50)
  expectIntact()
})

test('an idle, unclosed journal does not keep the process alive', { tags: 'full' }, async () => {
  const program = startProgram(['insert', path])
  expect(await program.ended).toEqual(peaceful)
  expect(program.lines).toEqual([{ inserted: true }])
})

test('reports a lease owner as gone only after its process has exited', async () => {
  const program = startProgram(['owner', path])

  await program.printed(1)
  const owner = String(program.lines[0])
  await opened(async (journal) => {
    expect(await journal.isGone(owner)).toBe(false)
    program.kill()
    await program.ended
    expect(await journal.isGone(owner)).toBe(true)
    // Another machine, or another thread of a running process, cannot be checked.
    expect(await journal.isGone(`${owner}x`)).toBe(false)
    const [pid, threadId, , ...place] = journal.owner.split('/')
    expect(await journal.isGone([pid, Number(threadId) + 1, '1-1', ...place].join('/'))).toBe(false)
    // Our PID and thread ID with another random part means an earlier process that had our PID.
    expect(await journal.isGone([pid, threadId, '1-1', ...place].join('/'))).toBe(true)
  })
})
