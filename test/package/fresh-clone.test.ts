// @module-tag full
/** The usual commands in a clone that has only the packages of a plain `npm install`. */
import { execFileSync, spawnSync } from 'node:child_process'
import { globSync, mkdirSync, renameSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join } from 'node:path'
import { build } from 'esbuild'
import { describe, expect, onTestFinished, test } from 'vitest'
import manifest from '../../package.json' with { type: 'json' }
import { temporaryFolder } from '../cli/cli.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { copyTree } from '../support/files.ts'

const ROOT_PACKAGES = Object.keys({ ...manifest.dependencies, ...manifest.devDependencies })
const COPIED = [
  'dev',
  'src',
  'scripts',
  'test/support',
  'package.json',
  'tools/package.json',
  'tsconfig.json',
  'vitest.config.ts',
]
const PASSING_TEST = "import { test } from 'vitest'\nimport 'billonce'\nimport 'fast-check'\ntest('a', () => {})"
const DEMO = "import 'billonce'\nconsole.log('demo' as string, process.argv[2])"

/** A clone without bash, and with one test. It is outside the repository, where it would find the tools. */
function setUp() {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  const cwd = folder.file('José Projects')

  const prepare = (path: string): string => {
    mkdirSync(dirname(join(cwd, path)), { recursive: true })
    return join(cwd, path)
  }
  const write = (path: string, content: string): void => writeFileSync(prepare(path), content, { mode: 0o755 })

  const filter = (file: string): boolean => !file.endsWith('.test.ts')
  for (const path of COPIED) copyTree(join(repositoryRoot, path), join(cwd, path), { filter })
  for (const name of [...ROOT_PACKAGES, '.bin/tsc', '.bin/vitest'])
    symlinkSync(join(repositoryRoot, 'node_modules', name), prepare(`node_modules/${name}`))
  write('test/plain.test.ts', PASSING_TEST)
  write('examples/demo/demo.ts', DEMO)
  write('node_modules/.bin/bash', '#!/bin/sh\nexit 127')

  const env = {
    PATH: `${join(cwd, 'node_modules/.bin')}:${process.env['PATH']}`,
    HOME: cwd,
    NO_COLOR: '1',
    npm_config_offline: 'true',
    npm_config_update_notifier: 'false',
    // Saves the start of a database server.
    BILLONCE_TEST_POSTGRES_BIN: cwd,
  }
  const run = (command: string) => spawnSync(command, { cwd, env, shell: true, encoding: 'utf8' })

  return { cwd, write, run }
}

test('tsc passes', () => {
  expect(setUp().run('npx tsc --noEmit')).toMatchObject({ status: 0, stdout: '' })
})

test('vitest runs a file without a flag', () => {
  const result = setUp().run('npx vitest run test/plain.test.ts')
  expect(result).toMatchObject({ status: 0, stdout: expect.stringMatching(/Tests +1 passed/) })
})

