/** The checkout of the examples in a real Chromium, with its backend and its Stripe, for the tests that press its buttons. */
import { chromium } from 'playwright'
import type { Browser, BrowserContext, BrowserContextOptions, Page } from 'playwright'
import { afterAll, afterEach, beforeAll, expect } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import type { RunningShop } from '../../../examples/checkout/serve.ts'
import { chromiumArgs, findBrowser } from '../../support/browsers.ts'

const found = findBrowser('chromium')
export const hasChromium: boolean = found !== undefined

export let shop: RunningShop
let browser: Browser
const contexts: BrowserContext[] = []

/** To be called once in a file's suite: starts shop and browser before, and closes tabs after each test. */
export function openTheShop(): void {
  beforeAll(async () => {
    shop = await startShop()
    browser = await chromium.launch({ executablePath: found?.path ?? '', args: [...chromiumArgs] })
  }, 60_000)
  afterEach(async () => {
    for (const context of contexts.splice(0)) await context.close()
    shop.standIn.webhooks = 1
  })
  afterAll(async () => {
    await browser?.close()
    await shop?.close()
  })
}

/** A customer with a browser of their own, at a new order. */
export async function visit(options: BrowserContextOptions = {}): Promise<Page> {
  const context = await browser.newContext(options)
  contexts.push(context)
  const page = await context.newPage()
  await page.goto(shop.url)
  await says(page, "You'll only be charged once.")
  return page
}

/** Waits for the words that are read out. */
export async function says(page: Page, words: string): Promise<void> {
  await page.getByRole('status').filter({ hasText: words }).waitFor({ timeout: 30_000 })
}

export async function pay(page: Page, card: string): Promise<void> {
  await page.getByRole('radio', { name: card }).check()
  await page.getByRole('button', { name: /^Pay/ }).click()
}

/** What Stripe has of the page's order. */
export function booksOf(page: Page): ReturnType<RunningShop['standIn']['booksOf']> {
  const order = new URL(page.url()).searchParams.get('order') ?? ''
  expect(order).toMatch(/^[0-9a-f]{16}$/)
  return shop.standIn.booksOf(order)
}
