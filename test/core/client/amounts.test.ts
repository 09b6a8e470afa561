/** Amounts, quantities and event times reach the server exactly as given, or are rejected. */
import { apiDialect, InvalidInputError, jsonWrite, standard } from 'billonce'
import type { ChargeParams, CreditsParams, UsageParams } from 'billonce'
import { prune } from 'billonce/admin'
import { status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { advanceTime, BASE_URL, SCOPE, setUp, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const PAGE_SIZE = 10

/** The server responds to every request with a 200 and this JSON. It is a string so that no digits are rounded. */
function setUpResponse(body: string) {
  return setUp({ fakeApi: { faults: [status(200, { body, contentType: 'application/json' })] } })
}

test.each([
  [2000, 'JPY', '{"amount":2000,"currency":"JPY"}'],
  [1999, 'USD', '{"amount":1999,"currency":"USD"}'],
  [1500, 'KWD', '{"amount":1500,"currency":"KWD"}'],
  [1, 'clp', '{"amount":1,"currency":"clp"}'],
])('sends %i %s without converting the amount or the currency', async (amount, currency, expectedBody) => {
  const { billing, fakeApi } = setUp()

  const outcome = await settled(billing.charge({ amount, currency }, order))

  expect(outcome).toMatchObject({ status: 'succeeded', receipt: { amount, currency } })
  expect(fakeApi.ledger.requests[0]?.body).toBe(expectedBody)
})

describe("a charge's outcome", () => {
  const price = { amount: 1999, currency: 'USD' }
  const inDollars = apiDialect({
    name: 'shop',
    key: { header: 'Idempotency-Key' },
    writes: {
      charge: {
        body: ({ amount, currency }) => ({ amount: amount / 100, currency: currency.toLowerCase() }),
        read: ({ status }) => ({ status: status === 200 ? 'succeeded' : 'rejected' }),
      },
    },
  })

  test.each([
    [200, 'succeeded'],
    [402, 'rejected'],
  ])('has the price of the call after a %i, in its handler and after pruning too', async (code, result) => {
    const charge = vi.fn()
    const { billing } = setUp({
      fakeApi: { faults: [status(code, { body: {} })] },
      client: { dialect: inDollars, onSettled: { charge } },
    })
    const expected = { status: result, ...price }

    expect(await settled(billing.charge(price, order))).toMatchObject(expected)
    expect(charge.mock.calls[0]?.[0]).toMatchObject(expected)

    await advanceTime(100 * DAY_MS)
    expect(await settled(prune(billing))).toMatchObject({ bodies: 1 })
    expect(await billing.find({ kind: 'charge', ...order })).toMatchObject(expected)
  })

  test('is the only one with a price', async () => {
    const outcome = await settled(setUp().billing.consumeCredits({ amount: 5 }, order))

    expect(outcome).not.toHaveProperty('amount')
  })
})

test('rejects an unknown or malformed currency', async () => {
  const { billing, fakeApi } = setUp()

  for (const currency of ['XQQ', 'usdt', 'Us', 'EURO', '', 'eU1', 'Usd']) {
    const call = billing.charge({ amount: 1, currency }, order)
    await expect(call, currency).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'currency' })
  }

  expect(fakeApi.ledger.requests).toHaveLength(0)
})

test('sends an unknown currency if anyCurrency is set', async () => {
  const { billing, fakeApi } = setUp({ client: { anyCurrency: true } })

  const outcome = await settled(billing.charge({ amount: 5, currency: 'xqq' }, order))

  expect(outcome).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.requests[0]?.body).toBe('{"amount":5,"currency":"xqq"}')
})

const invalidAmounts: [label: string, value: unknown][] = [
  ['19.99', 19.99],
  ['80.605 * 100', 80.605 * 100],
  ['0.1 + 0.2', 0.1 + 0.2],
  ['1e21', 1e21],
  ['-0', -0],
  ['-1', -1],
  ['0', 0],
  ['NaN', Number.NaN],
  ['Infinity', Infinity],
  ["'100'", '100'],
  ['2^53', 2 ** 53],
  ['2^53 + 2', 2 ** 53 + 2],
  ['100n', 100n],
  ['undefined', undefined],
  ['null', null],
  ['a Number object', Object(5)],
  ['an array', [5]],
  ['true', true],
]

// Unlike an amount, a quantity may be zero or a decimal string.
const invalidQuantities = invalidAmounts.filter(([label]) => label !== '0' && label !== "'100'")

