/** The matchers: when they pass, and what their failure messages say. */
// @fresh-modules
import { createFakeApi, type EffectMatchers, loseResponse, matchers } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { expect, test, vi } from 'vitest'
import { charge, post } from './post.ts'

declare module 'vitest' {
  interface Matchers<R, T> extends EffectMatchers<R> {}
}
expect.extend(matchers)

test('counts applied writes, not requests', async () => {
  const fakeApi = createFakeApi({ faults: [loseResponse({ times: 1 })] })

  expect(fakeApi).toHaveNoEffect()

  await post(fakeApi.fetch).catch(() => undefined)
  await post(fakeApi.fetch)
  expect(fakeApi).toHaveOneEffect()
  expect(fakeApi).not.toHaveNoEffect()

  await post(fakeApi.fetch, { key: 'k2', body: { ...charge, amount: 700 } })
  expect(fakeApi).not.toHaveOneEffect()
})

test('matches an applied write by its fields', async () => {
  const fakeApi = createFakeApi()

  await post(fakeApi.fetch)
  await post(fakeApi.fetch, { key: 'k2', body: { ...charge, amount: 700 } })
  expect(fakeApi).toHaveOneEffect({ amount: 5000 })
  expect(fakeApi).toHaveOneEffect({ key: 'k2', kind: 'charge', metadata: { operation: 'order-1' } })
  expect(fakeApi).toHaveOneEffect({ amount: expect.closeTo(701, -1) })
  expect(fakeApi).toHaveNoEffect({ amount: 5000, currency: 'eur' })
  expect(fakeApi).toHaveNoEffect({ metadata: { operation: 'order-2' } })
})

test('compares a Date with the time that was sent', async () => {
  const fakeApi = createFakeApi()
  await post(fakeApi.fetch, { body: { ...charge, soldAt: new Date(1000) } })

  expect(fakeApi).toHaveOneEffect({ soldAt: new Date(1000) })
  expect(fakeApi).toHaveNoEffect({ soldAt: new Date(2000) })
})

test.each([{ amout: 5000 }, { curerncy: 'usd' }, { customer_id: 'cus_1' }])(
  'toHaveNoEffect(%j) throws, because it would overlook the effect',
  async (fields) => {
    const fakeApi = createFakeApi()
    await post(fakeApi.fetch, { body: { ...charge, customer: 'cus_1' } })

    expect(() => expect(fakeApi).toHaveNoEffect(fields)).toThrow(`No effect has the field ${Object.keys(fields)[0]}`)
  },
)

test('toHaveNoEffect accepts a field that only other writes would have', async () => {
  const fakeApi = createFakeApi()
  await post(fakeApi.fetch)

  expect(fakeApi).toHaveNoEffect({ tip: 5000 })
})

test('toHaveNoEffect({ operationId }) passes, and warns once unless that field is sent', async () => {
  using warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  const [withId, withoutId] = [createFakeApi(), createFakeApi()]
  await post(withId.fetch, { body: { ...charge, operationId: 'order-1' } })
  await post(withoutId.fetch)

  expect(withId).toHaveNoEffect({ operationId: 'order-2' })
  expect(withId).not.toHaveNoEffect({ operationId: 'order-1' })
  expect(warn).not.toHaveBeenCalled()

  expect(withoutId).toHaveNoEffect({ operationId: 'order-2' })
  expect(withoutId).toHaveNoEffect({ operationId: 'order-3' })
  expect(warn.mock.calls).toEqual([[expect.stringMatching(/is not sent.*outcome\.key/)]])
})

test('counts the writes that the fake Stripe applied', async () => {
  const stand = createStripe()
  const stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(stand.fetch) })
  const card = { payment_method: 'pm_card_visa', confirm: true, return_url: 'https://shop.example/done' }
  await stripe.paymentIntents.create({ amount: 1250, currency: 'eur', ...card })
  expect(stand).toHaveOneEffect({ kind: 'charge', amount: 1250 })
  expect(stand).toHaveNoEffect({ kind: 'usage' })
})

test('lists applied writes and keys in a failure message, but no secrets', async () => {
  const fakeApi = createFakeApi({ faults: [loseResponse({ attempt: 1 })] })
  const body = { ...charge, payment_method: 'pm_secret' }
  await post(fakeApi.fetch, { body, token: 'sk_secret' }).catch(() => undefined)
  await post(fakeApi.fetch, { body, token: 'sk_secret', key: 'k2' }).catch(() => undefined)
  const { pass, message } = matchers.toHaveOneEffect(fakeApi, { amount: 5000, payment_method: 'pm_secret' })
  expect(pass).toBe(false)
  expect(message()).toMatchInlineSnapshot(`
    "Expected one effect with { amount: 5000, payment_method: … }. Found 2.

    2 effects:
      { kind: "charge", amount: 5000, currency: "usd", key: "k1" }
      { kind: "charge", amount: 5000, currency: "usd", key: "k2" }
    2 requests:
      POST /v1/charges, key k1: executed (lose-reply)
      POST /v1/charges, key k2: executed (lose-reply)"
  `)
})

test('suggests a likely cause if no request arrived', () => {
  expect(() => expect(createFakeApi()).toHaveOneEffect()).toThrow(/billonce\/testing\/setup.*occurredAt/)
})

test('throws for a value that is not a fake server', () => {
  expect(() => expect(undefined).toHaveOneEffect()).toThrow('createFakeApi()')
  expect(() => expect(createFakeApi().ledger).toHaveNoEffect()).toThrow('createFakeApi()')
})
