/**
 * From the page to Stripe and back, as a customer does it: the page of examples/checkout in Chromium, its backend as a process, and
 * charges counted at the stand-in for Stripe. What the backend does in each history is in test/backend/stripe.
 */
import { describe, expect, test } from 'vitest'
import { startShop } from '../../../examples/checkout/serve.ts'
import { booksOf, hasChromium, openTheShop, pay, says, shop, visit } from './checkout.ts'

const PRICE = 4800

test('a key of the live mode is refused', async () => {
  await expect(startShop({ secretKey: 'sk_live_1' })).rejects.toThrow('sk_test_')
})

describe.runIf(hasChromium)('an order is charged once', () => {
  openTheShop()

  test.each([
    'The page gets no reply',
    'Stripe’s reply to “create” is lost',
    'Stripe’s reply to “confirm” is lost',
    'Stripe fails, and repeats it for a day',
    'The backend is killed while Stripe works',
  ])('%s, and no webhook comes', { tags: 'long' }, async (fault) => {
    const page = await visit()
    shop.standIn.webhooks = 0
    await page.getByLabel(fault).click()
    await expect.poll(() => shop.standIn.armed.size).toBe(1)
    await pay(page, 'A good card')
    await says(page, 'Paid. Thank you!')
    expect(shop.standIn.armed.size).toBe(0)
    expect(booksOf(page).charges).toEqual([PRICE])
    await page.reload()
    await says(page, 'Paid. Thank you!')
  })

  test('declined, then another card', { tags: 'long' }, async () => {
    const page = await visit()
    await pay(page, 'A card that is declined')
    await says(page, 'Not paid. Please try another card.')
    expect(booksOf(page).charges).toEqual([])
    await pay(page, 'A good card')
    await says(page, 'Paid. Thank you!')
    expect(booksOf(page).charges).toEqual([PRICE])
  })

  test('the bank asks, and hears first no, then yes', async () => {
    const page = await visit()
    await pay(page, 'A card whose bank asks you')
    await page.getByRole('link', { name: 'Continue to your bank' }).click()
    await page.getByRole('link', { name: 'No' }).click()
    await says(page, "Not paid. Your bank didn't confirm the payment.")
    await pay(page, 'A card whose bank asks you')
    await page.getByRole('link', { name: 'Continue to your bank' }).click()
    await page.getByRole('link', { name: 'Yes, it is me' }).click()
    await says(page, 'Paid. Thank you!')
    expect(booksOf(page).charges).toEqual([PRICE])
  })

  test('the bank asks, and another card pays meanwhile', { tags: 'long' }, async () => {
    const page = await visit()
    await pay(page, 'A card whose bank asks you')
    await says(page, 'One more step.')
    await pay(page, 'A good card')
    await says(page, 'Paid. Thank you!')
    expect(booksOf(page)).toMatchObject({
      charges: [PRICE],
      intents: [{ status: 'canceled' }, { status: 'succeeded' }],
    })
  })

  test('a double click, in two tabs at once', async () => {
    const page = await visit()
    shop.standIn.webhooks = 3
    const other = await page.context().newPage()
    await other.goto(page.url())
    await says(other, "You'll only be charged once.")
    const press = [page, other].map((tab) => tab.getByRole('button', { name: /^Pay/ }).dblclick())
    await Promise.all(press)
    await Promise.all([page, other].map((tab) => says(tab, 'Paid. Thank you!')))
    expect(booksOf(page).charges).toEqual([PRICE])
  })

  test('closed while the charge is on the wire, the next visit finds it paid', async () => {
    const page = await visit()
    await pay(page, 'A good card')
    await expect.poll(() => booksOf(page).requests).toBeGreaterThan(0)
    const [address, context] = [page.url(), page.context()]
    await page.close()
    const next = await context.newPage()
    await next.goto(address)
    await says(next, 'Paid. Thank you!')
    expect(booksOf(next).charges).toEqual([PRICE])
  })

  test('a bank debit is paid days later', { tags: 'long' }, async () => {
    const page = await visit()
    await pay(page, 'A bank debit that takes days')
    await says(page, 'Your bank is processing the payment.')
    expect(booksOf(page).charges).toEqual([])
    await page.getByRole('button', { name: 'The bank pays' }).click()
    await says(page, 'Paid. Thank you!')
    expect(booksOf(page).charges).toEqual([PRICE])
  })
})
