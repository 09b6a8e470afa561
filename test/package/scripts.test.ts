/** The npm scripts and `./dev test` on a machine that has only run `npm ci`: no tools workspace, no databases and no browsers. */
import { spawnSync } from 'node:child_process'
import { existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, symlinkSync, writeFileSync } from 'node:fs'
import { dirname, join, relative } from 'node:path'
import { describe, expect, onTestFinished, test } from 'vitest'
import manifest from '../../package.json' with { type: 'json' }
import { temporaryFolder } from '../cli/cli.ts'
import { allEngines } from '../support/browsers.ts'
import { repositoryRoot } from '../support/bundle.ts'
import { copyTree, removeTree } from '../support/files.ts'
import { nodeArguments } from '../support/node-program.ts'

function createFolder(): string {
  const folder = temporaryFolder()
  onTestFinished(() => folder.remove())
  return folder.path
}

describe('the first use of a script', () => {
  /** A project with our .npmrc and `lint` script. Its linter is a local package, so npm needs no registry. */
  function setUp(): { cwd: string; npm: (...args: string[]) => { stdout: string; stderr: string } } {
    const cwd = createFolder()
    const write = (path: string, json: object): void => writeFileSync(join(cwd, path), JSON.stringify(json))
    const npm = (...args: string[]): { stdout: string; stderr: string } => {
      const env = { PATH: process.env['PATH'], HOME: cwd, npm_config_offline: 'true' }
      const result = spawnSync('npm', args, { cwd, env, encoding: 'utf8' })
      expect(result.status, result.stderr).toBe(0)
      return result
    }
    for (const path of ['.npmrc', 'scripts/install.mjs']) copyTree(join(repositoryRoot, path), join(cwd, path))
    for (const name of ['tools', 'dependency']) mkdirSync(join(cwd, name))
    // If the root has no dependency, `npm ci` installs the workspaces in spite of .npmrc.
    const dependencies = { dependency: 'file:dependency' }
    const scripts = { lint: manifest.scripts.lint }
    write('package.json', { name: 'project', workspaces: ['tools'], dependencies, scripts })
    // Some tools ask for a newer Node than billonce does, which must not stop the install.
    write('dependency/package.json', { name: 'dependency', engines: { node: '>=999' } })
    write('tools/package.json', { name: 'billonce-tools', bin: { oxlint: 'tool.js', oxfmt: 'tool.js' } })
    writeFileSync(join(cwd, 'tools/tool.js'), "#!/usr/bin/env node\nconsole.log('tool ran')")
    npm('install', '--package-lock-only', '--workspaces', '--include-workspace-root')
    npm('ci')
    return { cwd, npm }
  }

  test('installs the tools once, and leaves the lockfile unchanged', () => {
    const { cwd, npm } = setUp()
    const lockfile = readFileSync(join(cwd, 'package-lock.json'), 'utf8')
    const [first, second] = [npm('run', '--silent', 'lint'), npm('run', '--silent', 'lint')]
    expect(first).toMatchObject({ stdout: 'tool ran\ntool ran\n', stderr: expect.stringContaining('npm ci') })
    expect(second).toMatchObject({ stdout: 'tool ran\ntool ran\n', stderr: '' })
    expect(readFileSync(join(cwd, 'package-lock.json'), 'utf8')).toBe(lockfile)
  })

  test("hides npm's warnings about engines, but not its errors", () => {
    const { cwd } = setUp()
    const env = { PATH: process.env['PATH'], HOME: cwd, npm_config_offline: 'true' }
    const install = (): { status: number | null; stderr: string } => {
      removeTree(join(cwd, 'node_modules'))
      return spawnSync(process.execPath, ['scripts/install.mjs', 'runtime'], { cwd, env, encoding: 'utf8' })
    }

    expect(install()).toMatchObject({ status: 0, stderr: expect.not.stringContaining('EBADENGINE') })

    writeFileSync(join(cwd, 'package-lock.json'), 'not JSON')
    expect(install()).toMatchObject({ status: 1, stderr: expect.stringContaining('npm error') })
  })

  test('installs only the difference after the lockfile has changed', () => {
    const { cwd, npm } = setUp()
    npm('run', 'lint')
    removeTree(join(cwd, 'node_modules/dependency'))
    writeFileSync(join(cwd, 'node_modules/.package-lock.json'), '{"packages":{}}')
    writeFileSync(join(cwd, 'node_modules/.kept'), '')
    npm('run', 'lint')
    expect(readdirSync(join(cwd, 'node_modules'))).toEqual(expect.arrayContaining(['.kept', 'dependency']))
  })

  test('every script installs the tools, except `demo`, `test` and those that only build', () => {
    const others = Object.entries(manifest.scripts).filter(([, run]) => !run.startsWith('node scripts/install.mjs && '))
    expect(others.map(([name]) => name)).toEqual(['build', 'prepare', 'demo', 'test', 'size'])
  })
})

