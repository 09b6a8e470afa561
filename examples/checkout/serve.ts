/**
 * `./dev checkout`: serves the page, runs the backend (shop.ts) as a child process, and starts a fake Stripe.
 *
 * PORT sets the port. The default is 4173, or a free port if that is taken. With STRIPE_SECRET_KEY=sk_test_…, the
 * backend uses the real Stripe in test mode.
 */
import { fork } from 'node:child_process'
import type { ChildProcess } from 'node:child_process'
import { randomBytes } from 'node:crypto'
import { once } from 'node:events'
import { mkdtempSync } from 'node:fs'
import { rm } from 'node:fs/promises'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { DatabaseSync } from 'node:sqlite'
import { fileURLToPath } from 'node:url'
import { startServer } from 'billonce/testing/server'
import { build } from 'vite'
import { FakeStripe } from './fake-stripe.ts'
import type { Backend } from './fake-stripe.ts'
import { formatDollars } from './money.ts'
import type { Command, PanelState } from './panel-api.ts'
import { buildTimeline } from './timeline.ts'
import type { PageRequest } from './timeline.ts'

type Handle = Parameters<typeof startServer>[0]['handle']
type Delivery = Awaited<ReturnType<Handle>>

export interface RunningShop {
  /** Without a slash at the end. */
  readonly url: string
  readonly fakeStripe: FakeStripe
  readonly backend: Backend
  close(): Promise<void>
}

/** What an order costs, in cents. */
const TOTAL = 48_00
const TYPES: Readonly<Record<string, string>> = { html: 'text/html', js: 'text/javascript', css: 'text/css' }
const here = fileURLToPath(new URL('.', import.meta.url))

/**
 * @param options.port a free port is used if this is absent or taken
 * @param options.secretKey a test key of the real Stripe. Without it, the fake is used
 */
export async function startShop(options: { port?: number; secretKey?: string | undefined } = {}): Promise<RunningShop> {
  const { port = 0, secretKey } = options
  if (secretKey !== undefined && !/^[rs]k_test_/.test(secretKey)) {
    throw new Error('STRIPE_SECRET_KEY must be a test key, sk_test_…, because this example uses test cards.')
  }
  const folder = mkdtempSync(join(tmpdir(), 'checkout-'))
  const orders = openOrders(folder)
  const backend = new BackendProcess(folder)
  const fakeStripe = new FakeStripe(backend)
  const files = await buildPage()
  const pageRequests: PageRequest[] = []

  const forwardCharge: Handle = async (request) => {
    const key = request.headers.get('idempotency-key')?.replaceAll('"', '') ?? ''
    const recorded: PageRequest = { atMs: Date.now(), key, body: request.body }
    pageRequests.push(recorded)
    const response = await forward(request, backend.url)
    const delivery: Delivery = fakeStripe.armed.delete('lose-response') ? { how: 'closed' } : response
    recorded.sent = delivery
    recorded.endedAtMs = Date.now()
    return delivery
  }

  const getPanelState = (order: string): PanelState => ({
    armed: [...fakeStripe.armed],
    webhooks: fakeStripe.webhooks,
    timeline: buildTimeline(
      pageRequests.filter(({ body }) => body.includes(order)),
      fakeStripe.findActivity(order),
    ),
    ...(secretKey ? {} : { stripe: fakeStripe.summarize(order) }),
  })

  const handle: Handle = async (request) => {
    const { pathname, searchParams } = new URL(request.url, 'http://shop')
    const order = searchParams.get('order') ?? ''
    if (pathname === '/billing/charges') return await forwardCharge(request)
    if (pathname.startsWith('/billing/') || pathname === '/hosted-page') return await forward(request, backend.url)
    if (pathname === '/panel') {
      if (request.method === 'POST') fakeStripe.execute(JSON.parse(request.body) as Command)
      return respond(200, 'application/json', JSON.stringify(getPanelState(order)))
    }
    const file = files.get(pathname === '/' ? '/index.html' : pathname)
    if (file === undefined) return respond(404, 'text/plain', 'There is no such page.')
    if (pathname !== '/') return respond(200, TYPES[pathname.split('.').at(-1) ?? ''] ?? 'text/plain', file)
    const total = orders.find(order)
    if (total === undefined) return respond(303, 'text/plain', '', { location: `/?order=${orders.place()}` })
    return respond(
      200,
      'text/html',
      file.replace('%CENTS%', String(total)).replace('%PRICE%', () => formatDollars(total)),
    )
  }

  const server = await startServer({ handle }, { port, cors: false }).catch(() =>
    startServer({ handle }, { cors: false }),
  )
  const stripe = await fakeStripe.listen()
  const environment = { STRIPE_URL: stripe.url, STRIPE_SECRET_KEY: 'sk_test_1', STRIPE_WEBHOOK_SECRET: 'whsec_test' }
  await backend.start({ SHOP_URL: server.url, ...(secretKey ? { STRIPE_SECRET_KEY: secretKey } : environment) })
  return {
    url: server.url,
    fakeStripe,
    backend,
    async close() {
      await Promise.all([server.close(), stripe.close(), backend.kill()])
      orders.close()
      await rm(folder, { recursive: true, force: true })
    },
  }
}

