/** The fake Stripe, called through the official `stripe` package as a backend would. */
import Stripe from 'stripe'
import { describe, expect, test } from 'vitest'
import {
  crashAt,
  delay,
  type Fault,
  forgetKeys,
  loseRequest,
  loseResponse,
  manualClock,
  resetAfter,
  savedFailure,
  slowConflict,
  status,
} from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe, type StripeOptions } from 'billonce/testing/stripe'

const order = { amount: 1250, currency: 'eur' }
const back = { return_url: 'https://shop.example/done' }
const HOUR_MS = 60 * 60 * 1000

function setUp(options: StripeOptions = {}) {
  const fake = createStripe({ clock: manualClock(), ...options })
  const createClient = (config: Stripe.StripeConfig = {}) =>
    new Stripe('sk_test_1', {
      httpClient: Stripe.createFetchHttpClient(fake.fetch),
      maxNetworkRetries: 0,
      telemetry: false,
      ...config,
    })
  const stripe = createClient()
  const pay = (card: string, more: Stripe.PaymentIntentCreateParams | object = {}, options?: Stripe.RequestOptions) =>
    stripe.paymentIntents.create({ ...order, confirm: true, payment_method: card, ...back, ...more }, options)
  return { fake, stripe, createClient, pay, ledger: fake.ledger }
}

/** The error that the official client throws. */
const catchError = async (asked: Promise<unknown>): Promise<Stripe.errors.StripeError> =>
  asked.then(
    () => expect.fail('no error'),
    (error: unknown) => error as Stripe.errors.StripeError,
  )

