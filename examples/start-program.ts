/** Starts the programs of an example for its run.ts. Your own application needs none of this. */
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { fileURLToPath } from 'node:url'

const folder = mkdtempSync(join(tmpdir(), 'billonce-example-'))
process.once('beforeExit', () => void rm(folder, { recursive: true, force: true, maxRetries: 3 }))

/** Every program runs in the same temporary folder, so after a restart it finds its journal and its database. */
export function startProgram(file: URL, env: Record<string, string>, args: readonly string[] = []) {
  const child = spawn(process.execPath, [...process.execArgv, fileURLToPath(file), ...args], {
    cwd: folder,
    env: { ...process.env, BILLING_TOKEN: 'sk_test_example', BILLONCE_JOURNAL: join(folder, 'journal.sqlite'), ...env },
    stdio: ['ignore', 'pipe', 'inherit'],
  })
  child.stdout.pipe(process.stdout)
  process.once('exit', () => child.kill('SIGKILL'))

  return Object.assign(child, { exited: once(child, 'close') })
}
