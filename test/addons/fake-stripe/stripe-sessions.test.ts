/** Checkout Sessions of the fake Stripe, called through the official `stripe` package. */
import { loseResponse, manualClock, savedFailure } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import type { CheckoutSession, StripeOptions } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { describe, expect, expectTypeOf, test } from 'vitest'

type CreateParams = Stripe.Checkout.SessionCreateParams

const HOUR_MS = 3_600_000
const THREE_D_SECURE = 'pm_card_threeDSecure2Required'
const DEBIT = 'pm_sepaDebit_successDelayed_de'
const pack = {
  mode: 'payment',
  line_items: [{ price: 'price_pack', quantity: 2 }],
  success_url: 'https://shop.example/thanks?session={CHECKOUT_SESSION_ID}',
} satisfies CreateParams

function setUp(options: StripeOptions = {}) {
  const fake = createStripe({
    clock: manualClock(),
    prices: { price_pack: { amount: 2500, currency: 'eur', currencyOptions: { usd: 2900, mxn: 50_000 } } },
    coupons: { SIXTY: { percentOff: 60 }, FREE: { percentOff: 100 }, TEN: { amountOff: 1000 } },
    ...options,
  })
  const stripe = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(fake.fetch), maxNetworkRetries: 0 })
  const { sessions } = stripe.checkout
  const create = async (params: CreateParams = {}, request?: Stripe.RequestOptions) =>
    await sessions.create({ ...pack, ...params }, request)
  const listEvents = (): string[] =>
    fake.events.flatMap(({ type }) => /^checkout\.session\.(\w+)/.exec(type)?.[1] ?? [])
  return { fake, stripe, sessions, create, listEvents }
}

test("accepts every Checkout Session parameter in Stripe's types, and returns the typed fields", async () => {
  // An empty string unsets a parameter. The type makes the compiler list every name.
  const unset: Record<Exclude<keyof CreateParams, keyof typeof pack | 'discounts'>, ''> = {
    adaptive_pricing: '',
    after_expiration: '',
    allow_promotion_codes: '',
    allowed_payment_method_types: '',
    automatic_tax: '',
    billing_address_collection: '',
    branding_settings: '',
    cancel_url: '',
    client_reference_id: '',
    consent_collection: '',
    currency: '',
    custom_fields: '',
    custom_text: '',
    customer: '',
    customer_account: '',
    customer_creation: '',
    customer_email: '',
    customer_update: '',
    excluded_payment_method_types: '',
    expand: '',
    expires_at: '',
    integration_identifier: '',
    invoice_creation: '',
    locale: '',
    managed_payments: '',
    metadata: '',
    name_collection: '',
    optional_items: '',
    origin_context: '',
    payment_intent_data: '',
    payment_method_collection: '',
    payment_method_configuration: '',
    payment_method_data: '',
    payment_method_options: '',
    permissions: '',
    phone_number_collection: '',
    redirect_on_completion: '',
    return_url: '',
    saved_payment_method_options: '',
    setup_intent_data: '',
    shipping_address_collection: '',
    shipping_options: '',
    submit_type: '',
    subscription_data: '',
    tax_id_collection: '',
    ui_mode: '',
    wallet_options: '',
  }

  expect(await setUp().create(unset as object)).toMatchObject({ status: 'open', amount_total: 5000 })
  expectTypeOf<CheckoutSession>().toExtend<Pick<Stripe.Checkout.Session, keyof CheckoutSession>>()
})

test.each<[string, object]>([
  ['line_items', { line_items: undefined }],
  ['line_items[0][price]', { line_items: [{ price: 'price_other', quantity: 1 }] }],
  ['line_items[0][quantity]', { line_items: [{ price: 'price_pack' }] }],
  ['line_items[0][price_data][unit_amount]', { line_items: [{ price_data: { currency: 'eur' }, quantity: 1 }] }],
  ['mode', { mode: 'subscription' }],
  ['ui_mode', { ui_mode: 'embedded_page' }],
  ['expires_at', { expires_at: Date.UTC(2030, 0, 1, 0, 29) / 1000 }],
  ['success_url', { success_url: '/thanks' }],
  ['customer', { customer: 'cus_1', customer_email: 'ada@shop.example' }],
  ['discounts', { discounts: [{ coupon: 'OTHER' }] }],
  ['payment_intent_data[amount]', { payment_intent_data: { amount: 1 } }],
  ['amount', { amount: 5000 }],
])('rejects a Checkout Session with an invalid %s', async (param, params) => {
  const { fake, create } = setUp()
  await expect(create(params)).rejects.toMatchObject({ statusCode: 400, param })
  expect(fake.ledger.sessions).toEqual([])
})