describe('a payment intent', () => {
  test('charges nothing on create, and once on confirm', async () => {
    const { stripe, ledger } = setUp()
    const created = await stripe.paymentIntents.create({ ...order, customer: 'cus_1', metadata: { order: '42' } })
    expect(created).toMatchObject({ status: 'requires_payment_method', amount: 1250, metadata: { order: '42' } })
    expect(created.client_secret).toContain(`${created.id}_secret_`)
    expect(ledger.charges).toEqual([])

    const paid = await stripe.paymentIntents.confirm(created.id, { payment_method: 'pm_card_visa', ...back })
    expect(paid).toMatchObject({ status: 'succeeded', amount_received: 1250 })
    const charge = { id: paid.latest_charge, intent: paid.id, amount: 1250, currency: 'eur', customer: 'cus_1' }
    expect(ledger.charges).toMatchObject([{ ...charge, metadata: { order: '42' } }])

    const again = await catchError(
      stripe.paymentIntents.confirm(created.id, { payment_method: 'pm_card_visa', ...back }),
    )
    expect(again).toBeInstanceOf(Stripe.errors.StripeInvalidRequestError)
    expect(again).toMatchObject({ code: 'payment_intent_unexpected_state', payment_intent: { status: 'succeeded' } })
    expect(await catchError(stripe.paymentIntents.cancel(created.id))).toMatchObject({ statusCode: 400 })
    expect(ledger.charges).toHaveLength(1)
  })

  test('stays payable after a decline, and is canceled after the tenth', async () => {
    const { fake, stripe, ledger } = setUp()
    const { id } = await stripe.paymentIntents.create(order)
    const confirm = () =>
      catchError(
        stripe.paymentIntents.confirm(id, { payment_method: 'pm_card_chargeDeclinedInsufficientFunds', ...back }),
      )
    const declined = await confirm()
    expect(declined).toBeInstanceOf(Stripe.errors.StripeCardError)
    expect(declined).toMatchObject({ code: 'card_declined', decline_code: 'insufficient_funds', statusCode: 402 })
    expect(fake.intent(id).status).toBe('requires_payment_method')

    for (let tries = 2; tries <= 10; tries++) await confirm()
    expect(fake.intent(id)).toMatchObject({ status: 'canceled', cancellation_reason: null })
    expect(await confirm()).toMatchObject({ code: 'payment_intent_unexpected_state' })
    expect(ledger.charges).toEqual([])
  })

  test('charges once if 3-D Secure passes, and stays payable if it fails', async () => {
    const { fake, pay, stripe, ledger } = setUp()
    const asked = await pay('pm_card_authenticationRequired')
    expect(asked).toMatchObject({ status: 'requires_action', next_action: { type: 'redirect_to_url' } })
    const redirect = asked.next_action?.redirect_to_url
    const url = redirect?.url ?? ''
    expect(redirect?.return_url).toBe(back.return_url)
    expect(fake.answerCheck(url, 'no').status).toBe('requires_payment_method')

    await stripe.paymentIntents.confirm(asked.id, { payment_method: 'pm_card_authenticationRequired', ...back })
    // The first 3-D Secure attempt has ended, so completing it now has no effect.
    expect(fake.answerCheck(url, 'yes').status).toBe('requires_action')
    expect(ledger.charges).toEqual([])
    expect(fake.answerCheck(asked.id, 'yes').status).toBe('succeeded')
    expect(fake.answerCheck(asked.id, 'yes').status).toBe('succeeded')
    expect(ledger.charges).toHaveLength(1)
  })

  test('charges nothing if 3-D Secure passes after it was canceled', async () => {
    const { fake, pay, stripe, ledger } = setUp()
    const { id } = await pay('pm_card_authenticationRequired')
    await stripe.paymentIntents.cancel(id, { cancellation_reason: 'abandoned' })
    expect(fake.answerCheck(id, 'yes')).toMatchObject({ status: 'canceled', cancellation_reason: 'abandoned' })
    expect(ledger.charges).toEqual([])
  })

  test('rejects another card while 3-D Secure is pending, unless changesCardInAction is set', async () => {
    for (const changesCardInAction of [false, true]) {
      const { pay, stripe, ledger } = setUp({ changesCardInAction })
      const { id } = await pay('pm_card_authenticationRequired')
      const other = stripe.paymentIntents.confirm(id, { payment_method: 'pm_card_visa', ...back })
      if (changesCardInAction) expect((await other).status).toBe('succeeded')
      else expect(await catchError(other)).toMatchObject({ code: 'payment_intent_unexpected_state' })
      if (!changesCardInAction) {
        const changed = stripe.paymentIntents.update(id, { payment_method: 'pm_card_visa' })
        expect(await catchError(changed)).toMatchObject({ code: 'payment_intent_unexpected_state' })
      }
      expect(ledger.charges).toHaveLength(changesCardInAction ? 1 : 0)
    }
  })

  test('is declined off session if 3-D Secure is required, and the customer can resume it', async () => {
    const { fake, pay, stripe } = setUp()
    const card = fake.saveCard('pm_card_authenticationRequired', 'cus_1')
    const error = await catchError(pay(card, { customer: 'cus_1', off_session: true }))
    expect(error).toMatchObject({ statusCode: 402, code: 'authentication_required' })
    const { id } = error.payment_intent ?? expect.fail('no intent in the error')
    const asked = await stripe.paymentIntents.confirm(id, { payment_method: card, ...back })
    expect(asked.status).toBe('requires_action')
  })

  test('can stay in processing, and then succeed or fail', async () => {
    const { fake, pay, ledger } = setUp()
    const account = fake.saveCard('pm_sepaDebit_successDelayed_de', 'cus_1')

    const first = await pay(account, { customer: 'cus_1' })
    expect(first.status).toBe('processing')
    expect(fake.settle(first.id, 'failed').status).toBe('requires_payment_method')
    expect(ledger.charges).toEqual([])

    const second = await pay(account, { customer: 'cus_1' })
    expect(fake.settle(second.id).status).toBe('succeeded')
    expect(ledger.charges).toHaveLength(1)
  })

  test('holds the funds until it is captured', async () => {
    const { pay, stripe, ledger } = setUp()
    const { id, status } = await pay('pm_card_visa', { capture_method: 'manual' })
    expect(status).toBe('requires_capture')
    expect(ledger.charges).toHaveLength(0)
    await stripe.paymentIntents.capture(id, { amount_to_capture: 1000 })
    expect(ledger.charges).toMatchObject([{ amount: 1000 }])
  })

  test('uses the default card of its customer if none is given', async () => {
    const { fake, stripe, ledger } = setUp()
    const { id } = await stripe.paymentIntents.create({ ...order, customer: 'cus_1' })
    expect(await catchError(stripe.paymentIntents.confirm(id, back))).toMatchObject({ statusCode: 400 })
    fake.saveCard('pm_card_visa', 'cus_1')
    await stripe.paymentIntents.confirm(id, back)
    expect(ledger.charges).toHaveLength(1)
  })

  test('accepts a confirmation token once, and defaults to Stripe.js for 3-D Secure', async () => {
    const { fake, stripe } = setUp()
    const confirm = async (confirmation_token: string, more = {}) => {
      const { id } = await stripe.paymentIntents.create(order)
      return stripe.paymentIntents.confirm(id, { confirmation_token, ...back, ...more })
    }
    const token = fake.token('pm_card_visa')
    expect((await confirm(token)).status).toBe('succeeded')
    expect(await catchError(confirm(token))).toMatchObject({ statusCode: 400, param: 'confirmation_token' })
    expect(await catchError(confirm('ctoken_x'))).toMatchObject({ code: 'resource_missing' })

    const made = await stripe.testHelpers.confirmationTokens.create({
      payment_method: 'pm_card_authenticationRequired',
    })
    expect((await confirm(made.id)).next_action?.type).toBe('use_stripe_sdk')
    const plain = await confirm(fake.token({ needsCheck: true }), { use_stripe_sdk: false })
    expect(plain.next_action?.type).toBe('redirect_to_url')
  })

  test('can be updated until the payment is in progress, which cancels pending 3-D Secure', async () => {
    const { fake, pay, stripe, ledger } = setUp()

    const { id } = await pay('pm_card_authenticationRequired', { metadata: { order: '42', note: 'x' } })
    const changed = await stripe.paymentIntents.update(id, { amount: 1300, metadata: { note: '' } })
    expect(changed).toMatchObject({ status: 'requires_confirmation', amount: 1300, metadata: { order: '42' } })

    fake.answerCheck(id, 'yes')
    expect(ledger.charges).toEqual([])

    await stripe.paymentIntents.update(id, { payment_method: 'pm_card_visa' })
    await stripe.paymentIntents.confirm(id, back)
    expect(ledger.charges).toMatchObject([{ amount: 1300 }])
    expect(await catchError(stripe.paymentIntents.update(id, { amount: 1400 }))).toMatchObject({ statusCode: 400 })
  })

  test('saves the card with setup_future_usage', async () => {
    const { pay, ledger } = setUp()
    const idOf = ({ payment_method }: Stripe.PaymentIntent) => payment_method as string

    const first = await pay('pm_card_visa', { customer: 'cus_1' })
    expect(await catchError(pay(idOf(first), { customer: 'cus_1' }))).toMatchObject({
      statusCode: 400,
      code: undefined,
      param: undefined,
    })

    const kept = await pay('pm_card_visa', { customer: 'cus_1', setup_future_usage: 'off_session' })
    await pay(idOf(kept), { customer: 'cus_1', off_session: true })
    expect(ledger.charges).toHaveLength(3)
    expect(await catchError(pay(idOf(kept), { customer: 'cus_2' }))).toMatchObject({ statusCode: 400 })
  })

  test('is visible only to its own account', async () => {
    const { stripe, pay, ledger } = setUp()

    const { id } = await pay('pm_card_visa', {}, { stripeAccount: 'acct_1' })
    expect(await catchError(stripe.paymentIntents.retrieve(id))).toMatchObject({
      code: 'resource_missing',
      statusCode: 404,
    })
    expect((await stripe.paymentIntents.retrieve(id, {}, { stripeAccount: 'acct_1' })).status).toBe('succeeded')
    expect(ledger.charges).toMatchObject([{ account: 'acct_1' }])
  })

  test.each([
    ['an unknown parameter', { colour: 'red' }, 'parameter_unknown'],
    [
      'a parameter that is no longer supported',
      { payment_method_types: ['card'] },
      'payment_method_types_no_longer_supported',
    ],
    ['a non-integer amount', { amount: 12.5 }, 'parameter_invalid_integer'],
    ['an amount of a few cents', { amount: 10 }, 'amount_too_small'],
    ['a missing currency', { currency: '' }, 'parameter_missing'],
    ['a missing return_url', { return_url: undefined }, undefined],
  ])('rejects a PaymentIntent with %s', async (_what, more, code) => {
    const { pay, ledger } = setUp()
    const error = await catchError(pay('pm_card_visa', more))
    expect(error).toBeInstanceOf(Stripe.errors.StripeInvalidRequestError)
    expect(error.code).toBe(code)
    expect(ledger.charges).toEqual([])
  })
})