describe('invalid amounts and quantities', () => {
  test.each(invalidAmounts)('rejects the amount %s before storing anything', async (_label, amount) => {
    const { billing, fakeApi, journal } = setUp()

    const calls = {
      charge: billing.charge({ amount, currency: 'eur' } as ChargeParams, order),
      backgroundCharge: billing.charge({ amount, currency: 'eur' } as ChargeParams, { ...order, background: true }),
      credits: billing.consumeCredits({ amount } as CreditsParams, order),
    }

    for (const [name, call] of Object.entries(calls)) {
      const error: unknown = await call.catch((thrown: unknown) => thrown)
      expect(error, name).toBeInstanceOf(InvalidInputError)
      expect(error, name).toMatchObject({ field: 'amount', sentByThisCall: false })
    }
    expect((await journal.list({}, PAGE_SIZE)).entries).toHaveLength(0)
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test.each(invalidQuantities)('rejects the quantity %s before storing anything', async (_label, quantity) => {
    const { billing, fakeApi, journal } = setUp()

    const call = billing.recordUsage({ meter: 'm', quantity } as UsageParams, order)

    await expect(call).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'quantity' })
    expect((await journal.list({}, PAGE_SIZE)).entries).toHaveLength(0)
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })
})

test('sends the largest safe integer as an amount and as a quantity', async () => {
  const { billing, fakeApi } = setUp()

  await settled(billing.charge({ amount: Number.MAX_SAFE_INTEGER, currency: 'eur' }, order))
  await settled(billing.recordUsage({ meter: 'm', quantity: Number.MAX_SAFE_INTEGER }, order))

  expect(fakeApi.ledger.requests.map((request) => request.body)).toEqual([
    '{"amount":9007199254740991,"currency":"eur"}',
    '{"meter":"m","quantity":9007199254740991}',
  ])
})

test.each(['9007199254740993', '123456789012345678901234567890', '0.25', '0.000000000000000001', '0', '10.50'])(
  'sends the string quantity %s with all its digits',
  async (quantity) => {
    const { billing, fakeApi } = setUp()

    const outcome = await settled(billing.recordUsage({ meter: 'm', quantity }, order))

    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests[0]?.body).toBe(`{"meter":"m","quantity":"${quantity}"}`)
  },
)

test.each(['', ' 1', '01', '1e3', '-1', '+1', '1.', '.5', '0x10', '1,5', '١'])(
  'rejects the malformed quantity %j',
  async (quantity) => {
    const { billing } = setUp()

    const call = billing.recordUsage({ meter: 'm', quantity }, order)

    await expect(call).rejects.toMatchObject({ field: 'quantity' })
  },
)

test('returns very large numbers in a receipt as exact strings, from the server and from the journal', async () => {
  const body = '{"id":"cr_1","amount":5,"balance":1234567890123456789,"other":9007199254740993,"e":1e400}'
  const { billing, anotherClient } = setUpResponse(body)

  const fromServer = await settled(billing.consumeCredits({ amount: 5 }, order))
  const fromJournal = await settled(anotherClient().consumeCredits({ amount: 5 }, order))

  const expected = {
    status: 'succeeded',
    receipt: { id: 'cr_1', balance: '1234567890123456789', reply: { other: '9007199254740993', e: '1e400' } },
  }
  expect(fromServer).toMatchObject(expected)
  expect(fromJournal).toMatchObject(expected)
})

test('reports unknown if the receipt has a different amount just above the largest safe integer', async () => {
  const { billing } = setUpResponse('{"id":"ch_1","amount":9007199254740993,"currency":"eur"}')

  const outcome = await settled(billing.charge({ amount: Number.MAX_SAFE_INTEGER, currency: 'eur' }, order))

  expect(outcome).toMatchObject({ status: 'unknown', reason: 'receipt-differs' })
})