describe('without PostgreSQL, browsers and git', () => {
  function runVitest(args: string[], variables = {}): { status: number | null; stdout: string; stderr: string } {
    const empty = createFolder()
    symlinkSync(process.execPath, join(empty, 'node'))
    const env = { PATH: empty, HOME: empty, NO_COLOR: '1', BILLONCE_TEST_POSTGRES_BIN: empty, ...variables }
    const vitest = join(repositoryRoot, 'node_modules/vitest/vitest.mjs')
    return spawnSync(process.execPath, [vitest, ...args], { cwd: repositoryRoot, env, encoding: 'utf8' })
  }

  test('the Node tests skip what needs PostgreSQL or the history, with a message', () => {
    const files = ['test/core/model/key.test.ts', 'test/journals/postgres/journal.test.ts']
    const { status, stdout, stderr } = runVitest(['run', '--project', 'node', ...files])
    expect(status, stderr).toBe(0)
    expect(stdout).toMatch(/Test Files +1 passed \| 1 skipped/)
    expect(stdout).toMatch(/Tests +\d+ passed \| \d+ skipped/)
    expect(stderr.match(/^Skipping .*PostgreSQL is not installed/gm)).toHaveLength(1)
    expect(stderr).toContain('Skipping the tests beside older releases')
  })

  // CI runs `./dev check` before it installs them, and its summary repeats the messages of every step.
  test('a run names no database or browser that its files do not use', () => {
    const args = ['run', '--project', 'node', 'test/core/model/key.test.ts']
    const { status, stderr } = runVitest(args, { BILLONCE_TEST_MONGOD: join(createFolder(), 'mongod') })

    expect(status, stderr).toBe(0)
    expect(stderr).not.toMatch(/^Skipping .*(?:PostgreSQL|MongoDB|chromium)/m)
  })

  test('the run fails if the history is required', () => {
    const listNodeTests = ['list', '--filesOnly', '--project', 'node']
    const { status, stderr } = runVitest(listNodeTests, { BILLONCE_TEST_REQUIRE_HISTORY: '1' })
    expect(status).toBe(1)
    expect(stderr).toContain('git fetch --unshallow')
  })

  // On macOS, browsers are found in /Applications whatever PATH says.
  test.runIf(process.platform === 'linux')('the browser tests are skipped with a message', { tags: 'long' }, () => {
    const [, args = ''] = manifest.scripts['test:browsers'].split(' && vitest ')
    const { status, stdout, stderr } = runVitest(args.split(' '))
    // A file that needs a page already to load fails here.
    expect(status, stderr).toBe(0)
    expect(stdout).toMatch(/Tests +\d+ skipped/)
    for (const engine of allEngines) expect(stderr).toContain(`Skipping the tests in ${engine}`)
  })
})