describe('an idempotency key', () => {
  const key = { idempotencyKey: 'k1' }

  test('replays the saved response for 24 hours with the replay header, then expires', async () => {
    const { fake, pay, ledger } = setUp()

    const first = await pay('pm_card_visa', {}, key)
    expect(first.lastResponse.headers).toMatchObject({
      'original-request': 'req_000001',
      'stripe-should-retry': 'false',
    })

    fake.clock.advance(23 * HOUR_MS)
    const again = await pay('pm_card_visa', {}, key)
    expect(again.id).toBe(first.id)
    expect(again.lastResponse.headers).toMatchObject({
      'idempotent-replayed': 'true',
      'original-request': 'req_000001',
      'request-id': 'req_000002',
    })
    expect(ledger.charges).toHaveLength(1)

    fake.clock.advance(HOUR_MS)
    await pay('pm_card_visa', {}, key)
    expect(ledger.charges).toHaveLength(2)
  })

  test('is rejected with different parameters or a different path, and is scoped by account', async () => {
    const { pay, stripe, ledger } = setUp()

    const { id } = await pay('pm_card_visa', {}, key)
    const other = await catchError(pay('pm_card_visa', { amount: 1300 }, key))
    expect(other).toBeInstanceOf(Stripe.errors.StripeIdempotencyError)
    expect(await catchError(stripe.paymentIntents.cancel(id, {}, key))).toBeInstanceOf(
      Stripe.errors.StripeIdempotencyError,
    )

    await pay('pm_card_visa', { amount: 1300 }, { ...key, stripeAccount: 'acct_1' })
    expect(ledger.charges).toHaveLength(2)
  })

  test('replays a decline or a 500, even if the card was charged', async () => {
    const { pay, ledger } = setUp({ faults: [savedFailure(500, { key: 'k2', afterEffect: true })] })
    const ofDecline = async () => catchError(pay('pm_card_chargeDeclined', {}, key))

    expect((await ofDecline()).payment_intent?.id).toBe((await ofDecline()).payment_intent?.id)

    for (let tries = 1; tries <= 2; tries++) {
      const failed = await catchError(pay('pm_card_visa', {}, { idempotencyKey: 'k2' }))
      expect(failed).toBeInstanceOf(Stripe.errors.StripeAPIError)
      expect(failed.statusCode).toBe(500)
    }
    expect(ledger.charges).toHaveLength(1)
  })

  test('is locked while its request is in progress, and so is the intent', async () => {
    const { fake, stripe, ledger } = setUp({ faults: [delay(1000, { kind: 'confirm', times: 1 })] })

    const { id } = await stripe.paymentIntents.create(order)
    const confirm = (idempotencyKey: string) =>
      stripe.paymentIntents.confirm(id, { payment_method: 'pm_card_visa', ...back }, { idempotencyKey })
    const first = confirm('k1')
    await expect.poll(() => ledger.requests.length).toBe(2)
    expect(await catchError(confirm('k1'))).toMatchObject({ statusCode: 409, code: 'idempotency_key_in_use' })

    const locked = await catchError(confirm('k2'))
    expect(locked).toBeInstanceOf(Stripe.errors.StripeRateLimitError)
    expect(locked).toMatchObject({ statusCode: 429, code: 'lock_timeout' })

    fake.clock.advance(1000)
    expect((await first).status).toBe('succeeded')
    // A lock error is not saved, so the same key now gets the real response.
    expect(await catchError(confirm('k2'))).toMatchObject({ code: 'payment_intent_unexpected_state' })
    expect(ledger.charges).toHaveLength(1)
  })
})

