/** The dialects of Polar and Lago, at the responses in which those servers differ from other usage providers. */
import type { BillingClientOptions } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { fetchInBatches } from 'billonce/batch'
import { lago, polar } from 'billonce/usage'
import type { BatchDialect } from 'billonce/usage'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { advanceTime, settled, setUp, virtualTime } from '../support/world.ts'
import { FakeProvider } from './fake-provider.ts'

virtualTime()

const MALFORMED = { metadata: { team: '' } }
const UNKNOWN_CUSTOMER = { customer: 'nobody' }
const byPolarId = polar({ customerField: 'customer_id' })

function connect(dialect: BatchDialect, options: Partial<BillingClientOptions> = {}) {
  const server = new FakeProvider(dialect.name as 'polar' | 'lago')
  const fetch = fetchInBatches(dialect.batches, { fetch: server.fetch })
  const { billing } = setUp({ client: { dialect, fetch, concurrency: 100, ...options } })
  const usage = { meter: 'pages', quantity: 1, customer: 'c1' }

  const record = (events: object[], background = false) =>
    settled(
      Promise.all(
        events.map((own, n) => billing.recordUsage({ ...usage, ...own }, { operationId: `${n}`, background })),
      ),
    )
  const report = async (...events: object[]) => (await record(events)).map(({ status }) => status)
  const listBatchSizes = () => server.requests.map(({ body }) => JSON.parse(body).events?.length ?? 1)
  return { billing, listBatchSizes, record, report, server }
}

describe('Polar', () => {
  test('20 invalid events among 2,000 cost two more requests each', { tags: 'full' }, async () => {
    const { report, server } = connect(polar())
    const events = Array.from({ length: 2000 }, (_, n) => (n % 100 === 50 ? MALFORMED : {}))

    const statuses = await report(...events)

    expect(server.requests.length).toBeLessThanOrEqual(20 + 2 * 20)
    expect(statuses).toEqual(events.map((event) => (event === MALFORMED ? 'rejected' : 'succeeded')))
    expect(server.sum).toBe(1980)
  })

  test('rejects both kinds of invalid event, although a 422 names only one', async () => {
    const { report, server } = connect(byPolarId)

    expect(await report({}, MALFORMED, UNKNOWN_CUSTOMER, {})).toEqual([
      'succeeded',
      'rejected',
      'rejected',
      'succeeded',
    ])
    expect(server.sum).toBe(2)
  })

  test('counts each event once if the response to the second batch is lost', async () => {
    const { listBatchSizes, report, server } = connect(polar())
    server.faults = [undefined, undefined, 'reply lost']

    expect(await report({}, MALFORMED, {}, {})).toEqual(['succeeded', 'rejected', 'succeeded', 'succeeded'])
    expect(listBatchSizes().slice(0, 3)).toEqual([4, 1, 3])
    expect(server.sum).toBe(3)
  })

  test('does not trust a rejection after the response to the second batch was lost', async () => {
    const { report, server } = connect(byPolarId, { retry: { maxAttempts: 1 } })
    server.faults = [undefined, undefined, 'reply lost']
    await report(MALFORMED, {}, {})

    server.badCustomer = 'c1'
    await advanceTime(3_600_000)

    expect(await report(MALFORMED, {}, {})).toEqual(['rejected', 'unknown', 'unknown'])
    expect(server.sum).toBe(2)
  })

  test.each([
    ['metadata.team', MALFORMED],
    ['metadata.note', { metadata: { note: 'x'.repeat(501) } }],
    ['metadata._cost', { metadata: { _cost: { amount: 0.1 + 0.2, currency: 'usd' } } }],
    ['name', { meter: 'x'.repeat(129) }],
    ['customer_id', UNKNOWN_CUSTOMER],
  ])("a rejection's message names the field %s", async (field, event) => {
    const [, outcome] = await connect(byPolarId).record([{ metadata: { other: null } }, event])

    expect(outcome).toMatchObject({ rejection: { message: expect.stringContaining(`${field}: `) } })
  })

  test("sends Polar's own nested metadata", async () => {
    expect(await connect(polar()).report({ metadata: { _cost: { amount: 0.3, currency: 'usd' } } })).toEqual([
      'succeeded',
    ])
  })

  test('an unknown external ID succeeds without an alert, and counts only once a customer has it', async () => {
    const { billing, report, server } = connect(polar())

    expect(await report(UNKNOWN_CUSTOMER)).toEqual(['succeeded'])
    expect(await findAlerts(billing, { olderThanMs: 0 })).toEqual([])
    expect(server.sum).toBe(0)

    server.badCustomer = ''
    expect(server.sum).toBe(1)
  })

  test('without batches, waits out the rate limit and counts each event once', { tags: 'full' }, async () => {
    const server = new FakeProvider('polar')
    const { billing, record } = connect(polar(), { fetch: server.fetch })
    billing.start()

    await record(
      Array.from({ length: 520 }, () => ({})),
      true,
    )
    await advanceTime(30_000)
    expect(server.sum).toBe(500)

    await advanceTime(300_000)
    expect(server.sum).toBe(520)
  })

  test('defers a whole batch after a 429 without a body', async () => {
    const { report, server } = connect(polar(), { retry: { maxAttempts: 1 } })
    server.faults = [new Response(null, { status: 429, headers: { 'retry-after': '60' } })]

    expect(await report({}, {})).toEqual(['deferred', 'deferred'])
    expect(server.requests).toHaveLength(1)
  })

  test.each([
    [401, { error: 'invalid_token', error_description: 'Unknown token' }, 'unauthorized'],
    [401, { error: 'Unauthorized', detail: 'Unauthorized' }, 'unauthorized'],
    [403, { error: 'insufficient_scope' }, 'unauthorized'],
    [404, { detail: 'Not Found' }, 'misrouted'],
  ])('keeps an event after a %i with %j', async (status, json, reason) => {
    const { record, server } = connect(polar(), { retry: { maxAttempts: 1 } })
    server.faults = [Response.json(json, { status })]

    expect(await record([{}])).toMatchObject([{ status: 'deferred', reason }])
  })
})

