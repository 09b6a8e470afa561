/** Runs a user's tests against the installed package in jsdom and happy-dom: browser globals, Node's journal, fake timers. */
// @module-tag long
import { spawnSync } from 'node:child_process'
import { copyFileSync, mkdtempSync, symlinkSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { afterAll, beforeAll, expect, test, vi } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { removeTree } from '../support/files.ts'
import { installPackage } from '../support/installed-package.ts'

vi.setConfig({ testTimeout: 120_000, hookTimeout: 120_000 })

const folder = mkdtempSync(join(tmpdir(), 'billonce-dom-'))
const vitest = join(repositoryRoot, 'node_modules/vitest')

beforeAll(() => {
  installPackage(folder)
  symlinkSync(vitest, join(folder, 'node_modules/vitest'), 'junction')
  writeFileSync(
    join(folder, 'vitest.config.mjs'),
    `export default { test: { setupFiles: ['billonce/testing/setup'] } }`,
  )
  copyFileSync(join(repositoryRoot, 'test/package/sample/dom.js'), join(folder, 'dom.test.js'))
})
afterAll(() => removeTree(folder))

test.each(['jsdom', 'happy-dom'])('a user’s tests pass in %s', { tags: 'long' }, (environment) => {
  const args = [join(vitest, 'vitest.mjs'), 'run', '--environment', environment]
  const { status, stdout, stderr } = spawnSync(process.execPath, args, { cwd: folder, encoding: 'utf8' })
  expect(status, stdout + stderr).toBe(0)
  expect(stdout).toMatch(/2 passed/)
})
