/** `cancel()`, `reopen` and `sendBeforeMs`. Only an entry without any effect can be canceled, and it keeps its key. */
import { memoryJournal, NotCancelableError, RevisionRefusedError } from 'billonce'
import type { BillingClient, Outcome } from 'billonce'
import { findAlerts, retryAll, retryOperation } from 'billonce/admin'
import { loseResponse, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { expectIdenticalRequests, interceptJournal, MAX_LEASE_MS } from '../delivery/fault-injection.ts'
import { coffee, advanceTime, flushPending, settled, setUp, listAllEntries, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const HOUR_MS = 3_600_000
const limited = { faults: [status(429, { attempt: 1 })] }

/** Makes a charge that ends up deferred, so it has had no effect. */
async function deferred(billing: BillingClient, params = coffee): Promise<Outcome> {
  const outcome = await settled(billing.charge(params, order))
  expect(outcome).toMatchObject({ status: 'deferred' })
  return outcome
}

describe('cancel()', () => {
  test('cancels a pending entry durably, so that no client sends it', async () => {
    const { billing, anotherClient, fakeApi, events } = setUp({ fakeApi: limited })

    const { key } = await deferred(billing)
    expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled', by: 'caller', key })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', from: 'pending', to: 'canceled' }))
    expect(await settled(anotherClient().resume())).toMatchObject({ total: 0 })
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({
      status: 'canceled',
      by: 'caller',
      source: 'journal',
    })

    const stop = anotherClient().start()
    await advanceTime(HOUR_MS)
    stop()
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('ends a call that waits for the network within two seconds', async () => {
    const { billing, fakeApi } = setUp()
    vi.stubGlobal('navigator', { onLine: false })

    try {
      const waiting = billing.charge(coffee, order)
      await advanceTime(5000)
      await settled(billing.cancel(ref))
      const canceledAtMs = Date.now()
      expect(await settled(waiting)).toMatchObject({ status: 'canceled', by: 'caller' })
      expect(Date.now() - canceledAtMs).toBeLessThanOrEqual(2000)
    } finally {
      vi.unstubAllGlobals()
    }
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('is idempotent, by operation ID or by key', async () => {
    const { billing } = setUp({ fakeApi: limited })
    const { key } = await deferred(billing)
    const [one, two] = await settled(Promise.all([billing.cancel(ref), billing.cancel({ key })]))
    expect([one.status, two.status]).toEqual(['canceled', 'canceled'])
    expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled', by: 'caller' })
  })

  test('throws for an operation that is not in the journal', async () => {
    const { billing } = setUp()
    for (const unknown of [ref, { key: '00000000-0000-0000-0000-000000000000' }]) {
      await expect(billing.cancel(unknown)).rejects.toBeInstanceOf(NotCancelableError)
    }
  })

  const refusals: [string, Parameters<typeof setUp>[0], object, string][] = [
    ['succeeded', {}, coffee, 'succeeded'],
    ['rejected', {}, { ...coffee, paymentMethod: 'pm_declined' }, 'rejected'],
    ['accepted', {}, { ...coffee, paymentMethod: 'pm_requires_action' }, 'accepted'],
    ['sending', { fakeApi: { faults: [status(503)] } }, coffee, 'sending'],
    [
      'unknown',
      { fakeApi: { faults: [status(422, { body: { error: { code: 'idempotency_key_reused' } } })] } },
      coffee,
      'unknown',
    ],
  ]

  test.each(refusals)(
    'throws for an entry that is %s, and leaves it unchanged',
    async (_what, options, params, state) => {
      const { billing, journal } = setUp(options)

      const outcome = await settled(billing.charge(params as typeof coffee, order))
      const before = await journal.list({}, 10)
      const error: unknown = await billing.cancel(ref).catch((thrown: unknown) => thrown)
      expect(error).toBeInstanceOf(NotCancelableError)
      expect(error).toMatchObject({
        code: 'ERR_NOT_CANCELABLE',
        entry: { key: outcome.key, state },
        sentByThisCall: false,
      })
      expect(await journal.list({}, 10)).toEqual(before)
    },
  )

  test('throws while a request is in flight', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 1000 } })
    const asked = billing.charge(coffee, order)
    await advanceTime(100)
    await expect(billing.cancel(ref)).rejects.toMatchObject({ entry: { state: 'sending' } })
    expect(await settled(asked)).toMatchObject({ status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('resolves another client’s waiting call as canceled', async () => {
    const { billing, anotherClient, fakeApi } = setUp({
      fakeApi: { faults: [status(429, { attempt: 1, headers: { 'Retry-After': '20' } })] },
    })

    await deferred(billing)
    const waiting = billing.charge(coffee, order)
    await advanceTime(1000)
    expect(await settled(anotherClient().cancel(ref))).toMatchObject({ status: 'canceled' })
    expect(await settled(waiting)).toMatchObject({ status: 'canceled', by: 'caller' })

    await advanceTime(60_000)
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('either cancels or charges when it races with an attempt, never both', async () => {
    for (let turn = 0; turn < 12; turn += 1) {
      const inner = memoryJournal()
      const { billing, anotherClient, fakeApi } = setUp({
        journal: inner,
        fakeApi: { faults: [status(429, { request: 1 })] },
      })
      await deferred(billing)
      const slow = interceptJournal(inner, async (_call, run) => {
        for (let step = 0; step < turn; step += 1) await Promise.resolve()
        return await run()
      })
      const [outcome, canceled] = await settled(
        Promise.all([
          billing.charge(coffee, order),
          anotherClient({ journal: slow })
            .cancel(ref)
            .catch((error: unknown) => error),
        ]),
      )
      if (canceled instanceof Error) expect(outcome).toMatchObject({ status: 'succeeded' })
      else expect(outcome).toMatchObject({ status: 'canceled' })
      expect(fakeApi.ledger.effects).toHaveLength(canceled instanceof Error ? 1 : 0)
    }
  })

  test('throws for an event that predates the journal, because a lost journal may have sent it', async () => {
    const { billing } = setUp({ fakeApi: limited })
    const outcome = await settled(billing.charge(coffee, { ...order, eventAtMs: Date.now() - HOUR_MS }))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues' })
    await expect(billing.cancel(ref)).rejects.toBeInstanceOf(NotCancelableError)
  })

  test('throws a typed error and keeps the entry if the journal write fails', async () => {
    const inner = memoryJournal()
    const { billing, anotherClient } = setUp({ journal: inner, fakeApi: limited })

    await deferred(billing)
    const failing = interceptJournal(inner, (call, run) =>
      call.method === 'replace' ? Promise.reject(new Error('full')) : run(),
    )
    await expect(anotherClient({ journal: failing }).cancel(ref)).rejects.toMatchObject({
      code: 'ERR_JOURNAL_UNAVAILABLE',
    })
    expect(await billing.find(ref)).toMatchObject({ status: 'deferred' })
  })
})

describe('calling a canceled operation again', () => {
  test('sends under the same key with reopen: true', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: limited })
    const { key } = await deferred(billing)
    await settled(billing.cancel(ref))
    const outcome = await settled(anotherClient().charge(coffee, { ...order, reopen: true }))
    expect(outcome).toMatchObject({ status: 'succeeded', key, revision: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })

  test('sends and stores new parameters with reopen: true', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: limited })

    const { key } = await deferred(billing)
    await settled(billing.cancel(ref))
    const dearer = { ...coffee, amount: 900 }
    expect(await settled(billing.charge(dearer, { ...order, reopen: true }))).toMatchObject({
      status: 'succeeded',
      key,
    })
    expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: 900 } }])
    await expect(settled(billing.charge(coffee, order))).rejects.toMatchObject({ fields: ['amount'] })
  })

  test('does not charge twice if the server has seen the key after all', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1, afterEffect: true })] } })
    await deferred(billing)
    await settled(billing.cancel(ref))
    const outcome = await settled(billing.charge({ ...coffee, amount: 900 }, { ...order, reopen: true }))
    expect(outcome).toMatchObject({ status: 'unknown', delivery: 'ended', reason: 'key-conflict' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('throws a conflict for different parameters without reopen', async () => {
    const { billing } = setUp({ fakeApi: limited })
    await deferred(billing)
    await settled(billing.cancel(ref))
    await expect(settled(billing.charge({ ...coffee, amount: 900 }, order))).rejects.toMatchObject({
      fields: ['amount'],
    })
  })

  test('ignores reopen for an operation that is not canceled', async () => {
    const { billing, fakeApi } = setUp()

    await settled(billing.charge(coffee, { ...order, reopen: true }))
    expect(await settled(billing.charge(coffee, { ...order, reopen: true }))).toMatchObject({
      status: 'succeeded',
      source: 'journal',
    })
    await expect(settled(billing.charge({ ...coffee, amount: 1 }, { ...order, reopen: true }))).rejects.toMatchObject({
      fields: ['amount'],
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('does not restart the expiry of an expired idempotency key', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: limited })

    await deferred(billing)
    await settled(billing.cancel(ref))
    await advanceTime(24 * HOUR_MS)
    expect(await settled(billing.charge(coffee, { ...order, reopen: true }))).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'window-over',
    })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })

  test('charges once if several callers reopen concurrently', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: limited })

    await deferred(billing)
    await settled(billing.cancel(ref))
    const again = { ...order, reopen: true }
    const outcomes = await settled(
      Promise.all([
        billing.charge(coffee, again),
        billing.charge(coffee, again),
        anotherClient().charge(coffee, again),
      ]),
    )
    expect(outcomes.map((outcome) => outcome.status)).toEqual(['succeeded', 'succeeded', 'succeeded'])
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })
})

