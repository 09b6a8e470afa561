/**
 * Runs sample applications, built by common bundlers, in real browsers: in a page, in its worker, and in a separately
 * built worker. test/package/bundlers.test.ts checks the contents of the bundles.
 */
// @module-tag full
import { spawn } from 'node:child_process'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { join } from 'node:path'
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { transform } from 'esbuild'
import { afterAll, beforeAll, describe, expect, test, vi } from 'vitest'
import { enginesOfRun } from '../../support/browsers.ts'
import type { Engine } from '../../support/browsers.ts'
import { bundle, bundlerNames, bundlersOfRun } from '../../support/bundlers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page, RealBrowser } from '../../support/real-browser.ts'
import { openSamples } from '../../support/sample-builds.ts'
import type { SampleBuilds } from '../../support/sample-builds.ts'

// Each bundle is built on first use, while a browser is also running.
vi.setConfig({ testTimeout: 240_000, hookTimeout: 120_000 })

let samples: SampleBuilds
beforeAll(() => {
  samples = openSamples()
})
afterAll(() => samples.remove())

interface Paid {
  status: string
  source: string
  durable: boolean
  key: string
}

interface Sample {
  pay(order: object): Promise<Paid>
  payInWorker(order: object): Promise<Paid>
}

/** Opens a browser that gets the bundles under `/built/`, and the fake billing API under `/v1/`. */
async function openApplication(engine: Engine): Promise<{ browser: RealBrowser; fakeApi: FakeApi }> {
  const browser = await openRealBrowser(engine)
  const fakeApi = createFakeApi()
  browser.handle('/v1/', (request) => fakeApi.fetch(request))
  browser.handle('/built/', async (request) => {
    const [, , bundler = '', target = '', ...path] = new URL(request.url).pathname.split('/')
    const { files } = await samples.build(bundler as 'vite', target as 'browser')
    const code = files.get(path.join('/'))
    return new Response(code, {
      status: code === undefined ? 404 : 200,
      headers: { 'content-type': 'text/javascript' },
    })
  })
  return { browser, fakeApi }
}

/** Runs in the page: loads the bundle, then pays from the page and from its worker. */
async function payInPageAndWorker(_page: Page, { path, type }: { path: string; type: string }) {
  const script = document.createElement('script')
  script.type = type
  script.src = path
  await new Promise((resolve, reject) => {
    script.onload = resolve
    script.onerror = () => reject(new Error(`${path} does not load`))
    document.head.append(script)
  })
  const { sample } = globalThis as unknown as { sample: Sample }
  const order = (operationId: string) => ({ baseUrl: location.origin, operationId })
  const inPage = await sample.pay(order('order-1'))
  const sameInWorker = await sample.payInWorker(order('order-1'))
  const inWorker = await sample.payInWorker(order('order-2'))
  const databases = (await indexedDB.databases()).map(({ name }) => name)
  return { inPage, sameInWorker, inWorker, databases }
}

/** Runs in the page: pays from a separately built worker. */
async function payInWorkerOf(_page: Page, path: string): Promise<Paid> {
  // Some bundlers emit only modules, and a classic script also runs as a module.
  const worker = new Worker(path, { type: 'module' })
  try {
    return await new Promise((resolve, reject) => {
      worker.onmessage = ({ data }) => resolve(data as Paid)
      worker.onerror = ({ message }) => reject(new Error(`${path}: ${message}`))
      worker.postMessage({ baseUrl: location.origin, operationId: 'order-3' })
    })
  } finally {
    worker.terminate()
  }
}

describe.each(enginesOfRun)('%s', (engine) => {
  test.each(bundlersOfRun)('a page and its worker share one journal when bundled by %s', async (bundler) => {
    await samples.build(bundler, 'browser')
    const { browser, fakeApi } = await openApplication(engine)
    await using _closing = browser
    const type = bundler === 'webpack' ? 'text/javascript' : 'module'

    const paid = await browser.run(payInPageAndWorker, { path: `/built/${bundler}/browser/app.js`, type })
    expect(paid).toMatchObject({
      inPage: { status: 'succeeded', source: 'receiver', durable: true },
      sameInWorker: { status: 'succeeded', source: 'journal', key: paid.inPage.key },
      inWorker: { status: 'succeeded', source: 'receiver', durable: true },
      databases: ['billonce:journal'],
    })
    expect(fakeApi.ledger.effects).toHaveLength(2)
    // A worker built with the export condition `worker` uses the same origin's journal.
    expect(await browser.run(payInWorkerOf, `/built/${bundler}/worker/app.js`)).toMatchObject({
      status: 'succeeded',
      source: 'receiver',
      durable: true,
    })
    expect(fakeApi.ledger.effects).toHaveLength(3)
  })

  test('does not charge again in the page after server-side rendering has charged', async () => {
    const { browser, fakeApi } = await openApplication(engine)
    await using _closing = browser

    const program = spawn(
      process.execPath,
      [(await samples.build('esbuild', 'node')).main, 'pay', browser.origin, 'order-1'],
      {
        cwd: mkdtempSync(join(samples.folder, 'render-')),
        env: { NODE_ENV: 'development' },
        stdio: ['ignore', 'pipe', 'inherit'],
      },
    )
    let text = ''
    program.stdout.setEncoding('utf8').on('data', (part: string) => (text += part))
    await once(program, 'close')
    expect(JSON.parse(text)).toMatchObject({ status: 'succeeded', source: 'receiver', durable: true })

    const paid = await browser.run(payInPageAndWorker, { path: '/built/esbuild/browser/app.js', type: 'module' })
    expect(paid.inPage).toMatchObject({ status: 'succeeded', source: 'receiver' })
    expect(fakeApi.ledger.effects.filter(({ key }) => key === paid.inPage.key)).toHaveLength(1)

    const charges = fakeApi.ledger.requests.filter(({ key }) => key === paid.inPage.key)
    expect(charges).toHaveLength(2)
    expect(charges[1]?.body).toBe(charges[0]?.body)
  })
})

test.each(bundlerNames)('a minified page with a custom write bills and closes when bundled by %s', async (bundler) => {
  const entry = join(samples.folder, 'sample/custom-write.js')
  const outDir = join(samples.folder, 'built', `${bundler}-custom-write`)
  const built = (await bundle(bundler, { target: 'browser', entry, outDir })).files.get('app.js')!
  // Rollup has no minifier of its own.
  const code = bundler === 'rollup' ? (await transform(built, { minify: true })).code : built

  const { browser, fakeApi } = await openApplication('chromium')
  await using _closing = browser
  browser.handle('/app.js', async () => new Response(code, { headers: { 'content-type': 'text/javascript' } }))

  const result = await browser.run(async (_page, src) => {
    await new Promise((onload, onerror) => {
      document.head.append(Object.assign(document.createElement('script'), { type: 'module', src, onload, onerror }))
    })
    return await (globalThis as unknown as { sample(): Promise<object> }).sample()
  }, '/app.js')

  expect(result).toEqual({ status: 'succeeded', alerts: [] })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