describe.runIf(process.platform === 'linux')('./dev test without databases and browsers', () => {
  const TESTS = {
    'test/plain.test.ts':
      "test('a', () => {}); test('b', { tags: 'full' }, () => {}); test('c', { tags: 'long' }, () => {})",
    // The names are split, or this file too would be skipped without a database.
    'test/database.test.ts': `import * as postgres from './support/postgres.ts'
      test.each([1, 2, 3])('%i', () => postgres.${['new', 'Database'].join('')}())`,
    'test/mongodb.test.ts': `import * as mongodb from './support/mongodb.ts'
      test('a', () => mongodb.${['start', 'Mongod'].join('')}())`,
    'test/crash/browser/kill.test.ts': "test('a', () => expect.fail())",
    'test/page.browser.test.ts': "test.each([1, 2])('%i', () => document.title)",
  }

  /** A checkout with our tooling and the tests above. Everything that would install something is a fake. */
  function setUp(fakes: Partial<Record<'id' | 'sudo' | 'playwright' | 'apt-get' | 'micromamba', string>> = {}) {
    // Inside the repository, so that it finds the packages.
    mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
    const cwd = mkdtempSync(join(repositoryRoot, '.cache/checkout-'))
    onTestFinished(() => removeTree(cwd))
    const write = (path: string, content: string): void => {
      mkdirSync(dirname(join(cwd, path)), { recursive: true })
      writeFileSync(join(cwd, path), content, { mode: 0o755 })
    }
    for (const path of ['dev', 'package.json', 'vitest.config.ts', 'scripts', 'test/support'])
      copyTree(join(repositoryRoot, path), join(cwd, path), {
        filter: (file) => !file.endsWith('.test.ts'),
      })
    for (const [path, code] of Object.entries(TESTS)) write(path, `import { expect, test } from 'vitest'\n${code}`)
    for (const path of ['scripts/install.mjs', '.ci/runtimes/node_modules/.keep', 'calls']) write(path, '')

    const bin = join(cwd, 'node_modules/.bin')
    const scripts = { id: 'echo 1000', sudo: 'exit 1', playwright: 'exit 1', 'apt-get': 'exit 100', ...fakes }
    for (const [name, script] of Object.entries(scripts))
      write(`node_modules/.bin/${name}`, `#!/bin/sh\necho "${name} $*" >>calls\n${script}`)
    for (const name of ['bash', 'date', 'dirname', 'env', 'find', 'grep', 'ln', 'mkdir', 'rm', 'sed', 'tr', 'uname'])
      symlinkSync(['/usr/bin', '/bin'].map((folder) => join(folder, name)).find(existsSync)!, join(bin, name))
    symlinkSync(process.execPath, join(bin, 'node'))
    symlinkSync(join(repositoryRoot, 'node_modules/vitest/vitest.mjs'), join(bin, 'vitest'))

    const env = { PATH: bin, HOME: cwd, NO_COLOR: '1', BILLONCE_TEST_POSTGRES_BIN: join(cwd, 'postgres') }
    return {
      cwd,
      env,
      write,
      dev: (...args: string[]) => spawnSync(join(cwd, 'dev'), ['test', ...args], { cwd, env, encoding: 'utf8' }),
      /** Only for a run that ends before the tests. */
      addPostgres: () => ['initdb', 'postgres'].forEach((name) => write(`postgres/${name}`, '')),
      addMongod: () => write('node_modules/.bin/mongod', ''),
      readCalls: () => readFileSync(join(cwd, 'calls'), 'utf8'),
    }
  }

  test('runs the other tests, counts the skipped ones, and says once how to get each part', () => {
    const { dev, readCalls } = setUp()
    const { status, stdout, stderr } = dev()
    expect(status, stdout + stderr).toBe(0)
    expect(stdout).toMatch(/\n7 skipped\n1 passed, 0 failed\n$/)
    for (const wayOut of ['CHROMIUM_PATH', 'BILLONCE_TEST_POSTGRES=', 'BILLONCE_TEST_MONGOD'])
      expect((stdout + stderr).split(wayOut)).toHaveLength(2)
    expect(readCalls().match(/^(?:playwright|apt-get).*/gm)).toEqual(['playwright install chromium'])
  })

  test('names Chromium if a Node test needs it', () => {
    const { dev, write } = setUp()
    const code = `import { test } from 'vitest'
      import * as browsers from './support/browsers.ts'
      test.runIf(browsers.${['find', 'Browser'].join('')}('chromium'))('a', () => {})`
    write('test/page.test.ts', code)

    expect(dev('--node', 'test/page.test.ts').stderr).toContain('Skipping the tests in chromium')
  })

  test('fails if one of the other tests fails', () => {
    const { dev, write } = setUp()
    write('test/broken.test.ts', "import { expect, test } from 'vitest'\ntest('a', () => expect.fail())")
    expect(dev()).toMatchObject({ status: 1, stdout: expect.stringMatching(/\n7 skipped\n1 passed, 1 failed\n$/) })
  })

  test('runs the tests tagged `full` of a file that is named', () => {
    const { stdout } = setUp().dev('--node', 'test/plain.test.ts')
    expect(stdout).toMatch(/Tests +2 passed \| 1 skipped/)
  })

  test.each(['--full', '--long', '--full --node test/plain.test.ts'])('%s fails without PostgreSQL', (args) => {
    const result = setUp().dev(...args.split(' '))
    expect(result).toMatchObject({ status: 1, stdout: '', stderr: expect.stringContaining('missing: PostgreSQL') })
  })

  test.each(['--full', '--full --node test/plain.test.ts'])('%s fails without MongoDB', (args) => {
    const { dev, addPostgres } = setUp()
    addPostgres()
    const stderr = expect.stringContaining('missing: MongoDB')
    expect(dev(...args.split(' '))).toMatchObject({ status: 1, stdout: '', stderr })
  })

  test('discards an interrupted install of MongoDB, and keeps a complete one', () => {
    const micromamba = 'mkdir "$4" "$4/bin" && : >"$4/bin/mongod" && [ -e finishes ]'
    const { dev, write, addPostgres, readCalls } = setUp({ micromamba })
    addPostgres()

    expect(dev('--full').stderr).toMatch(/could not install mongodb.*missing: MongoDB/s)

    write('finishes', '')
    // The browsers are checked after MongoDB.
    for (const { stderr } of [dev('--full'), dev('--full')]) expect(stderr).toContain('missing: chromium')
    expect(readCalls().match(/^micromamba create .* conda-forge mongodb$/gm)).toHaveLength(2)
  })

  test('installs no MongoDB if mongod is on the PATH', () => {
    const { dev, addMongod, readCalls } = setUp({ micromamba: 'exit 1' })
    addMongod()
    expect(dev('--full').stderr).toContain('missing: PostgreSQL')
    expect(readCalls()).not.toContain('micromamba')
  })

  test('--full fails without a browser', () => {
    const { dev, addPostgres, addMongod } = setUp()
    addMongod()
    addPostgres()
    const stderr = expect.stringContaining('missing: chromium firefox')
    expect(dev('--full')).toMatchObject({ status: 1, stdout: '', stderr })
  })

  test.each([
    ['root installs', { id: 'echo 0' }, true],
    ['a user whose sudo needs no password installs', { sudo: 'exit 0' }, true],
    ['any other user does not install', {}, false],
  ])("%s the libraries of Playwright's browsers", (_, fakes, isInstalled) => {
    const { dev, addPostgres, addMongod, readCalls } = setUp({ ...fakes, playwright: 'exit 0' })
    addMongod()
    addPostgres()
    dev('--full')
    expect(readCalls().includes('playwright install-deps chromium firefox')).toBe(isInstalled)
  })

  test.each([
    ['is used if it starts', 0, ''],
    ['counts as missing if it lacks a library', 127, 'chromium'],
  ])("Playwright's Chromium %s", (_, exitCode, missing) => {
    const { cwd, env, write } = setUp()
    const node = (...args: string[]): string =>
      spawnSync(process.execPath, args, { cwd, env, encoding: 'utf8' }).stdout.trim()
    const path = node('-p', "require('playwright').chromium.executablePath()")
    write(relative(cwd, path), `#!/bin/sh\nexit ${exitCode}`)
    expect(node(...nodeArguments, 'test/support/browsers.ts', 'missing')).toBe(missing)
  })

  const isDebian = existsSync('/etc/os-release') && /^ID=debian/m.test(readFileSync('/etc/os-release', 'utf8'))
  test.runIf(isDebian)('root installs the other packages if apt lacks one', () => {
    const { dev, readCalls } = setUp({ id: 'echo 0', 'apt-get': 'case $* in *chromium* | *update) exit 100 ;; esac' })
    expect(dev('--full').stderr).toContain('could not install chromium;')
    expect(readCalls()).toMatch(/^apt-get .* --no-install-recommends postgresql$/m)
  })
})

// With `strict-allow-scripts`, npm otherwise refuses to build the package from a git URL.
test('package.json denies the install script of every locked package that has one', () => {
  const read = (name: string): unknown => JSON.parse(readFileSync(join(repositoryRoot, name), 'utf8'))
  const { packages } = read('package-lock.json') as { packages: Record<string, { hasInstallScript?: boolean }> }
  const names = Object.keys(packages)
    .filter((path) => packages[path]?.hasInstallScript)
    .map((path) => path.replace(/.*node_modules\//, ''))

  expect(names).toContain('esbuild')

  // Our lockfile does not mark its script, but one that is rewritten on a Mac does.
  names.push('fsevents')
  expect(read('package.json')).toMatchObject({ allowScripts: Object.fromEntries(names.map((name) => [name, false])) })
})
