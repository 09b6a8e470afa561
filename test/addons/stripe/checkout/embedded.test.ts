/** Stripe's form in the shop's own page. Its client secret is as good as a URL, so it is never stored. */
import { inspect } from 'node:util'
import { describe, expect, expectTypeOf, test } from 'vitest'
import { virtualTime } from '../../../support/world.ts'
import { ID, VISA } from '../guarantees/actions.ts'
import { HostedShop, PACK, PLAN } from './hosted-shop.ts'

virtualTime()

describe.each([
  ['payment', { ...PACK, ui_mode: 'embedded_page' }],
  ['subscription', { ...PLAN, ui_mode: 'embedded' }],
])('mode %s', (_, stripe) => {
  test.each([true, false])('two tabs pay once (retrievesClientSecret: %s)', async (retrievesClientSecret) => {
    const shop = new HostedShop({ retrievesClientSecret })
    const secrets = [await shop.open({ stripe }), await shop.open({ stripe }, shop.boot())]
    expect(new Set(secrets).size).toBe(retrievesClientSecret ? 1 : 2)
    expect(shop.stripe.ledger.sessions[0]).toMatchObject({ return_url: 'https://shop.example/thanks', url: null })
    for (const secret of secrets) shop.pay(secret)
    expect(await shop.checkout({ stripe })).toMatchObject({ status: 'paid' })
    shop.expectPaidOnce(5000)
  })

  test('no journal, event, error or other answer has a client secret or URL', async () => {
    const shop = new HostedShop()
    const seen: unknown[] = [shop.shop.errors, shop.paid]
    shop.payments.subscribe((event) => seen.push(event))

    for (const ui_mode of ['hosted_page', stripe.ui_mode]) {
      await shop.open({ stripe: { ...stripe, ui_mode } })
      seen.push(await shop.step(shop.payments.find(ID)), await shop.journal.list({}, 100))
    }
    for (const page of shop.urls) shop.pay(page)
    await shop.deliver()
    seen.push(await shop.journal.list({}, 100))
    for (const page of shop.urls) expect(inspect(seen, { depth: null, maxStringLength: null })).not.toContain(page)
  })
})

test('a card expires the embedded form', async () => {
  const shop = new HostedShop()
  const secret = await shop.open({ stripe: { ...PACK, ui_mode: 'embedded_page', redirect_on_completion: 'never' } })
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  expect(shop.pay(secret)).toBe('closed')
})

test('the answer is typed by the form', async () => {
  const shop = new HostedShop()

  const embedded = await shop.step(shop.payments.checkout('a', { stripe: { ...PACK, ui_mode: 'embedded_page' } }))
  const hosted = await shop.step(shop.payments.checkout('b', { stripe: PACK }))
  expectTypeOf(embedded).extract<{ status: 'requires-action' }>().toHaveProperty('clientSecret').toBeString()
  expectTypeOf(hosted).extract<{ status: 'requires-action' }>().toHaveProperty('url').toBeString()
  expect(Object.keys(embedded)).toEqual(['status', 'clientSecret'])
  expect(Object.keys(hosted)).toEqual(['status', 'url'])
})

test(
  'keeps the last session of the day open if Stripe does not return its client secret again',
  { tags: 'full' },
  async () => {
    const shop = new HostedShop({ retrievesClientSecret: false })
    const stripe = { ...PACK, ui_mode: 'embedded_page' }
    for (let count = 0; count < 10; count += 1) await shop.open({ stripe })

    expect(await shop.checkout({ stripe })).toEqual({ status: 'refused', code: 'too-many-tries' })
    expect(shop.stripe.ledger.sessions).toHaveLength(10)
    expect(shop.stripe.ledger.sessions.at(-1)?.status).toBe('open')
  },
)
