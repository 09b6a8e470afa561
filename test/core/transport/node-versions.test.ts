/** Runs the transport tests on other versions of Node, because each ships its own `fetch`. */
// @module-tag long
import { execFile } from 'node:child_process'
import { mkdirSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { promisify } from 'node:util'
import { expect, test } from 'vitest'
import { repositoryRoot } from '../../support/bundle.ts'

const run = promisify(execFile)

/** The `node` project of our configuration, with the `undici` that is installed beside this file. */
const CONFIG = `
  import base from '../../vitest.config.ts'
  const node = base.test.projects.find((project) => project.test.name === 'node')
  export default {
    ...node,
    resolve: { ...node.resolve, alias: { undici: import.meta.dirname + '/node_modules/undici/index.js' } },
    test: { ...node.test, tags: base.test.tags, globalSetup: [] },
  }`

test.runIf(process.platform === 'linux').for([
  // The oldest versions of Node and undici that are supported.
  ['26.3.1', '7'],
  ['latest', 'latest'],
])('the transport tests pass on Node %s with undici %s', { tags: 'long', timeout: 900_000 }, async ([node, undici]) => {
  // The binary behind the npm package `node`. It needs no install script.
  const binary = `node-linux-${process.arch}`
  const prefix = join(repositoryRoot, '.cache', `node-${node}`)
  const config = join(prefix, 'vitest.config.mjs')
  mkdirSync(prefix, { recursive: true })
  writeFileSync(config, CONFIG)
  const packages = [`${binary}@${node}`, `undici@${undici}`]

  await run('npm', ['install', '--prefix', prefix, '--no-save', '--ignore-scripts', '--no-audit', ...packages])
  const files = ['transport', 'exchange', 'http1'].map((file) => `test/core/transport/${file}.test.ts`)
  const args = ['node_modules/vitest/vitest.mjs', 'run', '--config', config, '--maxWorkers=1', ...files]
  const failure = await run(join(prefix, 'node_modules', binary, 'bin/node'), args, { cwd: repositoryRoot }).then(
    () => '',
    (error: unknown) => `${String(error)}\n${(error as { stdout: string }).stdout}`,
  )
  expect(failure).toBe('')
})