/** Runs backend.ts. Its databases are in `folder`, and survive a restart. */
class BackendProcess implements Backend {
  url = 'http://127.0.0.1:9'
  #child: ChildProcess | undefined
  #environment: Readonly<Record<string, string>> = {}
  readonly #folder: string

  constructor(folder: string) {
    this.#folder = folder
  }

  async start(environment: Readonly<Record<string, string>>): Promise<void> {
    this.#environment = environment
    const env = { ...process.env, BILLONCE_JOURNAL: join(this.#folder, 'journal.sqlite'), ...environment }
    this.#child = fork(`${here}backend.ts`, { cwd: this.#folder, env })
    const [url] = await once(this.#child, 'message')
    this.url = String(url)
  }

  async kill(): Promise<void> {
    const child = this.#child
    if (!child || child.exitCode !== null || child.signalCode !== null) return
    const exited = once(child, 'exit')
    child.kill('SIGKILL')
    await exited
  }

  async restart(): Promise<void> {
    await this.kill()
    await this.start(this.#environment)
  }
}

/** The shop's own database. */
function openOrders(folder: string) {
  const database = new DatabaseSync(join(folder, 'orders.sqlite'))
  database.exec(`PRAGMA journal_mode = WAL; PRAGMA busy_timeout = 5000;
    CREATE TABLE orders (id TEXT PRIMARY KEY, total INTEGER NOT NULL, paid INTEGER NOT NULL DEFAULT 0, paid_by TEXT)`)
  return {
    find(id: string): number | undefined {
      const order = database.prepare('SELECT total FROM orders WHERE id = ?').get(id)
      return order && Number(order['total'])
    },
    place(): string {
      const id = randomBytes(8).toString('hex')
      database.prepare('INSERT INTO orders (id, total) VALUES (?, ?)').run(id, TOTAL)
      return id
    },
    close: () => database.close(),
  }
}

/** Forwards a request, like a reverse proxy in front of the backend. */
async function forward(request: Parameters<Handle>[0], origin: string): Promise<Delivery> {
  const { method, url, body } = request
  const headers = new Headers(request.headers)
  for (const name of ['connection', 'content-length', 'host']) headers.delete(name)
  try {
    const response = await fetch(origin + url, { method, headers, body: body === '' ? null : body, redirect: 'manual' })
    return respond(response.status, 'application/json', await response.text(), Object.fromEntries(response.headers))
  } catch {
    return respond(502, 'text/html', '<!doctype html><title>502</title><h1>Bad Gateway</h1>')
  }
}

function respond(status: number, type: string, body: string, headers: Readonly<Record<string, string>> = {}): Delivery {
  return {
    how: 'reply',
    status,
    headers: { 'cache-control': 'no-store', 'content-type': `${type}; charset=utf-8`, ...headers },
    body,
  }
}

/** Bundles the page, and returns its files by path. */
async function buildPage(): Promise<ReadonlyMap<string, string>> {
  const built = await build({
    root: here,
    base: './',
    configFile: false,
    logLevel: 'warn',
    // Only needed in this repository, where billonce resolves to its sources.
    resolve: { conditions: ['billonce-source', 'browser', 'module', 'import', 'default'] },
    build: { write: false, target: 'es2022', modulePreload: { polyfill: false } },
  })
  if (Array.isArray(built) || !('output' in built)) throw new Error('Vite returned no bundle.')
  return new Map(
    built.output.map((file) => [`/${file.fileName}`, String(file.type === 'chunk' ? file.code : file.source)] as const),
  )
}

if (process.argv[1] === fileURLToPath(import.meta.url)) {
  const { PORT, STRIPE_SECRET_KEY: secretKey } = process.env
  // Use the same port each time, because IndexedDB belongs to the origin.
  const shop = await startShop({ port: Number(PORT ?? 4173), secretKey })
  process.once('SIGINT', () => void shop.close().then(() => process.exit(130)))
  console.log(`checkout: ${shop.url}`)
  console.log(`Stripe: ${secretKey ? 'real, in test mode' : 'fake'}`)
}
