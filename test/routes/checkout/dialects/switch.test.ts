/** A shop replaces a recipe of 0.9.0 by the built-in dialect, while payments are open in its journal. */
import type * as Billonce from 'billonce'
import type * as Checkout from 'billonce/checkout'
import { beforeAll, describe, expect, test } from 'vitest'
import { loseRequest, loseResponse } from '../../../support/providers/index.ts'
import type { Fault } from '../../../support/providers/index.ts'
import { hasReleases, loadRelease } from '../../../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { createTry, summarize } from '../shop.ts'
import { openShopAt, SETUPS } from './provider-shop.ts'
import type { Name } from './provider-shop.ts'
import { checkoutComRecipe, mollieRecipe } from './recipes.ts'

virtualTime()

let release: typeof Billonce & typeof Checkout

/** Sends one try through the release, and returns the current version's shop on the same journal. */
async function switchAfter(name: Name, token: string, fault?: Fault, currency = 'eur') {
  const shop = openShopAt(name, { order: { currency } })
  const dialect = release.apiDialect(name === 'checkoutCom' ? checkoutComRecipe : mollieRecipe)
  const old = release.createBillingClient({ ...shop.options, dialect })
  const routes = release.checkoutRoutes(old, { order: () => shop.order })
  shop.provider.onPost = fault
  const before = await settled(summarize(routes.handle(createTry(token, { currency }))))
  await settled(old.close({ withinMs: 0 }))
  shop.provider.onPost = undefined
  return { ...shop, before }
}

function expectOneShipment({ provider, receipts }: Awaited<ReturnType<typeof switchAfter>>): void {
  expect(provider.charges).toHaveLength(1)
  expect(receipts).toMatchObject([{ id: provider.charges[0]?.id, amount: 5000 }])
}

describe.skipIf(!hasReleases())('from the recipe of 0.9.0', () => {
  beforeAll(async () => void (release = await loadRelease('0.9.0', 'billonce', 'billonce/checkout')))

  describe.each(['checkoutCom', 'mollieCards', 'mollie'] as const)('to %s', (name) => {
    const nextToken = name === 'mollie' ? 'hosted' : 'ok-2'

    test('a payment at the bank keeps its link, and ships once', async () => {
      const shop = await switchAfter(name, '3ds')
      expect(shop.before).toBe(`200 requires_action ${shop.provider.latest.url}`)
      expect(await shop.pay(nextToken, 'click-2')).toBe(shop.before)
      shop.provider.pay()
      expect(await shop.ask()).toBe('200 succeeded 5000')
      expect(shop.provider.posts).toHaveLength(1)
      expectOneShipment(shop)
    })

    test.each<[history: string, token: string, fault: Fault | undefined]>([
      ['a payment at the bank', '3ds', undefined],
      ['a payment whose response was lost', 'ok', loseResponse],
      ['a challenge whose response was lost', '3ds', loseResponse],
    ])('start() ships %s once', async (_history, token, fault) => {
      const shop = await switchAfter(name, token, fault)
      shop.provider.pay()
      shop.billing.start()
      await advanceTime(600_000)
      expectOneShipment(shop)
      expect(await shop.listAlerts()).toEqual([])
    })

    test.each([
      ['response', loseResponse],
      ['request', loseRequest],
    ])('a click after a lost %s finishes the first payment', async (_what, fault) => {
      const shop = await switchAfter(name, 'ok', fault)
      expect(shop.before).toBe('503 checking')
      await advanceTime(120_000)
      await shop.pay(nextToken, 'click-2')
      expect(await shop.ask()).toBe('200 succeeded 5000')
      expect(shop.provider.payments).toHaveLength(1)
      expectOneShipment(shop)
    })

    test('a challenge that expires frees the order', async () => {
      const shop = await switchAfter(name, '3ds')
      shop.provider.expire()
      expect(await shop.ask()).toMatch(/^200 failed/)
      await shop.pay(SETUPS[name].token, 'click-2')
      shop.provider.pay()
      expect(await shop.ask()).toBe('200 succeeded 5000')
      expectOneShipment(shop)
    })

    test('a paid order stays paid', async () => {
      const shop = await switchAfter(name, 'ok')
      expect(await shop.pay(nextToken, 'click-2')).toBe('200 succeeded 5000')
      expectOneShipment(shop)
    })
  })

  test('pesos that the recipe has sent in the wrong unit do not ship', async () => {
    const shop = await switchAfter('checkoutCom', '3ds', undefined, 'clp')
    shop.provider.pay()
    expect(await shop.ask()).toBe('503 checking')
    expect(shop.provider.charges).toMatchObject([{ captured: 50 }])
    expect(shop.receipts).toEqual([])
    expect(await shop.listAlerts()).toEqual(['unknown receipt-differs'])
  })
})
