/**
 * What billonce assumes about Stripe. These tests run against our fake, and with
 * `STRIPE_SECRET_KEY=sk_test_… ./dev test --stripe` against a sandbox. They use only the API, never the fake's controls.
 * A failure in a sandbox means that both the fake and billonce may be wrong: please report it.
 *
 * "Undocumented" marks what Stripe's docs leave open. What happens on the hosted page needs a browser, so it is not
 * here; the fake has a switch for each such point (`SessionOptions`, `SubscriptionOptions`).
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { memoryJournal } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import type { FormFields } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { describe, expect, onTestFinished, test } from 'vitest'
import { API_VERSION } from '../../../src/backend/stripe/api/form.ts'
import { readSandboxKey } from './sandbox-key.ts'

type SessionParams = Stripe.Checkout.SessionCreateParams

const RETURN_URL = 'https://example.com/thanks'
const price = { amount: 1000, currency: 'usd' }
const priceData = { currency: 'usd', unit_amount: 1000, product_data: { name: 'billonce contract test' } }
const oneTime = [{ price_data: priceData, quantity: 1 }]
const monthly = [{ price_data: { ...priceData, recurring: { interval: 'month' as const } }, quantity: 1 }]

const sandboxKey = readSandboxKey(process.env)
const secretKey = sandboxKey ?? 'sk_test_contract'
const fake = sandboxKey === undefined ? createStripe() : undefined
const fetch = fake?.fetch ?? globalThis.fetch
const stripe = new Stripe(secretKey, {
  apiVersion: API_VERSION as Stripe.LatestApiVersion,
  httpClient: Stripe.createFetchHttpClient(fetch),
  maxNetworkRetries: 0,
})
const { paymentIntents: intents, refunds } = stripe
const { sessions } = stripe.checkout

const nowS = (): number => Math.floor((fake?.clock.nowMs() ?? Date.now()) / 1000)
const newKey = (): Stripe.RequestOptions => ({ idempotencyKey: randomUUID() })
const newCustomer = async (): Promise<string> => (await stripe.customers.create()).id
const getIds = ({ data }: { data: readonly { id: string }[] }): string[] => data.map(({ id }) => id)

async function wait(seconds: number): Promise<void> {
  if (fake) fake.clock.advance(seconds * 1000)
  else await sleep(seconds * 1000)
}

/** Polls for up to two and a half minutes, until the list has an item. */
async function waitForItems<T extends { data: readonly unknown[] }>(list: () => Promise<T>): Promise<T> {
  for (let polls = 0; ; polls += 1) {
    const result = await list()
    if (result.data.length > 0 || polls === 30) return result
    await wait(5)
  }
}

async function getError(request: Promise<unknown>): Promise<Stripe.errors.StripeError> {
  const error = await request.then(
    () => expect.fail('Stripe has accepted the request.'),
    (thrown: unknown) => thrown,
  )
  if (error instanceof Stripe.errors.StripeError) return error
  throw error
}

const createSession = (params: SessionParams = {}, request?: Stripe.RequestOptions) =>
  sessions.create(
    { mode: 'payment', line_items: oneTime, ...(!params.ui_mode && { success_url: RETURN_URL }), ...params },
    request,
  )

const confirm = (id: string, payment_method: string, request?: Stripe.RequestOptions) =>
  intents.confirm(id, { payment_method, return_url: RETURN_URL, use_stripe_sdk: false }, request)

const pay = async (): Promise<Stripe.PaymentIntent> => await confirm((await intents.create(price)).id, 'pm_card_visa')

async function saveCard(card: string): Promise<{ customer: string; payment_method: string }> {
  const customer = await newCustomer()
  return { customer, payment_method: (await stripe.paymentMethods.attach(card, { customer })).id }
}

async function detachCard(): Promise<{ customer: string; payment_method: string }> {
  const saved = await saveCard('pm_card_visa')
  await stripe.paymentMethods.detach(saved.payment_method)
  return saved
}