describe('comparing the receipt with the request', () => {
  const receiptDiffers = { status: 'unknown', delivery: 'ended', reason: 'receipt-differs', receipt: { id: 'r_1' } }
  const usage = { meter: 'exports', quantity: 3, customer: 'cus_1' }

  test.each(['"quantity":0', '"quantity":"30"', '"customer":"cus_2"', '"meter":"imports"'])(
    'reports unknown if a usage receipt differs by having %s',
    async (field) => {
      const { billing } = setUpResponse(`{"id":"r_1",${field}}`)

      const outcome = await settled(billing.recordUsage(usage, order))

      expect(outcome).toMatchObject(receiptDiffers)
    },
  )

  test.each(['"amount":50', '"amount":50.5', '"amount":{"value":5}', '"account":"acc_2"'])(
    'reports unknown if a credits receipt differs by having %s',
    async (field) => {
      const { billing } = setUpResponse(`{"id":"r_1",${field}}`)

      const outcome = await settled(billing.consumeCredits({ amount: 5, account: 'acc_1' }, order))

      expect(outcome).toMatchObject(receiptDiffers)
    },
  )

  // As JavaScript numbers, these are all 0.12345678901234568.
  test.each([
    ['0.123456789012345678', 'succeeded'],
    ['"0.123456789012345678"', 'succeeded'],
    ['0.1234567890123456780', 'succeeded'],
    ['0.123456789012345679', 'unknown'],
    ['"0.123456789012345679"', 'unknown'],
    ['0.12345678901234568', 'unknown'],
  ])('compares all 18 decimals, and reports a receipt for %s as %s', async (receiptQuantity, expectedStatus) => {
    const { billing } = setUpResponse(`{"id":"r_1","quantity":${receiptQuantity}}`)

    const outcome = await settled(billing.recordUsage({ meter: 'exports', quantity: '0.123456789012345678' }, order))

    expect(outcome.status).toBe(expectedStatus)
  })

  test('ignores a difference in a field that the dialect does not compare', async () => {
    const runningTotal = 1207
    const { billing } = setUp({
      client: { dialect: standard({ repeats: { usage: ['meter'] } }) },
      fakeApi: { faults: [status(200, { body: { id: 'us_1', meter: 'exports', quantity: runningTotal } })] },
    })

    const outcome = await settled(billing.recordUsage(usage, order))

    expect(outcome).toMatchObject({ status: 'succeeded' })
  })
})

