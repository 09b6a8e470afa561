/** `cancel()`, `reopen` and `sendBeforeMs`. Only an entry without any effect can be canceled, and it keeps its key. */
import { memoryJournal, NotCancelableError, RevisionRefusedError } from 'billonce'
import type { BillingClient, Outcome } from 'billonce'
import { findAlerts, retryAll, retryOperation } from 'billonce/admin'
import { loseResponse, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { expectIdenticalRequests, interceptJournal, MAX_LEASE_MS } from '../delivery/fault-injection.ts'
import { advanceTime, coffee, flushPending, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const orderRef = { kind: 'charge', ...order }
const reopenOrder = { ...order, reopen: true }
const largeCoffee = { ...coffee, amount: 900 }
const rateLimitedOnce = { faults: [status(429, { attempt: 1 })] }

const SECOND_MS = 1000
const MINUTE_MS = 60_000
const HOUR_MS = 3_600_000
/** By default, a charge that is still pending after this time expires. */
const DEFAULT_SEND_BEFORE_MS = HOUR_MS
const PAST_EXPIRY_MS = 2 * DEFAULT_SEND_BEFORE_MS
const PAST_KEY_WINDOW_MS = 24 * HOUR_MS
/** More entries than any test here stores, so one page is the whole journal. */
const PAGE_SIZE = 10

/** Makes a charge that ends up deferred, so it has had no effect. */
async function deferCharge(billing: BillingClient): Promise<Outcome> {
  const outcome = await settled(billing.charge(coffee, order))
  expect(outcome).toMatchObject({ status: 'deferred' })
  return outcome
}

describe('cancel()', () => {
  test('cancels a pending entry durably, so that no client sends it', async () => {
    const { billing, anotherClient, fakeApi, events } = setUp({ fakeApi: rateLimitedOnce })
    const { key } = await deferCharge(billing)

    const canceled = await settled(billing.cancel(orderRef))

    expect(canceled).toMatchObject({ status: 'canceled', by: 'caller', key })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', from: 'pending', to: 'canceled' }))

    const summary = await settled(anotherClient().resume())

    expect(summary).toMatchObject({ total: 0 })

    const repeated = await settled(anotherClient().charge(coffee, order))

    expect(repeated).toMatchObject({
      status: 'canceled',
      by: 'caller',
      source: 'journal',
    })

    const stop = anotherClient().start()
    await advanceTime(HOUR_MS)
    stop()

    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('resolves a call that is waiting for the network as canceled within two seconds', async () => {
    const { billing, fakeApi } = setUp()
    vi.stubGlobal('navigator', { onLine: false })

    try {
      const waiting = billing.charge(coffee, order)
      await advanceTime(5 * SECOND_MS)

      await settled(billing.cancel(orderRef))
      const canceledAtMs = Date.now()

      expect(await settled(waiting)).toMatchObject({ status: 'canceled', by: 'caller' })
      expect(Date.now() - canceledAtMs, 'time waited').toBeLessThanOrEqual(2 * SECOND_MS)
    } finally {
      vi.unstubAllGlobals()
    }

    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('is idempotent, by operation ID or by key', async () => {
    const { billing } = setUp({ fakeApi: rateLimitedOnce })
    const { key } = await deferCharge(billing)

    const [byOperationId, byKey] = await settled(Promise.all([billing.cancel(orderRef), billing.cancel({ key })]))

    expect(byOperationId.status, 'by operation ID').toBe('canceled')
    expect(byKey.status, 'by key').toBe('canceled')

    const repeated = await settled(billing.cancel(orderRef))

    expect(repeated).toMatchObject({ status: 'canceled', by: 'caller' })
  })

  test('throws for an operation that is not in the journal', async () => {
    const { billing } = setUp()
    const unusedKey = '00000000-0000-0000-0000-000000000000'

    for (const missing of [orderRef, { key: unusedKey }]) {
      await expect(billing.cancel(missing)).rejects.toBeInstanceOf(NotCancelableError)
    }
  })

  const notCancelable: [state: string, options: Parameters<typeof setUp>[0], params: object][] = [
    ['succeeded', {}, coffee],
    ['rejected', {}, { ...coffee, paymentMethod: 'pm_declined' }],
    ['accepted', {}, { ...coffee, paymentMethod: 'pm_requires_action' }],
    ['sending', { fakeApi: { faults: [status(503)] } }, coffee],
    [
      'unknown',
      { fakeApi: { faults: [status(422, { body: { error: { code: 'idempotency_key_reused' } } })] } },
      coffee,
    ],
  ]

  test.each(notCancelable)(
    'throws for an entry that is %s, and leaves it unchanged',
    async (state, options, params) => {
      const { billing, journal } = setUp(options)
      const outcome = await settled(billing.charge(params as typeof coffee, order))
      const journalBefore = await journal.list({}, PAGE_SIZE)

      const error: unknown = await billing.cancel(orderRef).catch((thrown: unknown) => thrown)

      expect(error).toBeInstanceOf(NotCancelableError)
      expect(error).toMatchObject({
        code: 'ERR_NOT_CANCELABLE',
        entry: { key: outcome.key, state },
        sentByThisCall: false,
      })
      expect(await journal.list({}, PAGE_SIZE)).toEqual(journalBefore)
    },
  )

  test('throws while a request is in flight', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 1000 } })
    const charging = billing.charge(coffee, order)
    await advanceTime(100)

    const canceling = billing.cancel(orderRef)

    await expect(canceling).rejects.toMatchObject({ entry: { state: 'sending' } })
    expect(await settled(charging)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('resolves another client’s waiting call as canceled', async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(429, { attempt: 1, headers: { 'Retry-After': '20' } })] },
    })
    await deferCharge(billing)
    const waiting = billing.charge(coffee, order)
    await advanceTime(SECOND_MS)

    const canceled = await settled(anotherClient().cancel(orderRef))

    expect(canceled).toMatchObject({ status: 'canceled' })
    expect(await settled(waiting)).toMatchObject({ status: 'canceled', by: 'caller' })

    await advanceTime(MINUTE_MS)
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('either cancels or charges when it races with an attempt, never both', async () => {
    // Each round delays the journal calls of cancel() by one more microtask, to vary the order of the two calls.
    const rounds = 12

    for (let round = 0; round < rounds; round += 1) {
      const inner = memoryJournal()
      const { billing, anotherClient, fakeApi } = setUp({
        journal: inner,
        fakeApi: { faults: [status(429, { request: 1 })] },
      })
      await deferCharge(billing)
      const slowJournal = interceptJournal(inner, async (_call, run) => {
        for (let step = 0; step < round; step += 1) await Promise.resolve()
        return await run()
      })

      const [outcome, cancelResult] = await settled(
        Promise.all([
          billing.charge(coffee, order),
          anotherClient({ journal: slowJournal })
            .cancel(orderRef)
            .catch((error: unknown) => error),
        ]),
      )

      const hasChargeWon = cancelResult instanceof Error
      expect(outcome, `round ${round}`).toMatchObject({ status: hasChargeWon ? 'succeeded' : 'canceled' })
      expect(fakeApi.ledger.effects, `round ${round}`).toHaveLength(hasChargeWon ? 1 : 0)
    }
  })

  test('throws for an event that predates the journal, because a lost journal may have sent it', async () => {
    const { billing } = setUp({ fakeApi: rateLimitedOnce })
    const outcome = await settled(billing.charge(coffee, { ...order, eventAtMs: Date.now() - HOUR_MS }))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues' })

    const canceling = billing.cancel(orderRef)

    await expect(canceling).rejects.toBeInstanceOf(NotCancelableError)
  })

  test('throws a typed error and keeps the entry if the journal write fails', async () => {
    const inner = memoryJournal()
    const { billing, anotherClient } = setUp({ journal: inner, fakeApi: rateLimitedOnce })
    await deferCharge(billing)
    const failing = interceptJournal(inner, (call, run) =>
      call.method === 'replace' ? Promise.reject(new Error('full')) : run(),
    )

    const canceling = anotherClient({ journal: failing }).cancel(orderRef)

    await expect(canceling).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE' })
    expect(await billing.find(orderRef)).toMatchObject({ status: 'deferred' })
  })
})

describe('calling a canceled operation again', () => {
  test('sends under the same key with reopen: true', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    const { key } = await deferCharge(billing)
    await settled(billing.cancel(orderRef))

    const outcome = await settled(anotherClient().charge(coffee, reopenOrder))

    expect(outcome).toMatchObject({ status: 'succeeded', key, revision: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })

  test('sends and stores new parameters with reopen: true', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    const { key } = await deferCharge(billing)
    await settled(billing.cancel(orderRef))

    const outcome = await settled(billing.charge(largeCoffee, reopenOrder))

    expect(outcome).toMatchObject({
      status: 'succeeded',
      key,
    })
    expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: largeCoffee.amount } }])
    await expect(settled(billing.charge(coffee, order))).rejects.toMatchObject({ fields: ['amount'] })
  })

  test('does not charge twice if the server has seen the key after all', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1, afterEffect: true })] } })
    await deferCharge(billing)
    await settled(billing.cancel(orderRef))

    const outcome = await settled(billing.charge(largeCoffee, reopenOrder))

    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'ended', reason: 'key-conflict' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('throws a conflict for different parameters without reopen', async () => {
    const { billing } = setUp({ fakeApi: rateLimitedOnce })
    await deferCharge(billing)
    await settled(billing.cancel(orderRef))

    const charging = settled(billing.charge(largeCoffee, order))

    await expect(charging).rejects.toMatchObject({ fields: ['amount'] })
  })

  test('ignores reopen for an operation that is not canceled', async () => {
    const { billing, fakeApi } = setUp()
    await settled(billing.charge(coffee, reopenOrder))

    const repeated = await settled(billing.charge(coffee, reopenOrder))

    expect(repeated).toMatchObject({
      status: 'succeeded',
      source: 'journal',
    })
    await expect(settled(billing.charge({ ...coffee, amount: 1 }, reopenOrder))).rejects.toMatchObject({
      fields: ['amount'],
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('sends nothing after the key window has ended, even with reopen: true', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    await deferCharge(billing)
    await settled(billing.cancel(orderRef))
    await advanceTime(PAST_KEY_WINDOW_MS)

    const outcome = await settled(billing.charge(coffee, reopenOrder))

    expect(outcome).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'window-over',
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('charges once if several callers reopen concurrently', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    await deferCharge(billing)
    await settled(billing.cancel(orderRef))

    const outcomes = await settled(
      Promise.all([
        billing.charge(coffee, reopenOrder),
        billing.charge(coffee, reopenOrder),
        anotherClient().charge(coffee, reopenOrder),
      ]),
    )

    for (const outcome of outcomes) expect(outcome.status).toBe('succeeded')
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })
})

describe('sendBeforeMs', () => {
  test('cancels a charge that is still pending after an hour', async () => {
    const { billing, anotherClient, fakeApi, events } = setUp({
      fakeApi: { faults: [status(429, { headers: { 'Retry-After': '7200' } })] },
    })

    const outcome = await deferCharge(billing)

    expect(outcome).toMatchObject({ sendBeforeAtMs: Date.now() + DEFAULT_SEND_BEFORE_MS })

    const stop = billing.start()
    await advanceTime(3 * HOUR_MS)
    stop()

    expect(await anotherClient().find(orderRef)).toMatchObject({ status: 'canceled', by: 'send-before' })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', from: 'pending', to: 'canceled' }))
    // Retry-After was two hours. The client retries a few times before the deadline, but does not poll.
    expect(fakeApi.ledger.requests.length, 'retries a few times').toBeGreaterThan(3)
    expect(fakeApi.ledger.requests.length, 'does not poll').toBeLessThan(12)
  })

  test('cancels at the deadline, without waiting for the next attempt', async () => {
    const retryInTenHours = { 'Retry-After': '36000' }
    const { billing } = setUp({ fakeApi: { faults: [status(429, { headers: retryInTenHours })] } })
    await deferCharge(billing)

    const stop = billing.start()
    await advanceTime(DEFAULT_SEND_BEFORE_MS + 2 * MINUTE_MS)
    stop()

    expect(await billing.find(orderRef)).toMatchObject({ status: 'canceled', by: 'send-before' })
  })

  test('does not expire usage or credits by default', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    await settled(billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: 'job-1' }))
    await settled(billing.consumeCredits({ amount: 1 }, { operationId: 'job-1' }))

    await advanceTime(5 * HOUR_MS)
    const summary = await settled(anotherClient().resume())

    expect(summary).toMatchObject({ succeeded: 2 })
    expect(fakeApi.ledger.effects).toHaveLength(2)
  })

  test('can be set per call', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    await settled(billing.charge(coffee, { ...order, sendBeforeMs: SECOND_MS }))
    await settled(billing.charge(coffee, { operationId: 'order-2', sendBeforeMs: 10 * HOUR_MS }))

    await advanceTime(2 * HOUR_MS)
    const summary = await settled(anotherClient().resume())

    expect(summary).toMatchObject({ total: 2, succeeded: 1, canceled: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('does not cancel a charge that may have been sent', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    await settled(billing.charge(coffee, { ...order, deadlineMs: 1, sendBeforeMs: 1000 }))

    await advanceTime(PAST_EXPIRY_MS)
    const found = await anotherClient().find(orderRef)

    if (found?.status !== 'succeeded') expect(await settled(anotherClient().resume())).toMatchObject({ succeeded: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('sends nothing if the credentials arrive after the deadline', async () => {
    const sendBeforeMs = 2000
    const credentialsDelayMs = 5000
    const { billing, fakeApi } = setUp({
      client: {
        credentials: async ({ scope }) => {
          await new Promise((resolve) => setTimeout(resolve, credentialsDelayMs))
          return { scope, headers: {} }
        },
      },
    })

    const outcome = await settled(billing.charge(coffee, { ...order, sendBeforeMs }))

    expect(outcome).toMatchObject({
      status: 'canceled',
      by: 'send-before',
    })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('lets a later call reopen an expired charge without reopen: true', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: rateLimitedOnce })
    const { key } = await deferCharge(billing)
    await advanceTime(PAST_EXPIRY_MS)
    expect(await settled(anotherClient().resume())).toMatchObject({ canceled: 1 })

    const outcome = await settled(anotherClient().charge(largeCoffee, order))

    expect(outcome).toMatchObject({ status: 'succeeded', key })
    expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: largeCoffee.amount } }])
  })

  test('treats an expired charge the same whether or not it was already marked canceled', async () => {
    async function repeatExpiredCharge({ isMarkedCanceled }: { isMarkedCanceled: boolean }): Promise<Outcome> {
      const { billing, anotherClient } = setUp({ fakeApi: rateLimitedOnce })
      await deferCharge(billing)
      await advanceTime(PAST_EXPIRY_MS)
      if (isMarkedCanceled) await settled(anotherClient().resume())
      return await settled(billing.charge(coffee, order))
    }

    const marked = await repeatExpiredCharge({ isMarkedCanceled: true })
    const unmarked = await repeatExpiredCharge({ isMarkedCanceled: false })

    expect(marked.status).toBe(unmarked.status)
  })

  test.each([0, -1, Number.NaN, '1h' as unknown as number])('throws for the invalid value %s', async (sendBeforeMs) => {
    const { billing } = setUp()

    const charging = billing.charge(coffee, { ...order, sendBeforeMs })

    await expect(charging).rejects.toMatchObject({ field: 'sendBeforeMs' })
  })

  test('does not send an expired offline charge when the network returns', async () => {
    vi.stubGlobal('navigator', { onLine: false })

    try {
      const { billing, fakeApi } = setUp()
      await deferCharge(billing)
      await advanceTime(PAST_EXPIRY_MS)

      vi.stubGlobal('navigator', { onLine: true })
      const summary = await settled(billing.resume())

      expect(summary).toMatchObject({ canceled: 1 })
      expect(fakeApi.ledger.requests).toHaveLength(0)

      await flushPending()
      expect(await listAllEntries(billing)).toMatchObject([{ state: 'canceled', nextAttemptAtMs: null }])
    } finally {
      vi.unstubAllGlobals()
      await advanceTime(MAX_LEASE_MS)
    }
  })
})

