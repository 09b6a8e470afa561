/**
 * Uses strace to check that the journal's fsync returns before the first byte of a request is sent, for a first attempt
 * and for a retry. Skipped with a message where strace is missing or not permitted.
 */
import { execFile, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'
import { promisify } from 'node:util'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { nodeArguments } from '../support/node-program.ts'

const canTrace = spawnSync('strace', ['-f', '-o', '/dev/null', 'true']).status === 0
if (!canTrace)
  process.stderr.write('SKIPPED: the order of system calls was not checked, strace is missing or not allowed here\n')

/** Extracts the relevant system calls from the strace output, in order. */
function readTrace(text: string): ('sync' | 'request' | 'journal-write')[] {
  return text.split('\n').flatMap((line) => {
    // strace splits a call into two lines if another thread interrupts it. An fsync counts where it returns.
    if (/(?:fsync|fdatasync)(?:\(| resumed)/.test(line) && line.endsWith(' = 0')) return ['sync' as const]
    if (/"POST \/v1\//.test(line)) return ['request' as const]
    if (/pwrite64\(/.test(line)) return ['journal-write' as const]
    return []
  })
}

test.skipIf(!canTrace)('syncs the journal to disk before each request is sent', async () => {
  const folder = mkdtempSync(join(tmpdir(), 'billonce-order-'))
  try {
    const fakeApi = createFakeApi({ faults: [status(503, { attempt: 1 })] })
    await using server = await startServer(fakeApi)
    const program = fileURLToPath(new URL('programs/worker.ts', import.meta.url))
    const trace = join(folder, 'trace')
    await promisify(execFile)('strace', [
      '-f',
      '--seccomp-bpf',
      '-s',
      '40',
      '-e',
      'trace=fsync,fdatasync,pwrite64,write,writev,sendto,sendmsg',
      '-o',
      trace,
      process.execPath,
      ...nodeArguments,
      program,
      join(folder, 'journal.sqlite'),
      server.url,
      '1',
    ])
    const events = readTrace(readFileSync(trace, 'utf8'))
    const requests = events.flatMap((event, index) => (event === 'request' ? [index] : []))
    expect(requests).toHaveLength(2)
    let since = 0
    for (const request of requests) {
      const before = events.slice(since, request)
      // The attempt was written to the journal, and an fsync followed the last write.
      expect(before).toContain('journal-write')
      expect(before.lastIndexOf('sync')).toBeGreaterThan(before.lastIndexOf('journal-write'))
      since = request + 1
    }
  } finally {
    removeTree(folder)
  }
})
