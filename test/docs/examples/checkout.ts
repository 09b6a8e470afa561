/** Runs the checkout example in Chromium, with its backend and the fake Stripe. */
import { chromium } from 'playwright'
import type { Browser, BrowserContext, BrowserContextOptions, Page } from 'playwright'
import { afterAll, afterEach, beforeAll, expect, vi } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import type { RunningShop } from '../../../examples/checkout/serve.ts'
import { chromiumArgs, findBrowser } from '../../support/browsers.ts'

const found = findBrowser('chromium')
export const hasChromium: boolean = found !== undefined

export let shop: RunningShop
let browser: Browser
const contexts: BrowserContext[] = []

/** Starts the shop and the browser for a suite, and closes the tabs after each test. */
export function setUpShop(): void {
  beforeAll(async () => {
    // `./dev checkout` runs without NODE_ENV, and the backend's process inherits this one's.
    vi.stubEnv('NODE_ENV', undefined)
    shop = await startShop()
    browser = await chromium.launch({ executablePath: found?.path ?? '', args: [...chromiumArgs] })
  }, 60_000)
  afterEach(async () => {
    for (const context of contexts.splice(0)) await context.close()
    shop.fakeStripe.webhooks = 1
  })
  afterAll(async () => {
    await browser?.close()
    await shop?.close()
  })
}

/** Opens a new order in a new browser context. */
export async function visit(options: BrowserContextOptions = {}): Promise<Page> {
  const context = await browser.newContext(options)
  contexts.push(context)
  const page = await context.newPage()
  await page.goto(shop.url)
  await waitForMessage(page, "This order hasn't been paid yet.")
  return page
}

export async function waitForMessage(page: Page, message: string): Promise<void> {
  await page.getByRole('status').filter({ hasText: message }).waitFor({ timeout: 30_000 })
}

export async function pay(page: Page, card: string): Promise<void> {
  await page.getByRole('radio', { name: card }).check()
  await page.getByRole('button', { name: /^Pay/ }).click()
}

/** What the fake Stripe has recorded for the page's order. */
export function summarizeOrder(page: Page): ReturnType<RunningShop['fakeStripe']['summarize']> {
  const order = new URL(page.url()).searchParams.get('order') ?? ''
  expect(order).toMatch(/^[0-9a-f]{16}$/)
  return shop.fakeStripe.summarize(order)
}
