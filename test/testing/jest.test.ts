/** Runs Jest with the configuration of docs/testing.md, on this Node and on the oldest that billonce supports. */
import { spawnSync } from 'node:child_process'
import { existsSync, readFileSync, rmSync, writeFileSync } from 'node:fs'
import { join } from 'node:path'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { blocksOf, textOf } from '../docs/markdown.ts'
import { installApp } from '../support/install-app.ts'

describe('Jest', { tags: ['long'], timeout: 300_000 }, () => {
  let folder: string

  beforeAll(() => {
    folder = installApp('jest')
    const [config = '', jsdom = ''] = blocksOf(textOf('docs/testing.md'), 'js')
      .slice(-2)
      .map(({ code }) => code)
    writeFileSync(join(folder, 'node.config.mjs'), config.replace(/}$/, "testMatch: ['**/*.test.js'] }"))
    writeFileSync(join(folder, 'jsdom.config.mjs'), config.replace(/}$/, `${jsdom}\ntestMatch: ['**/*.test.js'] }`))
    const commonJs = readFileSync(join(folder, 'charge.test.js'), 'utf8')
    const withImports = commonJs.replaceAll(/const (.*) = require\((.*)\)/g, 'import $1 from $2')
    writeFileSync(join(folder, 'imports.test.js'), withImports)
    writeFileSync(join(folder, 'modules.spec.mjs'), withImports)
    const forModules = config.replaceAll(/^ *transform.*\n/gm, '').replace(/}$/, "testMatch: ['**/*.spec.mjs'] }")
    writeFileSync(join(folder, 'modules.config.mjs'), forModules)
  }, 600_000)
  afterAll(() => {
    if (folder) rmSync(folder, { recursive: true, force: true })
  }, 60_000)

  test.for(
    ['this Node', 'node-22', 'node-26'].flatMap((node) => ['node', 'jsdom', 'modules'].map((setup) => [node, setup])),
  )('runs on %s with the configuration for %s', ([version, setup], { skip }) => {
    const node = version === 'this Node' ? process.execPath : join(folder, `node_modules/${version}/bin/node`)
    skip(!existsSync(node), 'The other Node versions are installed on Linux x64 only.')
    const args = ['--config', `${setup}.config.mjs`, '--runInBand', '--cacheDirectory', join(folder, '.cache')]
    const { status, stderr } = spawnSync(node, ['node_modules/jest/bin/jest.js', ...args], {
      cwd: folder,
      encoding: 'utf8',
      env: { ...process.env, NODE_OPTIONS: setup === 'modules' ? '--experimental-vm-modules' : '', NO_COLOR: '1' },
    })
    expect(stderr).toMatch(/Tests: +(\d+) passed, \1 total/)
    expect(status).toBe(0)
  })
})
