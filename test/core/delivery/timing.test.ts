/** How often and how long a call retries, whatever `Retry-After` says and however the clock changes. */
import { createBillingClient, InvalidInputError, standard } from 'billonce'
import { delay, loseResponse, stall, status } from 'billonce/testing'
import { afterEach, describe, expect, test, vi } from 'vitest'
import { advanceTime, coffee, flushPending, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests } from './fault-injection.ts'

virtualTime()
afterEach(() => {
  vi.unstubAllGlobals()
})

const SECOND_MS = 1000
const MINUTE_MS = 60 * SECOND_MS
const HOUR_MS = 60 * MINUTE_MS

// The client's defaults, from docs/reference/options.md.
const BASE_DELAY_MS = 500
const ATTEMPT_TIMEOUT_MS = 30 * SECOND_MS
const KEY_RETENTION_MS = 24 * HOUR_MS
const KEY_WINDOW_MS = 23 * HOUR_MS

/** `setTimeout` fires at once if its delay is this long or longer. */
const TIMER_OVERFLOW_MS = 2 ** 31

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }

describe('Retry-After', () => {
  const MAX_RETRY_AFTER_MS = KEY_WINDOW_MS / 4

  // The first two values are just below and just above the delay at which a timer overflows.
  test.each(['2147483', '2147484', '9999999999', '99999999999999999999', '99999999999999999999999.5'])(
    'of %s seconds schedules a later retry instead of retrying at once or blocking the call',
    async (seconds) => {
      const { billing, fakeApi } = setUp({
        fakeApi: { faults: [status(503, { headers: { 'Retry-After': seconds } })] },
      })

      const call = billing.charge(coffee, order)
      await advanceTime(2 * SECOND_MS)

      expect(fakeApi.ledger.requests).toHaveLength(1)

      const outcome = await settled(call)

      expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 1 })

      const waitMs = 'retryAfterMs' in outcome ? outcome.retryAfterMs : 0
      const toleranceMs = 36 * SECOND_MS
      expect(waitMs).toBeGreaterThan(MAX_RETRY_AFTER_MS - toleranceMs)
      expect(waitMs).toBeLessThanOrEqual(MAX_RETRY_AFTER_MS + BASE_DELAY_MS)
    },
  )

  test('delays background delivery by at most a quarter of the key window', { tags: 'full' }, async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '9999999999' } })] },
    })
    const beforeLimitMs = 3 * MINUTE_MS
    const afterLimitMs = 20 * SECOND_MS
    await settled(billing.charge(coffee, order))

    const stop = anotherClient().start()
    await advanceTime(MAX_RETRY_AFTER_MS - beforeLimitMs)

    expect(fakeApi.ledger.requests, 'shortly before the limit').toHaveLength(1)

    await advanceTime(beforeLimitMs + afterLimitMs)

    expect(fakeApi.ledger.requests, 'shortly after the limit').toHaveLength(2)
    expect(fakeApi.ledger.effects).toHaveLength(1)

    stop()
  })

  test('never overflows a timer', async () => {
    const setTimeoutSpy = vi.spyOn(globalThis, 'setTimeout')
    const { billing, anotherClient } = setUp({
      fakeApi: { faults: [status(503, { headers: { 'Retry-After': '99999999999999999999' } })] },
    })

    await settled(billing.charge(coffee, order))
    const stop = anotherClient().start()
    await advanceTime(100 * SECOND_MS)
    stop()

    for (const [, delayMs] of setTimeoutSpy.mock.calls) {
      expect(delayMs ?? 0).toBeGreaterThanOrEqual(0)
      expect(delayMs ?? 0).toBeLessThan(TIMER_OVERFLOW_MS)
    }

    setTimeoutSpy.mockRestore()
  })

  test("is measured against the server's clock if it is a date", async () => {
    const serverNowMs = Date.UTC(2001, 0, 1)
    const retryAfterMs = 20 * SECOND_MS
    const headers = {
      date: new Date(serverNowMs).toUTCString(),
      'Retry-After': new Date(serverNowMs + retryAfterMs).toUTCString(),
    }
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: 1, headers })] } })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })

    const [first, second] = fakeApi.ledger.requests
    const delayMs = second!.atMs - first!.atMs
    expect(delayMs).toBeGreaterThanOrEqual(retryAfterMs)
    expect(delayMs).toBeLessThan(retryAfterMs + SECOND_MS)
  })

  test('is ignored if it cannot be parsed', async () => {
    const { billing, fakeApi } = setUp({
      fakeApi: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': 'soon' } })] },
    })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'succeeded' })
    const [first, second] = fakeApi.ledger.requests
    expect(second!.atMs - first!.atMs, 'delay before the retry').toBeLessThanOrEqual(BASE_DELAY_MS)
  })
})

