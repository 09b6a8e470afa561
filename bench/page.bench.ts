/**
 * The first charge of a checkout page, compared with a page that posts with `fetch` and stores nothing. Chromium imitates a
 * phone: a quarter of its CPU speed, 150 ms for each request and 1.6 Mbit/s. Each visit has a new profile, so the page has to
 * create the journal, which it does while the customer types. The disk is this machine's, not a phone's.
 */
import assert from 'node:assert/strict'
import { once } from 'node:events'
import { createServer } from 'node:http'
import type { IncomingMessage } from 'node:http'
import type { AddressInfo } from 'node:net'
import { json } from 'node:stream/consumers'
import { brotliCompressSync } from 'node:zlib'
import { build } from 'esbuild'
import { chromium } from 'playwright'
import { chromiumArgs, findBrowser } from '../test/support/browsers.ts'
import { median, progress, ratios, report } from './report.ts'
import { roundsOr, sized } from './size.ts'

const ROUNDS = roundsOr(5)
const CPU_SLOWDOWN = sized(4, 1)
const NETWORK = { offline: false, latency: sized(150, 0), downloadThroughput: 200_000, uploadThroughput: 94_000 }
/** A new browser is busy with its own start, which is no cost of a page. */
const REST_MS = sized(1500, 0)
/** The time between opening the checkout and the click. A real customer needs much longer to enter a card. */
const TYPING_MS = sized(2000, 0)

/** `open` displays the checkout of an order, and returns its click handler. */
const SOURCES = {
  fetch: `export const open = (order) => async () => {
    const headers = { 'content-type': 'application/json', 'idempotency-key': order }
    const body = JSON.stringify({ operationId: order, amount: 1250, currency: 'eur', paymentMethod: 'pm_card_visa' })
    const response = await fetch('/billing/charges', { method: 'POST', headers, body })
    return (await response.json()).status === 'succeeded'
  }`,
  billonce: `import { createPaymentStore } from 'billonce/browser'
    export function open(order) {
      const payment = createPaymentStore({ url: '/billing', order, locale: 'en-US' })
      payment.subscribe(() => {})
      return async () => (await payment.pay({ amount: 1250, currency: 'eur', paymentMethod: 'pm_card_visa' })).status === 'paid'
    }`,
}
const STEPS = ['load and run the script', 'first charge', 'second charge']

const scripts = new Map<string, Buffer>()
for (const [name, contents] of Object.entries(SOURCES)) {
  const stdin = { contents, resolveDir: import.meta.dirname }
  const { outputFiles } = await build({
    stdin,
    conditions: ['billonce-source'],
    bundle: true,
    minify: true,
    format: 'esm',
    write: false,
  })
  scripts.set(`/${name}.js`, brotliCompressSync(outputFiles[0]?.contents ?? ''))
}

const keys = new Set<unknown>()

/** Responds like `stripePayments`, but takes no time. */
async function answer(request: IncomingMessage): Promise<object> {
  if (request.method === 'GET')
    return { id: /charges\/([^?]+)/.exec(request.url ?? '')?.[1], status: 'failed', code: 'not-paid' }
  keys.add(request.headers['idempotency-key'])
  const { operationId } = (await json(request)) as { operationId: string }
  return { id: operationId, status: 'succeeded', payment: 'pi_1', amount: 1250, currency: 'eur' }
}

const server = createServer((request, response) => {
  const script = scripts.get(request.url ?? '')
  if (script) response.writeHead(200, { 'content-type': 'text/javascript', 'content-encoding': 'br' }).end(script)
  else if (!request.url?.startsWith('/billing/'))
    response.setHeader('content-type', 'text/html').end('<title>Shop</title>')
  else
    void answer(request).then((body) =>
      response.setHeader('content-type', 'application/json').end(JSON.stringify(body)),
    )
}).listen(0, '127.0.0.1')
await once(server, 'listening')

/** @returns the milliseconds of each step */
async function visit(name: keyof typeof SOURCES, round: number): Promise<number[]> {
  // Without a folder, Playwright makes a profile and removes it afterwards.
  const context = await chromium.launchPersistentContext('', {
    executablePath: findBrowser('chromium')?.path ?? '',
    args: [...chromiumArgs],
    isMobile: true,
    viewport: { width: 390, height: 844 },
  })
  const page = await context.newPage()
  await page.goto(`http://127.0.0.1:${(server.address() as AddressInfo).port}/`)
  await page.waitForTimeout(REST_MS)
  const devTools = await context.newCDPSession(page)
  await devTools.send('Network.enable')
  await devTools.send('Network.emulateNetworkConditions', NETWORK)
  await devTools.send('Emulation.setCPUThrottlingRate', { rate: CPU_SLOWDOWN })
  const tookMs = await page.evaluate<number[]>(`(async () => {
    let beganAtMs = performance.now()
    const { open } = await import('/${name}.js')
    const tookMs = [performance.now() - beganAtMs]
    for (const order of ['first-${round}', 'second-${round}']) {
      const pay = open(order)
      await new Promise((resolve) => setTimeout(resolve, ${TYPING_MS}))
      beganAtMs = performance.now()
      if (!(await pay())) throw new Error('A charge did not succeed.')
      tookMs.push(performance.now() - beganAtMs)
    }
    return tookMs
  })()`)
  await context.close()
  return tookMs
}

try {
  const visits = { fetch: [] as number[][], billonce: [] as number[][] }
  for (let round = 1; round <= ROUNDS; round += 1) {
    for (const name of ['fetch', 'billonce'] as const) visits[name].push(await visit(name, round))
    progress(`round ${round} of ${ROUNDS}`)
  }
  progress()
  assert.equal(keys.size, 4 * ROUNDS, 'keys that the server has seen')
  const rows = STEPS.map((name, step) => {
    const [plain = [], ours = []] = [visits.fetch, visits.billonce].map((all) =>
      all.map((ms) => ms[step] ?? Number.NaN),
    )
    return [name, median(plain), median(ours), median(ratios(ours, plain))]
  })
  const title = 'A first visit in Chromium, slowed down like a phone'
  report({ name: 'page', tables: [{ title, head: ['', 'fetch, ms', 'billonce, ms', 'ratio'], rows }], details: visits })
} finally {
  server.close()
}
