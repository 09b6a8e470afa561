/** `stripeUsage()` sends the same requests as the Stripe SDK, and the fake Stripe counts each event once. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient, BillingClientOptions, UsageParams } from 'billonce'
import { meter } from 'billonce/meter'
import { stripeUsage } from 'billonce/stripe'
import { loseResponse, savedFailure, slowConflict, status, wrongReceipt } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { createStripe } from 'billonce/testing/stripe'
import type { Stripe as StandIn } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { describe, expect, test } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const DAY_MS = 86_400_000
const used = { meter: 'exports', quantity: 1, customer: 'cus_1' } as const
const job = { operationId: 'export:job-7' } as const

function setUp(
  faults: readonly Fault[] = [],
  options: Partial<BillingClientOptions> = {},
): { stripe: StandIn; billing: BillingClient } {
  const stripe = createStripe({ faults })
  const billing = createBillingClient({
    baseUrl: 'https://api.stripe.com',
    scope: 'shop/test',
    credentials: { authorization: 'Bearer sk_test_1' },
    dialect: stripeUsage(),
    operationIds: 'local',
    journal: memoryJournal(),
    fetch: stripe.fetch,
    ...options,
  })
  return { stripe, billing }
}

// Stripe accepts an event for only 35 days, so a fixed date would age.
const yesterdaySeconds = Math.floor((Date.now() - DAY_MS) / 1000)
const at = new Date(yesterdaySeconds * 1000 + 900)
test.each<[string, UsageParams, Omit<Stripe.Billing.MeterEventCreateParams, 'event_name'>]>([
  ['an integer quantity', used, { payload: { stripe_customer_id: 'cus_1', value: '1' } }],
  ['a decimal quantity', { ...used, quantity: '0.25' }, { payload: { stripe_customer_id: 'cus_1', value: '0.25' } }],
  [
    'a timestamp and metadata',
    { ...used, occurredAt: at, metadata: { model: "it's (a) *new* one" } },
    { payload: { model: "it's (a) *new* one", stripe_customer_id: 'cus_1', value: '1' }, timestamp: yesterdaySeconds },
  ],
])('sends %s exactly like the Stripe SDK', async (_, params, official) => {
  const { stripe, billing } = setUp()

  await settled(billing.recordUsage(params, job))
  const idempotencyKey = stripe.ledger.requests[0]?.key ?? ''
  const client = new Stripe('sk_test_1', { httpClient: Stripe.createFetchHttpClient(stripe.fetch) })
  const event = { event_name: 'exports', identifier: idempotencyKey, ...official }
  await client.billing.meterEvents.create(event, { idempotencyKey }).catch(() => {})
  const [ours, theirs] = stripe.ledger.requests
  expect(idempotencyKey).not.toBe('')
  expect(new Map(new URLSearchParams(ours?.body))).toEqual(new Map(new URLSearchParams(theirs?.body)))
  for (const name of ['method', 'path', 'key'] as const) expect(ours?.[name]).toBe(theirs?.[name])
  expect(ours?.headers['content-type']).toBe(theirs?.headers['content-type'])
})

test('uses customerField and valueField as payload keys', async () => {
  const { stripe, billing } = setUp([], { dialect: stripeUsage({ customerField: 'who', valueField: 'pages' }) })
  expect(await settled(billing.recordUsage(used, job))).toMatchObject({ status: 'succeeded' })
  const body = new URLSearchParams(stripe.ledger.requests[0]?.body)
  expect(body.get('payload[who]')).toBe('cus_1')
  expect(body.get('payload[pages]')).toBe('1')
})

describe('retries of a meter event', () => {
  test.each<[string, Fault[]]>([
    ['a lost response', [loseResponse({ times: 1 })]],
    ['a lost response, if Stripe forgot the header key', [loseResponse({ times: 1 })]],
    ['a 409 for a request that is still running', [slowConflict({ attempts: 2 })]],
  ])('counts the event once after %s', async (what, faults) => {
    const { stripe, billing } = setUp(faults)
    const outcome = billing.recordUsage(used, job)

    if (what.includes('forgot')) {
      while (stripe.ledger.usage.length === 0) await advanceTime(1)
      stripe.forgetKeys()
    }
    const key = stripe.ledger.requests[0]?.key
    expect(await settled(outcome)).toMatchObject({
      status: 'succeeded',
      receipt: { id: key ?? (expect.any(String) as string) },
    })
    expect(stripe.ledger.usage).toMatchObject([{ eventName: 'exports', customer: 'cus_1', value: 1 }])
  })

  test('counts each background event once after a 429', { tags: 'full' }, async () => {
    const { stripe, billing } = setUp([status(429, { times: 1 })])
    billing.start()

    const queued = await settled(
      Promise.all(
        Array.from({ length: 50 }, (_, index) =>
          billing.recordUsage(used, { operationId: `job-${index}`, background: true }),
        ),
      ),
    )
    expect(queued[0]).toMatchObject({ status: 'queued' })

    await advanceTime(120_000)
    expect(stripe.ledger.usage).toHaveLength(50)
    await settled(billing.close())
  })
})

describe('age limits of a meter event', () => {
  const daysAgo = (days: number): UsageParams => ({ ...used, occurredAt: new Date(Date.now() - days * DAY_MS) })

  test('sends an event that is 34 days old', async () => {
    const { stripe, billing } = setUp()
    expect(await settled(billing.recordUsage(daysAgo(34), job))).toMatchObject({ status: 'succeeded' })
    expect(stripe.ledger.usage).toHaveLength(1)
  })

  test('cancels an event that is 36 days old without sending it', async () => {
    const { stripe, billing } = setUp()
    expect(await settled(billing.recordUsage(daysAgo(36), job))).toMatchObject({ status: 'canceled' })
    expect(stripe.ledger.requests).toHaveLength(0)
  })

  test('stops retrying after a day, because Stripe would count the event again', async () => {
    const { stripe, billing } = setUp([loseResponse({})])

    await settled(billing.recordUsage(used, job))
    stripe.faults.clear()
    await advanceTime(DAY_MS)
    const { length } = stripe.ledger.requests
    expect(await settled(billing.recordUsage(used, job))).toMatchObject({ status: 'unknown', reason: 'window-over' })
    expect(stripe.ledger.requests).toHaveLength(length)
    expect(stripe.ledger.usage).toHaveLength(1)
  })
})

test("reports unknown if Stripe's response has a different usage value", async () => {
  const { billing } = setUp([wrongReceipt({ fields: { payload: { stripe_customer_id: 'cus_1', value: '100' } } })])
  expect(await settled(billing.recordUsage(used, job))).toMatchObject({ status: 'unknown', reason: 'receipt-differs' })
})

describe('a 500 that Stripe cached under the Idempotency-Key', () => {
  test.each([false, true])(
    'retries with a new Idempotency-Key and counts the event once (already counted: %s)',
    async (afterEffect) => {
      const { stripe, billing } = setUp([savedFailure(500, { afterEffect, times: 1 })])
      expect(await settled(billing.recordUsage(used, job))).toMatchObject({ status: 'succeeded' })
      const { requests, usage } = stripe.ledger
      expect(usage).toHaveLength(1)
      expect(new Set(requests.map(({ body }) => body)).size).toBe(1)
      expect(new Set(requests.map(({ key }) => key)).size).toBe(2)
    },
  )

  test('does not extend the retry window when the Idempotency-Key changes', async () => {
    const { stripe, billing } = setUp([savedFailure(500, { afterEffect: true, times: 1 }), savedFailure(500)])

    for (const hours of [20, 5]) {
      await settled(billing.recordUsage(used, job))
      await advanceTime(hours * 3_600_000)
    }
    stripe.faults.clear()
    expect(await settled(billing.recordUsage(used, job))).toMatchObject({ status: 'unknown', reason: 'window-over' })
    expect(stripe.ledger.usage).toHaveLength(1)
  })

  test('keeps the outcome unknown if the retry with the new Idempotency-Key is rejected', async () => {
    const statuses = [500, 400]
    const headers = { 'idempotent-replayed': 'true' }
    const fetch = (): Promise<Response> =>
      Promise.resolve(Response.json({ error: { type: 'api_error' } }, { status: statuses.shift() ?? 400, headers }))
    const outcome = await settled(setUp([], { fetch }).billing.recordUsage(used, job))
    expect(outcome).toMatchObject({ status: 'unknown', reason: 'refused-unproven' })
  })
})

test('cancels usage as too-late once usefulUntil has passed', async () => {
  const usefulUntil = ({ customer, occurredAt }: { customer: string; occurredAt: Date }): Date =>
    new Date(occurredAt.getTime() + (customer === 'cus_1' ? DAY_MS : 3 * DAY_MS))
  const { stripe, billing } = setUp([status(401)], { dialect: stripeUsage({ usefulUntil }) })

  for (const customer of ['cus_1', 'cus_2'])
    await settled(billing.recordUsage({ ...used, customer }, { operationId: customer }))
  await advanceTime(DAY_MS / 2)
  stripe.faults.clear()
  const late = { ...used, occurredAt: new Date(Date.now() - 2 * DAY_MS) }
  expect(await settled(billing.recordUsage(late, job))).toMatchObject({ status: 'canceled', by: 'too-late' })

  await advanceTime(DAY_MS)
  await settled(billing.resume())
  expect(stripe.ledger.usage).toMatchObject([{ customer: 'cus_2' }])
})

test.each([999_999_999_999_999, '0.000123456789012345', '2.500000000000000000'])(
  'accepts the quantity %s within the 15-digit limit',
  async (quantity) => {
    const { stripe, billing } = setUp()
    expect(await settled(billing.recordUsage({ ...used, quantity }, job))).toMatchObject({ status: 'succeeded' })
    expect(stripe.ledger.usage).toMatchObject([{ value: Number(quantity) }])
  },
)

test.each(['at once', 'in turn'])(
  'bills all valid counts of a meter whose sum exceeds 15 digits (added %s)',
  async (how) => {
    const { stripe, billing } = setUp()
    const hours = meter(billing, 'hours', { customer: 'cus_1' })
    const ends: Promise<string>[] = []

    for (const quantity of ['0.333333333333333', 7, '0.30000000000000004', 1]) {
      ends.push(
        hours.add(quantity).then(
          () => 'counted',
          (error: unknown) => String(Object(error).field),
        ),
      )
      if (how === 'in turn') await advanceTime(1)
    }
    await advanceTime(60_000)
    expect(await Promise.all(ends)).toEqual(['counted', 'counted', 'quantity', 'counted'])
    expect(stripe.ledger.usage.reduce((sum, { value }) => sum + value, 0)).toBeCloseTo(25 / 3, 12)
  },
)

test('retryRejected() puts the new key in both the header and the body', async () => {
  const { stripe, billing } = setUp()
  const early = { ...used, occurredAt: new Date(Date.now() + 600_000) }

  expect(await settled(billing.recordUsage(early, job))).toMatchObject({ status: 'rejected' })

  await advanceTime(600_000)
  const again = retryRejected(billing, { kind: 'usage', subject: 'exports', ...job })
  expect(await settled(again)).toMatchObject({ status: 'succeeded' })

  const [first, second] = stripe.ledger.requests
  expect(second?.key).not.toBe(first?.key)
  expect(new URLSearchParams(second?.body).getAll('identifier')).toEqual([second?.key])
})

describe('input validation', () => {
  const message = async (call: Promise<unknown>): Promise<string> => String(await settled(call.catch(String)))

  test('throws for charges and credits, and stores nothing', async () => {
    const journal = memoryJournal()
    const { stripe, billing } = setUp([], { journal })
    expect(await message(billing.charge({ amount: 1, currency: 'eur' }, job))).toMatch(/charge.*takes usage only/)
    expect(await message(billing.consumeCredits({ amount: 1 }, job))).toMatch(/credits.*takes usage only/)
    expect(stripe.ledger.requests).toHaveLength(0)
    expect(await billing.find({ kind: 'charge', ...job })).toBeUndefined()
  })

  test.each<[string, UsageParams]>([
    ['customer', { meter: 'exports', quantity: 1 }],
    ['meter', { ...used, meter: 'x'.repeat(101) }],
    ['quantity', { ...used, quantity: 1_234_567_890_123_456 }],
    ['quantity', { ...used, quantity: '0.30000000000000004' }],
    ['metadata.pages', { ...used, metadata: { pages: 7 } }],
  ])('throws for usage with an invalid %s', async (field, params) => {
    const { billing } = setUp()
    expect(await message(billing.recordUsage(params, job))).toContain(`${field} must be `)
  })

  test('throws for a key of more than 100 characters', async () => {
    const { billing } = setUp()
    const idempotencyKey = 'k'.repeat(101)
    expect(await message(billing.recordUsage(used, { ...job, idempotencyKey }))).toMatch(/expected 1 to 100/)
  })
})