describe('deadlines and attempt limits', () => {
  /** Long enough for any retry that was wrongly left scheduled to be sent. */
  const LONG_WAIT_MS = 10 * MINUTE_MS

  test.each([0, HOUR_MS, -HOUR_MS, 10 * MINUTE_MS, -10 * MINUTE_MS])(
    'neither shortens nor extends the deadline if the system clock changes by %i ms',
    async (clockChangeMs) => {
      const deadlineMs = 30 * SECOND_MS
      const changeClockAfterMs = 5500
      const { billing, fakeApi } = setUp({
        client: { retry: { deadlineMs, maxAttempts: 100, baseDelayMs: SECOND_MS } },
        fakeApi: { faults: [status(503, { headers: { 'Retry-After': '1' } })] },
      })

      const startMs = performance.now()
      let elapsedMs = Number.NaN
      let lastAttemptMs = Number.NaN
      billing.subscribe((event) => {
        if (event.type === 'attempt-began') lastAttemptMs = performance.now() - startMs
      })

      const call = billing.charge(coffee, order).finally(() => {
        elapsedMs = performance.now() - startMs
      })
      await advanceTime(changeClockAfterMs)
      vi.setSystemTime(Date.now() + clockChangeMs)
      const outcome = await settled(call)

      expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues' })

      // The call returns early if the remaining time is too short for the next delay.
      const maxEarlyMs = 2500
      const maxLateMs = 100
      expect(elapsedMs).toBeGreaterThanOrEqual(deadlineMs - maxEarlyMs)
      expect(elapsedMs).toBeLessThanOrEqual(deadlineMs + maxLateMs)
      expect(lastAttemptMs, 'still retrying near the deadline').toBeGreaterThan(deadlineMs - 5 * SECOND_MS)
      expectIdenticalRequests(fakeApi)
    },
  )

  test('returns at the deadline, and still stores the result of the request in flight', async () => {
    const deadlineMs = 5 * SECOND_MS
    const processingMs = 20 * SECOND_MS
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [delay(processingMs)] } })
    const startMs = performance.now()

    const outcome = await settled(billing.charge(coffee, { ...order, deadlineMs }))
    const elapsedMs = performance.now() - startMs

    expect(elapsedMs).toBe(deadlineMs)
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 1 })

    await advanceTime(processingMs)

    expect(await settled(billing.find(ref))).toMatchObject({ status: 'succeeded', attempts: 1 })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test("starts no attempt after the only caller's deadline", async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503)] } })
    await settled(billing.charge(coffee, { ...order, deadlineMs: 100 }))
    const requestCountAtDeadline = fakeApi.ledger.requests.length

    await advanceTime(LONG_WAIT_MS)

    expect(fakeApi.ledger.requests).toHaveLength(requestCountAtDeadline)
  })

  test.each([0, -1, Number.NaN, Infinity, TIMER_OVERFLOW_MS, '5' as unknown as number])(
    'rejects a deadline of %s',
    async (deadlineMs) => {
      const { billing, fakeApi } = setUp()

      const call = billing.charge(coffee, { ...order, deadlineMs })

      await expect(call).rejects.toMatchObject({ field: 'deadlineMs' })
      expect(fakeApi.ledger.requests).toHaveLength(0)
    },
  )

  test('sends exactly maxAttempts requests if the server always returns 503', async () => {
    const maxAttempts = 3
    const { billing, fakeApi } = setUp({ client: { retry: { maxAttempts } }, fakeApi: { faults: [status(503)] } })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'unknown', attempts: maxAttempts })

    await advanceTime(LONG_WAIT_MS)

    expect(fakeApi.ledger.requests).toHaveLength(maxAttempts)
    expectIdenticalRequests(fakeApi)
  })

  test('sends exactly maxAttempts requests if the server always hangs', async () => {
    const maxAttempts = 3
    const { billing, fakeApi } = setUp({
      client: { retry: { maxAttempts, attemptTimeoutMs: SECOND_MS } },
      fakeApi: { faults: [stall()] },
    })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'unknown', attempts: maxAttempts })

    await advanceTime(LONG_WAIT_MS)

    expect(fakeApi.ledger.requests).toHaveLength(maxAttempts)
  })

  test.each([{ limit: 5 }, { retries: 5 }, { methods: ['post'] }, { statusCodes: [503] }])(
    'rejects the retry options of other HTTP libraries: %o',
    (retry) => {
      const options = { baseUrl: 'https://billing.test', scope: 's', retry: retry as object }

      expect(() => createBillingClient(options)).toThrow(InvalidInputError)
    },
  )

  test('retries with the same key after an attempt times out', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [stall({ attempt: 1 })] } })
    const startMs = performance.now()

    const outcome = await settled(billing.charge(coffee, order))
    const elapsedMs = performance.now() - startMs

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(elapsedMs).toBeGreaterThanOrEqual(ATTEMPT_TIMEOUT_MS)
    expect(elapsedMs).toBeLessThan(ATTEMPT_TIMEOUT_MS + SECOND_MS)

    const [entry] = await listAllEntries(billing)
    expect(entry?.attempts[0]).toMatchObject({ result: 'unclear', why: 'timeout' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })

  test('applies the attempt timeout to the response body too', async () => {
    const attemptTimeoutMs = 500
    const toleranceMs = 100
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs } },
      fakeApi: { faults: [stall({ attempt: 1, after: 'headers' })] },
    })
    const startMs = performance.now()

    const outcome = await settled(billing.charge(coffee, order))
    const elapsedMs = performance.now() - startMs

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(elapsedMs).toBeGreaterThanOrEqual(attemptTimeoutMs)
    expect(elapsedMs).toBeLessThan(attemptTimeoutMs + BASE_DELAY_MS + toleranceMs)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('times out and retries even if fetch ignores its abort signal', async () => {
    const { anotherClient, fakeApi } = setUp({ client: { retry: { attemptTimeoutMs: 500, maxAttempts: 2 } } })
    let fetchCount = 0
    const fetchThatHangsOnce: typeof fetch = (input, init) => {
      fetchCount += 1
      return fetchCount === 1 ? new Promise<Response>(() => {}) : fakeApi.fetch(input, { ...init, signal: null })
    }
    const billing = anotherClient({ fetch: fetchThatHangsOnce })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
  })

  test('rejects a retry policy that cannot fit into the key window', () => {
    const createWithKeyWindow = (keyWindowMs: number): unknown => {
      const dialect = standard({ windowMarginMs: KEY_RETENTION_MS - keyWindowMs })
      return createBillingClient({ baseUrl: 'https://billing.test', scope: 's', dialect })
    }

    expect(() => createWithKeyWindow(3 * MINUTE_MS)).toThrow(expect.objectContaining({ field: 'retry' }))
    expect(() => createWithKeyWindow(6 * MINUTE_MS)).not.toThrow()
  })
})