describe('a meter event', () => {
  const event = { event_name: 'tokens', identifier: 'u1', payload: { stripe_customer_id: 'cus_1', value: '25' } }

  test('is deduplicated by identifier for 24 hours', async () => {
    const { fake, stripe, ledger } = setUp()

    expect(await stripe.billing.meterEvents.create(event)).toMatchObject({ identifier: 'u1', payload: event.payload })

    const again = await catchError(stripe.billing.meterEvents.create(event))
    expect(again).toMatchObject({
      statusCode: 400,
      message: expect.stringMatching(/An event already exists with identifier u1\.$/),
    })
    expect(again.code).toBeUndefined()
    expect(ledger.usage).toMatchObject([{ eventName: 'tokens', customer: 'cus_1', value: 25 }])

    fake.clock.advance(24 * HOUR_MS)
    await stripe.billing.meterEvents.create(event)
    expect(ledger.usage).toHaveLength(2)
  })

  test.each(['', '0x10', '1e3', '1234567890.123456'])(
    'accepts but does not count a meter event with the value %j',
    async (value) => {
      const { stripe, ledger } = setUp()
      await stripe.billing.meterEvents.create({ ...event, payload: { ...event.payload, value } })
      expect(ledger.usage).toEqual([])
    },
  )

  test('is rejected if it is older than 35 days or more than 5 minutes ahead', async () => {
    const { fake, stripe, ledger } = setUp()
    const nowS = fake.clock.nowMs() / 1000

    for (const timestamp of [nowS - 35 * 86_400 - 1, nowS + 301]) {
      const refused = await catchError(stripe.billing.meterEvents.create({ ...event, timestamp }))
      expect(refused).toMatchObject({ statusCode: 400, param: 'timestamp' })
    }
    await stripe.billing.meterEvents.create({ ...event, timestamp: nowS - 34 * 86_400 })
    expect(ledger.usage).toHaveLength(1)
  })
})

