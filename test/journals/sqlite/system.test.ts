// @module-tag full
/** The SQLite journal at the OS level: file locks, WAL size, and file systems without hard links. */
import { execFile, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, statSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { beforeEach, expect, test, vi } from 'vitest'
import { sqliteJournal } from '../../../src/journals/sqlite/journal.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'
import { nodeArguments } from '../../support/node-program.ts'

vi.setConfig({ testTimeout: 120_000 })
const canTrace = spawnSync('strace', ['-f', '-o', '/dev/null', 'true']).status === 0

let path = ''
beforeEach(() => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  path = join(folder, 'journal.sqlite')
  return () => removeTree(folder)
})

async function traced(...flags: string[]): Promise<string> {
  const program = [process.execPath, ...nodeArguments, join(import.meta.dirname, '../programs/checkpoints.ts'), path]
  await promisify(execFile)('strace', ['-f', '--seccomp-bpf', '-o', `${path}.trace`, ...flags, ...program])
  return readFileSync(`${path}.trace`, 'utf8')
}

test.runIf(canTrace)('holds the write lock for every checkpoint, as SQLite before 3.51.3 requires', async () => {
  const trace = await traced('-e', 'trace=fcntl')
  let isWriter = false
  const checkpoints: boolean[] = []
  // In the -shm file, byte 120 is the write lock and byte 121 the checkpoint lock.
  for (const [, type, byte] of trace.matchAll(/l_type=(\w+), l_whence=SEEK_SET, l_start=(12[01]), l_len=1\b/g)) {
    if (byte === '120') isWriter = type === 'F_WRLCK'
    else if (type === 'F_WRLCK') checkpoints.push(isWriter)
  }

  expect(checkpoints.length).toBeGreaterThanOrEqual(2)
  expect(checkpoints).not.toContain(false)
})

test.runIf(canTrace)('creates the journal if hard links fail with EISDIR, as on exFAT', async () => {
  expect(await traced('-e', 'trace=/^link', '-e', 'inject=/^link:error=EISDIR')).toContain('EISDIR')
  const journal = sqliteJournal({ path })
  expect((await journal.list({}, 10)).entries.map((entry) => entry.operationId)).toEqual(['large'])
  await journal.close()
})

test('keeps the WAL small with short-lived writers and an idle reader', async () => {
  const idle = sqliteJournal({ path, busyTimeoutMs: 60_000 })

  await idle.countOpen()
  for (let run = 0; run < 4; run++) {
    const journal = sqliteJournal({ path })
    const entry = sampleEntry({ operationId: `order-${run}` })
    await journal.insert({ ...entry, request: { ...entry.request, body: 'x'.repeat(2.5e6) } }, [])
    await journal.close()
  }
  expect(statSync(`${path}-wal`).size).toBeLessThan(6e6)
  await idle.close()
})