test("creates a session's PaymentIntent on the first payment attempt, and charges only once", async () => {
  const { fake, sessions, create, listEvents } = setUp()
  const metadata = { owner: 'ada' }
  const { id, url, payment_intent } = await create({ metadata, payment_intent_data: { metadata: { order: '1' } } })

  expect(payment_intent).toBeNull()

  const cards = ['pm_card_chargeDeclined', 'pm_card_visa', 'pm_card_visa']
  expect(cards.map((card) => fake.paySession(url ?? '', card).status)).toEqual(['declined', 'paid', 'closed'])
  expect(await sessions.retrieve(id, { expand: ['payment_intent'] })).toMatchObject({
    status: 'complete',
    payment_status: 'paid',
    url: null,
    metadata,
    payment_intent: { status: 'succeeded', amount_received: 5000 },
  })
  expect(fake.ledger.charges.map((charge) => charge.metadata)).toEqual([{ order: '1' }])
  expect(listEvents()).toEqual(['completed'])
  await expect(sessions.expire(id)).rejects.toMatchObject({ statusCode: 400 })
})

test("rejects confirm and cancel for a session's intent", async () => {
  const { fake, stripe, create } = setUp()
  const id = fake.paySession((await create()).id, 'pm_card_chargeDeclined').intent?.id ?? ''
  const card = { payment_method: 'pm_card_visa', return_url: 'https://shop.example' }
  await expect(stripe.paymentIntents.confirm(id, card)).rejects.toMatchObject({ statusCode: 400 })
  await expect(stripe.paymentIntents.cancel(id)).rejects.toMatchObject({ statusCode: 400 })
  expect(fake.intent(id).status).toBe('requires_payment_method')
})

test('lists sessions by customer, time, status and PaymentIntent, with pagination, per account', async () => {
  const { fake, sessions, create } = setUp()
  const old = await create({ customer: 'cus_1' })
  fake.clock.advance(HOUR_MS)

  const [paid, guest] = [await create({ customer: 'cus_1' }), await create()]
  const connected = await create({}, { stripeAccount: 'acct_1' })
  const { intent } = fake.paySession(paid.id)
  const list = async (params: Stripe.Checkout.SessionListParams, request?: Stripe.RequestOptions) =>
    (await sessions.list({ limit: 1, ...params }, request).autoPagingToArray({ limit: 10 })).map(({ id }) => id)
  expect(await list({ customer: 'cus_1' })).toEqual([paid.id, old.id])
  expect(await list({ created: { gt: old.created } })).toEqual([guest.id, paid.id])
  expect(await list({ status: 'open' })).toEqual([guest.id, old.id])
  expect(await list({ payment_intent: intent?.id ?? '' })).toEqual([paid.id])
  expect(await list({}, { stripeAccount: 'acct_1' })).toEqual([connected.id])

  const { data } = await sessions.list({ status: 'complete', expand: ['data.payment_intent'] })
  expect(data).toMatchObject([{ payment_intent: { status: 'succeeded' } }])
  await expect(sessions.retrieve(connected.id)).rejects.toMatchObject({ statusCode: 404 })

  fake.paySession(connected.id)
  expect(fake.events.at(-1)).toMatchObject({ type: 'checkout.session.completed', account: 'acct_1' })
  expect(fake.ledger.charges.at(-1)?.account).toBe('acct_1')
})

test('replays the original "open" response for an idempotency key after the session is paid', async () => {
  const { fake, create } = setUp({ faults: [loseResponse({ kind: 'create-session', times: 1 })] })
  await expect(create({}, { idempotencyKey: 'k' })).rejects.toBeInstanceOf(Stripe.errors.StripeConnectionError)
  fake.paySession(fake.ledger.sessions[0]?.id ?? '')
  expect(await create({}, { idempotencyKey: 'k' })).toMatchObject({ status: 'open' })
  expect(fake.ledger.sessions).toMatchObject([{ status: 'complete' }])
})

