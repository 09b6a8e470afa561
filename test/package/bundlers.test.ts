/**
 * Builds applications from the installed package with common bundlers. Checks that each runtime gets the right journal, that no
 * Node modules leak into other runtimes, and that the bundles run. They are run in real browsers by
 * test/crash/browser/bundles.test.ts.
 */
// @module-tag full
import { spawn } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { once } from 'node:events'
import { copyFileSync, existsSync, mkdirSync, mkdtempSync, readdirSync, readFileSync, writeFileSync } from 'node:fs'
import { isBuiltin } from 'node:module'
import { tmpdir } from 'node:os'
import { basename, join } from 'node:path'
import { EdgeVM } from '@edge-runtime/vm'
import { createFakeApi, stall } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { build as esbuild } from 'esbuild'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { bundlersOfRun } from '../support/bundlers.ts'
import type { Bundler, EsbuildForm, Target } from '../support/bundlers.ts'
import { removeTree } from '../support/files.ts'
import { openSamples } from '../support/sample-builds.ts'
import type { SampleBuilds } from '../support/sample-builds.ts'

// Minifiers are slow on a busy machine, and speed is not under test.
vi.setConfig({ testTimeout: 180_000, hookTimeout: 120_000 })

let samples: SampleBuilds
beforeAll(() => {
  samples = openSamples()
})
afterAll(() => samples.remove())

const JOURNALS = {
  browser: 'indexeddb',
  worker: 'indexeddb',
  'edge-light': 'none',
  workerd: 'none',
  none: 'none',
  node: 'sqlite',
} as const satisfies Readonly<Record<Target, string>>
const DEFAULTS = { indexeddb: 'default-browser', sqlite: 'default-node', none: 'default-none' } as const

