/** How often and how long a call retries, whatever `Retry-After` says and however the clock changes. */
import { createBillingClient, InvalidInputError, standard } from 'billonce'
import { delay, loseResponse, stall, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { coffee, advanceTime, flushPending, settled, setUp, listAllEntries, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests } from './fault-injection.ts'

virtualTime()

const order = { operationId: 'order-1' }

describe('Retry-After', () => {
  test.each(['2147483', '2147484', '9999999999', '99999999999999999999', '99999999999999999999999.5'])(
    'of %s seconds schedules a later retry instead of retrying at once or blocking the call',
    async (seconds) => {
      const { billing, fakeApi } = setUp({
        fakeApi: { faults: [status(503, { headers: { 'Retry-After': seconds } })] },
      })
      const asked = billing.charge(coffee, order)

      await advanceTime(2000)
      expect(fakeApi.ledger.requests).toHaveLength(1)

      const outcome = await settled(asked)
      expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 1 })

      const waitMs = 'retryAfterMs' in outcome ? outcome.retryAfterMs : 0
      // A quarter of the key window.
      expect(waitMs).toBeGreaterThan(5.74 * 3_600_000)
      expect(waitMs).toBeLessThanOrEqual(5.75 * 3_600_000 + 500)
    },
  )

  test('is clamped in background delivery, which then retries', async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '9999999999' } })] },
    })

    await settled(billing.charge(coffee, order))
    const stop = anotherClient().start()
    await advanceTime(5.7 * 3_600_000)
    expect(fakeApi.ledger.requests).toHaveLength(1)

    await advanceTime(200_000)
    expect(fakeApi.ledger.requests).toHaveLength(2)
    expect(fakeApi.ledger.effects).toHaveLength(1)
    stop()
  })

  test('never overflows a timer', async () => {
    const spy = vi.spyOn(globalThis, 'setTimeout')
    const { billing, anotherClient } = setUp({
      fakeApi: { faults: [status(503, { headers: { 'Retry-After': '99999999999999999999' } })] },
    })

    await settled(billing.charge(coffee, order))
    const stop = anotherClient().start()
    await advanceTime(100_000)
    stop()
    for (const [, ms] of spy.mock.calls) {
      expect(ms ?? 0).toBeGreaterThanOrEqual(0)
      expect(ms ?? 0).toBeLessThan(2 ** 31)
    }
    spy.mockRestore()
  })

  test("is measured against the server's clock if it is a date", async () => {
    const date = Date.UTC(2001, 0, 1)
    const { billing, fakeApi } = setUp({
      fakeApi: {
        faults: [
          status(503, {
            attempt: 1,
            headers: { date: new Date(date).toUTCString(), 'Retry-After': new Date(date + 20_000).toUTCString() },
          }),
        ],
      },
    })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })

    const [one, two] = fakeApi.ledger.requests.map((request) => request.atMs)
    expect(two! - one!).toBeGreaterThanOrEqual(20_000)
    expect(two! - one!).toBeLessThan(21_000)
  })

  test('is ignored if it cannot be parsed', async () => {
    const { billing, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': 'soon' } })] },
    })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    const [one, two] = fakeApi.ledger.requests.map((request) => request.atMs)
    expect(two! - one!).toBeLessThanOrEqual(500)
  })
})