describe('npm test', () => {
  test('leaves out the files that need a tool, and says so last', () => {
    const { write, run } = setUp()
    write('test/helper.ts', "export { Hono } from 'hono/tiny'")
    write('test/direct.test.ts', "import '@libsql/client'")
    write('test/indirect.test.ts', "import './helper.ts'")
    write('test/dynamic.test.ts', "await import('stripe')")
    write('test/required.test.ts', "createRequire(import.meta.url)('mongoose')")
    write('test/program.test.ts', "spawn('node', ['test/helper.ts'])")
    write('test/binary.test.ts', "spawn('node_modules/.bin/typedoc')")
    write('test/comment.test.ts', `// Differs from 'stripe'.\n${PASSING_TEST}`)

    const { status, stdout, stderr } = run('npm test')
    expect(status, stdout + stderr).toBe(0)
    expect(stdout).toMatch(/Test Files +2 passed \(2\)/)
    expect(stdout).toMatch(/ 6 test files .*\n`\.\/dev test` .*\n$/)
  })

  test('fails if a test fails', () => {
    const { write, run } = setUp()
    write('test/broken.test.ts', "import { expect, test } from 'vitest'\ntest('a', () => expect.fail())")
    expect(run('npm test')).toMatchObject({ status: 1, stdout: expect.stringMatching(/Tests +1 failed/) })
  })

  test('installs the root’s packages first if vitest is missing', () => {
    const { cwd, write, run } = setUp()
    renameSync(join(cwd, 'node_modules/vitest'), join(cwd, 'not-installed'))
    write('node_modules/.bin/npm', '#!/bin/sh\nmv not-installed node_modules/vitest')

    expect(run(manifest.scripts.test)).toMatchObject({
      status: 0,
      stdout: expect.stringMatching(/Tests +1 passed/),
      stderr: expect.stringContaining('npm ci --ignore-scripts --loglevel=error --include=dev\n'),
    })
  })

  // A bundler follows the imports, independently of the script's patterns, and without running the tests again.
  test("selects all simulations and most of the core, and they import only the root's packages", async () => {
    const program = "require('./scripts/needs-tools.mjs').findTestsThatNeedTools().join()"
    const leftOut = execFileSync(process.execPath, ['-p', program], { cwd: repositoryRoot, encoding: 'utf8' })
      .trim()
      .split(',')
    const listTests = (folder: string): string[] =>
      globSync(`${folder}/**/*.test.ts`, {
        cwd: repositoryRoot,
        exclude: (name) => name.includes('node_modules'),
      }).filter((file) => !/\.browser\.|^test\/(?:apps|crash\/browser)\//.test(file))
    const isSelected = (file: string): boolean => !leftOut.includes(file)

    const core = listTests('test/core')
    expect(core.filter(isSelected).length / core.length).toBeGreaterThan(0.85)
    expect(leftOut.filter((file) => file.includes('/simulation/'))).toEqual([])

    const { metafile } = await build({
      absWorkingDir: repositoryRoot,
      entryPoints: listTests('test').filter(isSelected),
      outdir: 'unused',
      write: false,
      metafile: true,
      bundle: true,
      splitting: true,
      format: 'esm',
      platform: 'node',
      packages: 'external',
      conditions: ['billonce-source'],
      logLevel: 'error',
    })
    const isAvailable = (path: string): boolean =>
      /^(?:node:|<runtime>)/.test(path) ||
      ['billonce', ...ROOT_PACKAGES].some((name) => `${path}/`.startsWith(`${name}/`))
    const missing = Object.entries(metafile.inputs).flatMap(([file, { imports }]) =>
      imports.filter(({ external, path }) => external && !isAvailable(path)).map(({ path }) => `${file}: ${path}`),
    )
    expect(missing, 'Add these packages to tools/package.json').toEqual([])
  })
})

test.each([
  ['runs after installing the runtime packages', 0, 'demo --json\n'],
  ['stops if the install fails', 3, ''],
])('npm run demo %s', (_, status, stdout) => {
  const { write, run } = setUp()
  write('node_modules/.bin/npm', `#!/bin/sh\nexit ${status}`)

  const stderr = expect.stringContaining('--omit=dev')
  expect(run(`${manifest.scripts.demo} --json`)).toMatchObject({ status, stdout, stderr })
})

describe.each([
  ['npm test', `${manifest.scripts.test} test/plain.test.ts`],
  ['npm run demo', manifest.scripts.demo],
  ['./dev', '/bin/bash dev demo'],
])('%s', (_, command) => {
  function runOnNode(version: string) {
    const { write, run } = setUp()
    write('version.cjs', `Object.defineProperty(process.versions, 'node', { value: '${version}' })`)
    write('node_modules/.bin/node', `#!/bin/sh\nexec '${process.execPath}' --require ./version.cjs "$@"`)
    write('node_modules/.bin/npm', '#!/bin/sh')

    return run(command)
  }

  test.each(['20.19.0', '26.3.0'])('stops on Node %s, and names both versions', (version) => {
    const stderr = expect.stringContaining(`Node 26.3.1 or newer, but this is Node ${version}.`)
    expect(runOnNode(version)).toMatchObject({ status: 1, stdout: '', stderr })
  })

  test.each(['26.3.1', '26.10.0'])('runs on Node %s', (version) => {
    const { status, stderr } = runOnNode(version)
    expect(status, stderr).toBe(0)
  })
})
