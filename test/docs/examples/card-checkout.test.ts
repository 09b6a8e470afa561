/** Uses examples/card-checkout in Chromium as a shopper would, and reads the charges and parcels in its back office. */
import { paymentMessages } from 'billonce/browser'
import { chromium } from 'playwright'
import type { Browser, Page } from 'playwright'
import { afterAll, beforeAll, describe, expect, onTestFinished, test } from 'vitest'
import { startExample } from '../../../examples/card-checkout/serve.ts'
import { chromiumArgs, findBrowser } from '../../support/browsers.ts'
import { hasChromium, pay, waitForMessage } from './checkout.ts'

describe.runIf(hasChromium)('one charge and one parcel', () => {
  let browser: Browser
  beforeAll(async () => {
    browser = await chromium.launch({ executablePath: findBrowser('chromium')?.path ?? '', args: [...chromiumArgs] })
  })
  afterAll(() => browser?.close())

  async function setUp() {
    const { url, close } = await startExample()
    const page = await browser.newPage()
    onTestFinished(() => page.close().then(close))
    await page.goto(url)
    await waitForMessage(page, paymentMessages.unpaid)
    const readOffice = async () => {
      const html = await (await fetch(`${url}/office`)).text()
      return { charges: Number(/provider: (\d+)/.exec(html)?.[1]), parcels: Number(/shipped: (\d+)/.exec(html)?.[1]) }
    }
    return { page, readOffice }
  }

  async function goToBank(page: Page): Promise<void> {
    await pay(page, 'needs 3-D Secure')
    await page.getByRole('link', { name: 'Continue to your bank' }).click()
    await page.waitForURL('**/bank/*')
  }

  describe.each([
    ['with a webhook', false, 20_000, []],
    ['with a lost webhook', true, 120_000, ['long']],
  ])('%s', (_, isLost, timeout, tags) => {
    test('she is declined, confirms another card at the bank, and never returns', { tags }, async () => {
      const { page, readOffice } = await setUp()
      await pay(page, 'is declined')
      await waitForMessage(page, paymentMessages['insufficient-funds'])
      await goToBank(page)
      expect(await readOffice()).toEqual({ charges: 0, parcels: 0 })
      await page.getByLabel('Lose the webhook').setChecked(isLost)
      await page.getByRole('button', { name: 'Confirm' }).click()
      await waitForMessage(page, 'Confirmed')
      await page.close()
      await expect.poll(readOffice, { timeout }).toEqual({ charges: 1, parcels: 1 })
    })
  })

  test('she denies one challenge, abandons the next, and pays with another card', { tags: 'full' }, async () => {
    const { page, readOffice } = await setUp()
    await goToBank(page)
    await page.getByRole('button', { name: 'Deny' }).click()
    await page.getByRole('link', { name: 'Return to the shop' }).click()
    await waitForMessage(page, paymentMessages['authentication-failed'])
    await goToBank(page)
    const bankUrl = page.url()
    await page.goBack()
    await pay(page, 'pays at once')
    await waitForMessage(page, '€48.00 has been paid')
    await fetch(bankUrl, { method: 'POST', body: new URLSearchParams({ choice: 'confirm' }) })
    expect(await readOffice()).toEqual({ charges: 1, parcels: 1 })
  })
})