describe('Lago', () => {
  test('counts the new event of a batch that is rolled back for two duplicates', async () => {
    const { listBatchSizes, report, server } = connect(lago())
    await connect(lago(), { fetch: server.fetch }).report({}, {})

    expect(await report({}, {}, {})).toEqual(['succeeded', 'succeeded', 'succeeded'])
    expect(listBatchSizes()).toContain(3)
    expect(server.sum).toBe(3)
  })

  test('an unknown subscription succeeds, and is not billed', async () => {
    const { report, server } = connect(lago())

    expect(await report(UNKNOWN_CUSTOMER)).toEqual(['succeeded'])
    expect(server.sum).toBe(0)
  })

  test('rejects an event after a validation error that is not about a duplicate', async () => {
    const { report, server } = connect(lago())
    const json = { code: 'validation_errors', error_details: { code: ['value_is_invalid'] } }
    server.faults = [Response.json(json, { status: 422 }), Response.json(json, { status: 422 })]

    expect(await report({}, {})).toEqual(['rejected', 'succeeded'])
  })

  test.each(
    casesOfRun([
      ['large metadata', 'x'.repeat(2800)],
      ['a NUL', 'a\0b'],
    ]),
  )(
    'an event with %s stays unknown with an alert, and the rest of its batch is counted',
    { tags: 'full' },
    async (_, note) => {
      const { billing, record, server } = connect(lago())
      billing.start()

      await record([{}, { metadata: { note } }, {}], true)
      await advanceTime(3_600_000)

      expect(server.sum).toBe(2)
      expect(await billing.find({ kind: 'usage', operationId: '1' })).toMatchObject({ status: 'unknown' })
      expect(await findAlerts(billing)).toMatchObject([{ reason: 'undelivered', operationId: '1' }])
    },
  )
})