describe('concurrent calls for one operation', () => {
  test('share one retry loop, each with its own deadline', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs: 5000, maxAttempts: 3 } },
      fakeApi: { faults: [stall({ attempt: [1, 2] })] },
    })

    const shortCall = billing.charge(coffee, { ...order, deadlineMs: SECOND_MS })
    const longCall = billing.charge(coffee, { ...order, deadlineMs: 50 * SECOND_MS })

    expect(await settled(shortCall)).toMatchObject({ status: 'unknown', attempts: 1 })
    expect(fakeApi.ledger.requests, 'while the first attempt is in flight').toHaveLength(1)
    expect(await settled(longCall)).toMatchObject({ status: 'succeeded', attempts: 3 })
    expect(fakeApi.ledger.requests).toHaveLength(3)
  })

  test('get more attempts when a new call joins during the last attempt', async () => {
    const { billing, fakeApi } = setUp({
      client: { retry: { attemptTimeoutMs: 5000, maxAttempts: 1 } },
      fakeApi: { faults: [loseResponse({ attempt: 1 }), stall({ attempt: 2 })] },
    })

    const outcome = await settled(billing.charge(coffee, order))

    expect(outcome).toMatchObject({ status: 'unknown', attempts: 1 })

    const stalledCall = billing.charge(coffee, order)
    await advanceTime(SECOND_MS)
    const joiningCall = billing.charge(coffee, order)

    expect(await settled(joiningCall)).toMatchObject({ status: 'succeeded', attempts: 3 })
    expect(await settled(stalledCall)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.requests).toHaveLength(3)
  })
})

test('uses no attempts while offline, and continues when the network returns', async () => {
  vi.stubGlobal('navigator', { onLine: false })
  const { billing, fakeApi } = setUp()

  const call = billing.charge(coffee, order)
  await advanceTime(30 * SECOND_MS)

  expect(fakeApi.ledger.requests).toHaveLength(0)

  vi.stubGlobal('navigator', { onLine: true })

  expect(await settled(call)).toMatchObject({ status: 'succeeded', attempts: 1 })
})

test('defers a write with the reason "offline" if the network is still down at the deadline', async () => {
  vi.stubGlobal('navigator', { onLine: false })
  const { billing, fakeApi } = setUp()

  const outcome = await settled(billing.charge(coffee, order))

  expect(outcome).toMatchObject({ status: 'deferred', attempts: 0, reason: 'offline' })

  await flushPending()

  expect(await billing.find(ref)).toMatchObject({ status: 'deferred', reason: 'offline' })
  expect(fakeApi.ledger.requests).toHaveLength(0)
})
