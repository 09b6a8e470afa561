/**
 * Uses examples/checkout in Chromium as a customer would, and counts charges at the fake Stripe. The backend's own
 * tests are in test/addons/stripe.
 */
// @module-tag full
import type { Page } from 'playwright'
import { describe, expect, test } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import { summarizeOrder, hasChromium, setUpShop, pay, waitForMessage, shop, visit } from './checkout.ts'

const PRICE = 4800
const PAID = 'Thank you! $48.00 has been paid for this order.'

async function openHostedPage(page: Page): Promise<void> {
  await page.getByRole('radio', { name: 'hosted page' }).check()
  await page.getByRole('button', { name: 'hosted page' }).click()
  await page.waitForURL('**/c/pay/*')
}

test('rejects a live key', async () => {
  await expect(startShop({ secretKey: 'sk_live_1' })).rejects.toThrow('sk_test_')
})

describe.runIf(hasChromium)('an order is charged once', () => {
  setUpShop()

  test.each([
    ['The response to the page is lost', 'Backend → page response lost'],
    ['Stripe’s response to “create” is lost', 'create intent response lost'],
    ['Stripe’s response to “confirm” is lost', 'Stripe → backend response lost'],
    ['Stripe fails with 500, and replays it', 'confirm intent 500 error retry, same key'],
    ['The backend is killed during the charge', 'Stripe → backend backend killed'],
  ])('%s, and no webhook comes', { tags: 'long' }, async (fault, row) => {
    const page = await visit()
    shop.fakeStripe.webhooks = 0

    await page.getByLabel(fault).click()
    await expect.poll(() => shop.fakeStripe.armed.size).toBe(1)

    await pay(page, 'A good card')
    await waitForMessage(page, PAID)
    expect(shop.fakeStripe.armed.size).toBe(0)
    expect(summarizeOrder(page).charges).toEqual([PRICE])

    await page.getByRole('listitem').filter({ hasText: row }).first().waitFor()
    await page.reload()
    await waitForMessage(page, PAID)
  })

  test('the timeline shows the lost response, its retry with the same key, and one charge', async () => {
    const page = await visit()
    shop.fakeStripe.armed.add('lose-create')
    const sent = page.waitForRequest('**/billing/charges')

    await pay(page, 'A good card')
    await waitForMessage(page, 'has been paid')
    await expect
      .poll(() => page.getByRole('listitem').allTextContents(), { timeout: 10_000 })
      .toEqual([
        expect.stringMatching(/^Page → backend: pay +key/),
        expect.stringMatching(/create intent response lost key/),
        expect.stringMatching(/create intent 200 OK retry, same key/),
        expect.stringMatching(/confirm intent +key/),
        expect.stringMatching(/^Stripe charges \$48\.00/),
        'Stripe → backend 200 OK ',
        'Backend → page 200 OK ',
      ])

    const [pageKey, lostKey, retryKey, confirmKey] = await page
      .locator('.timeline code')
      .evaluateAll((keys) => keys.map((key) => key.getAttribute('title')))
    expect((await sent).headers()['idempotency-key']).toContain(pageKey)
    expect(retryKey).toBe(lostKey)
    expect(confirmKey).not.toBe(lostKey)
  })

  test('when two tabs press Pay on the hosted Checkout page', async () => {
    const page = await visit()

    const other = await page.context().newPage()
    await other.goto(page.url())
    await Promise.all([page, other].map(openHostedPage))
    await page.getByRole('button', { name: 'Pay' }).click()
    await waitForMessage(page, 'has been paid')
    await other.getByRole('button', { name: 'Pay' }).click()
    await other.getByRole('heading', { name: 'This checkout is complete' }).waitFor()
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })

  test('when a card payment succeeds while hosted Checkout is open in another tab', { tags: 'long' }, async () => {
    const page = await visit()

    const other = await page.context().newPage()
    await other.goto(page.url())
    await openHostedPage(other)
    await pay(page, 'A good card')
    await waitForMessage(page, 'has been paid')
    await other.getByRole('button', { name: 'Pay' }).click()
    await other.getByRole('heading', { name: 'This checkout has expired' }).waitFor()
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })

  test('when a declined card is followed by a valid one', { tags: 'long' }, async () => {
    const page = await visit()
    await pay(page, 'A card that is declined')
    await waitForMessage(page, 'Please try another payment method.')
    expect(summarizeOrder(page).charges).toEqual([])
    await pay(page, 'A good card')
    await waitForMessage(page, PAID)
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })

  test('when 3-D Secure fails and then succeeds', async () => {
    const page = await visit()

    await pay(page, 'A card that needs 3-D Secure')
    await page.getByRole('link', { name: 'Continue to your bank' }).click()
    await page.getByRole('link', { name: 'No' }).click()
    await waitForMessage(page, "The payment wasn't confirmed with your bank.")
    await pay(page, 'A card that needs 3-D Secure')
    await page.getByRole('link', { name: 'Continue to your bank' }).click()
    await page.getByRole('link', { name: 'Yes, it is me' }).click()
    await waitForMessage(page, PAID)
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })

  test('when another card is used while 3-D Secure is pending', { tags: 'long' }, async () => {
    const page = await visit()

    await pay(page, 'A card that needs 3-D Secure')
    await waitForMessage(page, 'One more step')
    const actions = page.locator('#checkout').locator('a, button')
    expect(await actions.allTextContents()).toEqual(['Continue to your bank'])

    await page.getByRole('radio', { name: 'A good card' }).check()
    expect(await actions.allTextContents()).toEqual(['Pay $48.00'])

    await pay(page, 'A good card')
    await waitForMessage(page, PAID)
    expect(summarizeOrder(page)).toMatchObject({
      charges: [PRICE],
      intents: [{ status: 'canceled' }, { status: 'succeeded' }],
    })
  })

  test('when Pay is double-clicked in two tabs at once', async () => {
    const page = await visit()
    shop.fakeStripe.webhooks = 3

    const other = await page.context().newPage()
    await other.goto(page.url())
    await waitForMessage(other, "This order hasn't been paid yet.")
    const press = [page, other].map((tab) => tab.getByRole('button', { name: /^Pay/ }).dblclick())
    await Promise.all(press)
    await Promise.all([page, other].map((tab) => waitForMessage(tab, PAID)))
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })

  test('when the tab is closed mid-charge, and the next visit shows it as paid', async () => {
    const page = await visit()

    await pay(page, 'A good card')
    await expect.poll(() => summarizeOrder(page).requests).toBeGreaterThan(0)

    const [url, context] = [page.url(), page.context()]
    await page.close()
    const next = await context.newPage()
    await next.goto(url)
    await waitForMessage(next, PAID)
    expect(summarizeOrder(next).charges).toEqual([PRICE])
  })

  test('when a bank debit succeeds days later', { tags: 'long' }, async () => {
    const page = await visit()
    await pay(page, 'A bank debit that takes days')
    await waitForMessage(page, 'Your payment is being processed.')
    expect(summarizeOrder(page).charges).toEqual([])
    await page.getByRole('button', { name: 'Settle the debit' }).click()
    await waitForMessage(page, PAID)
    expect(summarizeOrder(page).charges).toEqual([PRICE])
  })
})