test('replays a 500 although the session was created', async () => {
  const { fake, create } = setUp({ faults: [savedFailure(500, { times: 1, afterEffect: true })] })
  await expect(create({}, { idempotencyKey: 'k' })).rejects.toMatchObject({ statusCode: 500 })
  await expect(create({}, { idempotencyKey: 'k' })).rejects.toMatchObject({ statusCode: 500 })
  expect(fake.ledger.sessions).toHaveLength(1)
})

test('expires a session after 24 hours, and cancels its intent', async () => {
  const { fake, sessions, create, listEvents } = setUp()
  const { id } = await create()
  fake.clock.advance(24 * HOUR_MS - 1000)

  expect(fake.paySession(id, THREE_D_SECURE).status).toBe('requires-action')

  fake.clock.advance(1000)
  expect(await sessions.retrieve(id)).toMatchObject({ status: 'expired', url: null })
  expect(fake.paySession(id)).toMatchObject({ status: 'closed', intent: { status: 'canceled' } })
  expect(listEvents()).toEqual(['expired'])
})

test.each([
  ['reject', false, 'complete', 1],
  ['cancel-intent', false, 'expired', 0],
  ['let-finish', false, 'expired', 1],
  ['reject', true, 'complete', 1],
  ['cancel-intent', true, 'complete', 1],
  ['let-finish', true, 'expired', 1],
] as const)(
  'expiring a session mid-payment follows expireDuringPayment: %s (slow charge: %s)',
  async (expireDuringPayment, isSlow, status, charges) => {
    const { fake, sessions, create } = setUp({ expireDuringPayment })
    const { id } = await create()
    const intent = fake.paySession(id, isSlow ? 'pm_card_visa' : THREE_D_SECURE, { isSlow }).intent?.id ?? ''

    const [expired] = await Promise.allSettled([sessions.expire(id)])
    expect(expired.status).toBe(status === 'expired' ? 'fulfilled' : 'rejected')

    if (isSlow) fake.settle(intent)
    else fake.answerCheck(intent, 'yes')
    expect(fake.session(id).status).toEqual(status)
    expect(fake.ledger.charges).toHaveLength(charges)
  },
)

test.each([true, false])(
  'sets session.payment_intent during 3-D Secure only with linksIntentEarly (%s)',
  async (linksIntentEarly) => {
    const { fake, create } = setUp({ linksIntentEarly })
    const { session, intent } = fake.paySession((await create()).id, THREE_D_SECURE)
    expect(session.payment_intent).toBe(linksIntentEarly ? intent?.id : null)
    expect(fake.sessionIntent(session.id)).toEqual(intent)
    fake.answerCheck(intent?.id ?? '', 'yes')
    expect(fake.session(session.id).payment_intent).toBe(intent?.id)
  },
)

describe.each([
  ['debit', DEBIT, 'eur'],
  ['voucher', { type: 'oxxo' }, 'mxn'],
] as const)('a %s completes the session unpaid', (name, method, currency) => {
  test.each([
    ['succeeded', 'requires_payment_method', 'succeeded'],
    ['failed', 'requires_payment_method', 'requires_payment_method'],
    ['failed', 'canceled', 'canceled'],
  ] as const)(
    'updates the session when the payment has %s days later (statusAfterAsyncFailure: %s)',
    async (result, statusAfterAsyncFailure, intentStatus) => {
      const { fake, create, listEvents } = setUp({ statusAfterAsyncFailure })

      const { status, session, intent } = fake.paySession((await create({ currency })).id, method)
      expect(status).toBe('processing')
      expect(session.status).toBe('complete')
      expect(session.payment_status).toBe('unpaid')

      fake.clock.advance(72 * HOUR_MS)
      if (name === 'debit') fake.settle(intent?.id ?? '', result)
      else fake.answerCheck(intent?.id ?? '', result === 'succeeded' ? 'yes' : 'no')
      expect(fake.session(session.id).payment_status).toBe(result === 'succeeded' ? 'paid' : 'unpaid')
      expect(fake.sessionIntent(session.id)?.status).toBe(intentStatus)
      expect(listEvents()).toEqual(['completed', `async_payment_${result}`])
    },
  )
})

