/**
 * Layout and accessibility of the checkout example: wide and narrow, light and dark, and by keyboard. A screenshot of
 * each state is saved in test-results/checkout.
 */
// @module-tag long
import { mkdirSync } from 'node:fs'
import { join } from 'node:path'
import axe from 'axe-core'
import type { Page } from 'playwright'
import { describe, expect, test } from 'vitest'
import { repositoryRoot } from '../../support/bundle.ts'
import { summarizeOrder, hasChromium, setUpShop, pay, waitForMessage, visit } from './checkout.ts'

const pictures = join(repositoryRoot, 'test-results/checkout')

/** Checks for horizontal overflow and violations of axe's rules. */
async function expectAccessible(page: Page, name: string): Promise<void> {
  mkdirSync(pictures, { recursive: true })
  await page.screenshot({ path: join(pictures, `${name}.png`), fullPage: true, animations: 'disabled' })
  expect(await page.evaluate(() => document.documentElement.scrollWidth - innerWidth), name).toBeLessThanOrEqual(0)
  await page.evaluate(axe.source)
  const broken = await page.evaluate(async () => {
    const { violations } = await (window as unknown as { axe: typeof axe }).axe.run()
    return violations.map(({ id, nodes }) => `${id}: ${nodes.map(({ html }) => html).join(' ')}`)
  })
  expect(broken, name).toEqual([])
}

describe.runIf(hasChromium)('the checkout page', { tags: 'long' }, () => {
  setUpShop()

  test.each([
    { name: 'wide-light', viewport: { width: 1440, height: 800 }, colorScheme: 'light' },
    { name: 'wide-dark', viewport: { width: 1440, height: 800 }, colorScheme: 'dark' },
    { name: 'phone-light', viewport: { width: 360, height: 640 }, colorScheme: 'light' },
    { name: 'phone-dark', viewport: { width: 360, height: 640 }, colorScheme: 'dark' },
  ] as const)('$name: has no overflow and no accessibility violation', async ({ name, ...options }) => {
    const page = await visit(options)

    await expectAccessible(page, `${name}-ready`)

    await pay(page, 'A card that is declined')
    await waitForMessage(page, "didn't go through")
    await expectAccessible(page, `${name}-declined`)

    await pay(page, 'A card that needs 3-D Secure')
    // The link must be visible without scrolling, even on a phone.
    await page.getByRole('link', { name: 'Continue to your bank' }).waitFor()
    expect(
      await page
        .getByRole('link', { name: 'Continue to your bank' })
        .evaluate((link) => link.getBoundingClientRect().bottom),
    ).toBeLessThanOrEqual(options.viewport.height)
    await expectAccessible(page, `${name}-asked`)

    await pay(page, 'A good card')
    await waitForMessage(page, 'has been paid')
    await expect.poll(() => page.locator('.tiles').textContent()).toContain('1')
    await expectAccessible(page, `${name}-paid`)
  })

  test('works with the keyboard alone, and never loses focus', async () => {
    const page = await visit()
    const focused = (): Promise<string> => page.evaluate(() => document.activeElement?.textContent ?? '')

    await page.getByRole('radio', { name: 'A good card' }).focus()
    await page.keyboard.press('ArrowDown')
    await page.keyboard.press('ArrowDown')
    await page.keyboard.press('Tab')
    expect(await focused()).toBe('Pay $48.00')

    await page.keyboard.press('Enter')
    await waitForMessage(page, 'One more step')
    expect(await focused()).toBe('Continue to your bank')

    await page.keyboard.press('Enter')
    await page.getByRole('link', { name: 'Yes, it is me' }).press('Enter')
    await waitForMessage(page, 'has been paid')
    expect(summarizeOrder(page).charges).toHaveLength(1)
  })
})
