/** The journal's file in this thread, so that a test can act between two steps of opening it. */
import { mkdtempSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, onTestFinished, test, vi } from 'vitest'
import { JournalFile } from '../../../src/journals/sqlite/file.ts'
import { removeTree } from '../../support/files.ts'

test('opens a journal whose WAL another process is just replacing', () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-'))
  onTestFinished(() => removeTree(folder))
  const path = join(folder, 'journal.sqlite')
  const readBirth = (): number => {
    const file = new JournalFile({
      path,
      isNamed: true,
      busyTimeoutMs: 1000,
      allowNetworkFileSystem: false,
      isLazy: false,
    })
    file.applicationNowMs = Date.now()
    try {
      return file.bornAtMs
    } finally {
      file.close()
    }
  }
  const bornAtMs = readBirth()

  // The WAL has a size but no header yet. The other process is done with it when this one first waits.
  writeFileSync(`${path}-wal`, Buffer.alloc(4096), { mode: 0o600 })
  vi.spyOn(Atomics, 'wait').mockImplementationOnce(() => {
    removeTree(`${path}-wal`)
    return 'timed-out'
  })
  expect(readBirth()).toBe(bornAtMs)
})
