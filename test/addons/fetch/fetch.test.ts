/** `journaledFetch`, with Stripe's SDK against the fake Stripe server, and with a custom provider. */
import { type BillingEvent, memoryJournal } from 'billonce'
import { prune, recordEvidence } from 'billonce/admin'
import { chargebeeApi, journaledFetch, stripeApi, type JournaledFetchOptions, type SdkApi } from 'billonce/fetch'
import { delay, type Fault, interceptionPage, loseRequest, loseResponse, savedFailure, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { afterEach, expect, test, vi } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { DISABLED_DEPLOYMENT } from '../../support/host-error.ts'

const key = 'order 991'
const credentials = { authorization: 'Bearer sk_test_1' }
const once = { retry: { maxAttempts: 1 } }
const refusal = { body: '{"error":{"type":"invalid_request_error"}}' }
const first = { times: 1 }

afterEach(() => void vi.useRealTimers())
const passDays = (days: number): void => void vi.setSystemTime(Date.now() + days * 86_400_000)

function setUp(faults: readonly Fault[] = [], more: Partial<JournaledFetchOptions> = {}) {
  const stand = createStripe({ faults })
  const journal = memoryJournal()
  const api = stripeApi({ baseUrl: 'https://stripe.test' })
  const options = { api, scope: 'shop/test', credentials, journal, retry: { baseDelayMs: 0 }, fetch: stand.fetch }
  const { fetch, billing } = journaledFetch({ ...options, storedKeys: false, ...more })
  const events: BillingEvent[] = []
  billing.subscribe((event) => events.push(event))
  const sdkOn = (one: typeof fetch) =>
    new Stripe('sk_test_1', {
      host: 'stripe.test',
      httpClient: Stripe.createFetchHttpClient(one),
      maxNetworkRetries: 0,
    })
  const stripe = sdkOn(fetch)
  const pay = (params: object = {}, how: Stripe.RequestOptions = {}, sdk = stripe) =>
    sdk.paymentIntents.create(
      { amount: 4800, currency: 'eur', payment_method: 'pm_card_visa', confirm: true, off_session: true, ...params },
      { idempotencyKey: key, ...how },
    )
  return { ...stand.ledger, stand, journal, billing, events, stripe, fetch, pay, plain: sdkOn(stand.fetch) }
}

test('returns client_secret to every caller without storing it, even after prune()', async () => {
  const { pay, journal, billing, charges } = setUp()

  const paid = await pay()
  expect(paid.lastResponse.idempotencyKey).toBe(key)
  expect(JSON.stringify(await journal.get('sdk:stripe', key))).not.toMatch(/secret|sk_test/)
  expect((await pay()).client_secret).toMatch(/_secret_/)

  passDays(400)
  expect(await prune(billing)).toEqual({ bodies: 1, operations: 0 })
  expect(await pay()).toEqual(paid)
  expect(charges).toHaveLength(1)
})

test('throws billonce-done for a repeated request whose response is neither stored nor fetchable', async () => {
  const { pay, charges } = setUp([status(404, { kind: 'retrieve' })])
  const { id } = await pay()
  await expect(pay()).rejects.toMatchObject({
    code: 'billonce-done',
    message: `The request was already processed (${id}), but its response is not stored.`,
  })
  expect(charges).toHaveLength(1)
})

test("finds a refund in Stripe's events after a cached 500", async () => {
  const { pay, stripe, stand, refunds } = setUp([savedFailure(500, { kind: 'refund', afterEffect: true })], once)
  const { id } = await pay()
  const refund = () => stripe.refunds.create({ payment_intent: id, amount: 500 }, { idempotencyKey: 'return-7' })
  await expect(refund()).rejects.toMatchObject({ type: 'StripeAPIError', code: 'billonce-unknown' })
  stand.refund(id, 100)
  expect((await refund()).id).toBe(refunds[0]?.id)
  expect(refunds.map(({ amount }) => amount)).toEqual([500, 100])
})

test('does not mistake a declined payment for a paid one in a lookup', async () => {
  const { pay, stand, billing, requests, charges } = setUp([loseResponse(first)], once)
  const declined = () => pay({ payment_method: 'pm_card_chargeDeclined' })

  await expect(declined()).rejects.toThrow('The outcome is not known yet')
  // Stripe has an event with our key, although no money moved.
  expect(stand.events).toContainEqual(
    expect.objectContaining({
      type: 'payment_intent.created',
      request: expect.objectContaining({ idempotency_key: key }),
    }),
  )

  passDays(1)
  await expect(declined()).rejects.toThrow('The outcome is unknown')
  expect(requests.map(({ method }) => method)).toEqual(['POST', 'GET'])
  expect(await billing.find({ key })).toMatchObject({ status: 'unknown' })
  expect(charges).toHaveLength(0)
})

test('stops sending after a webhook contradicts a rejection', async () => {
  const { pay, billing, requests } = setUp([status(400, { ...first, ...refusal })])
  await expect(pay()).rejects.toMatchObject({ statusCode: 400 })
  await recordEvidence(billing, { key }, { source: 'webhook', found: 'applied', receipt: { id: 'pi_1' } })
  await expect(pay()).rejects.toThrow('contradict')
  await billing.resume()
  expect(requests).toHaveLength(1)
})

test.for(['update', 'confirm', 'capture', 'cancel'] as const)(
  'returns the PaymentIntent for a repeated %s call without resending the request',
  async (action) => {
    const { stripe, plain, requests } = setUp()
    const params = { amount: 4800, currency: 'eur', payment_method: 'pm_card_visa', capture_method: 'manual' } as const
    const confirming = action === 'capture' ? { confirm: true, off_session: true } : {}

    const { id } = await plain.paymentIntents.create({ ...params, ...confirming })
    const how = { idempotencyKey: key }
    const call = {
      update: () => stripe.paymentIntents.update(id, { description: 'Two books' }, how),
      confirm: () => stripe.paymentIntents.confirm(id, { off_session: true }, how),
      capture: () => stripe.paymentIntents.capture(id, {}, how),
      cancel: () => stripe.paymentIntents.cancel(id, {}, how),
    }[action]
    const intent = await call()
    expect(await call()).toEqual(intent)
    expect(requests.map(({ method }) => method)).toEqual(['POST', 'POST', 'GET'])
  },
)

test('resends an expired write after a manual decision, but not after an empty lookup', async () => {
  const { pay, billing, charges } = setUp([loseRequest(first)], once)

  for (let day = 0; day < 5; day += 1) {
    await expect(pay()).rejects.toThrow(/The outcome is (?:unknown|not known yet)/)
    passDays(1)
  }
  expect(charges).toHaveLength(0)

  await recordEvidence(
    billing,
    { key },
    { source: 'decision', found: 'not-applied', by: 'Ada', why: 'not in the Dashboard' },
  )
  await pay()
  expect(charges).toHaveLength(1)
})

test('accepts another card after a decline only once Stripe has forgotten the key', async () => {
  const { pay, billing, charges } = setUp([loseResponse(first)])
  await expect(pay({ payment_method: 'pm_card_chargeDeclined' })).rejects.toThrow(Stripe.errors.StripeCardError)
  await expect(retryRejected(billing, { key })).rejects.toThrow('call the SDK')
  await expect(pay()).rejects.toThrow(Stripe.errors.StripeIdempotencyError)
  passDays(1.1)
  await pay()
  expect(charges).toHaveLength(1)
})

test('never resends a key that Stripe knows with different parameters', async () => {
  const { pay, plain, charges } = setUp()
  await pay({ amount: 100 }, {}, plain)
  await expect(pay()).rejects.toThrow(Stripe.errors.StripeIdempotencyError)
  passDays(2)
  await expect(pay()).rejects.toThrow(Stripe.errors.StripeIdempotencyError)
  expect(charges).toHaveLength(1)
})

test.for([401, 429])('resends after a %i on the next call, but not on resume()', async (code) => {
  const { pay, billing, charges } = setUp([status(code, { ...first, ...refusal })])
  await expect(pay()).rejects.toMatchObject({ statusCode: code })
  await billing.resume()
  expect(charges).toHaveLength(0)
  await pay()
  expect(charges).toHaveLength(1)
})

test.for([400, 429])('reports a %i after a lost response as unknown', async (code) => {
  const { pay } = setUp([loseResponse({ attempt: 1 }), status(code, { attempt: 2, ...refusal })])
  await expect(pay()).rejects.toMatchObject({ statusCode: 503, code: 'billonce-unknown' })
})

test("retries a proxy's HTML page instead of treating it as a success", async () => {
  const { pay, charges } = setUp([interceptionPage(first)])
  expect((await pay()).status).toBe('succeeded')
  expect(charges).toHaveLength(1)
})

test('joins the request in flight when called again after an SDK timeout', { tags: 'full' }, async () => {
  const { pay, stand, requests } = setUp([delay(20_000, first)])
  await expect(pay({}, { timeout: 100 })).rejects.toThrow('timeout')
  const calls = Promise.all([pay(), pay()])
  await expect.poll(() => requests.length).toBe(1)
  stand.clock.advance(20_000)
  expect(await calls).toMatchObject([{ status: 'succeeded' }, { status: 'succeeded' }])
  expect(requests.filter(({ method }) => method === 'POST')).toHaveLength(1)
})

test('treats another Stripe-Account as a conflict, but not another API version or field order', async () => {
  const { pay, billing, requests, charges } = setUp([loseRequest(first)], once)
  const how = { stripeAccount: 'acct_1' }

  await expect(pay({ metadata: { a: 1, b: 2 } }, how)).rejects.toThrow(/The outcome is (?:unknown|not known yet)/)

  await billing.resume()
  expect(requests[1]?.account).toBe('acct_1')

  await pay({ metadata: { b: 2, a: 1 } }, { ...how, apiVersion: '2020-08-27' })
  await expect(pay({ metadata: { a: 1, b: 2 } }, { stripeAccount: 'acct_2' })).rejects.toThrow('stripe-account differs')
  expect(charges).toHaveLength(1)
})

test('rejects an idempotency key used in another scope, but allows it for another provider', async () => {
  const { pay, journal } = setUp()
  await pay()
  await expect(setUp([], { journal, scope: 'other' }).pay()).rejects.toThrow('scope differs')
  const other = setUp([], { journal, api: { ...stripeApi({ baseUrl: 'https://stripe.test' }), name: 'second' } })
  await other.pay()
  expect(other.charges).toHaveLength(1)
})

test.for([
  [
    { apiKey: 'sk_test_2' },
    'The Authorization header of this request differs from the one in credentials. Nothing was written or sent.',
  ],
  [{ idempotencyKey: 'order-undefined' }, 'a value is missing'],
  [{ idempotencyKey: 'k'.repeat(256) }, 'has 256 characters'],
] as const)('rejects wrong credentials or an invalid key before storing anything (%#)', async ([how, words]) => {
  const { pay, requests, events } = setUp()
  await expect(pay({}, how)).rejects.toThrow(words)
  expect(requests).toEqual([])
  expect(events).toEqual([])
})

test('sends nothing if the journal fails', async () => {
  const { pay, journal, requests } = setUp()
  vi.spyOn(journal, 'insert').mockRejectedValue(new Error('full'))
  await expect(pay()).rejects.toMatchObject({ statusCode: 503, code: 'billonce-unknown' })
  expect(requests).toEqual([])
})

test('emits a passed-through event for each unprotected write, with IDs masked', async () => {
  const { stripe, fetch, events, requests } = setUp()

  await stripe.paymentIntents.create({ amount: 100, currency: 'eur' }, { maxNetworkRetries: 1 })
  const file = { data: Buffer.from('%PDF'), name: 'a.pdf' }
  await expect(stripe.files.create({ purpose: 'dispute_evidence', file }, { idempotencyKey: key })).rejects.toThrow(
    'URL',
  )

  await fetch('https://stripe.test/v1/customers/ada@example.com', { method: 'POST' })
  await fetch('https://stripe.test/v1/customers/cus_1', { method: 'DELETE' })
  await fetch('https://stripe.test.example/v1/refunds', { method: 'POST' })
  expect(events).toMatchObject([
    { why: 'made-up-key', path: '/v1/payment_intents' },
    { type: 'passed-through', path: '/v1/files' },
    { why: 'no-key', path: '/v1/customers/*' },
    { why: 'delete' },
    { why: 'other-address' },
  ])
  expect(requests).toHaveLength(5)
})

test.each([undefined, 'true'])('throws at creation if storedKeys is %o', (storedKeys) => {
  expect(() => setUp([], { storedKeys: storedKeys as never })).toThrow(expect.objectContaining({ field: 'storedKeys' }))
})

test('passes a random UUID key through with storedKeys: false', async () => {
  const { pay, charges, events } = setUp([], { storedKeys: false })

  await pay({}, { idempotencyKey: crypto.randomUUID() })

  expect(charges).toHaveLength(1)
  expect(events).toMatchObject([{ type: 'passed-through', why: 'made-up-key' }])
})

test("passes a key that Stripe's SDK has generated through, even with storedKeys: true", async () => {
  const { stripe, events } = setUp([], { storedKeys: true })

  await stripe.paymentIntents.create({ amount: 100, currency: 'eur' }, { maxNetworkRetries: 1 })

  expect(events).toMatchObject([{ type: 'passed-through', why: 'made-up-key' }])
})

test('deduplicates a random UUID key with storedKeys: true', async () => {
  const { pay, charges } = setUp([], { storedKeys: true })
  const how = { idempotencyKey: crypto.randomUUID() }
  await pay({}, how)
  passDays(2)
  await pay({}, how)
  expect(charges).toHaveLength(1)
})

test('stores a write whose key is a prefixed random UUID', async () => {
  const { pay, billing } = setUp()
  const idempotencyKey = `refund-${crypto.randomUUID()}`
  await pay({}, { idempotencyKey })
  expect(await billing.find({ key: idempotencyKey })).toMatchObject({ status: 'succeeded' })
})

const acme: SdkApi = {
  name: 'acme',
  baseUrl: 'https://acme.test',
  keyHeader: 'X-Key',
  frozen: [],
  keyRetentionMs: 86_400_000,
  maxKeyLength: 20,
}

test.for([
  [201, '{ "id": 12345678901234567890, "client_secret": null }'],
  [204, ''],
] as const)("replays a custom provider's %i response to a PUT byte for byte", async ([code, body]) => {
  const seen: Request[] = []
  const beneath: typeof globalThis.fetch = async (url, init) => {
    seen.push(new Request(url, init))
    return new Response(body || null, { status: code })
  }
  const { fetch } = setUp([], { api: acme, fetch: beneath })
  const put = (query: string) => fetch(`https://acme.test/void?${query}`, { method: 'PUT', headers: { 'x-key': key } })

  for (const reply of [await put('a=1'), await put('a=1')]) {
    expect(reply.status).toBe(code)
    expect(await reply.text()).toEqual(body)
  }
  await expect(put('a=2')).rejects.toMatchObject({ name: 'SdkCallError', kind: 'conflict' })
  expect(
    seen.map(({ method, url, headers }) => [method, url, headers.get('x-key'), headers.get('content-type')]),
  ).toEqual([['PUT', 'https://acme.test/void?a=1', key, null]])
})

test.for([{ keyHeader: undefined }, { keyRetentionMs: undefined }, { frozen: ['Authorization'] }, { madeup: /a/ }])(
  'names the invalid member of a custom SdkApi: %o',
  (wrong) => {
    expect(() => setUp([], { api: { ...acme, ...wrong } as SdkApi })).toThrow(`api.${Object.keys(wrong)[0]}`)
  },
)

test('passes a 409 to the SDK if it follows a decline or is unrelated to the key', async () => {
  const statuses = [402, 409, 409]
  const beneath = async () =>
    Response.json({ api_error_code: 'invalid_state_for_request' }, { status: statuses.shift() ?? 500 })
  const request = { method: 'POST', headers: { 'x-key': key, 'chargebee-idempotency-key': key } }
  const { fetch } = setUp([], { api: acme, fetch: beneath })

  expect((await fetch('https://acme.test/pay?card=1', request)).status).toBe(402)
  expect((await fetch('https://acme.test/pay?card=2', request)).status).toBe(409)

  const chargebee = setUp([], { api: chargebeeApi({ baseUrl: acme.baseUrl }), fetch: beneath })
  expect((await chargebee.fetch('https://acme.test/pay', request)).status).toBe(409)
})

test('cancels the write if the connection is refused', async () => {
  const server = await startServer(createStripe())
  await server.close()
  const { fetch, billing } = setUp([], { ...once, api: { ...acme, baseUrl: server.url }, fetch: undefined })
  const request = { method: 'POST', headers: { 'x-key': key }, body: new URLSearchParams({ amount: '5' }) }
  await expect(fetch(`${server.url}/pay`, request)).rejects.toMatchObject({ kind: 'not-done' })
  expect(await billing.find({ key })).toMatchObject({ status: 'canceled' })
})

test.each([
  [[], 'billonce-not-done'],
  [[loseResponse(first)], 'billonce-unknown'],
])("does not report the 402 of a proxy's host as a decline (%#)", async (before, code) => {
  const { pay, stand, charges } = setUp(before, once)
  if (before.length > 0) await pay().catch(() => {})
  stand.faults.add(status(402, { ...first, body: JSON.stringify(DISABLED_DEPLOYMENT) }))
  await expect(pay()).rejects.toMatchObject({ code })
  await pay()
  expect(charges).toHaveLength(1)
})

test.each([
  [302, { result: 'unclear', why: 'redirect' }],
  [400, { result: 'unclear', why: 'unreadable-refusal' }],
  [404, { result: 'not-accepted' }],
])("does not take a proxy's %i page for a rejection", async (httpStatus, attempt) => {
  const headers = { 'content-type': 'text/html', location: 'https://stripe.test/login' }
  const { pay, journal, charges } = setUp([status(httpStatus, { ...first, headers, body: '<html></html>' })], once)

  await expect(pay()).rejects.toThrow(Error)

  expect((await journal.get('sdk:stripe', key))?.attempts).toMatchObject([attempt])

  await pay()

  expect(charges).toHaveLength(1)
})

test('names a stored failure as the cause of an unknown outcome', async () => {
  const { pay, charges } = setUp([savedFailure(500, { kind: 'create' })])

  await expect(pay()).rejects.toThrow('the provider has stored a failure under the key')

  expect(charges).toHaveLength(0)
})

test('passes on a request without a method as a GET', async () => {
  const { fetch, requests, events } = setUp()

  await fetch('https://stripe.test/v1/payment_intents', { headers: { ...credentials, 'idempotency-key': key } })

  expect(requests).toMatchObject([{ method: 'GET' }])
  expect(events).toEqual([])
})

test("marks a stored response with the provider's own replay header", async () => {
  const api = { ...stripeApi({ baseUrl: 'https://stripe.test' }), replayHeader: 'X-Replayed' }
  const { pay, charges } = setUp([], { api })
  await pay()

  const { lastResponse } = await pay()

  expect(new Headers(lastResponse.headers).get('x-replayed')).toBe('true')
  expect(charges).toHaveLength(1)
})

test('a running call does not resend a lost request after a request to cancel it', async () => {
  const fake = createStripe()
  const send = vi.fn<typeof globalThis.fetch>(fake.fetch)
  const cancelByKey = { path: 'v1/cancel', writePath: 'v1/payment_intents' }
  const api = { ...stripeApi({ baseUrl: 'https://stripe.test' }), cancelByKey }
  const { pay, fetch } = setUp([], { api, fetch: send })
  send.mockImplementationOnce(async () => {
    await fetch('https://stripe.test/v1/cancel', {
      method: 'POST',
      headers: { ...credentials, 'idempotency-key': key },
    })
    throw new TypeError('fetch failed')
  })

  await expect(pay()).rejects.toThrow('a request to cancel it was made')

  expect(fake.ledger.charges).toHaveLength(0)
})
