// @fresh-modules
/** A journal on a file system that another machine can open too. */
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { expect, test, vi } from 'vitest'
import { assertLocalFileSystem } from '../../../src/journals/sqlite/file-checks.ts'

// The type of 9P, with which WSL mounts the drives of Windows.
vi.mock('node:fs', async (load) => ({ ...(await load<object>()), statfsSync: () => ({ type: 0x01021997 }) }))

function check(allowNetworkFileSystem: boolean): void {
  const path = join(tmpdir(), 'journal.sqlite')
  assertLocalFileSystem({
    path,
    allowNetworkFileSystem,
    isNamed: false,
    busyTimeoutMs: 0,
    isLazy: false,
    opensBackup: false,
  })
}

// Only Linux reports the type of a file system.
test.runIf(process.platform === 'linux')('rejects a Windows drive in WSL, and names both ways out', () => {
  expect(() => check(false)).toThrow(/WSL.*Docker.*BILLONCE_JOURNAL.*sqliteJournal\(\{ allowNetworkFileSystem/)
  expect(() => check(true)).not.toThrow()
})