describe('an idempotency key', () => {
  test('replays the first response with a mark, although the object has changed', async () => {
    const key = newKey()
    const { id } = await intents.create(price, key)
    await intents.cancel(id)
    const replay = await intents.create(price, key)
    expect(replay).toMatchObject({ id, status: 'requires_payment_method' })
    expect(new Headers(replay.lastResponse.headers).get('idempotent-replayed')).toBe('true')
  })

  test('conflicts with another body, and with another path', async () => {
    const key = newKey()
    await intents.create(price, key)
    const conflict = { statusCode: 400, rawType: 'idempotency_error' }
    expect(await getError(intents.create({ ...price, amount: 1001 }, key))).toMatchObject(conflict)
    expect(await getError(createSession({}, key))).toMatchObject(conflict)
  })

  test('replays a decline', async () => {
    const [{ id }, key] = [await intents.create(price), newKey()]
    await getError(confirm(id, 'pm_card_chargeDeclined', key))
    const replay = await getError(confirm(id, 'pm_card_chargeDeclined', key))
    expect(replay).toMatchObject({ statusCode: 402, headers: { 'idempotent-replayed': 'true' } })
  })

  test.each<[string, (key: Stripe.RequestOptions) => Promise<unknown>]>([
    ['a detached card', async (key) => await intents.create({ ...price, ...(await detachCard()) }, key)],
    ['an unknown price', (key) => createSession({ line_items: [{ price: 'price_unknown', quantity: 1 }] }, key)],
    ['an expires_at that is too near', (key) => createSession({ expires_at: nowS() + 60 }, key)],
  ])('undocumented: is still free after a create with %s', async (_name, create) => {
    const key = newKey()
    expect(await getError(create(key))).toMatchObject({ statusCode: 400 })
    expect(await intents.create(price, key)).toMatchObject({ status: 'requires_payment_method' })
  })
})

describe('a payment intent', () => {
  test('takes no money until it is confirmed, and cannot be confirmed or canceled once it is paid', async () => {
    const created = await intents.create({ ...price, ...(await saveCard('pm_card_visa')) })
    expect(created).toMatchObject({ status: 'requires_confirmation', amount_received: 0 })
    const { id } = created
    expect(await confirm(id, 'pm_card_visa')).toMatchObject({ status: 'succeeded', amount_received: 1000 })
    const tooLate = { statusCode: 400, code: 'payment_intent_unexpected_state' }
    expect(await getError(confirm(id, 'pm_card_visa'))).toMatchObject(tooLate)
    expect(await getError(intents.cancel(id))).toMatchObject(tooLate)
  })

  test('keeps the reason of a decline, and accepts another card', async () => {
    const { id } = await intents.create(price)
    const decline = { code: 'card_declined', decline_code: 'insufficient_funds' }
    const error = await getError(confirm(id, 'pm_card_visa_chargeDeclinedInsufficientFunds'))
    expect(error).toMatchObject({ statusCode: 402, ...decline })
    expect(await intents.retrieve(id)).toMatchObject({ status: 'requires_payment_method', last_payment_error: decline })
    expect(await confirm(id, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })
  })

  test('undocumented: has a URL for 3-D Secure if a confirmation token comes with use_stripe_sdk=false', async () => {
    const token = await stripe.testHelpers.confirmationTokens.create({
      payment_method: 'pm_card_threeDSecure2Required',
    })
    const { id } = await intents.create(price)
    const params = { confirmation_token: token.id, return_url: RETURN_URL, use_stripe_sdk: false }
    const { status, next_action } = await intents.confirm(id, params)
    expect(status).toBe('requires_action')
    expect(next_action?.redirect_to_url?.url).toMatch(/^https:/)
  })

  test('can be canceled during 3-D Secure, and never be confirmed afterwards', async () => {
    const { id } = await intents.create(price)
    expect(await confirm(id, 'pm_card_threeDSecure2Required')).toMatchObject({ status: 'requires_action' })
    expect(await intents.cancel(id)).toMatchObject({ status: 'canceled' })
    expect(await getError(confirm(id, 'pm_card_visa'))).toMatchObject({ code: 'payment_intent_unexpected_state' })
  })

  test('is declined off-session if the bank wants 3-D Secure', async () => {
    const { id } = await intents.create({ ...price, ...(await saveCard('pm_card_authenticationRequired')) })
    const error = await getError(intents.confirm(id, { off_session: true, return_url: RETURN_URL }))
    expect(error).toMatchObject({ statusCode: 402, code: 'authentication_required' })
    expect(await intents.retrieve(id)).toMatchObject({ status: 'requires_payment_method' })
  })

  test('undocumented: is not created with a detached card, and only the message says why', async () => {
    const error = await getError(intents.create({ ...price, ...(await detachCard()) }))
    expect(error).toMatchObject({ statusCode: 400, code: undefined, param: undefined })
    expect(error.message).toMatch(/PaymentMethod/)
    expect(error.requestId).toMatch(/^req_/)
  })

  test('is listed at once, newest first, by customer and time', async () => {
    const customer = await newCustomer()
    const [first, second] = [await intents.create({ ...price, customer }), await intents.create({ ...price, customer })]
    const query = { customer, created: { gte: first.created, lte: second.created }, limit: 1 }
    expect(await intents.list(query)).toMatchObject({ has_more: true, data: [{ id: second.id }] })
    const rest = await intents.list({ ...query, starting_after: second.id })
    expect(rest).toMatchObject({ has_more: false, data: [{ id: first.id }] })
  })

  test('is found by its metadata within minutes', async () => {
    const order = `"quoted" ${randomUUID()}`
    const { id } = await intents.create({ ...price, metadata: { billonce_order: order } })
    const query = `metadata["billonce_order"]:${JSON.stringify(order)}`
    expect(getIds(await waitForItems(() => intents.search({ query })))).toEqual([id])
  })

  test('is a 404 if it does not exist', async () => {
    expect(await getError(intents.retrieve('pi_unknown'))).toMatchObject({ statusCode: 404, code: 'resource_missing' })
  })
})

