/** When `isOwed` is asked, and what happens without an answer. histories.ts has the everyday cases. */
import { createBillingClient, memoryJournal, standard } from 'billonce'
import type { BillingClientOptions, IsOwed } from 'billonce'
import type * as Billonce from 'billonce'
import { deliverAll, findAlerts, retryOperation } from 'billonce/admin'
import type * as Admin from 'billonce/admin'
import type { JournalStore } from 'billonce/extend'
import { loseResponse, slowConflict, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { hasReleases, loadRelease } from '../../support/releases.ts'
import { advanceTime, BASE_URL, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const MINUTE_MS = 60_000
const order = { operationId: 'order-1' }
const queued = { ...order, background: true } as const
const ref = { kind: 'charge', ...order }
const never = (): Promise<never> => new Promise(() => {})

beforeEach(() => {
  const warned = vi.spyOn(console, 'warn').mockReturnValue()
  return () => warned.mockRestore()
})

function setUpOwed(faults: Fault[] = [], client: Partial<BillingClientOptions> = {}) {
  const isOwed = vi.fn<IsOwed>(() => true)
  const world = setUp({ fakeApi: { faults }, client: { isOwed, ...client } })
  onTestFinished(() => world.billing.close({ withinMs: 0 }))
  return { ...world, isOwed, ledger: world.fakeApi.ledger }
}

describe('a healthy call', () => {
  /** Lists the journal's methods and the requests, in the order of their calls. */
  async function trace(create: typeof createBillingClient, options: object, background: boolean): Promise<string[]> {
    const calls: string[] = []
    const journal = new Proxy(memoryJournal(), {
      get(store, name: keyof JournalStore) {
        const member: unknown = store[name]
        if (typeof member !== 'function') return member
        return (...args: unknown[]) => (calls.push(name), member.apply(store, args))
      },
    })
    const fetch = async () => (calls.push('request'), Response.json({ id: 'ch_1', status: 'succeeded' }))

    const billing = create({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch, ...options })
    await settled(billing.charge(coffee, { ...order, background }))
    await advanceTime(1000)
    await settled(billing.close())
    return calls
  }

  test.runIf(hasReleases()).each([false, true])(
    'costs no more than in 0.23.0 (queued: %s)',
    { tags: 'full' },
    async (background) => {
      vi.useRealTimers()
      const previous = await loadRelease<typeof Billonce>('0.23.0', 'billonce')
      vi.useFakeTimers({ toFake: ['setTimeout', 'clearTimeout', 'Date', 'performance'] })

      const before = await trace(previous.createBillingClient, {}, background)

      expect(before).toContain('request')
      expect(await trace(createBillingClient, { isOwed: () => true }, background)).toEqual(before)
    },
  )

  test('is not asked about while its caller waits, even with slow credentials', async () => {
    const credentials = async () => {
      await new Promise((resolve) => setTimeout(resolve, 500))
      return { scope: SCOPE, headers: {} }
    }
    const { billing, isOwed } = setUpOwed([], { credentials })

    expect((await settled(billing.charge(coffee, order))).status).toBe('succeeded')
    expect(isOwed).not.toHaveBeenCalled()
  })
})

test('asks before the credentials, and never about usage or credits', async () => {
  const calls: string[] = []
  const credentials = () => (calls.push('credentials'), { scope: SCOPE, headers: {} })
  const { billing, ledger } = setUpOwed([], { credentials, isOwed: () => (calls.push('isOwed'), true) })

  await billing.charge(coffee, queued)
  await advanceTime(1000)
  await billing.recordUsage({ meter: 'exports', quantity: 1 }, queued)
  await billing.consumeCredits({ amount: 1 }, queued)
  await advanceTime(1000)

  expect(ledger.effects).toHaveLength(3)
  expect(calls).toEqual(['isOwed', 'credentials', 'credentials', 'credentials'])
})

test('fetches a lost response without asking, also through a 409', async () => {
  const { billing, isOwed, ledger } = setUpOwed([
    loseResponse({ request: 1 }),
    slowConflict({ request: 1, attempts: 3 }),
  ])
  isOwed.mockReturnValue(false)

  expect((await settled(billing.charge(coffee, order))).status).toBe('succeeded')
  expect(ledger.requests.length).toBeGreaterThan(2)
  expect(isOwed).not.toHaveBeenCalled()
})

test('asks before the second retry, and before a first one that comes after two minutes', async () => {
  const prompt = setUpOwed([status(502)])
  const late = setUpOwed([status(502)], { retry: { maxAttempts: 1 } })
  for (const { billing, isOwed } of [prompt, late]) {
    isOwed.mockReturnValue(false)
    await settled(billing.charge(coffee, order))
  }

  await advanceTime(2 * MINUTE_MS)
  await settled(late.billing.resume())

  expect(prompt.ledger.requests).toHaveLength(2)
  expect(late.ledger.requests).toHaveLength(1)
  expect(await late.billing.find(ref)).toMatchObject({ status: 'unknown', reason: 'superseded', delivery: 'ended' })
})

test("asks before a person's retry", async () => {
  const { billing, isOwed, ledger } = setUpOwed()
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
  isOwed.mockReturnValue(false)

  await settled(retryOperation(billing, ref, { by: 'Ada', why: 'has funds now' }))
  await advanceTime(2 * MINUTE_MS)
  await settled(billing.resume())

  expect(ledger.requests).toHaveLength(1)
  expect(await billing.find(ref)).toMatchObject({ status: 'canceled', revision: 2 })
})

describe('a charge that it has canceled', () => {
  async function cancelSecondCard() {
    const world = setUpOwed()
    const { billing, fakeApi, isOwed } = world
    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
    fakeApi.faults.add(status(429))
    isOwed.mockReturnValue(false)
    await settled(billing.charge(coffee, { ...order, tryAgain: true }))
    expect(await settled(billing.resume())).toMatchObject({ canceled: 1 })

    fakeApi.faults.clear()
    isOwed.mockReturnValue(true)
    return world
  }

  test('is not reopened as a later revision by a stale job with the first card', async () => {
    const { billing, ledger } = await cancelSecondCard()
    const sent = ledger.requests.length

    const stale = billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order)

    await expect(settled(stale)).rejects.toMatchObject({ code: 'ERR_OPERATION_CONFLICT' })
    expect(ledger.requests).toHaveLength(sent)
  })

  test.each([{ tryAgain: true }, { revision: 2 }])('is reopened as a later revision with %o', async (options) => {
    const { billing, ledger } = await cancelSecondCard()

    await settled(billing.charge(coffee, { ...order, ...options }))

    expect(ledger.effects).toMatchObject([{ params: { paymentMethod: 'pm_card' } }])
  })

  test('needs reopen after cancel()', async () => {
    const { billing } = await cancelSecondCard()
    await settled(billing.cancel(ref))

    expect((await settled(billing.charge(coffee, { ...order, tryAgain: true }))).status).toBe('canceled')
    expect((await settled(billing.charge(coffee, { ...order, reopen: true }))).status).toBe('succeeded')
  })

  test('is asked about again, and survives a stale false, when it is reopened days later', async () => {
    const { billing, fakeApi, isOwed, ledger } = setUpOwed([status(429)], { operationIds: 'local' })
    isOwed.mockReturnValue(false)
    await settled(billing.charge(coffee, order))
    expect(await settled(billing.resume())).toMatchObject({ canceled: 1 })
    fakeApi.faults.clear()
    await advanceTime(2 * 24 * 60 * MINUTE_MS)

    expect((await settled(billing.charge(coffee, order))).status).toBe('deferred')
    isOwed.mockReturnValue(true)
    await settled(billing.resume())

    expect(ledger.effects).toHaveLength(1)
  })

  test.runIf(hasReleases())('is read by 0.23.0, which does not send it', { tags: 'full' }, async () => {
    const { journal, fakeApi, ledger } = await cancelSecondCard()
    const sent = ledger.requests.length
    vi.useRealTimers()
    const previous = await loadRelease<typeof Billonce & typeof Admin>('0.23.0', 'billonce', 'billonce/admin')
    const billing = previous.createBillingClient({ baseUrl: BASE_URL, scope: SCOPE, journal, fetch: fakeApi.fetch })

    await billing.resume()

    expect(await billing.find(ref)).toMatchObject({ status: 'canceled', by: 'superseded' })
    expect(await previous.findAlerts(billing)).toEqual([])
    expect(ledger.requests).toHaveLength(sent)
  })
})

describe('without an answer', () => {
  const FAILURES: Record<string, () => unknown> = {
    'an error': () => Promise.reject(new RangeError('postgres://ada:secret@db')),
    'a promise that hangs': never,
    'a string': () => 'false',
    'an amount': () => 5000,
    undefined: () => undefined,
  }

  test.each(Object.keys(FAILURES))('after %s, the charge waits and alerts, and is sent later', async (name) => {
    const { billing, isOwed, ledger } = setUpOwed()
    isOwed.mockImplementation(FAILURES[name] as IsOwed)
    billing.start()

    await billing.charge(coffee, queued)
    await advanceTime(30 * MINUTE_MS)
    expect(ledger.requests).toEqual([])
    expect(await settled(findAlerts(billing))).toMatchObject([{ reason: 'undelivered' }])
    expect(isOwed.mock.calls.length, 'no busy loop').toBeLessThanOrEqual(61)

    isOwed.mockReturnValue(true)
    await advanceTime(MINUTE_MS)
    expect(ledger.effects).toHaveLength(1)
  })

  test("logs the error's name, and not its message", async () => {
    class ReplicaError extends Error {
      override name = 'ReplicaError'
    }
    const { billing, isOwed } = setUpOwed()
    isOwed.mockRejectedValue(new ReplicaError('postgres://ada:secret@db'))

    await billing.charge(coffee, queued)
    await advanceTime(1000)

    expect(vi.mocked(console.warn).mock.calls).toEqual([['billonce: a charge is waiting. isOwed threw: ReplicaError.']])
  })

  test('a function that hangs does not hold up usage behind 200 charges', { tags: 'full' }, async () => {
    const { billing, isOwed, ledger } = setUpOwed()
    isOwed.mockImplementation(never)
    billing.start()
    for (let number = 0; number < 200; number += 1)
      await billing.charge(coffee, { operationId: `order-${number}`, background: true })

    for (let number = 1; number <= 10; number += 1) {
      await billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId: `job-${number}`, background: true })
      await advanceTime(15_000)
      expect(ledger.effects).toHaveLength(number)
    }
  })

  test('a charge whose amount is not stored waits, and is not canceled', async () => {
    const base = standard({ repeats: { charge: [] } })
    const encode: typeof base.encode = (...args) => ({ ...base.encode(...args), body: '{"cents":450}' })
    const { billing, isOwed } = setUpOwed([], { dialect: { ...base, encode } })

    await billing.charge(coffee, queued)
    await advanceTime(5 * MINUTE_MS)

    expect(isOwed).not.toHaveBeenCalled()
    expect((await billing.find(ref))?.status).toBe('deferred')
  })

  test('deliverAll waits until a new charge is committed or canceled, and then resolves', async () => {
    const { billing, isOwed, ledger } = setUpOwed()
    const committedAtMs = Date.now() + 200
    isOwed.mockImplementation(({ operationId }) => operationId === 'order-1' && Date.now() >= committedAtMs)
    await billing.charge(coffee, queued)
    await billing.charge(coffee, { operationId: 'voided', background: true })

    await settled(deliverAll(billing))

    expect(ledger.effects).toHaveLength(1)
    expect((await billing.find({ kind: 'charge', operationId: 'voided' }))?.status).toBe('canceled')
    expect(Date.now() - committedAtMs).toBeLessThan(3 * MINUTE_MS)
  })
})

