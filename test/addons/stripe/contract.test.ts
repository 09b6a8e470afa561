/**
 * What billonce assumes about Stripe. These tests run against our fake, and with
 * `STRIPE_SECRET_KEY=sk_test_… ./dev test --stripe` against a sandbox. They use only the API, never the fake's controls.
 * A failure in a sandbox means that both the fake and billonce may be wrong: please report it.
 *
 * "Undocumented" marks what Stripe's docs leave open. A test accepts every behavior that billonce handles, and the run
 * ends with a report of which ones it saw. A test that gets a 403 is skipped.
 *
 * What happens on the hosted page needs a browser, so it is not here; the fake has a switch for each such point
 * (`SessionOptions`, `SubscriptionOptions`).
 */
import { randomUUID } from 'node:crypto'
import { setTimeout as sleep } from 'node:timers/promises'
import { memoryJournal } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import type { FormFields } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe as FakeStripe, StripeOptions } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { afterAll, afterEach, describe, expect, onTestFinished, test } from 'vitest'
import { API_VERSION } from '../../../src/addons/stripe/api/form.ts'
import { casesOfRun } from '../../support/length.ts'
import { checkoutInAnyMode } from './checkout/any-mode.ts'
import { readSandboxKey } from './sandbox-key.ts'

type SessionParams = Stripe.Checkout.SessionCreateParams

const RETURN_URL = 'https://example.com/thanks'
const price = { amount: 1000, currency: 'usd' }
const priceData = { currency: 'usd', unit_amount: 1000, product_data: { name: 'billonce contract test' } }
const oneTime = [{ price_data: priceData, quantity: 1 }]
const monthly = [{ price_data: { ...priceData, recurring: { interval: 'month' as const } }, quantity: 1 }]

/** On an account with Managed Payments, a session without this is rejected whatever else it has. */
const NOT_MANAGED = { managed_payments: { enabled: false } }

/** The key of `stripe sandbox create` may not use test helpers or meters until the sandbox is claimed. */
const UNCLAIMED_KEY = 'rkcs_test_unclaimed'
const RESOURCES =
  'charge checkout_session customer dispute event invoice payment_intent payment_method plan subscription'
/** What users report about new accounts, and the other choice wherever Stripe's docs leave one. */
const NEW_ACCOUNT: StripeOptions = {
  checksElements: true,
  eventListDelayMs: 3000,
  managedPayments: true,
  namesCreditedItems: 'always',
  omitsErrorParams: true,
  prorationParent: 'invoice_item_details',
  resetsAnchorWithInterval: true,
  restrictedKeys: { [UNCLAIMED_KEY]: RESOURCES.split(' ').map((resource) => `${resource}_write`) },
  retrievesClientSecret: false,
  storesRejectedCreates: true,
}

const sandboxKey = readSandboxKey(process.env)
const accounts: [name: string, secretKey: string, fake?: FakeStripe][] =
  sandboxKey === undefined
    ? [
        ['the fake', 'sk_test_contract', createStripe()],
        ['the fake as a new account', 'sk_test_contract', createStripe(NEW_ACCOUNT)],
        [
          'the fake as an unclaimed sandbox without search',
          UNCLAIMED_KEY,
          createStripe({ ...NEW_ACCOUNT, hasSearch: false }),
        ],
      ]
    : [['a Stripe sandbox', sandboxKey]]

const newKey = (): Stripe.RequestOptions => ({ idempotencyKey: randomUUID() })
const getIds = ({ data }: { data: readonly { id: string }[] }): string[] => data.map(({ id }) => id)

/** Returns Stripe's rejection of a request, or `undefined` if it has accepted it. */
async function findError(request: Promise<unknown>): Promise<Stripe.errors.StripeError | undefined> {
  try {
    await request
    return undefined
  } catch (error) {
    if (error instanceof Stripe.errors.StripeError) return error
    throw error
  }
}

async function getError(request: Promise<unknown>): Promise<Stripe.errors.StripeError> {
  const error = (await findError(request)) ?? expect.fail('Stripe has accepted the request.')
  // Such a 400 would let a test of another rejection pass.
  expect(error.message).not.toMatch(/Managed Payments/)
  return error
}

function describeError({ statusCode, code = 'none', param = 'none' }: Stripe.errors.StripeError): string {
  return `${statusCode} with code ${code} and param ${param}`
}