describe('a refund', () => {
  test('is listed at once with its metadata, and gets an event', async () => {
    const [{ id: payment_intent }, metadata] = [await pay(), { billonce_key: randomUUID() }]
    const { id, created } = await refunds.create({ payment_intent, amount: 400, metadata })
    expect((await refunds.list({ payment_intent })).data).toMatchObject([{ id, amount: 400, metadata, payment_intent }])
    const events = await waitForItems(() => stripe.events.list({ type: 'refund.created', created: { gte: created } }))
    expect(events.data.map(({ data }) => data.object)).toContainEqual(expect.objectContaining({ id, payment_intent }))
  })

  test('never exceeds the payment', async () => {
    const { id: payment_intent } = await pay()
    await refunds.create({ payment_intent, amount: 400 })
    expect(await getError(refunds.create({ payment_intent, amount: 601 }))).toMatchObject({ statusCode: 400 })
    expect(await refunds.create({ payment_intent })).toMatchObject({ amount: 600 })
    expect(await getError(refunds.create({ payment_intent }))).toMatchObject({ code: 'charge_already_refunded' })
  })
})

describe.each<[string, SessionParams]>([
  ['payment', { payment_intent_data: { metadata: { billonce_order: '1' } } }],
  [
    'subscription',
    { mode: 'subscription', line_items: monthly, subscription_data: { metadata: { billonce_order: '1' } } },
  ],
])('a Checkout Session in mode %s', (mode, params) => {
  test('is open for a day, and has no intent or subscription before the customer pays', async () => {
    const customer = await newCustomer()
    const session = await createSession({ ...params, customer })
    expect(session).toMatchObject({ mode, status: 'open', payment_status: 'unpaid', amount_total: 1000 })
    expect(session).toMatchObject({ invoice: null, payment_intent: null, subscription: null })
    expect(Math.abs(session.expires_at - session.created - 86_400)).toBeLessThan(5)
    expect(getIds(await sessions.list({ customer, status: 'open' }))).toEqual([session.id])
    expect(getIds(await intents.list({ customer }))).toEqual([])
    expect(getIds(await stripe.subscriptions.list({ customer, status: 'all' }))).toEqual([])
  })

  test('expires only once and loses its URL, while its key still replays "open"', async () => {
    const key = newKey()
    const { id, url } = await createSession(params, key)
    expect(await sessions.retrieve(id)).toMatchObject({ url })
    await sessions.expire(id)
    expect(await sessions.retrieve(id)).toMatchObject({ status: 'expired', payment_status: 'unpaid', url: null })
    expect(await getError(sessions.expire(id))).toMatchObject({ statusCode: 400 })
    expect(await createSession(params, key)).toMatchObject({ id, status: 'open' })
  })

  test('undocumented: returns the client secret of embedded Checkout to a GET', async () => {
    const { id, url, client_secret } = await createSession({
      ...params,
      ui_mode: 'embedded_page',
      return_url: RETURN_URL,
    })
    expect(url).toBeNull()
    expect(client_secret).toContain(`${id}_secret_`)
    expect(await sessions.retrieve(id)).toMatchObject({ client_secret, ui_mode: 'embedded_page' })
  })
})

