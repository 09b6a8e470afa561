/** Uses strace to check that a commit of `sqlJournal` to a local file is flushed before its request is sent. */
import { execFile, spawnSync } from 'node:child_process'
import { mkdtempSync, readFileSync, realpathSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished, test } from 'vitest'
import { removeTree } from '../support/files.ts'
import { casesOfRun } from '../support/length.ts'
import { bundleProgram, nodeArguments } from '../support/node-program.ts'

const canTrace = spawnSync('strace', ['-o', '/dev/null', 'true']).status === 0
if (!canTrace)
  process.stderr.write("SKIPPED: sqlJournal's flushes were not checked, strace is missing or not allowed here\n")

let program: Promise<string> | undefined

/** Returns the last two file operations before each request, with paths relative to the database's folder. */
async function traceCharges(kind: string): Promise<string[][]> {
  const folder = realpathSync(mkdtempSync(join(tmpdir(), 'billonce-sql-order-')))
  onTestFinished(() => removeTree(folder))
  await using server = await startServer(createFakeApi())

  // These drivers write on the main thread, which also sends the requests, so no other thread is traced.
  const trace = join(folder, 'trace')
  const flags = ['-y', '-o', trace, '-e', 'trace=fsync,fdatasync,/^unlink,pwrite64,write,writev,sendto,sendmsg']
  program ??= bundleProgram(join(import.meta.dirname, 'programs/sql-worker.ts'))
  const command = [process.execPath, ...nodeArguments, await program, join(folder, 'app.db'), server.url, kind]
  await promisify(execFile)('strace', [...flags, ...command])

  const beforeRequests = readFileSync(trace, 'utf8').replaceAll(folder, '.').split('"POST /v1/').slice(0, -1)
  return beforeRequests.map((calls) =>
    [...calls.matchAll(/^\w*(sync|unlink|write)\w*\(.*?[<"](\.(?:\/app[^>"]*)?)[>"]/gm)]
      .slice(-2)
      .map(([, call, path]) => `${call} ${path}`),
  )
}

test.skipIf(!canTrace).each(casesOfRun(['libsql', 'expo', 'capacitor']))(
  '%s flushes the folder before each request, also on a reopened connection',
  async (kind) => {
    const commit = ['unlink ./app.db-journal', 'sync .']
    expect(await traceCharges(kind)).toEqual([commit, commit, commit])
  },
)

test.skipIf(!canTrace)(
  'a shared libSQL pool in WAL mode flushes a write that missed the pragma',
  { tags: 'full' },
  async () => {
    // A connection's first flush of the log is followed by one of the folder.
    const lastCalls = (await traceCharges('shared-libsql')).map((calls) => calls.findLast((call) => call !== 'sync .'))
    expect(lastCalls).toEqual(['sync ./app.db-wal', 'sync ./app.db-wal', 'sync ./app.db-wal'])
  },
)
