/** `onSettled` on IndexedDB in real browsers: two tabs, a tab that closes, and a service worker without the handler. */
// @module-tag full
import { mkdirSync, mkdtempSync } from 'node:fs'
import { join, relative } from 'node:path'
import { createFakeApi } from 'billonce/testing'
import { describe, expect, onTestFinished, test } from 'vitest'
import { engines } from '../../support/browsers.ts'
import { bundleForBrowser, repositoryRoot } from '../../support/bundle.ts'
import { removeTree } from '../../support/files.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page } from '../../support/real-browser.ts'
import { extractRelease, hasReleases } from '../../support/releases.ts'
import { openTab } from '../../support/tab.ts'

interface Job {
  /** Orders to store while signed out. */
  readonly store?: readonly string[]
  /** An order to charge. */
  readonly charge?: string
  readonly hangs?: true
}

/** Runs in a tab: does the job, or else resumes. The handler reports to the test's server. */
async function work(page: Page, { store = [], charge, hangs }: Job): Promise<number | undefined> {
  const { createBillingClient } = await page.billonce()
  const billing = createBillingClient({
    baseUrl: location.origin,
    scope: 'org_42/test',
    credentials() {
      if (!charge) throw new Error('signed out')
      return { scope: 'org_42/test', headers: { authorization: 'Bearer t' } }
    },
    onSettled: {
      async charge({ operationId, status }) {
        await fetch('/handled', { method: 'POST', body: `${operationId} ${status}` })
        if (hangs) await new Promise(() => {})
      },
    },
  })
  for (const operationId of charge ? [charge] : store)
    await billing.charge({ amount: 450, currency: 'eur' }, { operationId })
  const summary = charge || store.length > 0 ? undefined : await billing.resume()
  if (!hangs) await billing.close()
  return summary?.handlersDue
}

/** Runs in the page: has the service worker send what is stored. */
async function askWorker(page: Page): Promise<void> {
  await navigator.serviceWorker.register('/worker.js')
  const { resumeInWorker } = await page.serviceWorker()
  resumeInWorker(await navigator.serviceWorker.ready)
}

/** Runs in the page: counts the open entries, and the handler records beside the entries. */
async function inspect(page: Page) {
  const journal = (await page.indexeddb()).indexedDbJournal()
  const open = (await journal.countOpen()).length
  await journal.close()
  const keys = await new Promise<IDBValidKey[]>((resolve) => {
    const opening = indexedDB.open('billonce:journal')
    opening.addEventListener('success', () => {
      const reading = opening.result.transaction('entries').objectStore('entries').getAllKeys()
      reading.addEventListener('success', () => resolve(reading.result))
      opening.result.close()
    })
  })
  return { open, handlerRecords: keys.filter(Array.isArray).length }
}

/** Bundles the service worker with 0.7.0 if the history has it, because a worker is often older than its page. */
async function bundleWorker(): Promise<string | undefined> {
  const bundle = async (worker: string) =>
    (await bundleForBrowser({ worker }, { format: 'iife' })).files.get('worker.js')
  const program = 'test/crash/browser/programs/service-worker.ts'
  if (!hasReleases()) return await bundle(program)
  // Inside the repository, so that the release finds its dependencies.
  mkdirSync(join(repositoryRoot, '.cache'), { recursive: true })
  const folder = mkdtempSync(join(repositoryRoot, '.cache/release-'))
  onTestFinished(() => removeTree(folder))
  extractRelease('0.7.0', folder, ['package.json', 'src', program])
  return await bundle(relative(repositoryRoot, join(folder, program)))
}

const patiently = { timeout: 30_000, interval: 100 }

describe.each(engines)('%s', (engine) => {
  test('each outcome is handled by one tab, whichever tab or worker has settled it', async () => {
    const code = await bundleWorker()
    await using browser = await openRealBrowser(engine)
    const fakeApi = createFakeApi()
    const handled: string[] = []
    browser.handle('/worker.js', () => new Response(code, { headers: { 'content-type': 'text/javascript' } }))
    browser.handle('/session', () => Response.json({ scope: 'org_42/test', token: 't' }))
    browser.handle('/v1/', (request) => fakeApi.fetch(request))
    browser.handle('/handled', async (request) => new Response(String(handled.push(await request.text()))))
    const [first, second] = [await openTab(browser), await openTab(browser)]

    const orders = Array.from({ length: 12 }, (_, index) => `order-${index}`)
    await first.run(work, { store: orders })
    await browser.run(askWorker)
    await expect.poll(() => browser.run(inspect), patiently).toEqual({ open: 0, handlerRecords: 12 })
    expect(handled).toEqual([])
    for (const tab of [first, second]) await tab.begin(work, {})
    for (const tab of [first, second]) await tab.end()
    expect(handled.toSorted()).toEqual(orders.map((id) => `${id} succeeded`).toSorted())
    expect(await browser.run(inspect)).toEqual({ open: 0, handlerRecords: 0 })

    // The other tab leaves a running handler alone, and takes it over as soon as its tab is closed.
    await first.begin(work, { charge: 'last', hangs: true })
    await expect.poll(() => handled.slice(12), patiently).toEqual(['last succeeded'])
    expect(await second.run(work, {})).toBe(1)
    expect(handled).toHaveLength(13)
    await first.close()
    await expect.poll(() => second.run(work, {}), patiently).toBe(0)
    expect(handled.slice(12)).toEqual(['last succeeded', 'last succeeded'])
    expect(fakeApi.ledger.effects).toHaveLength(13)
  })
})
