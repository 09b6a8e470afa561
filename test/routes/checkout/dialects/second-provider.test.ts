/** A shop offers two providers for one order, on one journal. */
import { memoryJournal } from 'billonce'
import { describe, expect, test } from 'vitest'
import { openShop as openStripeShop } from '../../../addons/stripe/shop.ts'
import { loseResponse } from '../../../support/providers/index.ts'
import { settled, virtualTime } from '../../../support/world.ts'
import { ORDER } from '../shop.ts'
import { NAMES, openShopAt, SETUPS } from './provider-shop.ts'
import type { Name } from './provider-shop.ts'

virtualTime()

const CHECKING = '503 checking'
const NOT_POSSIBLE = '422 not-possible'

function openBoth(firstName: Name, secondName: Name, secondScope = 'shop/test') {
  const first = openShopAt(firstName)
  const { journal } = first.options
  return { first, second: openShopAt(secondName, { client: { journal, scope: secondScope } }) }
}

describe('in one scope', () => {
  // A payment that is open at Square is processing, and does not wait for the customer.
  const PAIRS = NAMES.filter((name) => name !== 'square').flatMap((first) =>
    NAMES.filter((second) => SETUPS[second].Fake !== SETUPS[first].Fake).map((second) => [first, second] as const),
  )

  test.each(PAIRS)('while %s waits for the customer, %s refuses a click and logs why', async (...names) => {
    const { first, second } = openBoth(...names)
    await first.begin()

    expect(await second.pay()).toBe(NOT_POSSIBLE)
    expect(second.provider.requests).toEqual([])
    expect(second.readLog()).toContain('scope')

    first.provider.pay()
    expect(await first.ask()).toBe('200 succeeded 5000')
    expect(first.receipts).toHaveLength(1)
  })

  test('refuses a click after a decline at the other provider', async () => {
    const { first, second } = openBoth('checkoutCom', 'mollie')
    expect(await first.pay('declined')).toContain('402')

    expect(await second.pay()).toBe(NOT_POSSIBLE)
    expect(second.provider.requests).toEqual([])
  })

  test('reports a payment at the other provider', async () => {
    const { first, second } = openBoth('checkoutCom', 'mollie')
    await first.buy()

    expect(await second.pay()).toBe('200 succeeded 5000')
    expect(second.provider.requests).toEqual([])
    expect(second.receipts).toEqual([])
  })

  test('does not refuse a click while a payment at the other provider is processing', async () => {
    const { first, second } = openBoth('square', 'mollie')
    await first.begin()

    expect(await second.pay()).toBe(CHECKING)
    expect(second.provider.requests).toEqual([])
  })

  test('does not refuse a click while a payment at the other provider has no result', async () => {
    const { first, second } = openBoth('checkoutCom', 'mollie')
    first.provider.onPost = loseResponse
    await first.pay()

    expect(await second.pay()).toBe(CHECKING)
    expect(second.provider.requests).toEqual([])
  })

  test('does not refuse the click that has begun 3-D Secure at an earlier baseUrl', async () => {
    const { first, second } = openBoth('checkoutCom', 'square')
    await first.pay('3ds')

    expect(await second.pay('3ds')).toBe(CHECKING)
    expect(second.provider.requests).toEqual([])
  })
})

test('with two scopes, the customer can pay at both providers, and the handlers get both payments', async () => {
  const { first, second } = openBoth('mollie', 'square', 'shop/square/test')
  await first.begin()

  expect(await second.pay()).toBe('200 succeeded 5000')
  first.provider.pay()
  await first.ask()

  for (const { provider, receipts } of [first, second]) {
    expect(provider.charges).toHaveLength(1)
    expect(receipts).toHaveLength(1)
  }
})

test('stripePayments and checkoutRoutes do not see each other, even in one scope', async () => {
  const journal = memoryJournal()
  const hosted = openShopAt('mollie', { client: { journal } })
  const cards = openStripeShop({ journal })
  await hosted.begin()

  const card = { amount: 5000, currency: 'eur', paymentMethod: 'pm_card_visa' }
  expect(await settled(cards.payments.charge(ORDER, card))).toMatchObject({ status: 'paid' })
  expect(await hosted.pay('hosted', 'second-click')).toContain('200 requires_action')
  hosted.provider.pay()
  await hosted.ask()

  expect(cards.told).toEqual([ORDER])
  expect(hosted.receipts).toHaveLength(1)
})
