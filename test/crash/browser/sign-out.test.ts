/**
 * A user signs out while the service worker or another tab holds the lease of a write. The server fails every request of
 * that other client, so only the closing page can bill the write.
 */
import type { BillingClient } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'
import { bundleForBrowser } from '../../support/bundle.ts'
import { gate } from '../../support/gate.ts'
import { casesOfRun } from '../../support/length.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page, RealBrowser } from '../../support/real-browser.ts'
import { openTab } from '../../support/tab.ts'

interface App {
  billing: BillingClient
  closing: Promise<void>
}

/** Runs in the page: leaves a write unsent, and creates the client that signs out later. */
async function launch(page: Page): Promise<void> {
  const { createBillingClient } = await page.billonce()
  const options = { baseUrl: location.origin, scope: 'org_42/test', operationIds: 'local' } as const
  const billing = createBillingClient({ ...options, credentials: { authorization: 'Bearer page' } })
  // Only a client that was used sends anything when it closes.
  await billing.resume()
  Object.assign(globalThis, { billing })

  const earlier = createBillingClient({ ...options, credentials: () => Promise.reject(new Error('Signed out.')) })
  await earlier.recordUsage({ meter: 'km', quantity: 3 }, { operationId: 'trip-1' })
  await earlier.close()
}

/** Runs in the page: whether the write has had this many failed attempts, and none is in flight. */
async function hasFailed(page: Page, times: number): Promise<boolean> {
  const { listEntries } = await page.admin()
  for await (const { attempts } of listEntries((globalThis as unknown as App).billing))
    return attempts.length >= times && attempts.every(({ result }) => result !== undefined)
  return false
}

async function startWorker(browser: RealBrowser): Promise<void> {
  const program = { worker: 'test/crash/browser/programs/service-worker.ts' }
  const { files } = await bundleForBrowser(program, { format: 'iife' })
  // Without jitter, the worker waits for a second after its second attempt.
  const code = `Math.random = () => 0.99;${files.get('worker.js')}`
  browser.handle('/worker.js', () => new Response(code, { headers: { 'content-type': 'text/javascript' } }))
  browser.handle('/session', () => Response.json({ scope: 'org_42/test', token: 'other' }))

  await browser.run(async (page) => {
    const { resumeInWorker } = await page.serviceWorker()
    await navigator.serviceWorker.register('/worker.js')
    resumeInWorker(await navigator.serviceWorker.ready)
  })
}

async function startTab(browser: RealBrowser): Promise<void> {
  const tab = await openTab(browser)
  await tab.begin(async (page) => {
    Math.random = () => 0.99
    const { createBillingClient } = await page.billonce()
    const credentials = { authorization: 'Bearer other' }
    await createBillingClient({ baseUrl: location.origin, scope: 'org_42/test', credentials }).resume()
  })
}

/** @param respondAfter the other client's requests stay in flight until this resolves */
function serveApi(browser: RealBrowser, respondAfter?: Promise<void>) {
  const fakeApi = createFakeApi()
  browser.handle('/v1/', async (request) => {
    if (request.headers.get('authorization') !== 'Bearer other') return await fakeApi.fetch(request)
    await respondAfter
    return new Response(null, { status: 502 })
  })
  return fakeApi.ledger
}

const OTHERS = [
  ['the service worker', startWorker],
  ['a second tab', startTab],
] as const

test.each(casesOfRun(OTHERS))('bills a write during the backoff of %s', async (_, startOther) => {
  await using browser = await openRealBrowser('chromium')
  const ledger = serveApi(browser)
  await browser.run(launch)
  await startOther(browser)
  // A pass keeps the lease only after its second attempt.
  await expect.poll(() => browser.run(hasFailed, 2), { timeout: 30_000 }).toBe(true)

  await browser.run(() => (globalThis as unknown as App).billing.close())

  await expect.poll(() => ledger.effects).toHaveLength(1)
  expect(ledger.requests).toHaveLength(1)
})

test.each(OTHERS)(
  'waits for the request of %s, and bills the write once that has failed',
  { tags: 'full' },
  async (_, startOther) => {
    await using browser = await openRealBrowser('chromium')
    const response = gate()
    const ledger = serveApi(browser, response.opened)
    await browser.run(launch)
    await startOther(browser)
    await expect.poll(() => browser.requests.some(({ method }) => method === 'POST'), { timeout: 30_000 }).toBe(true)

    await browser.run(async () => {
      const app = globalThis as unknown as App
      app.closing = app.billing.close()
      await new Promise((resolve) => setTimeout(resolve, 300))
    })
    expect(ledger.requests, 'while the request is in flight').toEqual([])
    response.open()
    await browser.run(() => (globalThis as unknown as App).closing)

    await expect.poll(() => ledger.effects).toHaveLength(1)
    expect(ledger.requests).toHaveLength(1)
  },
)