describe('cancel() after the charge has expired', () => {
  const decision = { by: 'Ada', why: 'the API key is fixed' }

  async function setUpExpired() {
    const handler = vi.fn()
    const world = setUp({
      fakeApi: { faults: [status(401, { attempt: 1 })] },
      client: { onSettled: { charge: handler } },
    })
    await deferCharge(world.billing)
    await advanceTime(PAST_EXPIRY_MS)
    await settled(world.billing.resume())
    expect(await world.billing.find(orderRef)).toMatchObject({ status: 'canceled', by: 'send-before' })
    await advanceTime(SECOND_MS)
    return { ...world, handler }
  }

  test('keeps retries and repeated calls from sending it, until one passes reopen', async () => {
    const { billing, anotherClient, fakeApi } = await setUpExpired()

    const canceled = await settled(billing.cancel(orderRef))

    expect(canceled).toMatchObject({ status: 'canceled', by: 'caller' })

    expect(await settled(retryAll(anotherClient(), { reason: 'expired', ...decision }))).toMatchObject({ total: 0 })
    await expect(settled(retryOperation(anotherClient(), orderRef, decision))).rejects.toThrow(RevisionRefusedError)
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'canceled', by: 'caller' })
    expect(fakeApi.ledger.effects).toHaveLength(0)

    await settled(anotherClient().charge(coffee, reopenOrder))

    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('clears its alert, and does not run the handler again', async () => {
    const { billing, handler } = await setUpExpired()
    expect(await settled(findAlerts(billing))).toMatchObject([{ reason: 'expired' }])

    await settled(billing.cancel(orderRef))
    await settled(billing.resume())

    expect(await settled(findAlerts(billing))).toEqual([])
    expect(handler).toHaveBeenCalledOnce()
  })

  test('throws if a retry has sent the charge before the cancel is stored', async () => {
    const { billing, anotherClient, journal, fakeApi } = await setUpExpired()
    const slowJournal = interceptJournal(journal, async ({ method }, run) => {
      if (method === 'replace') await retryAll(billing, { reason: 'expired', ...decision })
      return await run()
    })

    const canceling = settled(anotherClient({ journal: slowJournal }).cancel(orderRef))

    await expect(canceling).rejects.toThrow(NotCancelableError)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})