describe('a process without the option', () => {
  /** Stores a charge with a client that has the option, and closes that client. */
  async function store(fault: Fault) {
    const world = setUpOwed([fault], { retry: { maxAttempts: 1 } })
    await settled(world.billing.charge(coffee, order))
    await settled(world.billing.close())
    world.fakeApi.faults.clear()
    return { ...world, without: world.anotherClient({ isOwed: undefined }) }
  }

  test.for([429, 502])('leaves a charge that got a %i to a process that has it', async (code) => {
    const { anotherClient, journal, ledger, without } = await store(status(code))
    await advanceTime(3 * MINUTE_MS)

    expect(await settled(without.resume())).toMatchObject({ waiting: 1 })
    await settled(without.charge(coffee, order))
    expect(ledger.effects).toEqual([])
    expect(await findAlerts(journal, { olderThanMs: 0 })).toMatchObject([{ reason: 'undelivered' }])

    await settled(anotherClient().resume())
    expect(ledger.effects).toHaveLength(1)
  })

  test("leaves a person's retry to a process that has it", async () => {
    const { ledger, without } = await store(status(429))
    await advanceTime(61 * MINUTE_MS)
    await settled(without.resume())

    const outcome = await settled(retryOperation(without, ref, { by: 'Ada', why: 'the API is back' }))

    expect(outcome.status).toBe('deferred')
    expect(ledger.effects).toEqual([])
  })

  test('still fetches the receipt after a lost response', async () => {
    const { without } = await store(loseResponse())

    expect(await settled(without.resume())).toMatchObject({ succeeded: 1 })
  })

  test('sends its own charges and all usage, however many charges it has to leave', { tags: 'full' }, async () => {
    const { anotherClient, billing, fakeApi, ledger } = setUpOwed([status(429)])
    for (let index = 0; index < 200; index += 1)
      await billing.charge(coffee, { ...queued, operationId: `left-${index}` })
    await billing.recordUsage({ meter: 'pages', quantity: 1 }, queued)
    await settled(billing.close())
    fakeApi.faults.clear()

    const without = anotherClient({ isOwed: undefined })
    onTestFinished(() => without.close())
    without.start()
    await advanceTime(MINUTE_MS)
    await without.charge(coffee, queued)
    await advanceTime(MINUTE_MS)

    expect(ledger.effects.map(({ kind }) => kind).toSorted()).toEqual(['charge', 'usage'])
  })
})

test.each([
  [1, 'succeeded'],
  [1n, 'succeeded'],
  [0, 'canceled'],
  [0n, 'canceled'],
])('reads %o as the boolean of SQLite or MySQL', async (answer, expected) => {
  const { billing, isOwed, ledger } = setUpOwed()
  isOwed.mockReturnValue(answer as never)
  billing.start()

  await billing.charge(coffee, queued)
  await advanceTime(5 * MINUTE_MS)

  expect(await billing.find(ref)).toMatchObject({ status: expected })
  expect(ledger.effects).toHaveLength(Number(answer))
})

test('rejects an option that is not a function', () => {
  expect(() => setUp({ client: { isOwed: true as never } })).toThrow('isOwed must be a function')
})
