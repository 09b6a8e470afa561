/** Regression tests for short sequences of faults, of the kind that test/simulation finds. */
import { memoryJournal, standard } from 'billonce'
import type { Outcome } from 'billonce'
import { reconcile } from 'billonce/admin'
import { delay, loseResponse, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { createJournalError, expectIdenticalRequests, interceptJournal } from './fault-injection.ts'
import type { Method } from './fault-injection.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const HOUR_MS = 3_600_000
const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const never = new Promise<never>(() => {})

describe('the journal fails after the second revision of a charge has succeeded', () => {
  const failing: Readonly<Record<string, readonly [Method, () => Promise<never>, durable: boolean]>> = {
    'reading fails': ['history', () => Promise.reject(createJournalError()), true],
    'reading hangs': ['history', () => never, true],
    'writing fails': ['replace', () => Promise.reject(createJournalError()), false],
    'writing hangs': ['replace', () => never, false],
  }
  test.each(Object.entries(failing))(
    '%s: the caller gets the receipt by the deadline',
    async (_, [method, fail, kept]) => {
      for (const way of ['revision', 'retryRejected'] as const) {
        let isHit = false
        const inner = memoryJournal()
        const journal = interceptJournal({ ...inner, durable: true }, (call, run) =>
          isHit && call.method === method ? fail() : run(),
        )
        const { billing, fakeApi } = setUp({ journal })
        fakeApi.faults.add(status(402, { request: 1, body: { error: { code: 'card_declined' } } }))
        await settled(billing.charge(coffee, order))
        billing.subscribe((event) => {
          isHit ||= event.type === 'attempt-began'
        })
        const began = performance.now()
        const asked =
          way === 'revision'
            ? billing.charge(coffee, { ...order, revision: 2, deadlineMs: 5000 })
            : retryRejected(billing, ref, { deadlineMs: 5000 })
        expect(await settled<Outcome>(asked), way).toMatchObject({ status: 'succeeded', revision: 2, durable: kept })
        expect(performance.now() - began).toBeLessThan(5500)
        expect(fakeApi.ledger.effects).toHaveLength(1)
      }
    },
  )
})

test('does not report deferred while the journal hangs, because another process may be sending', async () => {
  let isHit = false
  const journal = interceptJournal(memoryJournal(), (call, run) => (isHit && call.method === 'history' ? never : run()))
  const { billing, fakeApi } = setUp({ journal })
  fakeApi.faults.add(
    status(402, { request: 1, body: { error: { code: 'card_declined' } } }),
    status(401, { request: 2 }),
  )

  await settled(billing.charge(coffee, order))
  billing.subscribe((event) => {
    isHit ||= event.type === 'attempt-began'
  })
  await expect(settled(billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
    code: 'ERR_JOURNAL_UNAVAILABLE',
    sentByThisCall: true,
    entry: { state: 'pending' },
  })
})

test('ignores a look-up result if a request arrived after the look-up started', async () => {
  // Without a key, only a look-up can settle the entry. The request arrives 100 s after the client gave up.
  const dialect = standard({ withoutKey: ['charge'], longestRequestMs: 120_000 })
  const { billing, fakeApi } = setUp({ fakeApi: { requiresKey: false } })
  const late = setUp({
    client: {
      dialect,
      retry: { maxAttempts: 1, attemptTimeoutMs: 1000 },
      fetch: (async (input: string, init: RequestInit) => {
        setTimeout(() => void fakeApi.fetch(input, { ...init, signal: null }), 100_000)
        return await never
      }) as typeof fetch,
    },
  })

  await settled(late.billing.charge(coffee, order))
  await advanceTime(90_000)
  const asking = reconcile(late.billing, async () => {
    const seen = fakeApi.ledger.effects.length
    await new Promise((resolve) => setTimeout(resolve, 60_000))
    return seen > 0 ? { found: 'unclear' } : { found: 'nothing', conclusive: true }
  })
  await settled(asking)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(await late.billing.find(ref)).toMatchObject({ status: 'unknown' })
  await expect(settled(late.billing.charge(coffee, { ...order, revision: 2 }))).rejects.toMatchObject({
    reason: 'earlier-revision-open',
  })
  await billing.close()
})

test.each(['sent', 'canceled'] as const)(
  'an entry created offline while the clock was ahead can be %s',
  async (how) => {
    const trueMs = Date.now()
    vi.setSystemTime(trueMs + 2 * HOUR_MS)
    const world = setUp({ client: { credentials: () => Promise.reject(new Error('offline')) } })

    expect(await settled(world.billing.charge(coffee, order))).toMatchObject({ status: 'deferred' })

    vi.setSystemTime(trueMs + 60_000)
    const online = world.anotherClient({ credentials: {} })
    if (how === 'sent') {
      expect(await settled(online.resume())).toMatchObject({ total: 1, succeeded: 1 })
      expect(world.fakeApi.ledger.effects).toHaveLength(1)
    } else {
      expect(await settled(online.cancel(ref))).toMatchObject({ status: 'canceled' })
      expect(await settled(online.charge(coffee, { ...order, reopen: true }))).toMatchObject({ status: 'succeeded' })
    }
  },
)

test('an operation with a shared ID stays unknown once its key has expired, because another device may have sent it', async () => {
  const world = setUp({ client: { credentials: () => Promise.reject(new Error('offline')) } })
  await settled(world.billing.recordUsage({ meter: 'exports', quantity: 1 }, order))
  await advanceTime(30 * HOUR_MS)
  const online = world.anotherClient({ credentials: {} })
  expect(await settled(online.resume())).toMatchObject({ unknown: 1 })
  expect(world.fakeApi.ledger.requests).toHaveLength(0)
})

test('a Retry-After of one day does not make usage miss its deadline', { tags: 'full' }, async () => {
  const { billing, fakeApi } = setUp({
    fakeApi: { faults: [status(429, { attempt: 1, headers: { 'Retry-After': '86400' } })] },
  })
  const stop = billing.start()

  await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, order))
  await advanceTime(23 * HOUR_MS)
  stop()
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

describe("a crashed worker's lease", () => {
  test('is taken over by another caller within five seconds, with the same key', async () => {
    const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
    // The worker crashes with its request in flight, in a container where others cannot detect the crash.
    void anotherClient({ fetch: (...request) => fakeApi.fetch(...request).then(() => never) }).charge(coffee, order)

    await advanceTime(100)
    const began = performance.now()
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
    expect(performance.now() - began).toBeLessThan(5000)
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  })

  test('is left to expire for a write without an idempotency key, so the write is not sent twice', async () => {
    const dialect = standard({ withoutKey: ['charge'] })
    const { anotherClient, fakeApi } = setUp({
      fakeApi: { requiresKey: false, faults: [delay(20_000, { attempt: 1 })] },
    })
    const slow = anotherClient({ dialect }).charge(coffee, order)

    await advanceTime(100)
    expect(await settled(anotherClient({ dialect }).charge(coffee, order))).toMatchObject({ status: 'succeeded' })

    await settled(slow)
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })
})

describe('the machine sleeps for over a day during a journal read, and another device has paid', () => {
  test.each(['a call', 'retryRejected'])('%s sends nothing, because the server has forgotten the key', async (way) => {
    let isSlow = false
    const journal = interceptJournal(memoryJournal(), async (call, run) => {
      if (isSlow && call.method === 'history') await new Promise((resolve) => setTimeout(resolve, 100))
      return await run()
    })
    const { billing, anotherClient, fakeApi } = setUp({
      journal,
      client: { credentials: ({ scope }) => ({ scope, headers: {} }) },
    })
    const elsewhere = anotherClient({ journal: memoryJournal() })

    if (way === 'retryRejected') {
      fakeApi.faults.add(status(402, { request: [1, 2], body: { error: { code: 'card_declined' } } }))
      await settled(Promise.all([billing.charge(coffee, order), elsewhere.charge(coffee, order)]))
    }
    const pay = (client: typeof billing): Promise<Outcome> =>
      way === 'retryRejected' ? retryRejected(client, ref) : client.charge(coffee, order)
    isSlow = true
    const asked = pay(billing)
    await advanceTime(10)
    await settled(pay(elsewhere))
    vi.setSystemTime(Date.now() + 30 * HOUR_MS)
    expect(await settled(asked)).toMatchObject({ status: 'canceled', attempts: 0 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})
