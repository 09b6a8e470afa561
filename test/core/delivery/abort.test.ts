/** An abort ends the caller's wait, not the operation. */
import { defineWrite, DeliveryAbortedError, memoryJournal } from 'billonce'
import { delay, loseResponse, status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { advanceTime, coffee, flushPending, settled, setUp, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests, slowJournal } from './fault-injection.ts'

virtualTime()

const order = { operationId: 'order-1' }
const thrown = (error: unknown): unknown => error

test('an abort between attempts ends the call at once, leaving no timer and no later request', async () => {
  vi.spyOn(Math, 'random').mockReturnValue(0.999)
  const { billing, fakeApi } = setUp({
    client: { retry: { baseDelayMs: 3000 } },
    fakeApi: { faults: [status(503, { attempt: 1 })] },
  })
  const controller = new AbortController()
  const reason = new Error('the user went away')
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)

  await advanceTime(100)
  expect(fakeApi.ledger.requests).toHaveLength(1)

  const at = performance.now()
  controller.abort(reason)
  await flushPending()
  const error = await asked
  expect(performance.now()).toBe(at)
  expect(error).toBeInstanceOf(DeliveryAbortedError)
  expect(error).toMatchObject({
    name: 'AbortError',
    code: 'ERR_DELIVERY_ABORTED',
    cause: reason,
    sentByThisCall: true,
    entry: { state: 'sending' },
  })
  expect(String(error)).toMatch(/not canceled/)
  expect(vi.getTimerCount()).toBe(0)

  await advanceTime(600_000)
  expect(fakeApi.ledger.requests).toHaveLength(1)

  vi.restoreAllMocks()
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
  expectIdenticalRequests(fakeApi)
})

