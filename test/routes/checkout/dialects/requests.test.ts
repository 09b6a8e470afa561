/** What the dialects send: units, order IDs, the user's `body`, and their options. */
import { InvalidInputError } from 'billonce'
import { describe, expect, test } from 'vitest'
import { virtualTime } from '../../../support/world.ts'
import { createTry, ORDER } from '../shop.ts'
import { CARDS, HOSTED, NAMES, openShopAt, returnUrl, SETUPS } from './provider-shop.ts'
import type { Name } from './provider-shop.ts'

virtualTime()

async function expectNothingSent(shop: ReturnType<typeof openShopAt>, logged: RegExp, token?: string): Promise<void> {
  expect(await shop.pay(token)).toBe('422 not-possible')
  expect(shop.provider.requests).toEqual([])
  expect(shop.readLog()).toMatch(logged)
}

describe('units', () => {
  test.each<[name: Name, amount: number, currency: string, sent: unknown]>([
    ['checkoutCom', 1999, 'eur', 1999],
    ['checkoutCom', 45_000, 'clp', 4_500_000],
    ['checkoutCom', 45_000, 'CLP', 4_500_000],
    ['checkoutCom', 1999, 'jpy', 1999],
    ['checkoutCom', 1999, 'isk', 1999],
    ['checkoutCom', 1999, 'huf', 1999],
    ['checkoutCom', 1990, 'kwd', 1990],
    ['mollie', 1999, 'eur', '19.99'],
    ['mollie', 5, 'EUR', '0.05'],
    ['mollie', 100_000_029, 'eur', '1000000.29'],
    ['mollie', 1999, 'jpy', '1999'],
    ['mollie', 1999, 'isk', '1999'],
    ['mollie', 1999, 'huf', '19.99'],
    ['mollie', 1999, 'twd', '19.99'],
    ['mollieCards', 1999, 'eur', '19.99'],
    ['mollieCards', 1999, 'JPY', '1999'],
    ['paystack', 1999, 'usd', 1999],
    ['paystack', 1999, 'xof', 199_900],
    ['paystack', 1999, 'RWF', 199_900],
    ['razorpay', 1999, 'inr', 1999],
    ['razorpay', 45_000, 'clp', 45_000],
    ['razorpay', 1999, 'isk', 1999],
    ['razorpay', 1999, 'huf', 1999],
    ['razorpay', 1990, 'kwd', 1990],
    ['square', 1999, 'usd', 1999],
    ['square', 1999, 'jpy', 1999],
  ])('%s: sends %i %s as %j, and converts it back', async (name, amount, currency, sent) => {
    const shop = openShopAt(name, { order: { amount, currency } })
    expect(await shop.buy()).toMatch(/^200 succeeded/)
    const { body } = shop.provider.latest
    expect(body.amount_money?.amount ?? body.amount.value ?? body.amount).toBe(sent)
    expect(shop.provider.charges).toMatchObject([{ captured: amount, currency: currency.toUpperCase() }])
    expect(shop.receipts).toMatchObject([{ amount, currency: expect.stringMatching(RegExp(currency, 'i')) }])
  })

  test.each<[name: Name, amount: number, currency: string, logged: RegExp]>([
    ['checkoutCom', 1999, 'kwd', /amount.*multiple of 10/],
    ['razorpay', 1999, 'IQD', /amount.*multiple of 10/],
    ['mollie', 1990, 'kwd', /currency.*two decimals/],
    ['mollieCards', 1990, 'kwd', /currency.*two decimals/],
    ['paystack', 1990, 'kwd', /currency.*two decimals/],
  ])('%s: sends nothing for %i %s', async (name, amount, currency, logged) => {
    await expectNothingSent(openShopAt(name, { order: { amount, currency } }), logged)
  })
})

