/**
 * Runs the recipes of docs/production/serverless.md as they are printed, with fakes for the modules and servers around
 * them.
 */
import { execFile, spawnSync } from 'node:child_process'
import { mkdirSync, mkdtempSync, readdirSync, writeFileSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { dirname, join } from 'node:path'
import { promisify } from 'node:util'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import { build } from 'esbuild'
import { expect, onTestFinished, test, vi } from 'vitest'
import { repositoryRoot } from '../support/bundle.ts'
import { removeTree } from '../support/files.ts'
import { newDatabase } from '../support/postgres.ts'
import { programText } from '../support/thread-as-text.ts'
import { bundleWorker, startWorker } from '../support/workerd.ts'
import { blocksOf, textOf } from './markdown.ts'

const listPrograms = (path: string): string[] => blocksOf(textOf(path), 'js').map(({ code }) => code)
const [vercelClient = '', vercelRoute = ''] = listPrograms('docs/production/serverless.md')
const [cloudflare = ''] = listPrograms('docs/recipes/cloudflare-worker.md')
const [durableObject = ''] = listPrograms('docs/recipes/durable-object.md')
const [lambda = ''] = listPrograms('docs/recipes/aws-lambda.md')
const usage = (id: string) => ({ id, customer: 'cus_1', occurredAt: new Date(Date.now() + 60_000).toISOString() })

/** Writes files into a new folder inside the repository, where `billonce` resolves by name. */
function writeProject(files: Record<string, string>): string {
  mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
  const folder = mkdtempSync(join(repositoryRoot, '.cache/serverless-'))
  onTestFinished(() => removeTree(folder))
  for (const [name, code] of Object.entries(files)) {
    mkdirSync(dirname(join(folder, name)), { recursive: true })
    writeFileSync(join(folder, name), code)
  }
  return folder
}

test(
  'Cloudflare: sends after the response, and the cron finishes what a restart has left',
  { tags: ['long'] },
  async () => {
    const folder = writeProject({
      'worker.js': cloudflare,
      'orders.js': `
      export const notifyTeam = () => {}
      export const findOrder = () => ({ amount: 1250, currency: 'eur' })
      export const markAsPaid = async (id) => { if (!(await fetch('https://shop.test/' + id)).ok) throw new Error('down') }`,
    })
    const [fakeApi, stripe] = [createFakeApi(), createStripe()]
    const paid: string[] = []
    let isShopDown = true
    const worker = await startWorker(
      await bundleWorker(`export { default } from ${JSON.stringify(`${folder}/worker.js`)}`),
      {
        vars: { BILLING_TOKEN: 'token', STRIPE_SECRET_KEY: 'sk_test_1', STRIPE_WEBHOOK_SECRET: 'whsec_test' },
        async outbound(input, init) {
          const { host, pathname } = new URL(input as string)
          if (host !== 'shop.test') return await (host === 'api.stripe.com' ? stripe : fakeApi).fetch(input, init)
          if (!isShopDown) paid.push(pathname)
          return new Response(null, { status: isShopDown ? 500 : 200 })
        },
      },
    )
    onTestFinished(() => worker.dispose())
    const post = (path: string, body: object): Promise<Response> =>
      worker.fetch(path, {
        method: 'POST',
        headers: { 'content-type': 'application/json', 'idempotency-key': 'try-1' },
        body: JSON.stringify(body),
      })

    expect((await post('/export', usage('export-1'))).status).toBe(202)
    await expect.poll(() => fakeApi.ledger.effects, { timeout: 20_000 }).toHaveLength(1)
    // The wait that the server asks for keeps the retry from starting before the restart.
    fakeApi.faults.add(status(503, { times: 1, headers: { 'retry-after': '4' } }))
    const charge = {
      operationId: 'order-1',
      amount: 1250,
      currency: 'eur',
      paymentMethod: stripe.token('pm_card_visa'),
    }
    expect(await (await post('/billing/charges', charge)).json()).toMatchObject({ status: 'succeeded' })
    await post('/export', usage('export-2'))
    await expect.poll(() => fakeApi.ledger.requests, { timeout: 20_000 }).toHaveLength(2)
    await (await worker.fetch('/billing/charges/order-1')).text()
    await worker.restart()
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expect(paid).toEqual([])

    isShopDown = false
    await worker.runCron()
    await worker.runCron()
    expect(fakeApi.ledger.effects).toHaveLength(2)
    expect(stripe.ledger.charges).toHaveLength(1)
    expect(paid).toEqual(['/order-1'])
  },
)

test('Durable Object: the alarm delivers what a call has left', { tags: ['long'] }, async () => {
  const fakeApi = createFakeApi({ faults: [status(429, { times: 2, headers: { 'retry-after': '1' } })] })

  const script = await bundleWorker(`${durableObject.replaceAll('300_000', '500').replace(/^import .*orders.js'/m, '')}
    export default { fetch: (request, env) => env.OBJECTS.getByName('account').fetch(request) }`)
  const worker = await startWorker(script, { outbound: fakeApi.fetch, durableObject: 'Account' })
  onTestFinished(() => worker.dispose())
  const response = await worker.fetch('/', { method: 'POST', body: JSON.stringify(usage('export-1')) })
  expect(response.status).toBe(202)
  await expect.poll(() => fakeApi.ledger.effects, { timeout: 20_000 }).toHaveLength(1)
})

test('Vercel: the cron route needs its secret, runs the inbox, and reports a rejected background write', async () => {
  const fakeApi = createFakeApi()
  const database = await newDatabase()
  const folder = writeProject({
    'lib/billing.js': vercelClient.replace('@vercel/functions', './host.js'),
    'lib/host.js': `
      export const promises = []
      export const waitUntil = (promise) => void promises.push(promise)
      export const attachDatabasePool = (pool) => void pool.on('release', () => {})`,
    'lib/team.js': 'export const told = []; export const notifyTeam = (message) => void told.push(message)',
    'app/api/resume/route.js': vercelRoute,
    'index.js': ['lib/billing', 'lib/host', 'lib/team', 'app/api/resume/route']
      .map((name) => `export * from './${name}.js'`)
      .join(';'),
  })
  vi.stubGlobal('fetch', fakeApi.fetch).stubEnv('DATABASE_URL', database.url).stubEnv('CRON_SECRET', 'secret')
  const { billing, inbox, pool, promises, told, GET } = (await import(join(folder, 'index.js'))) as {
    billing: import('billonce').BillingClient
    inbox: import('billonce/inbox').Inbox
    pool: import('pg').Pool
    promises: Promise<unknown>[]
    told: string[]
    GET: (request: Request) => Promise<Response>
  }
  onTestFinished(async () => {
    vi.unstubAllGlobals().unstubAllEnvs()
    await billing.close()
    await pool.end()
    await database.stop()
  })
  for (const paymentMethod of ['pm_card', 'pm_declined']) {
    const charge = { amount: 450, currency: 'eur', paymentMethod }
    await billing.charge(charge, { operationId: paymentMethod, background: true })
  }
  await Promise.all(promises)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  const handled: unknown[] = []
  const source = { name: 'mail', read: () => [{ id: 'evt_1', event: 'bounce' }] }
  const receive = inbox.events(source, ({ event }) => void handled.push(event))
  await receive(new Request('https://shop.test/', { method: 'POST', body: '{}' }), { account: 'shop' })

  const runCron = (authorization: string) => GET(new Request('https://shop.test/', { headers: { authorization } }))
  expect((await runCron('Bearer wrong')).status).toBe(401)
  expect(handled).toEqual([])
  expect(await (await runCron('Bearer secret')).json()).toMatchObject({ total: 0 })
  expect(handled).toEqual(['bounce'])
  expect(told).toEqual(['1 billing alerts'])
}, 60_000)

// File permissions do not bind root, so the folder is mounted read-only in a private mount namespace.
const UNSHARE = process.getuid?.() === 0 ? ['--mount'] : ['--map-root-user', '--mount']
const canMount = spawnSync('unshare', [...UNSHARE, 'true']).status === 0

test.runIf(canMount).each(['cjs', 'esm'] as const)(
  'Lambda: the %s bundle runs in a read-only folder, and the cron delivers after an outage',
  { tags: ['long'] },
  async (format) => {
    const fakeApi = createFakeApi({ faults: [status(429, { request: 1, headers: { 'retry-after': '1' } })] })
    await using server = await startServer(fakeApi)
    const database = await newDatabase()
    const folder = mkdtempSync(join(tmpdir(), 'billonce-lambda-'))
    onTestFinished(async () => {
      removeTree(folder)
      await database.stop()
    })
    const file = format === 'esm' ? 'index.mjs' : 'index.cjs'

    await build({
      stdin: { contents: lambda, resolveDir: repositoryRoot },
      bundle: true,
      platform: 'node',
      format,
      conditions: ['billonce-source'],
      banner:
        format === 'esm' ? { js: /--banner:js="(.*?)"/.exec(textOf('docs/production/serverless.md'))?.[1] ?? '' } : {},
      plugins: [
        {
          name: 'thread-as-shipped',
          setup: (esbuild) =>
            esbuild.onLoad({ filter: /sqlite\/program\.ts$/ }, async () => ({
              contents: `export const program = ${JSON.stringify(await programText())}`,
            })),
        },
      ],
      outfile: join(folder, file),
      logLevel: 'error',
    })
    /** Each invocation is a cold start, and the process ends as soon as the handler returns. */
    const invoke = async (event: object): Promise<unknown> => {
      const program = `import('./${file}').then(async ({ handler }) => {
        console.log(JSON.stringify(await handler(${JSON.stringify(event)}))); process.exit() })`
      const script = 'mount --bind -o ro "$0" "$0" && cd "$0" && ! touch probe && exec "$1" -e "$2"'
      const env = {
        PATH: process.env['PATH'],
        DATABASE_URL: database.url,
        BILLING_URL: server.url,
        BILLING_TOKEN: 'token',
      }
      const args = [...UNSHARE, 'sh', '-c', script, folder, process.execPath, program]
      return JSON.parse((await promisify(execFile)('unshare', args, { env })).stdout)
    }
    const event = usage('export-1')
    expect(await invoke(event)).toBe('deferred')
    expect(await invoke({ cron: true })).toMatchObject({ succeeded: 1 })
    expect(await invoke(event)).toBe('succeeded')
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expect(readdirSync(folder)).toEqual([file])
  },
)