describe('a Checkout Session', () => {
  test('undocumented: has customer_creation only for a guest', async () => {
    expect(await createSession({ customer: await newCustomer() })).toMatchObject({ customer_creation: null })
    expect(await createSession()).toMatchObject({ customer_creation: 'if_required' })
  })

  test.each([29 * 60, 24 * 3600 + 300])('rejects a lifetime of %i s', async (seconds) => {
    const error = await getError(createSession({ expires_at: nowS() + seconds }))
    expect(error).toMatchObject({ statusCode: 400, param: 'expires_at' })
  })

  test('undocumented: is replayed after its expires_at has come nearer than 30 minutes', async () => {
    const [params, key] = [{ expires_at: nowS() + 30 * 60 + 15 }, newKey()]
    const { id } = await createSession(params, key)
    await wait(30)
    expect(await createSession(params, key)).toMatchObject({ id, ...params })
  })

  test.each<[string, SessionParams]>([
    [
      'payment_intent_data in mode subscription',
      { mode: 'subscription', line_items: monthly, payment_intent_data: { description: 'x' } },
    ],
    ['a recurring price in mode payment', { line_items: monthly }],
    [
      'a success_url in embedded Checkout',
      { ui_mode: 'embedded_page', return_url: RETURN_URL, success_url: RETURN_URL },
    ],
  ])('rejects %s', async (_name, params) => {
    expect(await getError(createSession(params))).toMatchObject({ statusCode: 400 })
  })
})

test('an intent of our own belongs to no session, invoice or dispute', async () => {
  const { id: payment_intent } = await pay()
  expect(getIds(await sessions.list({ payment_intent }))).toEqual([])
  expect(getIds(await stripe.invoicePayments.list({ payment: { type: 'payment_intent', payment_intent } }))).toEqual([])
  expect(getIds(await stripe.disputes.list({ payment_intent }))).toEqual([])
})

test('subscriptions can be searched by metadata', async () => {
  const query = `metadata["billonce_order"]:"${randomUUID()}"`
  expect(await stripe.subscriptions.search({ query })).toMatchObject({ data: [], has_more: false })
})

describe("billonce's own requests", () => {
  function setUp() {
    const [scope, journal] = [`contract-${randomUUID()}/test`, memoryJournal()]
    const options = { scope, secretKey, fetch, journal, returnUrl: RETURN_URL, checkout: true }
    const payments = stripePayments({ ...options, order: () => undefined, onError: () => {} })
    onTestFinished(() => payments.close())
    return payments
  }

  test('charge a saved card once, and refund it once', async () => {
    const payments = setUp()
    const { customer, payment_method: paymentMethod } = await saveCard('pm_card_visa')
    for (const _repeat of [1, 2]) {
      expect(await payments.charge('order-1', { ...price, customer, paymentMethod })).toMatchObject({ status: 'paid' })
      expect(await payments.refund('order-1', { id: 'return-1', amount: 400 })).toMatchObject({ status: 'refunded' })
    }
    const ids = getIds(await intents.list({ customer }))
    expect(ids).toHaveLength(1)
    expect((await refunds.list({ payment_intent: ids[0] ?? '' })).data).toMatchObject([{ amount: 400 }])
  })

  test.each<[string, FormFields]>([
    ['hosted', { line_items: oneTime }],
    ['embedded', { line_items: oneTime, ui_mode: 'embedded_page' }],
    ['subscription', { line_items: monthly, mode: 'subscription' }],
  ])('open one %s session for two calls, and expire it on cancel', async (_kind, params) => {
    const [payments, customer] = [setUp(), await newCustomer()]
    const checkout = () => payments.checkout('order-1', { customer, lifetimeMs: 30 * 60_000, stripe: params })
    const first = await checkout()
    expect(first).toMatchObject({ status: 'requires-action' })
    expect(await checkout()).toEqual(first)
    expect(await payments.cancel('order-1')).toBe('canceled')
    expect((await sessions.list({ customer })).data).toMatchObject([{ status: 'expired' }])
  })
})