describe('sendBeforeMs', () => {
  test('cancels a charge that is still pending after an hour', async () => {
    const { billing, anotherClient, fakeApi, events } = setUp({
      fakeApi: { faults: [status(429, { headers: { 'Retry-After': '7200' } })] },
    })

    const outcome = await deferred(billing)
    expect(outcome).toMatchObject({ sendBeforeAtMs: Date.now() + HOUR_MS })

    const stop = billing.start()
    await advanceTime(3 * HOUR_MS)
    stop()
    expect(await anotherClient().find(ref)).toMatchObject({ status: 'canceled', by: 'send-before' })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', from: 'pending', to: 'canceled' }))
    // Retry-After was two hours. The client retries a few times before the deadline, but does not poll.
    expect(fakeApi.ledger.requests.length).toBeGreaterThan(3)
    expect(fakeApi.ledger.requests.length).toBeLessThan(12)
  })

  test('cancels at the deadline, without waiting for the next attempt', async () => {
    const { billing } = setUp({ fakeApi: { faults: [status(429, { headers: { 'Retry-After': '36000' } })] } })
    await deferred(billing)
    const stop = billing.start()
    await advanceTime(HOUR_MS + 120_000)
    stop()
    expect(await billing.find(ref)).toMatchObject({ status: 'canceled', by: 'send-before' })
  })

  test('has no default for usage and credits', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
    await settled(billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: 'job-1' }))
    await settled(billing.consumeCredits({ amount: 1 }, { operationId: 'job-1' }))
    await advanceTime(5 * HOUR_MS)
    expect(await settled(anotherClient().resume())).toMatchObject({ succeeded: 2 })
    expect(fakeApi.ledger.effects).toHaveLength(2)
  })

  test('can be set per call', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
    const short = { ...order, sendBeforeMs: 1000 }
    await settled(billing.charge(coffee, short))
    await settled(billing.charge(coffee, { operationId: 'order-2', sendBeforeMs: 10 * HOUR_MS }))
    await advanceTime(2 * HOUR_MS)
    expect(await settled(anotherClient().resume())).toMatchObject({ total: 2, succeeded: 1, canceled: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('does not cancel a charge that may have been sent', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    await settled(billing.charge(coffee, { ...order, deadlineMs: 1, sendBeforeMs: 1000 }))
    await advanceTime(2 * HOUR_MS)
    const found = await anotherClient().find(ref)
    if (found?.status !== 'succeeded') expect(await settled(anotherClient().resume())).toMatchObject({ succeeded: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('sends nothing if the credentials arrive after the deadline', async () => {
    const { billing, fakeApi } = setUp({
      client: {
        credentials: async ({ scope }) => {
          await new Promise((resolve) => setTimeout(resolve, 5000))
          return { scope, headers: {} }
        },
      },
    })

    expect(await settled(billing.charge(coffee, { ...order, sendBeforeMs: 2000 }))).toMatchObject({
      status: 'canceled',
      by: 'send-before',
    })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('lets a later call reopen an expired charge without reopen: true', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
    const { key } = await deferred(billing)
    await advanceTime(2 * HOUR_MS)
    expect(await settled(anotherClient().resume())).toMatchObject({ canceled: 1 })
    const dearer = { ...coffee, amount: 900 }
    expect(await settled(anotherClient().charge(dearer, order))).toMatchObject({ status: 'succeeded', key })
    expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: 900 } }])
  })

  test('treats an expired charge the same whether or not it was already marked canceled', async () => {
    const answers = []

    for (const isSwept of [true, false]) {
      const { billing, anotherClient } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
      await deferred(billing)
      await advanceTime(2 * HOUR_MS)
      if (isSwept) await settled(anotherClient().resume())
      answers.push((await settled(billing.charge(coffee, order))).status)
    }
    expect(answers[0]).toBe(answers[1])
  })

  test.each([0, -1, Number.NaN, '1h' as unknown as number])('rejects the value %s', async (sendBeforeMs) => {
    const { billing } = setUp()
    await expect(billing.charge(coffee, { ...order, sendBeforeMs })).rejects.toMatchObject({ field: 'sendBeforeMs' })
  })

  test('does not send an expired offline charge when the network returns', async () => {
    vi.stubGlobal('navigator', { onLine: false })

    try {
      const { billing, fakeApi } = setUp()
      await deferred(billing)
      await advanceTime(2 * HOUR_MS)
      vi.stubGlobal('navigator', { onLine: true })
      expect(await settled(billing.resume())).toMatchObject({ canceled: 1 })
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
    await deferred(world.billing)
    await advanceTime(2 * HOUR_MS)
    await settled(world.billing.resume())
    expect(await world.billing.find(ref)).toMatchObject({ status: 'canceled', by: 'send-before' })
    await advanceTime(1000)
    return { ...world, handler }
  }

  test('keeps retries and repeated calls from sending it, until one passes reopen', async () => {
    const { billing, anotherClient, fakeApi } = await setUpExpired()
    expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled', by: 'caller' })

    expect(await settled(retryAll(anotherClient(), { reason: 'expired', ...decision }))).toMatchObject({ total: 0 })
    await expect(settled(retryOperation(anotherClient(), ref, decision))).rejects.toThrow(RevisionRefusedError)
    expect(await settled(anotherClient().charge(coffee, order))).toMatchObject({ status: 'canceled', by: 'caller' })
    expect(fakeApi.ledger.effects).toHaveLength(0)

    await settled(anotherClient().charge(coffee, { ...order, reopen: true }))
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('ends its alert, and does not run the handler again', async () => {
    const { billing, handler } = await setUpExpired()
    expect(await settled(findAlerts(billing))).toMatchObject([{ reason: 'expired' }])

    await settled(billing.cancel(ref))
    await settled(billing.resume())

    expect(await settled(findAlerts(billing))).toEqual([])
    expect(handler).toHaveBeenCalledOnce()
  })

  test('throws if a retry has sent the charge before the cancel is stored', async () => {
    const { billing, anotherClient, journal, fakeApi } = await setUpExpired()
    const slow = interceptJournal(journal, async ({ method }, run) => {
      if (method === 'replace') await retryAll(billing, { reason: 'expired', ...decision })
      return await run()
    })

    await expect(settled(anotherClient({ journal: slow }).cancel(ref))).rejects.toThrow(NotCancelableError)
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})