describe('deadlines and attempt limits', () => {
  const budget = { deadlineMs: 30_000, maxAttempts: 100, baseDelayMs: 1000 } as const

  test.each([0, 3_600_000, -3_600_000, 600_000, -600_000])(
    'a clock change of %i ms neither shortens nor extends a 30 s deadline',
    async (stepMs) => {
      const { billing, fakeApi } = setUp({
        client: { retry: budget },
        fakeApi: { faults: [status(503, { headers: { 'Retry-After': '1' } })] },
      })
      const began = performance.now()
      let endedAt = Number.NaN
      const asked = billing.charge(coffee, order).finally(() => {
        endedAt = performance.now()
      })
      const sentAt: number[] = []
      billing.subscribe((event) => {
        if (event.type === 'attempt-began') sentAt.push(performance.now() - began)
      })

      await advanceTime(5_500)
      vi.setSystemTime(Date.now() + stepMs)
      const outcome = await settled(asked)
      expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues' })
      // The remaining time may be too short for the next delay.
      expect(endedAt - began).toBeGreaterThanOrEqual(27_500)
      expect(endedAt - began).toBeLessThanOrEqual(30_100)
      expect(sentAt.some((ms) => ms > 25_000)).toBe(true)
      expectIdenticalRequests(fakeApi)
    },
  )

  test('applies the deadline across attempts, and still stores the result of a request in flight', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [delay(20_000)] } })
    const began = performance.now()
    const asked = billing.charge(coffee, { ...order, deadlineMs: 5000 })

    const outcome = await settled(asked)
    expect(performance.now() - began).toBe(5000)
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 1 })

    await advanceTime(20_000)
    expect(await settled(billing.find({ kind: 'charge', ...order }))).toMatchObject({
      status: 'succeeded',
      attempts: 1,
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test("starts no attempt after the only caller's deadline", async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503)] } })
    await settled(billing.charge(coffee, { ...order, deadlineMs: 100 }))
    const sent = fakeApi.ledger.requests.length
    await advanceTime(600_000)
    expect(fakeApi.ledger.requests).toHaveLength(sent)
  })

  test.each([0, -1, Number.NaN, Infinity, 2 ** 31, '5' as unknown as number])(
    'rejects a deadline of %s',
    async (deadlineMs) => {
      const { billing, fakeApi } = setUp()
      await expect(billing.charge(coffee, { ...order, deadlineMs })).rejects.toMatchObject({ field: 'deadlineMs' })
      expect(fakeApi.ledger.requests).toHaveLength(0)
    },
  )

  test('sends exactly three requests for three attempts if the server always returns 503', async () => {
    const { billing, fakeApi } = setUp({ client: { retry: { maxAttempts: 3 } }, fakeApi: { faults: [status(503)] } })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 3 })
    await advanceTime(600_000)
    expect(fakeApi.ledger.requests).toHaveLength(3)
    expectIdenticalRequests(fakeApi)
  })

  test('sends exactly three requests for three attempts if the server always hangs', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { maxAttempts: 3, attemptTimeoutMs: 1000 } },
      fakeApi: { faults: [stall()] },
    })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 3 })
    await advanceTime(600_000)
    expect(fakeApi.ledger.requests).toHaveLength(3)
  })

  test.each([{ limit: 5 }, { retries: 5 }, { methods: ['post'] }, { statusCodes: [503] }])(
    'rejects the retry options of other HTTP libraries: %o',
    (retry) => {
      const options = { baseUrl: 'https://billing.test', scope: 's', retry: retry as object }
      expect(() => createBillingClient(options)).toThrow(InvalidInputError)
    },
  )

  test('retries after a timeout', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [stall({ attempt: 1 })] } })
    const began = performance.now()

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(performance.now() - began).toBeGreaterThanOrEqual(30_000)
    expect(performance.now() - began).toBeLessThan(31_000)

    const [view] = await listAllEntries(billing)
    expect(view?.attempts[0]).toMatchObject({ result: 'unclear', why: 'timeout' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })

  test('applies the attempt timeout to the response body too', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs: 500 } },
      fakeApi: { faults: [stall({ attempt: 1, after: 'headers' })] },
    })
    const began = performance.now()

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(performance.now() - began).toBeGreaterThanOrEqual(500)
    expect(performance.now() - began).toBeLessThan(1100)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('times out even if fetch ignores its signal', async () => {
    const { billing, fakeApi } = setUp({ client: { retry: { attemptTimeoutMs: 500, maxAttempts: 2 } } })
    let calls = 0
    const deaf = setUp({
      client: {
        retry: { attemptTimeoutMs: 500, maxAttempts: 2 },
        fetch: ((input: string, init: RequestInit) => {
          calls += 1
          return calls === 1 ? new Promise<Response>(() => {}) : fakeApi.fetch(input, { ...init, signal: null })
        }) as typeof fetch,
      },
    })

    expect(await settled(deaf.billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    await billing.close()
  })

  test('rejects a retry policy that cannot fit into the key window', () => {
    const make = (windowMarginMs: number): unknown =>
      createBillingClient({ baseUrl: 'https://billing.test', scope: 's', dialect: standard({ windowMarginMs }) })
    expect(() => make(23.95 * 3_600_000)).toThrow(expect.objectContaining({ field: 'retry' }))
    expect(() => make(23.9 * 3_600_000)).not.toThrow()
  })
})

describe('two callers of one entry', () => {
  test('share one retry loop, each with its own deadline', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs: 5000, maxAttempts: 3 } },
      fakeApi: { faults: [stall({ attempt: [1, 2] })] },
    })
    const short = billing.charge(coffee, { ...order, deadlineMs: 1000 })
    const long = billing.charge(coffee, { ...order, deadlineMs: 50_000 })

    expect(await settled(short)).toMatchObject({ status: 'unknown', attempts: 1 })
    expect(await settled(long)).toMatchObject({ status: 'succeeded', attempts: 3 })
    expect(fakeApi.ledger.requests).toHaveLength(3)
  })

  test('a caller that joins during the last attempt adds its own attempts', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs: 5000, maxAttempts: 1 } },
      fakeApi: { faults: [loseResponse({ attempt: 1 }), stall({ attempt: 2 })] },
    })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'unknown', attempts: 1 })

    const second = billing.charge(coffee, order)
    await advanceTime(1000)
    const third = billing.charge(coffee, order)
    expect(await settled(third)).toMatchObject({ status: 'succeeded', attempts: 3 })
    expect(await settled(second)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(3)
  })
})

test('uses no attempts while offline, and continues when the network returns', async () => {
  vi.stubGlobal('navigator', { onLine: false })

  try {
    const { billing, fakeApi } = setUp()
    const asked = billing.charge(coffee, order)
    await advanceTime(30_000)
    expect(fakeApi.ledger.requests).toHaveLength(0)
    vi.stubGlobal('navigator', { onLine: true })
    expect(await settled(asked)).toMatchObject({ status: 'succeeded', attempts: 1 })
  } finally {
    vi.unstubAllGlobals()
  }
})

test('defers a call that is offline until its deadline, with the reason', async () => {
  vi.stubGlobal('navigator', { onLine: false })

  try {
    const { billing, fakeApi } = setUp()
    const outcome = await settled(billing.charge(coffee, order))
    expect(outcome).toMatchObject({ status: 'deferred', attempts: 0, reason: 'offline' })
    await flushPending()
    expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'deferred', reason: 'offline' })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  } finally {
    vi.unstubAllGlobals()
  }
})
