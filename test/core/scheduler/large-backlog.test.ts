// @module-tag long
/** A process that could queue a backlog must be able to send it, although the backlog is larger than its heap. */
import { execFile } from 'node:child_process'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, onTestFinished, test } from 'vitest'
import { temporaryFolder } from '../../cli/cli.ts'
import { fastTmpdir } from '../../support/fast-tmpdir.ts'
import { bundleProgram } from '../../support/node-program.ts'

test.each([
  ['resume', 3000, 50_000],
  ['start', 200, 990_000],
])('%s() sends %i writes of %i bytes with a heap of 128 MB', { timeout: 180_000 }, async (step, count, bytes) => {
  const folder = temporaryFolder(fastTmpdir())
  onTestFinished(() => folder.remove())
  const program = await bundleProgram(join(import.meta.dirname, '../../journals/programs/large-backlog.ts'))
  const run = (name: string) => {
    const args = [name, folder.file('journal.sqlite'), String(count), String(bytes)]
    return promisify(execFile)(process.execPath, ['--max-old-space-size=128', program, ...args])
  }

  await run('queue')

  expect(Number((await run(step)).stdout)).toBe(count)
})
