/**
 * The checkout of the examples in all three engines: declined, then paid from two tabs at once, and killed with the whole browser while
 * the charge is on the wire. Charges are counted at the stand-in for Stripe. All else is tried in one engine, in
 * test/docs/examples/checkout.test.ts.
 */
import { afterAll, beforeAll, describe, expect, test } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import type { RunningShop } from '../../../examples/checkout/serve.ts'
import { enginesOfRun } from '../../support/browsers.ts'
import type { Engine } from '../../support/browsers.ts'
import { openRealBrowser } from '../../support/real-browser.ts'
import type { RealBrowser } from '../../support/real-browser.ts'

let shop: RunningShop

beforeAll(async () => {
  shop = await startShop()
})
afterAll(async () => {
  await shop.close()
})

/** A browser in which the shop is of the same origin as the page that gives commands, so that this one may press its buttons. */
async function openAtShop(engine: Engine): Promise<RealBrowser> {
  const browser = await openRealBrowser(engine)
  const handOn = async (request: Request): Promise<Response> => {
    const { pathname, search } = new URL(request.url)
    const { method, headers } = request
    const body = method === 'POST' ? await request.text() : null
    return await fetch(shop.url + pathname.replace('/shop/', '/') + search, { method, headers, body })
  }
  for (const path of ['/shop/', '/billing/', '/side']) browser.handle(path, handOn)
  return browser
}

async function newOrder(): Promise<string> {
  const { headers } = await fetch(shop.url, { redirect: 'manual' })
  return headers.get('location')?.split('=')[1] ?? ''
}

/** Runs in the page: a tab at this order. */
function openTab(_page: unknown, order: string): void {
  const frame = document.createElement('iframe')
  frame.src = `/shop/?order=${order}`
  document.body.append(frame)
}

/** Runs in the page: what each tab says. */
function words(): string[] {
  return [...document.querySelectorAll('iframe')].map(
    ({ contentDocument }) => contentDocument?.querySelector('[role=status] strong')?.textContent ?? '',
  )
}

/** Runs in the page: chooses a card, from the top, and presses «Pay» in each tab, at once. */
function pressPay(_page: unknown, card: number): void {
  const pages = [...document.querySelectorAll('iframe')].map(({ contentDocument }) => contentDocument)
  for (const page of pages) page?.querySelectorAll<HTMLInputElement>('#checkout input')[card]?.click()
  for (const page of pages) page?.querySelector<HTMLButtonElement>('#checkout button')?.click()
}

async function expectWords(browser: RealBrowser, ...expected: string[]): Promise<void> {
  await expect.poll(() => browser.run(words), { timeout: 30_000 }).toEqual(expected)
}

describe.each(enginesOfRun)('%s', (engine) => {
  test('a declined card is followed by another one, in two tabs at once: one charge', async () => {
    await using browser = await openAtShop(engine)
    const order = await newOrder()
    await browser.run(openTab, order)
    await expectWords(browser, "You'll only be charged once.")
    await browser.run(pressPay, 1)
    await expectWords(browser, 'Not paid.')
    await browser.run(openTab, order)
    await expectWords(browser, 'Not paid.', 'Not paid.')
    await browser.run(pressPay, 0)
    await expectWords(browser, 'Paid. Thank you!', 'Paid. Thank you!')
    expect(shop.standIn.booksOf(order).charges).toHaveLength(1)
  })

  test('killed with the whole browser while the charge is on the wire, it finds it paid', async () => {
    await using browser = await openAtShop(engine)
    const order = await newOrder()
    await browser.run(openTab, order)
    await expectWords(browser, "You'll only be charged once.")
    await browser.run(pressPay, 0)
    await expect.poll(() => shop.standIn.booksOf(order).requests, { timeout: 30_000, interval: 10 }).toBeGreaterThan(0)
    await browser.relaunch()
    await browser.run(openTab, order)
    await expectWords(browser, 'Paid. Thank you!')
    expect(shop.standIn.booksOf(order).charges).toHaveLength(1)
  })
})