describe('order IDs', () => {
  const ids = ['order/991', 'order_991?a=1&b#c', '注文-é-🧾', '0b9c1f52-6f0e-4b53-9d6a-2f1e7c8a4d10']

  test.each(NAMES.flatMap((name) => ids.map((id) => [name, id] as const)))(
    '%s: sends %s where the webhook returns it',
    async (name, id) => {
      const shop = openShopAt(name, { id })
      expect(await shop.buy()).toBe('200 succeeded 5000')
      expect(shop.provider.findByOrder(id)).toHaveLength(1)
    },
  )

  test.each<[name: Name, limit: number, field: string]>([
    ['checkoutCom', 80, 'reference'],
    ['square', 40, 'reference_id'],
  ])('%s: takes %i characters, and logs a longer ID with the field %s', async (name, limit, field) => {
    expect(await openShopAt(name, { id: 'x'.repeat(limit) }).buy()).toBe('200 succeeded 5000')
    await expectNothingSent(openShopAt(name, { id: 'x'.repeat(limit + 1) }), RegExp(`${limit} characters.*${field}`))
  })

  test.each(HOSTED)('%s: takes the longest ID that billonce does', async (name) => {
    expect(await openShopAt(name, { id: '注'.repeat(255) }).buy()).toBe('200 succeeded 5000')
    expect(await openShopAt(name, { id: 'x'.repeat(256) }).pay()).toMatch(/^40/)
  })
})

describe('fields', () => {
  const url = returnUrl(ORDER)
  const webhookUrl = (id: string) => `https://shop.test/webhook?order=${id}`

  test.each<[name: Name, sent: object]>([
    ['checkoutCom', { '3ds': { enabled: true }, success_url: url, failure_url: url }],
    ['mollieCards', { redirectUrl: url, description: 'Tea', method: 'creditcard', cardToken: 'ok' }],
    ['mollie', { redirectUrl: url, description: 'Tea' }],
    ['paystack', { callback_url: url, email: 'ada@shop.test' }],
    ['square', { customer_id: 'cus_1' }],
  ])('%s: sends %j', async (name, sent) => {
    const shop = openShopAt(name, { order: { description: 'Tea', customer: 'cus_1' } })
    await shop.pay()
    expect(shop.provider.latest.body).toMatchObject(sent)
  })

  test.each(['mollie', 'mollieCards'] as const)('%s: sends webhookUrl', async (name) => {
    const shop = openShopAt(name, { dialect: { webhookUrl } })
    await shop.pay()
    expect(shop.provider.createWebhook().url).toBe(webhookUrl(ORDER))
  })

  test('razorpay: gives the page the options of the pop-up', async () => {
    const shop = openShopAt('razorpay')
    const response = await shop.routes.handle(createTry('hosted', { currency: 'inr' }))
    expect((await response.json()).nextAction).toEqual({ data: { order_id: 'order_1', amount: 5000, currency: 'INR' } })
  })

  test.each(HOSTED)('%s: creates a second session for another price', async (name) => {
    const shop = openShopAt(name)
    await shop.pay()
    shop.order.amount = 6000
    expect(await shop.buy()).toBe('200 succeeded 6000')
    expect(shop.provider.payments).toMatchObject([{ captured: 0 }, { captured: 6000 }])
  })

  test('paystack: sends nothing without an e-mail', async () => {
    await expectNothingSent(openShopAt('paystack', { order: { metadata: {} } }), /metadata\.email/)
  })

  test.each<[name: Name, token: string]>([
    ['square', 'CASH'],
    ['square', 'EXTERNAL'],
    ['square', ' cash'],
    ...CARDS.map((name): [Name, string] => [name, 'hosted']),
    ...HOSTED.map((name): [Name, string] => [name, 'ok']),
  ])('%s: sends nothing for the token %j', async (name, token) => {
    await expectNothingSent(openShopAt(name), /paymentMethod/, token)
  })
})