describe('a webhook', () => {
  test('carries the event, with a signature that the official client verifies', async () => {
    const { fake, stripe, pay } = setUp({ clock: manualClock(Date.now()) })

    await catchError(pay('pm_card_chargeDeclined', { metadata: { order: '42' } }, { idempotencyKey: 'k1' }))
    const { id } = await pay('pm_card_authenticationRequired')
    fake.answerCheck(id, 'yes')
    expect(fake.events.map(({ type }) => type.replace('payment_intent.', ''))).toEqual([
      'created',
      'payment_failed',
      'created',
      'requires_action',
      'succeeded',
    ])

    const read = async (request: Request, secret = 'whsec_test') =>
      stripe.webhooks.constructEventAsync(await request.text(), request.headers.get('stripe-signature') ?? '', secret)
    const [, failed, , , paid] = fake.events
    if (!failed || !paid) return expect.fail('no events')
    expect(await read(await fake.webhook(failed))).toMatchObject({
      request: { idempotency_key: 'k1' },
      data: { object: { metadata: { order: '42' }, status: 'requires_payment_method' } },
    })
    expect((await read(await fake.webhook(paid))).request).toBeNull()

    const bad = Stripe.errors.StripeSignatureVerificationError
    await expect(read(await fake.webhook(paid, { secret: 'whsec_forged' }))).rejects.toThrow(bad)
    await expect(read(await fake.webhook(paid, { signedAtMs: Date.now() - 600_000 }))).rejects.toThrow(bad)
  })
})

