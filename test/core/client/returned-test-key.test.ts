/** In a live scope, no request is sent with a test key that a `credentials` function returns. */
import { memoryJournal } from 'billonce'
import type { CredentialsRequest } from 'billonce'
import { checkoutWebhook } from 'billonce/checkout'
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { createTenants } from 'billonce/tenants'
import { createFakeApi } from 'billonce/testing'
import { afterEach, beforeEach, expect, onTestFinished, test, vi } from 'vitest'
import { HOUR_MS } from '../../../src/core/util/time.ts'
import { openShopAt } from '../../routes/checkout/dialects/provider-shop.ts'
import { advanceTime, BASE_URL, coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const TEST_KEY = 'sk_test_hunter2'
const order = { operationId: 'order-1' }

let key = ''
const credentials = ({ scope }: CredentialsRequest) => ({ scope, headers: { authorization: `Bearer ${key}` } })

let warnings: string[] = []
beforeEach(() => {
  key = TEST_KEY
  warnings = []
  vi.stubEnv('NODE_ENV', 'production')
  vi.spyOn(console, 'warn').mockImplementation((message: string) => void warnings.push(message))
})
afterEach(() => {
  vi.restoreAllMocks()
  vi.unstubAllEnvs()
})

test('holds a charge, and logs once how to cancel it, without the key', async () => {
  const { billing, fakeApi } = setUp({ client: { scope: 'logged/live', credentials } })

  const outcome = await settled(billing.charge(coffee, order))
  await settled(billing.resume())

  expect(outcome).toMatchObject({
    status: 'deferred',
    reason: 'no-credentials',
    hint: expect.stringContaining('test key'),
  })
  expect(fakeApi.ledger.requests).toEqual([])
  expect(warnings).toEqual([expect.stringMatching(/logged\/live.*billed.*live key.*billonce cancel/)])
  expect(JSON.stringify([warnings, outcome])).not.toContain('hunter2')
})

test('bills the waiting writes once the function returns a live key, except those that were canceled', async () => {
  const { billing, fakeApi } = setUp({ client: { scope: 'shop/live', credentials } })
  for (const operationId of ['kept', 'trial']) await settled(billing.charge(coffee, { operationId }))
  await settled(billing.cancel({ kind: 'charge', operationId: 'trial' }))
  expect(fakeApi.ledger.effects).toEqual([])

  key = 'sk_live_1'
  await advanceTime(HOUR_MS / 2)
  await settled(billing.resume())

  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(await settled(billing.find({ kind: 'charge', operationId: 'kept' }))).toMatchObject({ status: 'succeeded' })
})

test.each([
  ['shop/test', 'production'],
  ['shop/live', 'development'],
])('sends a test key in the scope %s with NODE_ENV=%s', async (scope, mode) => {
  vi.stubEnv('NODE_ENV', mode)
  const { billing, fakeApi } = setUp({ client: { scope, credentials } })

  await settled(billing.charge(coffee, order))

  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('holds only the writes of the tenant that has a test key', async () => {
  const { fetch, ledger } = createFakeApi()
  const tenants = createTenants({
    baseUrl: BASE_URL,
    fetch,
    journal: memoryJournal(),
    credentials: ({ scope }) => ({
      scope,
      headers: { authorization: `Bearer ${scope === 'org_1/live' ? TEST_KEY : 'sk_live_2'}` },
    }),
  })
  onTestFinished(() => tenants.close())

  const trial = await settled(tenants.client('org_1/live').charge(coffee, order))
  const paying = await settled(tenants.client('org_2/live').charge(coffee, order))

  expect(trial.status).toBe('deferred')
  expect(paying.status).toBe('succeeded')
  expect(ledger.requests).toHaveLength(1)
})

test("sends no write of an SDK, and tells the SDK's caller why", async () => {
  const send = vi.fn<typeof globalThis.fetch>(async () => Response.json({ id: 're_1' }))
  const options = { api: stripeApi(), scope: 'shop/live', storedKeys: true, journal: memoryJournal() }
  const { fetch } = journaledFetch({ ...options, credentials, fetch: send })
  const headers = { 'content-type': 'application/x-www-form-urlencoded', 'idempotency-key': 'refund-1' }

  const response = await settled(fetch('https://api.stripe.com/v1/refunds', { method: 'POST', headers, body: 'a=1' }))

  expect(send).not.toHaveBeenCalled()
  expect(await response.text()).toContain('test key')
})

test.each([
  ['checkoutCom', 'sk_sbox_hunter2'],
  ['mollie', 'test_hunter2'],
] as const)('refuses a click at %s, and does not send it with the live key later', async (name, testKey) => {
  key = testKey
  const shop = openShopAt(name, { client: { scope: 'shop/live', credentials } })

  expect(await shop.pay()).toBe('422 not-possible')

  key = 'live_1'
  await settled(shop.billing.resume())
  await shop.ask()
  expect(shop.provider.requests).toEqual([])
  expect([shop.readLog(), ...shop.readWarnings()].join()).not.toContain('hunter2')
})

test.each(['known', 'unknown'])('does not look up a test payment that is %s to the journal', async (kind) => {
  // This order was begun while nothing checked the key.
  vi.stubEnv('NODE_ENV', 'development')
  const sandbox = openShopAt('mollie', { client: { scope: 'shop/live' } })
  await sandbox.pay()
  const { provider } = sandbox
  provider.pay()
  const journal = kind === 'known' ? sandbox.options.journal : memoryJournal()
  const shop = openShopAt('mollie', { provider, client: { scope: 'shop/live', credentials, journal } })
  const onUnknownPayment = vi.fn<() => void>()
  const webhook = checkoutWebhook(shop.billing, { onUnknownPayment })
  const requestCount = provider.requests.length

  vi.stubEnv('NODE_ENV', 'production')
  key = 'test_hunter2'
  await shop.ask()
  const response = await settled(webhook.handle(provider.createWebhook('https://shop.test/webhook')))

  expect(response.status).toBe(503)
  expect(provider.requests).toHaveLength(requestCount)
  expect(shop.receipts).toEqual([])
  expect(onUnknownPayment).not.toHaveBeenCalled()
})