describe('body', () => {
  test.each<[name: Name, added: object, kept: object]>([
    ['checkoutCom', { processing_channel_id: 'pc_1', '3ds': { attempt_n3d: true } }, { '3ds': { enabled: true } }],
    ['mollieCards', { locale: 'nl_NL', description: 'Tea' }, { cardToken: 'ok' }],
    ['mollie', { method: 'ideal', metadata: { cart: '7' } }, { metadata: { order_id: ORDER } }],
    ['paystack', { email: 'bo@shop.test', metadata: { cart: '7' } }, { metadata: { order_id: ORDER } }],
    ['razorpay', { receipt: 'r1', notes: { cart: '7' } }, { notes: { order_id: ORDER } }],
    ['square', { location_id: 'L1' }, { source_id: 'ok' }],
  ])('%s: merges %j into the request', async (name, added, kept) => {
    const calls: unknown[] = []
    const shop = openShopAt(name, { dialect: { body: (...call) => (calls.push(call), added) } })
    expect(await shop.buy()).toBe('200 succeeded 5000')
    expect(shop.provider.latest.body).toMatchObject(added)
    expect(shop.provider.latest.body).toMatchObject(kept)
    expect(calls.at(-1)).toMatchObject([{ amount: 5000 }, { operationId: ORDER }])
  })

  const mollieFields = { amount: { currency: 'USD', value: '0.01' }, metadata: { order_id: 'other' } }

  test.each<[name: Name, fields: object]>([
    ['checkoutCom', { amount: 1, currency: 'USD', reference: 'other', source: { type: 'id', token: 'ok-other' } }],
    ['mollieCards', { ...mollieFields, method: 'ideal', cardToken: 'ok-other' }],
    ['mollie', mollieFields],
    ['mollie', { amount: null, metadata: 'other' }],
    ['paystack', { amount: 9000, currency: 'USD', metadata: { order_id: 'other' } }],
    ['razorpay', { amount: 100, currency: 'USD', notes: { order_id: 'other' }, payment: { capture: 'manual' } }],
    [
      'square',
      { amount_money: { amount: 1, currency: 'USD' }, source_id: 'CASH', reference_id: 'other', idempotency_key: 'k' },
    ],
  ])('%s: ignores %j', async (name, fields) => {
    const [plain, changed] = [openShopAt(name), openShopAt(name, { dialect: { body: () => fields } })]
    await plain.pay()
    await changed.pay()
    expect(changed.provider.latest.body).toEqual(plain.provider.latest.body)
  })

  test.each<[name: Name, field: string, value: unknown]>([
    ['mollie', 'cardToken', 'ok'],
    ['mollie', 'mandateId', 'mdt_1'],
    ['mollie', 'applePayPaymentToken', '{}'],
    ['mollie', 'googlePayPaymentToken', '{}'],
    ['mollie', 'sequenceType', 'recurring'],
    ['paystack', 'plan', 'PLN_1'],
    ['paystack', 'authorization_code', 'AUTH_1'],
    ['razorpay', 'partial_payment', true],
    ['razorpay', 'token', { max_amount: 9000 }],
  ])('%s: sends nothing with %s', async (name, field, value) => {
    await expectNothingSent(
      openShopAt(name, { dialect: { body: () => ({ [field]: value }) } }),
      RegExp(`body.${field}`),
    )
  })
})

describe('options', () => {
  type Row = [name: Name, option: string, value: unknown]
  const redirecting = ['checkoutCom', 'mollie', 'paystack'] as const

  test.each<Row>([
    ...redirecting.map((name): Row => [name, 'returnUrl', undefined]),
    ...NAMES.flatMap((name): Row[] => [
      [name, 'returnUrl', 'https://shop.test/'],
      [name, 'returnURL', returnUrl],
      [name, 'body', { locale: 'nl_NL' }],
    ]),
    ['mollie', 'webhookUrl', 'https://shop.test/'],
    ['mollie', 'cardTokens', 'true'],
    ['paystack', 'webhookUrl', returnUrl],
  ])('%s: throws if %s is %j', (name, option, value) => {
    const create = () => SETUPS[name].create({ returnUrl, [option]: value })
    expect(create).toThrow(InvalidInputError)
    expect(create).toThrow(option)
  })

  test.each(redirecting)('%s: throws without options', (name) => {
    expect(() => SETUPS[name].create(undefined as never)).toThrow(InvalidInputError)
  })

  test.each(['razorpay', 'square'] as const)('%s: needs no options', async (name) => {
    expect(await openShopAt(name, { client: { dialect: SETUPS[name].create() } }).buy()).toBe('200 succeeded 5000')
  })

  test.each(redirecting)('%s: sends nothing if returnUrl is relative', async (name) => {
    await expectNothingSent(openShopAt(name, { dialect: { returnUrl: () => '/orders/1' } }), /returnUrl.*absolute/)
  })
})