test.each<[string, CreateParams, object, number, string]>([
  ['a coupon', { discounts: [{ coupon: 'TEN' }] }, {}, 4000, 'eur'],
  ['a promotion code', { allow_promotion_codes: true }, { promotionCode: 'SIXTY' }, 2000, 'eur'],
  ['tax after the discount', { automatic_tax: { enabled: true }, discounts: [{ coupon: 'TEN' }] }, {}, 4800, 'eur'],
  ["the customer's currency", {}, { currency: 'usd' }, 5800, 'usd'],
  [
    'shipping',
    {
      shipping_options: [
        { shipping_rate_data: { display_name: 'Post', fixed_amount: { amount: 490, currency: 'eur' } } },
      ],
    },
    {},
    5490,
    'eur',
  ],
])('charges the total with %s', async (_, params, input, amount, currency) => {
  const { fake, create } = setUp()
  const { id } = await create(params)
  fake.paySession(id, 'pm_card_chargeDeclined')
  expect(fake.paySession(id, 'pm_card_visa', input).session).toMatchObject({ amount_total: amount, currency })
  expect(fake.ledger.charges).toMatchObject([{ amount, currency }])
})

test('completes a total of 0 without an intent, also after a decline', async () => {
  const { fake, create, listEvents } = setUp()
  const { id } = await create({ allow_promotion_codes: true, customer_creation: 'always' })
  fake.paySession(id, 'pm_card_chargeDeclined')
  const { session } = fake.paySession(id, 'pm_card_visa', { promotionCode: 'FREE' })
  expect(session).toMatchObject({ payment_status: 'no_payment_required', amount_total: 0, payment_intent: null })
  expect(session.customer).toMatch(/^cus_/)
  expect(fake.ledger.charges).toEqual([])
  expect(listEvents()).toEqual(['completed'])
})

test('expires a session after ten declines', async () => {
  const { fake, create, listEvents } = setUp()
  const { id } = await create()

  for (let declines = 0; declines < 10; declines += 1) fake.paySession(id, 'pm_card_chargeDeclined')

  expect(listEvents()).toEqual(['expired'])
  expect(fake.paySession(id, 'pm_card_visa').status).toBe('closed')
  expect(fake.ledger.charges).toEqual([])
})

describe('the hosted page', () => {
  test('shows a decline, then goes through 3-D Secure to the success URL', async () => {
    const { fake, create } = setUp()
    const { id, url } = await create()
    const submit = async (method: string) =>
      await fake.fetch(url ?? '', { method: 'POST', body: new URLSearchParams({ method }), redirect: 'manual' })
    const follow = async ({ headers }: Response, query = '') =>
      await fake.fetch(`${headers.get('location')}${query}`, { redirect: 'manual' })

    expect(await (await submit('pm_card_chargeDeclined')).text()).toContain('role="alert"')

    const last = await follow(await follow(await submit(THREE_D_SECURE), '?says=yes'))
    expect(last.headers.get('location')).toBe(`https://shop.example/thanks?session=${id}`)
    expect(await (await submit('pm_card_visa')).text()).not.toContain('<form')
    expect(fake.ledger.charges).toHaveLength(1)
  })

  test('escapes product names and promotion codes', async () => {
    const { fake, create } = setUp()
    const price_data = { currency: 'eur', unit_amount: 900, product_data: { name: '<b>Pack</b>' } }
    const { url } = await create({ line_items: [{ price_data, quantity: 1 }], allow_promotion_codes: true })
    const body = new URLSearchParams({ method: 'pm_card_visa', code: '<b>code</b>' })

    const page = await (await fake.fetch(url ?? '', { method: 'POST', body })).text()
    expect(page).toMatch(/&#60;b&#62;Pack.*&#60;b&#62;code/s)
    expect(page).not.toContain('<b>')
    expect(fake.ledger.charges).toEqual([])
  })
})