describe.for(casesOfRun(accounts))('%s', ([accountName, secretKey, fake]) => {
  const report: string[] = []
  /** The path for which the current test has got a 403. */
  let forbidden: string | undefined

  /** Adds a line to the report that is printed after the tests. */
  function note(behavior: string): void {
    report.push(`  ${expect.getState().currentTestName?.replace(`${accountName} > `, '')}: ${behavior}`)
  }

  afterEach(({ skip }) => {
    if (forbidden === undefined) return
    const reason = `the key may not use ${forbidden}. Lease the sandbox, or use its secret key.`
    forbidden = undefined
    note(`skipped, because ${reason}`)
    // This replaces the failure that the 403 has caused.
    skip(reason)
  })
  afterAll(() => console.info([`Seen at ${accountName}:`, ...report].join('\n')))

  const fetch: typeof globalThis.fetch = async (input, init) => {
    const response = await (fake?.fetch ?? globalThis.fetch)(input, init)
    if (response.status === 403) forbidden ??= new URL(input instanceof Request ? input.url : input).pathname
    return response
  }
  const stripe = new Stripe(secretKey, {
    apiVersion: API_VERSION as Stripe.LatestApiVersion,
    httpClient: Stripe.createFetchHttpClient(fetch),
    maxNetworkRetries: 0,
  })
  const { paymentIntents: intents, refunds, subscriptions } = stripe
  const { sessions } = stripe.checkout

  const nowS = (): number => Math.floor((fake?.clock.nowMs() ?? Date.now()) / 1000)
  const newCustomer = async (): Promise<string> => (await stripe.customers.create()).id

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

  const createSession = (params: SessionParams = {}, request?: Stripe.RequestOptions) =>
    sessions.create(
      {
        mode: 'payment',
        line_items: oneTime,
        ...NOT_MANAGED,
        ...(!params.ui_mode && { success_url: RETURN_URL }),
        ...params,
      },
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

  /** Stripe has no search for businesses in India: https://docs.stripe.com/search#limitations */
  async function hasSearch(): Promise<boolean> {
    const error = await findError(intents.search({ query: 'currency:"usd"' }))
    expect(error?.statusCode).toBe(error && 400)
    note(error ? `no search, ${describeError(error)}` : 'has search')
    return !error
  }

  describe('an idempotency key', () => {
    test('creates one customer', async () => {
      const [params, key] = [{ email: `${randomUUID()}@example.com` }, newKey()]
      const { id } = await stripe.customers.create(params, key)
      expect(await stripe.customers.create(params, key)).toMatchObject({ id })
      expect(getIds(await stripe.customers.list(params))).toEqual([id])
    })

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
    ])('undocumented: is free or used after a create with %s', async (_name, create) => {
      const key = newKey()
      expect((await getError(create(key))).statusCode).toBeOneOf([400, 402, 404])
      const conflict = await findError(intents.create(price, key))
      expect(conflict?.rawType).toBe(conflict && 'idempotency_error')
      note(conflict ? 'used' : 'free')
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
      expect(await intents.retrieve(id)).toMatchObject({
        status: 'requires_payment_method',
        last_payment_error: decline,
      })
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

    test('undocumented: is not created with a detached card, and the param or the message says why', async () => {
      const error = await getError(intents.create({ ...price, ...(await detachCard()) }))
      expect(error.statusCode).toBeOneOf([400, 402, 404])
      expect(error.param ?? error.message).toMatch(/^payment_method$|PaymentMethod\b|previously used|detached/)
      expect(error.requestId).toMatch(/^req_/)
      note(describeError(error))
    })

    test('undocumented: is paid or unchanged if Elements lacked its setup_future_usage', async () => {
      const saving = { setup_future_usage: 'off_session' } as const
      const confirmWith = async (elements: Partial<typeof saving>) => {
        const token = await stripe.testHelpers.confirmationTokens.create({
          payment_method: 'pm_card_visa',
          ...elements,
        })
        const { id } = await intents.create({ ...price, ...saving, customer: await newCustomer() })
        const error = await findError(intents.confirm(id, { confirmation_token: token.id, return_url: RETURN_URL }))
        return { error, status: (await intents.retrieve(id)).status }
      }

      expect(await confirmWith(saving)).toEqual({ error: undefined, status: 'succeeded' })

      const { error, status } = await confirmWith({})
      const rejected = { statusCode: 400, message: expect.stringContaining('setup_future_usage') }
      expect({ error, status }).toMatchObject(
        error ? { error: rejected, status: 'requires_payment_method' } : { status: 'succeeded' },
      )
      note(error ? describeError(error) : 'paid')
    })

    test('is listed at once, newest first, by customer and time', async () => {
      const customer = await newCustomer()

      const [first, second] = [
        await intents.create({ ...price, customer }),
        await intents.create({ ...price, customer }),
      ]
      const query = { customer, created: { gte: first.created, lte: second.created }, limit: 1 }
      expect(await intents.list(query)).toMatchObject({ has_more: true, data: [{ id: second.id }] })

      const rest = await intents.list({ ...query, starting_after: second.id })
      expect(rest).toMatchObject({ has_more: false, data: [{ id: first.id }] })
    })

    test('is found by its metadata within minutes, if the account has search', async () => {
      const order = `"quoted" ${randomUUID()}`
      const { id } = await intents.create({ ...price, metadata: { billonce_order: order } })
      const query = `metadata["billonce_order"]:${JSON.stringify(order)}`
      if (!(await hasSearch())) return
      expect(getIds(await waitForItems(() => intents.search({ query })))).toEqual([id])
    })

    test('is a 404 if it does not exist', async () => {
      expect(await getError(intents.retrieve('pi_unknown'))).toMatchObject({
        statusCode: 404,
        code: 'resource_missing',
      })
    })
  })

  describe('a refund', () => {
    test('is listed at once with its metadata, and gets an event', async () => {
      const [{ id: payment_intent }, metadata] = [await pay(), { billonce_key: randomUUID() }]
      const { id, created } = await refunds.create({ payment_intent, amount: 400, metadata })
      expect((await refunds.list({ payment_intent })).data).toMatchObject([
        { id, amount: 400, metadata, payment_intent },
      ])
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

    test('undocumented: has a client secret if it is embedded, which a GET may repeat', async () => {
      const embedded = { ...params, ui_mode: 'embedded_page', return_url: RETURN_URL } as const
      const { id, url, client_secret } = await createSession(embedded)

      expect(url).toBeNull()
      expect(client_secret).toContain(`${id}_secret_`)

      const retrieved = await sessions.retrieve(id)
      expect(retrieved).toMatchObject({
        client_secret: expect.toBeOneOf([client_secret, null]),
        ui_mode: 'embedded_page',
      })
      note(retrieved.client_secret === null ? 'not repeated' : 'repeated')
    })
  })

  describe('a Checkout Session', () => {
    test('undocumented: has customer_creation only for a guest', async () => {
      expect(await createSession({ customer: await newCustomer() })).toMatchObject({ customer_creation: null })
      expect(await createSession()).toMatchObject({ customer_creation: 'if_required' })
    })

    test.each([29 * 60, 24 * 3600 + 300])('rejects a lifetime of %i s', async (seconds) => {
      const error = await getError(createSession({ expires_at: nowS() + seconds }))
      expect(error.statusCode).toBe(400)
      expect(error.param ?? error.message).toContain('expires_at')
      note(describeError(error))
    })

    test('undocumented: is replayed or rejected after its expires_at has come nearer than 30 minutes', async () => {
      const [params, key] = [{ expires_at: nowS() + 30 * 60 + 15 }, newKey()]
      const { id } = await createSession(params, key)

      await wait(30)
      const repeat = createSession(params, key)
      const error = await findError(repeat)
      expect(error ?? (await repeat)).toMatchObject(
        error ? { statusCode: 400, rawType: 'invalid_request_error' } : { id, ...params },
      )
      note(error ? describeError(error) : 'replayed')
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
    expect(getIds(await stripe.invoicePayments.list({ payment: { type: 'payment_intent', payment_intent } }))).toEqual(
      [],
    )
    expect(getIds(await stripe.disputes.list({ payment_intent }))).toEqual([])
  })

  describe('a subscription', () => {
    /** Starts trials for a new customer. A trial needs neither a card nor the hosted page. */
    async function setUp() {
      const customer = await newCustomer()
      const { id: priceId } = await stripe.prices.create({ ...priceData, recurring: { interval: 'month' } })
      const metadata = { billonce_order: randomUUID() }
      const subscribe = () =>
        subscriptions.create({ customer, items: [{ price: priceId }], metadata, trial_period_days: 7 })
      onTestFinished(async () => {
        if (forbidden === undefined)
          for (const id of getIds(await subscriptions.list({ customer }))) await subscriptions.cancel(id)
      })
      return { customer, priceId, metadata, subscribe }
    }

    test('is listed at once with its price, and after its end only with status=all', async () => {
      const { customer, priceId, metadata, subscribe } = await setUp()

      const ended = await subscribe()
      await wait(1)
      const live = await subscribe()
      await subscriptions.cancel(ended.id)
      expect(getIds(await subscriptions.list({ customer }))).toEqual([live.id])

      const query = { customer, status: 'all', limit: 1 } as const
      expect(await subscriptions.list(query)).toMatchObject({
        has_more: true,
        data: [{ id: live.id, status: 'trialing', metadata, items: { data: [{ price: { id: priceId } }] } }],
      })

      const rest = await subscriptions.list({ ...query, starting_after: live.id })
      expect(rest).toMatchObject({ has_more: false, data: [{ id: ended.id, status: 'canceled' }] })
    })

    test('is found by its metadata within minutes, if the account has search', async () => {
      if (!(await hasSearch())) return
      const { metadata, subscribe } = await setUp()
      const { id } = await subscribe()
      const query = `metadata["billonce_order"]:"${metadata.billonce_order}"`
      expect(getIds(await waitForItems(() => subscriptions.search({ query })))).toEqual([id])
    })

    test('has an invoice with its metadata, whose line has its price and period', async () => {
      const { priceId, metadata, subscribe } = await setUp()

      const { id: subscription, items, trial_end: end } = await subscribe()
      expect(items.data).toMatchObject([{ current_period_end: end }])

      const [id = ''] = getIds(await stripe.invoices.list({ subscription }))
      expect(await stripe.invoices.retrieve(id)).toMatchObject({
        billing_reason: 'subscription_create',
        lines: { data: [{ amount: 0, period: { end }, pricing: { price_details: { price: priceId } } }] },
        parent: { subscription_details: { subscription, metadata } },
        status: 'paid',
      })
    })

    test('has events that are listed by type and time, newest first, with the same IDs each time', async () => {
      const { id, created, latest_invoice } = await (await setUp()).subscribe()

      await wait(2)
      await subscriptions.cancel(id)
      const query = { types: ['invoice.paid', 'customer.subscription.deleted'], created: { gte: created }, limit: 1 }
      const listOurs = async () => {
        const all = await stripe.events.list(query).autoPagingToArray({ limit: 100 })
        const data = all.filter(
          ({ data: { object } }) => 'id' in object && [id, latest_invoice].includes(object.id ?? ''),
        )
        return { data: data.length < 2 ? [] : data }
      }
      const events = await waitForItems(listOurs)
      expect(events.data.map(({ type }) => type)).toEqual(['customer.subscription.deleted', 'invoice.paid'])
      expect(getIds(await listOurs())).toEqual(getIds(events))
    })
  })

  describe('a paid plan', () => {
    const AT_ONCE = { proration_behavior: 'always_invoice' } as const
    const createPrice = async (interval: 'month' | 'year', unit_amount: number): Promise<string> =>
      (await stripe.prices.create({ ...priceData, unit_amount, recurring: { interval } })).id
    const getDetails = ({ parent }: Stripe.InvoiceLineItem) =>
      parent?.subscription_item_details ?? parent?.invoice_item_details

    /** Ends a trial early, which charges a card without the hosted page. */
    async function setUp() {
      const { customer, payment_method } = await saveCard('pm_card_visa')
      const priceId = await createPrice('month', 1000)
      const { id, items } = await subscriptions.create({
        customer,
        items: [{ price: priceId, quantity: 2 }],
        trial_period_days: 7,
      })
      onTestFinished(async () => {
        if (forbidden === undefined) await subscriptions.cancel(id)
      })
      /** Returns the latest invoice. */
      const change = async (item: Stripe.SubscriptionUpdateParams.Item, params: Stripe.SubscriptionUpdateParams) => {
        await wait(1)
        const changed = await subscriptions.update(id, { items: [{ id: items.data[0]?.id ?? '', ...item }], ...params })
        return await stripe.invoices.retrieve(changed.latest_invoice as string)
      }
      const first = await change({}, { default_payment_method: payment_method, trial_end: 'now' })
      return { id, priceId, change, first }
    }

    test('bills a full period when its trial ends early, and the intent leads to that invoice', async () => {
      const { first, priceId } = await setUp()

      expect(first).toMatchObject({ status: 'paid', total: 2000, status_transitions: { paid_at: expect.any(Number) } })

      const charged = first.lines.data.filter(({ amount }) => amount !== 0)
      expect(charged).toMatchObject([{ quantity: 2, pricing: { price_details: { price: priceId } } }])
      expect(charged.map(getDetails)).toMatchObject([{ proration: false }])

      note(`${first.billing_reason}, with ${first.lines.data.length - 1} lines of amount 0`)
      const [payment_intent = ''] = getIds(await intents.list({ customer: first.customer as string }))
      const { data } = await stripe.invoicePayments.list({ payment: { type: 'payment_intent', payment_intent } })
      expect(data).toMatchObject([{ invoice: first.id }])
    })

    test('credits all old seats and charges all new ones, and a negative total counts as paid', async () => {
      const { change, first } = await setUp()

      const invoice = await change({ quantity: 1 }, AT_ONCE)
      expect(invoice).toMatchObject({ status: 'paid', total: -1000, amount_paid: 0 })

      const lines = invoice.lines.data.toSorted((a, b) => a.amount - b.amount)
      expect(lines).toMatchObject([
        { amount: -2000, quantity: 2 },
        { amount: 1000, quantity: 1 },
      ])
      expect(lines.map(getDetails)).toMatchObject([
        { proration: true, proration_details: { credited_items: { invoice: first.id } } },
        { proration: true },
      ])
      note(`the parent of a proration is ${lines[0]?.parent?.type}`)
    })

    test('embeds ten lines, and lists all. Undocumented: what unused time of an unbilled proration names', async () => {
      const { change, first } = await setUp()

      for (const quantity of [3, 4, 5, 6, 7]) expect((await change({ quantity }, {})).id).toBe(first.id)

      const { id, lines } = await change({ quantity: 8 }, AT_ONCE)
      const { data } = await stripe.invoices.listLineItems(id, { limit: 100 })
      expect(lines.data).toHaveLength(10)
      expect(lines.has_more).toBe(true)
      expect(data).toHaveLength(12)

      const named = data
        .filter(({ amount, quantity }) => amount < 0 && quantity !== 2)
        .map((line) => getDetails(line)?.proration_details?.credited_items?.invoice)
      expect([[id], [undefined]]).toContainEqual([...new Set(named)])
      note(named[0] === id ? 'its own invoice' : 'no invoice')
    })

    test.each(['always_invoice', 'create_prorations', 'none'] as const)(
      'becomes yearly with %s. Undocumented: when and how the year is billed',
      async (proration_behavior) => {
        const { id, change } = await setUp()
        const yearly = await createPrice('year', 10_000)

        const { lines } = await change({ price: yearly }, { proration_behavior })
        const [item] = (await stripe.subscriptionItems.list({ subscription: id })).data
        expect(item).toMatchObject({ price: { id: yearly }, quantity: 1 })

        const line = lines.data.find(({ pricing }) => pricing?.price_details?.price === yearly)
        if (!line && proration_behavior !== 'always_invoice') return note('not at once')
        expect(line).toMatchObject({ amount: 10_000, period: { end: item?.current_period_end } })
        note(line && getDetails(line)?.proration ? 'at once, as a proration' : 'at once, as a full period')
      },
    )

    test('has cancel_at if it ends with its period', async () => {
      const { cancel_at, items, status } = await subscriptions.update((await setUp()).id, {
        cancel_at_period_end: true,
      })
      expect(status).toBe('active')
      expect(cancel_at).toEqual(items.data[0]?.current_period_end)
    })

    test("an inline price is inactive, and missing from its product's inactive prices", async () => {
      const { product } = await stripe.prices.create({ ...priceData, recurring: { interval: 'month' } })
      const price_data = {
        currency: 'usd',
        unit_amount: 150,
        product: product as string,
        recurring: { interval: 'month' },
      } as const
      const items = [{ price_data }]
      const subscription = await subscriptions.create({ customer: await newCustomer(), items, trial_period_days: 7 })

      const inline = await stripe.prices.retrieve(subscription.items.data[0]?.price.id ?? '')
      const inactive = await stripe.prices.list({ product: price_data.product, active: false })

      expect(inline.active).toBe(false)
      expect(inactive.data).toEqual([])
    })

    test("has a price that can be read by ID, and in a session's line items", async () => {
      const id = await createPrice('year', 10_000)
      const expected = {
        id,
        billing_scheme: 'per_unit',
        recurring: { interval: 'year', interval_count: 1 },
        unit_amount: 10_000,
      }

      expect(await stripe.prices.retrieve(id)).toMatchObject(expected)

      const session = await createSession({ mode: 'subscription', line_items: [{ price: id, quantity: 3 }] })
      expect((await sessions.listLineItems(session.id)).data).toMatchObject([{ price: expected, quantity: 3 }])
    })
  })

  describe("billonce's own requests", () => {
    function setUp(onError: (error: unknown) => void = () => {}) {
      const [scope, journal] = [`contract-${randomUUID()}/test`, memoryJournal()]
      const options = { scope, secretKey, fetch, journal, returnUrl: RETURN_URL, checkout: true }
      const payments = stripePayments({ ...options, order: () => undefined, onError })
      onTestFinished(() => payments.close())
      return payments
    }

    test('charge a saved card once, and refund it once', async () => {
      const payments = setUp()

      const { customer, payment_method: paymentMethod } = await saveCard('pm_card_visa')
      for (const _repeat of [1, 2]) {
        expect(await payments.charge('order-1', { ...price, customer, paymentMethod })).toMatchObject({
          status: 'paid',
        })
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
    ])('keep one %s session open for two calls, and expire it on cancel', async (_kind, params) => {
      const [payments, customer] = [setUp(), await newCustomer()]
      const checkout = () =>
        checkoutInAnyMode(payments, 'order-1', {
          customer,
          lifetimeMs: 30 * 60_000,
          stripe: { ...params, ...NOT_MANAGED },
        })

      const first = await checkout()
      expect(first).toMatchObject({ status: 'requires-action' })

      const second = await checkout()
      const open = await sessions.list({ customer, status: 'open' })
      expect(open.data).toHaveLength(1)

      // Without the client secret from a GET, billonce replaces an embedded session.
      const { url, client_secret } = await sessions.retrieve(open.data[0]?.id ?? '')
      const isReplaced = url === null && client_secret === null
      expect(second).toEqual(isReplaced ? { ...first, clientSecret: expect.stringContaining('_secret_') } : first)

      if (isReplaced) note('replaced by the second call')
      expect(await payments.cancel('order-1')).toBe('canceled')

      const statuses = (await sessions.list({ customer })).data.map(({ status }) => status)
      expect(statuses).toEqual(isReplaced ? ['expired', 'expired'] : ['expired'])
    })

    test.each([
      ['no tax code', {}],
      // Whether Managed Payments accepts the `payment_intent_data[metadata]` that billonce adds is undocumented.
      ['a tax code', { tax_code: 'txcd_10103000' }],
    ])('open a session for a product with %s, or report Managed Payments', async (_name, taxCode) => {
      const errors: string[] = []

      const [payments, customer] = [setUp((error) => errors.push(String(error))), await newCustomer()]
      const price_data = { ...priceData, product_data: { ...priceData.product_data, ...taxCode } }
      const params = { line_items: [{ price_data, quantity: 1 }] }
      const { status } = await payments.checkout('order-1', { customer, stripe: params })
      expect(['refused', 'requires-action']).toContain(status)
      expect(errors).toEqual(status === 'refused' ? [expect.stringContaining('Managed Payments')] : [])

      note(errors[0]?.replace(/.*?(?=Stripe rejected)/, '') ?? 'opened')
      const optedOut = await payments.checkout('order-1', { customer, stripe: { ...params, ...NOT_MANAGED } })
      expect(optedOut).toMatchObject({ status: 'requires-action' })
      expect(getIds(await sessions.list({ customer, status: 'open' }))).toHaveLength(1)
    })
  })
})
