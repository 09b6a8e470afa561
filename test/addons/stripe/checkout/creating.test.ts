/** An order gets one session, however often `checkout` is called and wherever the call is interrupted. */
import { InvalidInputError } from 'billonce'
import type { CheckoutParams } from 'billonce/stripe'
import { loseResponse, savedFailure, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../guarantees/actions.ts'
import { postToStripe } from '../simulation/traffic.ts'
import { HostedShop, PACK, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

test.each([0, 200])('two concurrent checkout() calls get the same Checkout URL (latency %i ms)', async (latencyMs) => {
  const shop = new HostedShop({ latencyMs })
  const answers = await shop.step(Promise.all([shop.startCheckout(), shop.startCheckout({}, shop.boot())]))
  const url = await shop.open()
  expect(answers).toEqual([url, url].map(() => ({ status: 'requires-action', url })))
  expect(shop.stripe.ledger.sessions).toHaveLength(1)
  expect(shop.pay(url)).toBe('paid')
  expect(shop.pay(url)).toBe('closed')
  expect(await shop.find()).toBe('paid')
  shop.expectPaidOnce(5000)
})

test('two concurrent checkout() calls with different parameters leave only one payable session', async () => {
  const shop = new HostedShop({ latencyMs: 200 })
  await shop.step(Promise.all([shop.startCheckout(), shop.startCheckout({ stripe: TWO_PACKS }, shop.boot())]))
  expect([...shop.urls].filter((url) => shop.pay(url) === 'paid')).toHaveLength(1)
  expect(shop.stripe.ledger.sessions.length).toBeLessThanOrEqual(4)
  expect(await shop.find()).toBe('paid')
})

test('reuses the Checkout Session if only the parameter order differs, and does not store its URL', async () => {
  const shop = new HostedShop()
  const url = await shop.open()
  expect(await shop.open({ stripe: { metadata: PACK.metadata, line_items: PACK.line_items } })).toBe(url)
  expect(JSON.stringify(await shop.journal.list({}, 100))).not.toContain(url)
})

test('replaces a Checkout Session that expires in less than ten minutes', async () => {
  const shop = new HostedShop()
  const first = await shop.open()
  await advanceTime(DAY_MS - 11 * MINUTE_MS)
  expect(await shop.open()).toBe(first)
  await advanceTime(2 * MINUTE_MS)
  expect(await shop.open()).not.toBe(first)
  expect(shop.pay(first)).toBe('closed')
})

test('retries a lost response with the same key', async () => {
  const shop = new HostedShop({ faults: [loseResponse({ kind: 'create-session', times: 1 })] })
  await shop.open()
  expect(shop.stripe.ledger.sessions).toHaveLength(1)
})

describe.each([
  ['a minute', MINUTE_MS],
  ['23.5 hours', 23.5 * HOUR_MS],
  ['25 hours', 25 * HOUR_MS],
])('%s later', (_, waitMs) => {
  test('the order can be paid although every response to the session create request was lost', async () => {
    const shop = new HostedShop({ faults: [loseResponse({ kind: 'create-session' })] })
    expect(await shop.checkout()).toMatchObject({ status: 'checking' })
    shop.stripe.faults.clear()
    await advanceTime(waitMs)
    shop.pay(await shop.open({}, shop.boot()))
    await shop.find()
    shop.expectPaidOnce(5000)
  })

  test('the order can be paid after a crash at any point in checkout()', { tags: 'full' }, async () => {
    for (let point = 0, hasDied = true; hasDied; point += 1) {
      const shop = new HostedShop()
      hasDied = await shop.crash(point, async (payments) => await shop.startCheckout({}, payments))
      await advanceTime(waitMs)
      shop.pay(await shop.open())
      await shop.find()
      shop.expectPaidOnce(5000)
    }
  })
})

test.each(['at once', 'later'])(
  'never returns the URL of a session that Stripe creates %s despite a cached 500',
  async (when) => {
    const fault = savedFailure(500, { kind: 'create-session', times: 1, afterEffect: when === 'at once' })
    const shop = new HostedShop({ faults: [fault] })

    await shop.checkout()
    await advanceTime(2 * MINUTE_MS)
    const url = await shop.open()
    if (when === 'later') {
      const body = shop.stripe.ledger.requests.find(({ did }) => did === 'failed')?.body ?? ''
      await postToStripe(shop.stripe, 'checkout/sessions', body)
      expect(shop.stripe.ledger.sessions).toHaveLength(2)
    }
    expect(await shop.open({}, shop.boot())).toBe(url)

    shop.pay(url)
    await shop.runCron()
    await shop.deliver()
    shop.expectPaidOnce(5000)
    expect(await shop.find()).toBe('paid')
    expect(shop.shop.failed).toEqual([])
  },
)

test('an order can still be paid after twelve Checkout Sessions expired in twelve days', { tags: 'full' }, async () => {
  const shop = new HostedShop()

  for (let day = 1; day <= 12; day += 1) {
    await shop.open()
    await advanceTime(DAY_MS + MINUTE_MS)
  }
  shop.pay(await shop.open())
  await shop.find()
  shop.expectPaidOnce(5000)
  expect(shop.urls.size).toBe(13)
  expect(shop.shop.failed).toEqual([])
})

test('returns "checking" for an open session that Stripe returns without its URL', async () => {
  const shop = new HostedShop()
  const session = shop.stripe.session(await shop.open())
  shop.stripe.faults.add(status(200, { kind: 'retrieve-session', body: { ...session, url: null } }))

  expect(await shop.checkout()).toEqual({ status: 'checking' })
  expect(shop.stripe.ledger.sessions).toHaveLength(1)
})

test('limits an order to ten Checkout Sessions a day', { tags: 'full' }, async () => {
  const shop = new HostedShop()
  for (let change = 0; change < 10; change += 1) await shop.open({ stripe: { ...PACK, metadata: { change } } })
  expect(await shop.checkout()).toEqual({ status: 'refused', code: 'too-many-tries' })
  await advanceTime(DAY_MS + MINUTE_MS)
  await shop.open()
})

test('rejects an unknown price ID, and accepts the corrected call', async () => {
  const shop = new HostedShop()
  const stripe = { line_items: [{ price: 'price_typo', quantity: 1 }] }
  expect(await shop.checkout({ stripe })).toEqual({ status: 'refused', code: 'not-possible' })
  expect(String(shop.shop.errors)).toMatch(/price_typo|resource_missing/)
  await shop.open()
})

const fullMetadata = Object.fromEntries(Array.from({ length: 50 }, (_, index) => [`key${index}`, 'value']))

test.each<[string, CheckoutParams['stripe']]>([
  ['metadata', { metadata: fullMetadata }],
  ['payment_intent_data.metadata', { payment_intent_data: { metadata: fullMetadata } }],
  ['after_expiration', { after_expiration: { recovery: { enabled: true } } }],
  ['expires_at', { expires_at: 1_900_000_000 }],
  ['success_url', { success_url: 'https://shop.example/thanks' }],
  ['payment_intent_data.capture_method', { payment_intent_data: { capture_method: 'manual' } }],
  ['payment_method_options.card.capture_method', { payment_method_options: { card: { capture_method: 'manual' } } }],
  ['ui_mode', { ui_mode: 'elements' }],
  ['ui_mode', { ui_mode: 'form' }],
  ['mode', { mode: 'setup' }],
])('throws for an invalid stripe.%s parameter before sending anything (case %#)', async (name, stripe) => {
  const shop = new HostedShop()
  const error = await shop.checkout({ stripe: { ...PACK, ...stripe } }).catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(InvalidInputError)
  expect(String(error)).toContain(`stripe.${name}`)
  expect(shop.stripe.ledger.requests).toEqual([])
})

test('checkout() throws unless the checkout option is enabled', async () => {
  const shop = new HostedShop({}, { checkout: false })
  await expect(shop.checkout()).rejects.toBeInstanceOf(InvalidInputError)
  expect(shop.stripe.ledger.requests).toEqual([])
})