describe.each(bundlersOfRun)('%s', (bundler) => {
  test.each(Object.entries(JOURNALS) as [Target, keyof typeof DEFAULTS][])(
    'for %s, bundles the journal %s and no module that the runtime lacks',
    async (target, journal) => {
      const { files, modules, outside } = await samples.build(bundler, target)
      const stores = modules.flatMap(
        (path) => /\/billonce\/dist\/journals\/([\w-]+)(?:\/[\w-]+)?\.js$/.exec(path)?.[1] ?? [],
      )

      expect(new Set(stores.filter((name) => name.startsWith('default-')))).toEqual(new Set([DEFAULTS[journal]]))

      const of = (name: string): boolean => stores.some((store) => store.startsWith(name))
      expect({ indexeddb: of('indexeddb'), sqlite: of('sqlite') }).toEqual({
        indexeddb: journal === 'indexeddb',
        sqlite: journal === 'sqlite',
      })

      if (target === 'node') return
      expect(outside).toEqual([])
      for (const [name, code] of files) expect(code, name).not.toMatch(/["'`]node:/)
    },
  )
})

describe('browser imports', () => {
  const manifest = (): { exports: object; peerDependencies: object } =>
    JSON.parse(readFileSync(join(samples.folder, 'node_modules/billonce/package.json'), 'utf8')) as never

  /** Returns the Node built-ins that a browser bundle of this subpath imports. */
  const importing = async (subpath: string): Promise<string[]> => {
    const { metafile } = await esbuild({
      stdin: { contents: `export * from '${subpath.replace(/^\./, 'billonce')}'`, resolveDir: samples.folder },
      bundle: true,
      format: 'esm',
      platform: 'browser',
      write: false,
      metafile: true,
      // Peer dependencies come from the application, so they are not inspected.
      external: ['node:*', ...Object.keys(manifest().peerDependencies)],
      logLevel: 'error',
    })
    const imports = Object.values(metafile.inputs).flatMap((input) => input.imports)
    return imports.filter(({ external, path }) => external && isBuiltin(path)).map(({ path }) => path)
  }

  test('no subpath imports Node built-ins, except the two Node-only ones', async () => {
    const subpaths = Object.keys(manifest().exports).filter((name) => name !== './package.json')
    expect(subpaths).toContain('./stores/sqlite')
    for (const subpath of subpaths) {
      if (!['./testing/server', './undici'].includes(subpath)) expect(await importing(subpath), subpath).toEqual([])
    }
  })

  // Proves that the check above can fail.
  test('detects the Node built-ins of a Node-only subpath', async () => {
    expect(await importing('./testing/server')).toContain('node:http')
  })
})

describe('a bundle for Node', () => {
  const forms: [string, () => Promise<string>][] = [
    ...bundlersOfRun.map((bundler): [string, () => Promise<string>] => [
      bundler,
      async () => (await samples.build(bundler, 'node')).main,
    ]),
    ...(
      [
        ['esbuild as CommonJS', { format: 'cjs' }],
        ['esbuild with kept names', { keepNames: true }],
        ['esbuild for an old level', { target: 'es2017', keepNames: true }],
      ] as [string, EsbuildForm][]
    ).map(([name, form]): [string, () => Promise<string>] => [name, () => samples.buildServer(form)]),
  ]

  test.each(forms)(
    'built by %s runs as a single file, and resumes a charge after being killed mid-request',
    async (_name, build) => {
      const file = await build()
      // No node_modules in reach, and the working directory is not the bundle's folder.
      const folder = mkdtempSync(join(tmpdir(), 'billonce-alone-'))
      onTestFinished(() => removeTree(folder))
      const app = join(folder, 'app')
      const work = join(folder, 'work')
      mkdirSync(app)
      mkdirSync(work)
      copyFileSync(file, join(app, basename(file)))
      const fakeApi = createFakeApi({ faults: [stall({ attempt: 1 })] })
      await using server = await startServer(fakeApi)
      const run = (...args: string[]): ChildProcess =>
        spawn(process.execPath, [join(app, basename(file)), ...args], {
          cwd: work,
          env: { PATH: process.env['PATH'], NODE_ENV: 'test' },
          stdio: ['ignore', 'pipe', 'inherit'],
        })

      const killed = run('pay', server.url, 'order-1')
      await expect.poll(() => fakeApi.ledger.effects.length, { timeout: 60_000 }).toBe(1)
      const gone = once(killed, 'exit')
      killed.kill('SIGKILL')
      await gone
      expect(readdirSync(work)).toEqual(['.billonce'])
      expect(existsSync(join(work, '.billonce/journal.sqlite'))).toBe(true)

      // Only the worker thread, which is started from the bundle, opens the SQLite file.
      const inThread = { sqliteInMainThread: false }
      expect(await answerOf(run('resume', server.url))).toEqual({ total: 1, succeeded: 1, ...inThread })
      const again = await answerOf(run('pay', server.url, 'order-1'))
      expect(again).toMatchObject({ status: 'succeeded', source: 'journal', attempts: 2, durable: true, ...inThread })
      const { requests, effects } = fakeApi.ledger
      expect(effects).toHaveLength(1)
      expect(requests.map(({ key, body }) => [key, body])).toEqual(Array(2).fill([requests[0]?.key, requests[0]?.body]))
    },
  )
})

describe('without a bundler', () => {
  const inFolder = (name: string, program: string): ChildProcess => {
    const folder = mkdtempSync(join(samples.folder, 'program-'))
    writeFileSync(join(folder, name), program)
    return spawn(process.execPath, [join(folder, name)], {
      cwd: folder,
      env: { PATH: process.env['PATH'], NODE_ENV: 'test' },
      stdio: ['ignore', 'pipe', 'pipe'],
    })
  }

  test('CommonJS can require every Node subpath and charge durably', async () => {
    const fakeApi = createFakeApi()
    await using server = await startServer(fakeApi)
    const program = inFolder(
      'program.cjs',
      `const { createBillingClient } = require('billonce')
       const { sqliteJournal } = require('billonce/stores/sqlite')
       const { createFakeApi } = require('billonce/testing')
       require('billonce/stores/indexeddb')
       require('billonce/testing/server')
       const journal = sqliteJournal({ path: 'journal.sqlite' })
       const billing = createBillingClient({ baseUrl: ${JSON.stringify(server.url)}, scope: 'org_42/test', credentials: {}, journal })
       billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-1' }).then(async (outcome) => {
         await billing.close()
         await journal.close()
         process.stdout.write(JSON.stringify({ status: outcome.status, durable: outcome.durable }))
       })`,
    )
    let warnings = ''
    program.stderr?.setEncoding('utf8').on('data', (text: string) => (warnings += text))

    expect(await answerOf(program)).toEqual({ status: 'succeeded', durable: true })
    expect(warnings).toBe('')
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  /** A program that reports the side effects of importing billonce and creating a client. */
  const render = (baseUrl: string): string => `
    const touched = []
    const watch = (object, name, label = name) => {
      const real = object[name]
      object[name] = function (...args) {
        // The loader reads what is imported.
        if (!/\\/node_modules\\/.*\\.js(on)?$/.test(String(args[0]))) touched.push(label + ' ' + String(args[0]))
        return real.apply(this, args)
      }
    }
    for (const name of ['setTimeout', 'setInterval', 'setImmediate', 'fetch']) watch(globalThis, name)
    for (const name of ['on', 'once', 'addListener', 'prependListener']) watch(process, name, 'process.' + name)
    const { default: fs } = await import('node:fs')
    for (const name of ['openSync', 'open', 'mkdirSync', 'writeFileSync', 'appendFileSync', 'readlinkSync']) watch(fs, name, 'fs.' + name)
    // Pipes that are there from here on; Node's own loader asks for the second.
    void [process.stdout, process.stderr]
    const seen = () => ({ listeners: process.eventNames().length, resources: process.getActiveResourcesInfo().sort().join() })
    const before = seen()
    const { createBillingClient } = await import('billonce')
    const billing = createBillingClient({ baseUrl: ${JSON.stringify(baseUrl)}, scope: 'org_42/test', credentials: {} })
    billing.subscribe(() => {})
    const after = seen()
    const answer = {
      touched: [...touched],
      changed: JSON.stringify(before) === JSON.stringify(after) ? [] : [before, after],
      threads: process.report.getReport().workers.length,
      sqlite: process.moduleLoadList.filter((name) => /sqlite/.test(name)),
      files: fs.readdirSync('.').sort(),
      globals: ['window', 'document', 'indexedDB'].filter((name) => name in globalThis),
    }
    const outcome = await billing.charge({ amount: 5000, currency: 'usd' }, { operationId: 'order-1' }).catch((error) => error)
    process.stdout.write(JSON.stringify({ ...answer, answered: outcome.status ?? [outcome.code, outcome.fault, outcome.sentByThisCall] }))
  `

  test.each([
    ['the entry of Node', [], 'succeeded', 1],
    // What Node gets from a test runner in DOM mode, or from a browser bundle that is also server-rendered.
    ['the entry of a browser', ['--conditions=browser'], ['ERR_JOURNAL_UNAVAILABLE', 'unavailable', false], 0],
    [
      'the entry of a runtime at the edge',
      ['--conditions=edge-light'],
      ['ERR_JOURNAL_UNAVAILABLE', 'unavailable', false],
      0,
    ],
  ] as const)(
    'importing %s and creating a client has no side effects during server rendering',
    async (_name, flags, answered, effects) => {
      const fakeApi = createFakeApi()
      await using server = await startServer(fakeApi)
      const folder = mkdtempSync(join(samples.folder, 'render-'))
      writeFileSync(join(folder, 'render.mjs'), render(server.url))
      const program = spawn(process.execPath, [...flags, join(folder, 'render.mjs')], {
        cwd: folder,
        env: { PATH: process.env['PATH'], NODE_ENV: 'test' },
        stdio: ['ignore', 'pipe', 'inherit'],
      })

      expect(await answerOf(program)).toEqual({
        touched: [],
        changed: [],
        threads: 0,
        sqlite: [],
        files: ['render.mjs'],
        globals: [],
        answered,
      })
      expect(fakeApi.ledger.effects).toHaveLength(effects)
    },
  )
})

describe('in an edge runtime', () => {
  const edges: [Bundler, Target][] = bundlersOfRun.flatMap((bundler) =>
    (['edge-light', 'workerd', 'none'] as const).map((target): [Bundler, Target] => [bundler, target]),
  )

  test.each(edges)(
    'a %s bundle for %s has no side effects, throws without a journal, and charges with a forgetful one',
    async (bundler, target) => {
      const { files } = await samples.build(bundler, target)
      const [code = ''] = files.values()
      const fakeApi = createFakeApi()
      await using server = await startServer(fakeApi)
      const vm = new EdgeVM()
      vm.evaluate(`
        globalThis.touched = []
        for (const name of ['fetch', 'setTimeout', 'setInterval', 'addEventListener']) {
          const real = globalThis[name]
          globalThis[name] = (...args) => { touched.push(name); return real(...args) }
        }`)
      // EdgeVM evaluates scripts, so strip the trailing `export`, the only ES module syntax left.
      vm.evaluate(code.replace(/\bexport\s*\{[^}]*\};?\s*$/, ''))
      const baseUrl = JSON.stringify(server.url)
      vm.evaluate(`sample.construct({ baseUrl: ${baseUrl} })`)

      expect(vm.evaluate('[...touched]')).toEqual([])

      const refused = await vm.evaluate<Promise<object>>(`sample.pay({ baseUrl: ${baseUrl}, operationId: 'order-1' })`)
      expect(refused).toMatchObject({
        code: 'ERR_JOURNAL_UNAVAILABLE',
        fault: 'unavailable',
        message: expect.stringMatching(/memoryJournal/) as string,
        sentByThisCall: false,
      })
      expect(vm.evaluate('touched.includes("fetch")')).toBe(false)
      expect(fakeApi.ledger.requests).toHaveLength(0)

      const paid = await vm.evaluate<Promise<object>>(
        `sample.pay({ baseUrl: ${baseUrl}, operationId: 'order-1', forgetful: true })`,
      )
      expect(paid).toMatchObject({ status: 'succeeded', source: 'receiver', durable: false })
      expect(fakeApi.ledger.effects).toHaveLength(1)
    },
  )
})

/** Waits for the program to exit, and parses its output as JSON. */
async function answerOf(program: ChildProcess): Promise<unknown> {
  let text = ''
  program.stdout?.setEncoding('utf8').on('data', (part: string) => (text += part))
  const [code] = (await once(program, 'close')) as [number | null]
  if (code !== 0) throw new Error(`The program ended with ${code}: ${text}`)
  return JSON.parse(text)
}