describe('with faults', () => {
  const overHttp = async (faults: Fault[]) => {
    const { fake, createClient } = setUp({ faults })
    const server = await startServer(fake)
    const stripe = createClient({
      httpClient: Stripe.createNodeHttpClient(),
      host: '127.0.0.1',
      port: server.port,
      protocol: 'http',
      maxNetworkRetries: 2,
    })
    return { fake, server, stripe }
  }

  test('serves a 3-D Secure page that redirects the customer back to the shop', { tags: 'full' }, async () => {
    const { fake, server, stripe } = await overHttp([])
    await using _closed = server
    const card = { payment_method: 'pm_card_authenticationRequired' }

    const { id, next_action } = await stripe.paymentIntents.create({ ...order, confirm: true, ...card, ...back })
    const url = next_action?.redirect_to_url?.url ?? ''
    expect(await (await fetch(url)).text()).toContain('€12.50')

    const answered = await fetch(`${url}?says=yes`, { redirect: 'manual' })
    expect(answered.headers.get('location')).toBe(`${back.return_url}?payment_intent=${id}&redirect_status=succeeded`)
    expect(fake.ledger.charges).toHaveLength(1)
  })

  test.each([
    ['a lost request', loseRequest({ attempt: 1 }), ['lost', 'executed']],
    ['a lost reply', loseResponse({ attempt: 1 }), ['executed', 'replayed']],
    ['a reset', resetAfter({ attempt: 1 }), ['executed', 'replayed']],
    ['a gateway that gave up', status(504, { attempt: 1, afterEffect: true }), ['executed', 'replayed']],
    ['a key in use', slowConflict({ attempt: 1, attempts: 2 }), ['executed', 'busy', 'replayed']],
    ['a crash before the work', crashAt('started', { attempt: 1 }), ['crashed', 'executed']],
    ['a crash after the work', crashAt('effect-made', { attempt: 1 }), ['crashed', 'replayed']],
  ])(
    'the official client retries after %s over HTTP, and the card is charged once',
    { tags: 'full' },
    async (_what, fault, fates) => {
      const { fake, server, stripe } = await overHttp([fault])
      await using _closed = server

      const paid = await stripe.paymentIntents.create({
        ...order,
        confirm: true,
        payment_method: 'pm_card_visa',
        ...back,
      })
      expect(paid.status).toBe('succeeded')
      expect(fake.ledger.requests.map(({ did }) => did)).toEqual(fates)
      expect(fake.ledger.charges).toHaveLength(1)
    },
  )

  test('charges again if the idempotency key expires early', async () => {
    const { pay, ledger } = setUp({ faults: [forgetKeys({ attempt: 2 })] })
    for (let tries = 1; tries <= 2; tries++) await pay('pm_card_visa', {}, { idempotencyKey: 'k1' })
    expect(ledger.charges).toHaveLength(2)
  })

  test('applies faults to read requests too', async () => {
    const { fake, pay, stripe } = setUp({ faults: [loseResponse({ kind: 'retrieve', times: 1 })] })

    const { id } = await pay('pm_card_visa')
    expect(await catchError(stripe.paymentIntents.retrieve(id))).toBeInstanceOf(Stripe.errors.StripeConnectionError)

    fake.faults.add(delay(500, { kind: 'retrieve' }))
    const asked = stripe.paymentIntents.retrieve(id)
    await expect.poll(() => fake.ledger.requests.length).toBe(3)

    await new Promise((resolve) => setImmediate(resolve))
    fake.clock.advance(500)
    expect((await asked).status).toBe('succeeded')
  })
})
