/**
 * Runs sample user test suites in real test runners. Two files charge the same order, and a second run must pass too.
 */
import { spawnSync } from 'node:child_process'
import { mkdtempSync, readdirSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterEach, beforeEach, expect, test } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { removeTree } from '../support/files.ts'
import { nodeArguments } from '../support/node-program.ts'

let folder = ''
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-'))
})
afterEach(() => removeTree(folder))

const programs = join(repositoryRoot, 'test/testing/programs')
const files = ['first', 'second'].map((name) => join(programs, `${name}.node.ts`))

/** Runs Node with a journal that all test files would share, and with a temp folder that starts empty. */
function run(...args: string[]): { status: number | null; output: string } {
  const { status, stdout, stderr } = spawnSync(process.execPath, [...nodeArguments, ...args], {
    cwd: repositoryRoot,
    encoding: 'utf8',
    env: {
      PATH: process.env['PATH'],
      NODE_COMPILE_CACHE: process.env['NODE_COMPILE_CACHE'],
      TMPDIR: folder,
      BILLONCE_JOURNAL: join(folder, 'shared.sqlite'),
    },
  })
  return { status, output: stdout + stderr }
}

test('Vitest: gives each test file its own journal, and registers the matchers', { tags: 'long' }, () => {
  for (const _run of ['first', 'second']) {
    const { status, output } = run(
      'node_modules/vitest/vitest.mjs',
      'run',
      '--config',
      join(programs, 'vitest.config.ts'),
    )
    expect(status, output).toBe(0)
    expect(output).toMatch(/2 passed/)
  }

  // Vitest kills its workers, so the second run leaves its folders behind. Those of the first run were cleaned up.
  expect(readdirSync(folder).filter((name) => name.startsWith('billonce-test-')).length).toBeLessThanOrEqual(2)
})

test('node:test: gives each test file its own journal, and leaves no temporary files', { tags: 'full' }, () => {
  const { status, output } = run('--import', 'billonce/testing/setup', '--test', ...files)
  expect(status, output).toBe(0)
  expect(readdirSync(folder)).toEqual([])
})

test('registers the matchers on a global expect, as in Jest', () => {
  const program = `globalThis.expect = { extend: (added) => console.log(Object.keys(added).join()) }
    require('billonce/testing/setup')`
  expect(run('-e', program).output).toContain('toHaveOneEffect,toHaveNoEffect')
})

test("without the setup file, a second test file sees the first file's order in the journal", { tags: 'long' }, () => {
  const { status, output } = run('--test', '--test-concurrency=1', ...files)
  expect(status).toBe(1)
  expect(output).toContain('0 !== 1')
})
