/**
 * Runs examples/mobile in real browsers and kills them. Visits recorded offline must be billed once after the restart.
 * The app runs in an iframe of the harness page, from the example's own build.
 */
// @module-tag full
import { createFakeApi } from 'billonce/testing'
import type { FakeApi } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { buildApp } from '../../../examples/mobile/build.ts'
import { accountsByToken } from '../../../examples/mobile/fake-api.ts'
import { enginesOfRun } from '../../support/browsers.ts'
import type { Engine } from '../../support/browsers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { Page, RealBrowser } from '../../support/real-browser.ts'

let files: ReturnType<typeof buildApp> | undefined

interface Round {
  readonly browser: RealBrowser
  readonly fakeApi: FakeApi
  /** The simulated network. `gone` also blocks the app's own files. */
  network: 'there' | 'gone' | 'loses replies'
}

async function openRound(engine: Engine): Promise<Round> {
  files ??= buildApp()
  const app = await files
  const browser = await openRealBrowser(engine)
  const fakeApi = createFakeApi({ accounts: accountsByToken })
  const round: Round = { browser, fakeApi, network: 'there' }
  browser.handle('/rounds/', async (request, exchange) => {
    if (round.network === 'gone') return exchange.reset()
    const path = new URL(request.url).pathname.slice('/rounds/'.length)
    if (path.startsWith('billing/')) {
      const reply = await fakeApi.fetch(request)
      return round.network === 'loses replies' ? exchange.reset() : reply
    }
    const file = app.get(path)
    return file
      ? new Response(file.body as BodyInit, { headers: { 'content-type': file.type } })
      : new Response(null, { status: 404 })
  })
  return round
}

/** Runs in the page: opens the app in an iframe, online or offline. */
async function openApp(_: Page, options: { isOnline: boolean; isControlled: boolean }) {
  const frame = document.createElement('iframe')
  frame.style.cssText = 'width: 390px; height: 800px'
  frame.src = '/rounds/'
  document.body.replaceChildren(frame)
  await new Promise((resolve) => frame.addEventListener('load', resolve))
  const inside = frame.contentWindow
  if (!inside) throw new Error('No frame')
  // The harness needs the network itself, so offline mode is only simulated for the app.
  if (!options.isOnline) {
    Object.defineProperty(inside.navigator, 'onLine', { configurable: true, get: () => false })
    inside.dispatchEvent(new Event('offline'))
  }
  for (let tries = 0; tries < 300; tries += 1) {
    const isReady = inside.document.body.dataset['signedIn'] !== undefined
    if (isReady && (!options.isControlled || inside.navigator.serviceWorker.controller !== null)) return true
    await new Promise((resolve) => setTimeout(resolve, 50))
  }
  throw new Error(`The app did not open: ${inside.document.body.textContent.slice(0, 200)}`)
}

/** Runs in the page: takes the open app offline. */
function goOffline() {
  const inside = document.querySelector('iframe')!.contentWindow!
  Object.defineProperty(inside.navigator, 'onLine', { configurable: true, get: () => false })
  inside.dispatchEvent(new Event('offline'))
}

/** Runs in the page: waits for a button or label with this text, and clicks it. */
async function press(_: Page, words: string) {
  const document_ = document.querySelector('iframe')?.contentDocument
  for (let tries = 0; tries < 300; tries += 1) {
    const found = [...(document_?.querySelectorAll<HTMLElement>('button, label') ?? [])].find(
      (node) => node.textContent.includes(words) && node.getClientRects().length > 0,
    )
    if (found) {
      found.click()
      return
    }
    await new Promise((resolve) => setTimeout(resolve, 50))
  }
  throw new Error(`Nothing says ${words}`)
}

/** Runs in the page: returns the status bar's text and each visit's status, newest first. */
function shown() {
  const document_ = document.querySelector('iframe')?.contentDocument
  return {
    bar: document_?.getElementById('bar-text')?.textContent ?? '',
    words: [...(document_?.querySelectorAll('.day li .status-label') ?? [])].map((node) => node.textContent),
  }
}

async function record(browser: RealBrowser, sites: readonly string[]): Promise<void> {
  for (const site of sites) {
    await browser.run(press, site)
    await browser.run(press, 'Record ')
    await browser.run(press, 'Next visit')
  }
}

const readLabels = async (browser: RealBrowser): Promise<readonly string[]> => (await browser.run(shown)).words
const times = (count: number, words: string): string[] => Array.from({ length: count }, () => words)
const settled = { timeout: 60_000, interval: 200 }

describe.each(enginesOfRun)('%s', (engine) => {
  test('bills five offline visits once each after the browser was killed', async () => {
    const round = await openRound(engine)
    const { browser, fakeApi } = round
    await using _ = browser
    await browser.run(openApp, { isOnline: true, isControlled: true })
    await browser.run(press, 'Maren')
    await record(browser, ['Harbour Mill'])
    await expect.poll(() => readLabels(browser), settled).toEqual(['Recorded'])
    fakeApi.reset()

    round.network = 'gone'
    // Not by opening the app again: its `pagehide` would start the service worker, which is still online.
    await browser.run(goOffline)
    const sites = ['Harbour Mill', 'Linden Court', 'Quay Baths', 'Harbour Mill', 'Linden Court']
    await record(browser, sites)
    const { bar, words } = await browser.run(shown)
    expect(bar).toMatch(/^5 waiting, the oldest since \d\d:\d\d · offline$/)
    expect(words).toEqual([...times(5, 'Saved on this phone'), 'Recorded'])
    expect(fakeApi.ledger.requests).toHaveLength(0)

    await browser.kill()
    expect(fakeApi.ledger.requests).toHaveLength(0)
    await browser.launch()
    // The service worker has cached the app, so it still opens.
    await browser.run(openApp, { isOnline: false, isControlled: true })
    await expect.poll(async () => (await browser.run(shown)).bar, settled).toMatch(/^5 waiting/)

    round.network = 'there'
    await browser.run(openApp, { isOnline: true, isControlled: true })
    await expect.poll(() => readLabels(browser), settled).toEqual(times(6, 'Recorded'))
    await expect.poll(async () => (await browser.run(shown)).bar, settled).toBe('Nothing waiting · online')
    const { effects } = fakeApi.ledger
    expect(effects).toHaveLength(5)
    expect(new Set(effects.map(({ key }) => key)).size).toBe(5)
    expect(effects.map(({ params }) => String(params['customer'])).toSorted()).toEqual([
      'harbour-mill',
      'harbour-mill',
      'linden-court',
      'linden-court',
      'quay-baths',
    ])
  })

  test('bills a visit once when its response was lost and the browser was killed', async () => {
    const round = await openRound(engine)
    const { browser, fakeApi } = round
    await using _ = browser
    await browser.run(openApp, { isOnline: true, isControlled: true })
    await browser.run(press, 'Maren')
    round.network = 'loses replies'
    await record(browser, ['Harbour Mill'])
    await expect.poll(() => fakeApi.ledger.effects.length, settled).toBe(1)
    await expect.poll(() => readLabels(browser), settled).toEqual(['Saved on this phone'])

    await browser.kill()
    round.network = 'there'
    await browser.launch()
    await browser.run(openApp, { isOnline: true, isControlled: true })
    await expect.poll(() => readLabels(browser), settled).toEqual(['Recorded'])
    const { requests, effects } = fakeApi.ledger
    expect(effects).toHaveLength(1)
    expect(requests.length).toBeGreaterThan(1)
    expect(new Set(requests.map(({ key, body }) => `${key} ${body}`)).size).toBe(1)
  })
})
