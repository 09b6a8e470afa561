import { spawnSync } from 'node:child_process'
import { closeSync, openSync, readFileSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { expect, onTestFinished, test, vi } from 'vitest'
import { temporaryFolder } from '../cli/cli.ts'
import { repositoryRoot } from './bundle.ts'
import ProgressReporter from './progress-reporter.ts'
import { virtualTime } from './world.ts'

virtualTime()

function createFolder() {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  return folder
}

test('prints the finished files every 20 seconds, until the run ends', () => {
  const path = createFolder().file('output')
  const output = openSync(path, 'w')
  vi.stubEnv('BILLONCE_PROGRESS_STEP', 'Node').stubEnv('BILLONCE_PROGRESS_FD', String(output))
  const reporter = new ProgressReporter()

  reporter.onTestRunStart(Array.from({ length: 3 }))
  vi.advanceTimersByTime(20_000)
  reporter.onTestModuleEnd({ state: () => 'passed', children: { allTests: () => [] } } as never)
  vi.advanceTimersByTime(20_000)
  reporter.onTestRunEnd()
  vi.advanceTimersByTime(60_000)
  closeSync(output)

  expect(readFileSync(path, 'utf8').replaceAll(/ +/g, ' ')).toBe(
    ' ... Node 20 s 0 of 3 files\n ... Node 40 s 1 of 3 files\n',
  )
})

test('names a failed test, and a file that does not load', { tags: 'full' }, () => {
  const folder = createFolder()
  writeFileSync(folder.file('a.test.js'), "test('passes', () => {}); test('bills once', () => expect(2).toBe(1))")
  writeFileSync(folder.file('b.test.js'), 'throw new Error()')
  const reporter = `--reporter=${join(import.meta.dirname, 'progress-reporter.ts')}`
  const args = [join(repositoryRoot, 'node_modules/vitest/vitest.mjs'), 'run', '--globals', reporter]
  const env = { ...process.env, BILLONCE_PROGRESS_FD: '1' }

  const { stdout } = spawnSync(process.execPath, args, { cwd: folder.path, env, encoding: 'utf8' })

  expect(stdout.match(/failed .*/g)?.toSorted()).toEqual(['failed  a.test.js > bills once', 'failed  b.test.js'])
})
