/** Amounts, quantities and event times reach the server exactly as given, or are rejected. */
import { InvalidInputError, standard } from 'billonce'
import type { ChargeParams, CreditsParams, UsageParams } from 'billonce'
import { status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { setUp, settled, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }

test.each([
  [2000, 'JPY', '{"amount":2000,"currency":"JPY"}'],
  [1999, 'USD', '{"amount":1999,"currency":"USD"}'],
  [1500, 'KWD', '{"amount":1500,"currency":"KWD"}'],
  [1, 'clp', '{"amount":1,"currency":"clp"}'],
])('sends %i %s unchanged', async (amount, currency, body) => {
  const { billing, fakeApi } = setUp()
  expect(await settled(billing.charge({ amount, currency }, order))).toMatchObject({
    status: 'succeeded',
    receipt: { amount, currency },
  })
  expect(fakeApi.ledger.requests[0]?.body).toBe(body)
})

test('rejects an unknown currency unless anyCurrency is set', async () => {
  const strict = setUp()

  for (const currency of ['XQQ', 'usdt', 'Us', 'EURO', '', 'eU1', 'Usd']) {
    const asked = strict.billing.charge({ amount: 1, currency }, order)
    await expect(asked, currency).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'currency' })
  }
  expect(strict.fakeApi.ledger.requests).toHaveLength(0)

  const free = setUp({ client: { anyCurrency: true } })
  expect(await settled(free.billing.charge({ amount: 5, currency: 'xqq' }, order))).toMatchObject({
    status: 'succeeded',
  })
  expect(free.fakeApi.ledger.requests[0]?.body).toBe('{"amount":5,"currency":"xqq"}')
})

const unusable: [string, unknown][] = [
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
  ['nothing', undefined],
  ['null', null],
  ['a Number object', Object(5)],
  ['an array', [5]],
  ['true', true],
]

