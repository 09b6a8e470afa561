/**
 * `./dev nextjs`: runs examples/nextjs with `next dev`, a fake Stripe and a temporary PostgreSQL. PORT sets the port.
 * The example's tests use the same set-up.
 */
import { spawn, spawnSync } from 'node:child_process'
import { once } from 'node:events'
import { existsSync, readFileSync } from 'node:fs'
import { join } from 'node:path'
import { createInterface } from 'node:readline'
import type { Interface } from 'node:readline'
import { fileURLToPath } from 'node:url'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe, StripeOptions } from 'billonce/testing/stripe'
import pg from 'pg'
import { repositoryRoot } from './bundle.ts'
import { removeTree } from './files.ts'
import { installPackage } from './installed-package.ts'
import { newDatabase } from './postgres.ts'

const EXAMPLE = join(repositoryRoot, 'examples/nextjs')
export const NEXT = 'node_modules/next/dist/bin/next'
/** Enough for `next build`, which gets no secrets and no database. */
export const BUILD_ENV = {
  PATH: process.env['PATH'],
  NEXT_TELEMETRY_DISABLED: '1',
  NODE_OPTIONS: `--import=${new URL('loopback-only.mjs', import.meta.url).href}`,
}
const DEBIT_MS = 20_000

/** What the example runs against. */
export interface Services extends AsyncDisposable {
  readonly stripe: Stripe
  readonly database: pg.Client
  readonly env: NodeJS.ProcessEnv
}

/** @param url where the example will listen */
export async function startServices(url: string, options: StripeOptions = {}): Promise<Services> {
  const prices = {
    price_pack: { name: '50,000 credits', amount: 900, currency: 'eur' },
    price_yearly: { name: 'Pro', amount: 19_000, currency: 'eur', interval: 'year' },
    price_monthly: { name: 'Pro', amount: 1900, currency: 'eur', interval: 'month' },
  } as const
  const stripe = createStripe({ prices, uniqueIds: true, ...options })
  const [postgres, server] = [await newDatabase(), await startServer(stripe)]
  const database = new pg.Client(postgres.url)
  // Ctrl-C reaches PostgreSQL too, which may end this connection first.
  database.on('error', () => {})
  await database.connect()
  await database.query(readFileSync(join(EXAMPLE, 'schema.sql'), 'utf8'))
  return {
    stripe,
    database,
    env: {
      ...BUILD_ENV,
      APP_URL: url,
      CRON_SECRET: 'cron_test',
      DATABASE_URL: postgres.url,
      STRIPE_SECRET_KEY: 'sk_test_1',
      STRIPE_URL: server.url,
      STRIPE_WEBHOOK_SECRET: 'whsec_test',
    },
    async [Symbol.asyncDispose]() {
      await Promise.all([database.end(), server.close()])
      await postgres.stop()
    },
  }
}

/** Installs the example's locked packages once, and billonce as it is in src now. */
function install(): void {
  if (!['next', 'ai', '@vercel/functions'].every((name) => existsSync(join(EXAMPLE, 'node_modules', name)))) {
    console.error("nextjs: installing the example's packages")
    const args = ['ci', '--ignore-scripts', '--prefer-offline', '--no-audit', '--no-fund']
    if (spawnSync('npm', args, { cwd: EXAMPLE, stdio: ['ignore', 2, 2] }).status !== 0) process.exit(1)
  }
  console.error('nextjs: building billonce')
  for (const name of ['.next', 'node_modules/billonce']) removeTree(join(EXAMPLE, name))
  installPackage(EXAMPLE)
}

/** Does what only Stripe, a bank or the shop's Dashboard can do. Each command acts on the newest plan or payment. */
function listenForCommands({ stripe, env }: Services): Interface {
  const findPayment = (): string => stripe.ledger.charges.at(-1)?.intent ?? 'none'
  const findPlan = (): string => stripe.ledger.subscriptions.at(-1)?.id ?? 'none'
  let dispute = 'none'
  const commands = new Map<string, () => unknown>([
    ['renew', () => stripe.renew(findPlan())],
    ['refund', () => stripe.refund(findPayment())],
    ['dispute', () => (dispute = stripe.dispute(findPayment()).id)],
    ['win', () => stripe.closeDispute(dispute, 'won')],
  ])
  const help = `Type one of these, and press Enter: ${[...commands.keys()].join(', ')}`
  console.log(help)
  return createInterface(process.stdin).on('line', (line) => {
    try {
      console.log(commands.get(line.trim())?.() ? `Stripe: done. Reload ${env['APP_URL']}` : help)
    } catch (error) {
      console.log(`Stripe: ${error instanceof Error ? error.message : String(error)}`)
    }
  })
}

async function serve(port: string): Promise<void> {
  install()
  const url = `http://localhost:${port}`
  const services: Services = await startServices(url, {
    onEvent(event) {
      const { stripe } = services
      if (event.type === 'payment_intent.processing')
        setTimeout(() => stripe.settle(String(event.data.object['id'])), DEBIT_MS).unref()
      if (event.type === 'payment_intent.succeeded') console.log(`Stripe: ${stripe.ledger.charges.length} charged`)
      // Unlike Stripe, this does not send a failed webhook again.
      stripe
        .webhook(event, { url: `${url}/webhook` })
        .then(fetch)
        .catch(() => {})
    },
  })
  const args = [NEXT, 'dev', '--hostname', 'localhost', '--port', port]
  const next = spawn(process.execPath, args, { cwd: EXAMPLE, env: services.env, stdio: ['ignore', 1, 2] })
  const commands = listenForCommands(services)
  for (const signal of ['SIGHUP', 'SIGINT', 'SIGTERM']) process.on(signal, () => next.kill())
  const [code] = (await once(next, 'exit')) as [number | null]
  commands.close()
  await services[Symbol.asyncDispose]()
  process.exitCode = code ?? 1
}

if (process.argv[1] === fileURLToPath(import.meta.url)) await serve(process.env['PORT'] ?? '3000')