test("an abort during an attempt stops retries, but the attempt's result is stored", async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [delay(5000, { attempt: 1 })] } })
  const controller = new AbortController()
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)

  await advanceTime(1000)
  controller.abort()
  await flushPending()
  expect(await asked).toMatchObject({ name: 'AbortError', sentByThisCall: true, entry: { state: 'sending' } })
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown', delivery: 'continues' })

  await advanceTime(600_000)
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'succeeded', attempts: 1 })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('resume() gets the result of an aborted attempt whose response was lost', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    fakeApi: { faults: [delay(5000, { attempt: 1 }), loseResponse({ attempt: 1 })] },
  })
  const controller = new AbortController()
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)

  await advanceTime(1000)
  controller.abort()
  await advanceTime(600_000)
  expect(await asked).toMatchObject({ code: 'ERR_DELIVERY_ABORTED' })
  expect(fakeApi.ledger.requests).toHaveLength(1)
  expect(await settled(anotherClient().resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('stores and sends nothing if the signal is already aborted', async () => {
  const { billing, fakeApi, journal } = setUp()
  const reason = 'too late'
  const error = await billing.charge(coffee, { ...order, signal: AbortSignal.abort(reason) }).catch(thrown)
  expect(error).toMatchObject({ code: 'ERR_DELIVERY_ABORTED', sentByThisCall: false, entry: undefined, cause: reason })
  await advanceTime(60_000)
  expect((await journal.list({}, 10)).entries).toHaveLength(0)
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

test('an abort while the entry is being stored ends the call and sends nothing', async () => {
  const { billing, fakeApi } = setUp({ journal: slowJournal(memoryJournal(), 50) })
  const controller = new AbortController()
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)

  await advanceTime(20)
  controller.abort()
  const error = await settled(asked)
  expect(error).toMatchObject({ code: 'ERR_DELIVERY_ABORTED' })

  await advanceTime(600_000)
  expect(fakeApi.ledger.requests).toHaveLength(0)
  // An attempt that was stored but never sent certainly had no effect.
  expect(await settled(billing.find({ kind: 'charge', ...order }))).toMatchObject({ status: 'deferred' })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
})

test('an abort while a deferred entry is reloaded is not reported as a failure of the journal', async () => {
  const { billing } = setUp({ journal: slowJournal(memoryJournal(), 50), fakeApi: { faults: [status(429)] } })
  const controller = new AbortController()
  billing.subscribe(({ type }) => {
    if (type === 'delivery-ended') setTimeout(() => controller.abort(), 10)
  })

  const error = await settled(billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown))
  expect(error).toMatchObject({ code: 'ERR_DELIVERY_ABORTED', sentByThisCall: true })
})

test('an abort while credentials are loading ends the call at once', async () => {
  const { billing, fakeApi } = setUp({ client: { credentials: () => new Promise(() => {}) } })
  const controller = new AbortController()
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)

  await advanceTime(1000)
  const at = performance.now()
  controller.abort()
  await flushPending()
  expect(await asked).toMatchObject({
    code: 'ERR_DELIVERY_ABORTED',
    sentByThisCall: false,
    entry: { state: 'pending' },
  })
  expect(performance.now()).toBe(at)

  await advanceTime(60_000)
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

test('aborting one caller does not affect another', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: [1, 2] })] } })
  const controller = new AbortController()
  const one = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)
  const other = billing.charge(coffee, order)

  await advanceTime(0)
  controller.abort()
  await flushPending()
  expect(await one).toMatchObject({ code: 'ERR_DELIVERY_ABORTED' })
  expect(await settled(other)).toMatchObject({ status: 'succeeded', attempts: 3 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each([0, 1, 5, 30])(
  'call, abort and call again in one tick takes effect once (journal latency %i ms)',
  async (ms) => {
    const { billing, fakeApi } = setUp(ms === 0 ? {} : { journal: slowJournal(memoryJournal(), ms) })
    const controller = new AbortController()
    const first = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)
    controller.abort()
    const second = billing.charge(coffee, order)

    expect(await settled(second)).toMatchObject({ status: 'succeeded' })
    expect(await settled(first)).toMatchObject({ code: 'ERR_DELIVERY_ABORTED' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  },
)

test('retrying an aborted call charges exactly once, regardless of timing', { tags: 'full' }, async () => {
  for (let abortAtMs = 0; abortAtMs <= 30; abortAtMs += 1) {
    for (const waitMs of [0, 1, 3, 7]) {
      const { billing, fakeApi } = setUp({ journal: slowJournal(memoryJournal(), 3) })
      const controller = new AbortController()
      const first = billing.charge(coffee, { ...order, signal: controller.signal }).catch(thrown)
      await vi.advanceTimersByTimeAsync(abortAtMs)
      controller.abort()
      await vi.advanceTimersByTimeAsync(waitMs)
      const second = await settled(billing.charge(coffee, order))
      expect(second, `abort at ${abortAtMs}, again ${waitMs} later`).toMatchObject({ status: 'succeeded' })
      await settled(first)
      expect(fakeApi.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(fakeApi)
    }
  }
})

test(
  'leaks no listeners when 500 operations with retries share one signal',
  { tags: 'full', timeout: 60_000 },
  async () => {
    const warnings: Error[] = []
    const onWarning = (warning: Error): void => void warnings.push(warning)
    process.on('warning', onWarning)
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: [1, 2] })] } })
    const { signal } = new AbortController()
    const added = vi.spyOn(signal, 'addEventListener')
    const removed = vi.spyOn(signal, 'removeEventListener')
    const calls = Array.from({ length: 500 }, (_, number) =>
      billing.charge(coffee, { operationId: `order-${number}`, signal }),
    )

    const outcomes = await settled(Promise.all(calls))
    expect(outcomes.every((outcome) => outcome.status === 'succeeded' && outcome.attempts === 3)).toBe(true)

    await flushPending()
    expect(added.mock.calls.length).toBeGreaterThan(0)

    const balance = new Map<unknown, number>()
    for (const [, listener] of added.mock.calls) balance.set(listener, (balance.get(listener) ?? 0) + 1)
    for (const [, listener] of removed.mock.calls) balance.set(listener, (balance.get(listener) ?? 0) - 1)
    expect([...balance.values()].every((left) => left === 0)).toBe(true)
    expect(warnings).toEqual([])
    expect(vi.getTimerCount()).toBe(0)
    expect(fakeApi.ledger.effects).toHaveLength(500)
    expect(fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
    process.off('warning', onWarning)
  },
)

test('rejects a signal that is not an AbortSignal', async () => {
  const { billing } = setUp()
  for (const signal of [{}, 'abort', null, { aborted: false }]) {
    await expect(billing.charge(coffee, { ...order, signal: signal as AbortSignal })).rejects.toMatchObject({
      field: 'signal',
    })
  }
})

test('delivers a queued background call even if its signal fires afterwards', async () => {
  const { billing, fakeApi } = setUp()
  const controller = new AbortController()
  const queued = await settled(billing.charge(coffee, { ...order, background: true, signal: controller.signal }))
  controller.abort()
  expect(queued.status).toBe('queued')
  await advanceTime(1000)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('rethrows an error from readParams unchanged, and stores nothing', async () => {
  const { billing, journal } = setUp()
  const bad = defineWrite({
    kind: 'bad',
    path: 'v1/bad',
    method: 'POST',
    readParams: (): object => {
      throw new RangeError('mine')
    },
    readReceipt: () => undefined,
  })

  await expect(billing.write(bad, {}, order)).rejects.toThrow('mine')
  expect((await journal.list({}, 10)).entries).toHaveLength(0)
})
