/**
 * Runs the checkout example in every browser engine, and counts charges at the fake Stripe. The other flows are tested
 * in one engine, in test/docs/examples/checkout.test.ts.
 */
// @module-tag full
import { paymentMessages } from 'billonce/browser'
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import type { RunningShop } from '../../../examples/checkout/serve.ts'
import { enginesOfRun } from '../../support/browsers.ts'
import type { Engine } from '../../support/browsers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { RealBrowser } from '../../support/real-browser.ts'

const { unpaid: UNPAID, declined: DECLINED } = paymentMessages
const PAID = 'Thank you! $48.00 has been paid for this order.'

let shop: RunningShop

beforeAll(async () => {
  shop = await startShop()
})
afterAll(async () => {
  await shop.close()
})

/** Opens a browser and proxies the shop to the harness's origin, so that the harness can click the shop's buttons. */
async function openAtShop(engine: Engine): Promise<RealBrowser> {
  const browser = await openRealBrowser(engine)
  const forward = async (request: Request): Promise<Response> => {
    const { pathname, search } = new URL(request.url)
    const { method, headers } = request
    const body = method === 'POST' ? await request.text() : null
    return await fetch(shop.url + pathname.replace('/shop/', '/') + search, { method, headers, body })
  }
  for (const path of ['/shop/', '/billing/', '/panel']) browser.handle(path, forward)
  return browser
}

async function newOrder(): Promise<string> {
  const { headers } = await fetch(shop.url, { redirect: 'manual' })
  return headers.get('location')?.split('=')[1] ?? ''
}

/** Runs in the page: opens the order's checkout in an iframe, which acts as a tab. */
function openTab(_page: unknown, order: string): void {
  const frame = document.createElement('iframe')
  frame.src = `/shop/?order=${order}`
  document.body.append(frame)
}

/** Runs in the page: returns the status message of each tab. */
function readMessages(): string[] {
  return [...document.querySelectorAll('iframe')].map(
    ({ contentDocument }) => contentDocument?.querySelector('[role=status]')?.textContent ?? '',
  )
}

/** Runs in the page: selects the card at this index and clicks Pay, in all tabs at once. */
function pressPay(_page: unknown, card: number): void {
  const pages = [...document.querySelectorAll('iframe')].map(({ contentDocument }) => contentDocument)
  for (const page of pages) page?.querySelectorAll<HTMLInputElement>('#checkout input')[card]?.click()
  for (const page of pages) page?.querySelector<HTMLButtonElement>('#checkout button')?.click()
}

async function expectMessages(browser: RealBrowser, ...expected: string[]): Promise<void> {
  await expect.poll(() => browser.run(readMessages), { timeout: 30_000 }).toEqual(expected)
}

describe.each(enginesOfRun)('%s', (engine) => {
  test('charges once when two tabs pay with a new card after a decline', async () => {
    await using browser = await openAtShop(engine)
    const order = await newOrder()

    await browser.run(openTab, order)
    await expectMessages(browser, UNPAID)

    await browser.run(pressPay, 1)
    await expectMessages(browser, DECLINED)

    await browser.run(openTab, order)
    await expectMessages(browser, DECLINED, DECLINED)

    await browser.run(pressPay, 0)
    await expectMessages(browser, PAID, PAID)
    expect(shop.fakeStripe.summarize(order).charges).toHaveLength(1)
  })

  test('shows the order as paid after the browser was killed mid-charge', async () => {
    await using browser = await openAtShop(engine)
    const order = await newOrder()

    await browser.run(openTab, order)
    await expectMessages(browser, UNPAID)

    await browser.run(pressPay, 0)
    await expect
      .poll(() => shop.fakeStripe.summarize(order).requests, { timeout: 30_000, interval: 10 })
      .toBeGreaterThan(0)

    await browser.relaunch()
    await browser.run(openTab, order)
    await expectMessages(browser, PAID)
    expect(shop.fakeStripe.summarize(order).charges).toHaveLength(1)
  })
})