test('rejects a misspelled parameter instead of dropping it', async () => {
  const { billing, fakeApi } = setUp()
  const params = { amount: 5, currency: 'eur', paymentMehtod: 'pm_1' } as ChargeParams

  const call = billing.charge(params, order)

  await expect(call).rejects.toMatchObject({ field: 'paymentMehtod' })
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

describe('event times', () => {
  const HOUR_MS = 3_600_000
  const DAY_MS = 24 * HOUR_MS
  /** How long the server remembers a key, by default. */
  const KEY_RETENTION_MS = DAY_MS
  const usage = { meter: 'm', quantity: 1 }

  test('sends occurredAt only if it is given', async () => {
    const { billing, fakeApi } = setUp()
    const occurredAt = new Date()

    await settled(billing.recordUsage({ ...usage, occurredAt }, order))
    await settled(billing.recordUsage(usage, { operationId: 'order-2' }))

    const bodies = fakeApi.ledger.requests.map((request) => JSON.parse(request.body) as object)
    expect(bodies).toEqual([{ ...usage, occurredAt: occurredAt.toISOString() }, usage])
  })

  test('treats a Date and a string for the same instant as one operation', async () => {
    const { billing, fakeApi } = setUp()
    const wholeSecondMs = Math.floor(Date.now() / 1000) * 1000
    const asDate = new Date(wholeSecondMs)
    const asString = asDate.toISOString().replace('.000Z', '+00:00')
    await settled(billing.recordUsage({ ...usage, occurredAt: asDate }, order))

    const repeated = await settled(billing.recordUsage({ ...usage, occurredAt: asString }, order))

    expect(repeated).toMatchObject({ source: 'journal' })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test.each(['2026-11-30', '2026-11-30T18:00:00', 'yesterday', '', new Date(Number.NaN)])(
    'rejects %s as occurredAt',
    async (occurredAt) => {
      const { billing } = setUp()

      const call = billing.recordUsage({ ...usage, occurredAt }, order)

      await expect(call).rejects.toMatchObject({ field: 'occurredAt' })
    },
  )

  // Each test starts a new journal, which cannot know whether an earlier event has already been sent.
  test('reports unknown, not deferred, for a rate-limited event that is older than the journal', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })

    const outcome = await settled(billing.recordUsage(usage, { ...order, eventAtMs: Date.now() - HOUR_MS }))

    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'rate-limited' })

    const repeated = await settled(billing.recordUsage(usage, order))

    expect(repeated).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test.each(['eventAtMs', 'occurredAt'] as const)(
    'does not send an event whose %s is older than both the journal and the key window',
    async (timeField) => {
      const { billing, anotherClient, fakeApi } = setUp()
      const eventAtMs = Date.now() - KEY_RETENTION_MS

      const outcome = await settled(
        timeField === 'eventAtMs'
          ? billing.recordUsage(usage, { ...order, eventAtMs })
          : billing.recordUsage({ ...usage, occurredAt: new Date(eventAtMs) }, order),
      )

      expect(outcome).toMatchObject({
        status: 'unknown',
        delivery: 'ended',
        reason: 'may-predate-journal',
        attempts: 0,
      })

      const resumed = await settled(anotherClient().resume())

      expect(resumed).toMatchObject({ total: 0, needEvidence: { unknown: 1 } })
      expect(fakeApi.ledger.requests).toHaveLength(0)
    },
  )

  test('does not queue a background event that is older than both the journal and the key window', async () => {
    const { billing, fakeApi } = setUp()
    const eventAtMs = Date.now() - KEY_RETENTION_MS

    const outcome = await settled(billing.recordUsage(usage, { ...order, eventAtMs, background: true }))

    expect(outcome).toMatchObject({ status: 'unknown', reason: 'may-predate-journal' })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('sends a ten-day-old event if operationIds is "local"', async () => {
    const { billing, fakeApi } = setUp({ client: { operationIds: 'local' } })
    const eventAtMs = Date.now() - 10 * DAY_MS

    const outcome = await settled(billing.recordUsage(usage, { ...order, eventAtMs }))

    expect(outcome).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('rejects an eventAtMs that is not a time in milliseconds', async () => {
    const { billing } = setUp()
    const inSeconds = 1_796_061_600
    const inMicroseconds = Date.now() * 1000
    const recordAt = (time: unknown) => billing.recordUsage(usage, { ...order, eventAtMs: time as number })

    await expect(recordAt(inSeconds)).rejects.toThrow('pass milliseconds')

    for (const time of [Number.NaN, Infinity, inMicroseconds, '1', new Date()]) {
      await expect(recordAt(time), String(time)).rejects.toMatchObject({ field: 'eventAtMs' })
    }
  })
})

test.each([
  ['x', 1_000_000],
  ['€', 333_334],
])('rejects parameters of over 1 MB, and stores nothing (%s)', async (character, count) => {
  const { billing, fakeApi, journal } = setUp()
  const record = (length: number) =>
    settled(
      billing.recordUsage({ meter: 'tokens', quantity: 1, metadata: { prompt: character.repeat(length) } }, order),
    )

  await expect(record(count)).rejects.toMatchObject({ field: 'params', message: expect.stringContaining('1 MB') })
  expect((await journal.list({}, 1)).entries).toEqual([])

  expect(await record(count - 100)).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('rejects a large Buffer or array without reading its items', { tags: 'full' }, async () => {
  const { billing } = setUp()
  const read = vi.fn<() => number>(() => 0)
  const file = Object.assign(Buffer.alloc(2_000_000), { toJSON: read })
  const rows = Object.defineProperty(Array.from({ length: 600_000 }), 0, { get: read })

  for (const metadata of [{ file }, { rows }]) {
    const call = billing.recordUsage({ meter: 'pages', quantity: 1, metadata }, order)
    await expect(settled(call)).rejects.toMatchObject({ field: 'metadata', message: expect.stringContaining('1 MB') })
  }

  expect(read).not.toHaveBeenCalled()
})

test.each([
  ['numbers', Array.from({ length: 499_900 }, () => 0)],
  ['objects', Array.from({ length: 142_800 }, () => ({ '': 0, left: undefined }))],
])('accepts just under 1 MB of %s', { tags: 'full' }, async (_, rows) => {
  const { billing } = setUp({ client: { fetch: async () => Response.json({ id: 'us_1' }) } })

  const outcome = await settled(billing.recordUsage({ meter: 'pages', quantity: 1, metadata: { rows } }, order))

  expect(outcome.status).toBe('succeeded')
})

test('accepts a file of over 1 MB that readParams does not send', { tags: 'full' }, async () => {
  const readParams = ({ file }: { file: Buffer }) => ({ bytes: file.length })
  const upload = jsonWrite({ kind: 'upload', path: 'v1/uploads', readParams })
  const { billing } = setUp({ client: { writes: [upload], fetch: async () => Response.json({ id: 'up_1' }) } })

  const outcome = await settled(billing.write(upload, { file: Buffer.alloc(1_100_000) }, order))

  expect(outcome.status).toBe('succeeded')
})

test('still sends a stored write of over 1 MB', async () => {
  const { billing, journal } = setUp({ client: { fetch: async () => Response.json({ id: 'us_1' }) } })
  const body = JSON.stringify({ prompt: 'x'.repeat(2_000_000) })
  const sample = { endpoint: BASE_URL, scope: SCOPE, kind: 'usage', subject: 'tokens', key: 'key-1', body }
  await journal.insert(sampleEntry({ ...sample, namedAtMs: Date.now() }), [])

  expect(await settled(billing.resume())).toMatchObject({ succeeded: 1 })
})