describe('invalid amounts', () => {
  test.each(unusable)('rejects the amount %s before storing anything', async (_what, amount) => {
    const { billing, fakeApi, journal } = setUp()
    const calls = [
      billing.charge({ amount, currency: 'eur' } as ChargeParams, order),
      billing.charge({ amount, currency: 'eur' } as ChargeParams, { ...order, background: true }),
      billing.consumeCredits({ amount } as CreditsParams, order),
    ]

    for (const call of calls) {
      const error: unknown = await call.catch((thrown: unknown) => thrown)
      expect(error).toBeInstanceOf(InvalidInputError)
      expect(error).toMatchObject({ field: 'amount', sentByThisCall: false })
    }
    expect((await journal.list({}, 10)).entries).toHaveLength(0)
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test.each(unusable.filter(([what]) => what !== '0' && what !== "'100'"))(
    'rejects the quantity %s before storing anything',
    async (_what, quantity) => {
      const { billing, fakeApi, journal } = setUp()
      const asked = billing.recordUsage({ meter: 'm', quantity } as UsageParams, order)
      await expect(asked).rejects.toMatchObject({ code: 'ERR_INVALID_INPUT', field: 'quantity' })
      expect((await journal.list({}, 10)).entries).toHaveLength(0)
      expect(fakeApi.ledger.requests).toHaveLength(0)
    },
  )
})

test('sends the largest safe integer as an amount and as a quantity', async () => {
  const { billing, fakeApi } = setUp()
  await settled(billing.charge({ amount: 9_007_199_254_740_991, currency: 'eur' }, order))
  await settled(billing.recordUsage({ meter: 'm', quantity: 9_007_199_254_740_991 }, order))
  expect(fakeApi.ledger.requests.map((request) => request.body)).toEqual([
    '{"amount":9007199254740991,"currency":"eur"}',
    '{"meter":"m","quantity":9007199254740991}',
  ])
})

test.each(['9007199254740993', '123456789012345678901234567890', '0.25', '0.000000000000000001', '0', '10.50'])(
  'sends the string quantity %s with all its digits',
  async (quantity) => {
    const { billing, fakeApi } = setUp()
    expect(await settled(billing.recordUsage({ meter: 'm', quantity }, order))).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests[0]?.body).toBe(`{"meter":"m","quantity":"${quantity}"}`)
  },
)

test.each(['', ' 1', '01', '1e3', '-1', '+1', '1.', '.5', '0x10', '1,5', '١'])(
  'rejects the malformed quantity %j',
  async (quantity) => {
    const { billing } = setUp()
    await expect(billing.recordUsage({ meter: 'm', quantity }, order)).rejects.toMatchObject({ field: 'quantity' })
  },
)

test('keeps a 19-digit number from the response, also when read from the journal', async () => {
  const reply = '{"id":"cr_1","amount":5,"balance":1234567890123456789,"other":9007199254740993,"e":1e400}'
  const { billing, anotherClient } = setUp({
    fakeApi: { faults: [status(200, { body: reply, contentType: 'application/json' })] },
  })
  const expected = {
    status: 'succeeded',
    receipt: { id: 'cr_1', balance: '1234567890123456789', reply: { other: '9007199254740993', e: '1e400' } },
  }

  expect(await settled(billing.consumeCredits({ amount: 5 }, order))).toMatchObject(expected)
  expect(await settled(anotherClient().consumeCredits({ amount: 5 }, order))).toMatchObject(expected)
})

test('detects a receipt amount that differs only above 2^53', async () => {
  const reply = '{"id":"ch_1","amount":9007199254740993,"currency":"eur"}'
  const { billing } = setUp({ fakeApi: { faults: [status(200, { body: reply, contentType: 'application/json' })] } })
  expect(await settled(billing.charge({ amount: 9_007_199_254_740_991, currency: 'eur' }, order))).toMatchObject({
    status: 'unknown',
    reason: 'receipt-differs',
  })
})

describe('a receipt that differs from the request', () => {
  const answered = (body: string) =>
    setUp({ fakeApi: { faults: [status(200, { body, contentType: 'application/json' })] } }).billing
  const differs = { status: 'unknown', delivery: 'ended', reason: 'receipt-differs', receipt: { id: 'r_1' } }
  const usage = { meter: 'exports', quantity: 3, customer: 'cus_1' }

  test.each(['"quantity":0', '"quantity":"30"', '"customer":"cus_2"', '"meter":"imports"'])(
    'is not a success for usage with %s',
    async (field) => {
      expect(await settled(answered(`{"id":"r_1",${field}}`).recordUsage(usage, order))).toMatchObject(differs)
    },
  )

  test.each(['"amount":50', '"amount":50.5', '"amount":{"value":5}', '"account":"acc_2"'])(
    'is not a success for credits with %s',
    async (field) => {
      const credits = { amount: 5, account: 'acc_1' }
      expect(await settled(answered(`{"id":"r_1",${field}}`).consumeCredits(credits, order))).toMatchObject(differs)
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
  ])('is detected down to the 18th decimal: %s', async (quantity, outcome) => {
    const billing = answered(`{"id":"r_1","quantity":${quantity}}`)
    const asked = { meter: 'exports', quantity: '0.123456789012345678' }
    expect((await settled(billing.recordUsage(asked, order))).status).toBe(outcome)
  })

  test('is a success if the dialect does not compare that field', async () => {
    const { billing } = setUp({
      client: { dialect: standard({ repeats: { usage: ['meter'] } }) },
      fakeApi: { faults: [status(200, { body: { id: 'us_1', meter: 'exports', quantity: 1207 } })] },
    })
    expect(await settled(billing.recordUsage(usage, order))).toMatchObject({ status: 'succeeded' })
  })
})

test('rejects a misspelled parameter instead of dropping it', async () => {
  const { billing, fakeApi } = setUp()
  const params = { amount: 5, currency: 'eur', paymentMehtod: 'pm_1' } as ChargeParams
  await expect(billing.charge(params, order)).rejects.toMatchObject({ field: 'paymentMehtod' })
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

describe('event times', () => {
  const HOUR_MS = 3_600_000
  const usage = { meter: 'm', quantity: 1 }

  test('sends occurredAt only if it is given', async () => {
    const { billing, fakeApi } = setUp()
    const at = new Date(Date.now())

    await settled(billing.recordUsage({ ...usage, occurredAt: at }, order))
    await settled(billing.recordUsage(usage, { operationId: 'order-2' }))
    expect(fakeApi.ledger.requests.map((request) => JSON.parse(request.body) as object)).toEqual([
      { ...usage, occurredAt: at.toISOString() },
      usage,
    ])
  })

  test('treats a Date and a string for the same instant as one operation', async () => {
    const { billing, fakeApi } = setUp()
    const at = Math.floor(Date.now() / 1000) * 1000

    await settled(billing.recordUsage({ ...usage, occurredAt: new Date(at) }, order))
    const text = new Date(at).toISOString().replace('.000Z', '+00:00')
    expect(await settled(billing.recordUsage({ ...usage, occurredAt: text }, order))).toMatchObject({
      source: 'journal',
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test.each(['2026-11-30', '2026-11-30T18:00:00', 'yesterday', '', new Date(Number.NaN)])(
    'rejects %s as occurredAt',
    async (occurredAt) => {
      const { billing } = setUp()
      await expect(billing.recordUsage({ ...usage, occurredAt }, order)).rejects.toMatchObject({ field: 'occurredAt' })
    },
  )

  test('reports unknown, not deferred, for a rate-limited event that is older than the journal', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
    const outcome = await settled(billing.recordUsage(usage, { ...order, eventAtMs: Date.now() - HOUR_MS }))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', reason: 'rate-limited' })
    expect(await settled(billing.recordUsage(usage, order))).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test.each(['eventAtMs', 'occurredAt'] as const)(
    'does not send an event that is older than both the journal and the key retention (%s)',
    async (which) => {
      const { billing, anotherClient, fakeApi } = setUp()
      const atMs = Date.now() - 24 * HOUR_MS

      const outcome = await settled(
        which === 'eventAtMs'
          ? billing.recordUsage(usage, { ...order, eventAtMs: atMs })
          : billing.recordUsage({ ...usage, occurredAt: new Date(atMs) }, order),
      )
      expect(outcome).toMatchObject({
        status: 'unknown',
        delivery: 'ended',
        reason: 'may-predate-journal',
        attempts: 0,
      })
      expect(await settled(anotherClient().resume())).toMatchObject({ total: 0, needEvidence: { unknown: 1 } })
      expect(fakeApi.ledger.requests).toHaveLength(0)
    },
  )

  test('does not send an expired event in the background either', async () => {
    const { billing, fakeApi } = setUp()
    const late = { ...order, eventAtMs: Date.now() - 24 * HOUR_MS, background: true }
    expect(await settled(billing.recordUsage(usage, late))).toMatchObject({
      status: 'unknown',
      reason: 'may-predate-journal',
    })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('sends a ten-day-old event with names: "own"', async () => {
    const { billing, fakeApi } = setUp({ client: { operationIds: 'local' } })
    const late = { ...order, eventAtMs: Date.now() - 240 * HOUR_MS }
    expect(await settled(billing.recordUsage(usage, late))).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('rejects an invalid event time', async () => {
    const { billing } = setUp()

    await expect(billing.recordUsage(usage, { ...order, eventAtMs: 1_796_061_600 })).rejects.toThrow(
      'pass milliseconds',
    )
    for (const eventAtMs of [
      Number.NaN,
      Infinity,
      Date.now() * 1000,
      '1' as unknown as number,
      new Date() as unknown as number,
    ]) {
      await expect(billing.recordUsage(usage, { ...order, eventAtMs })).rejects.toMatchObject({ field: 'eventAtMs' })
    }
  })
})
