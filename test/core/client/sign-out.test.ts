/** On a device, `close()` first sends what is waiting, because its user may be signing out and never return. */
import { memoryJournal, standard, tokenCredentials } from 'billonce'
import type { BillingClient, BillingClientOptions } from 'billonce'
import { meter } from 'billonce/meter'
import { delay, loseRequest, loseResponse, stall, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { afterEach, beforeEach, describe, expect, test, vi } from 'vitest'
import { advanceTime, coffee, listAllEntries, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests, interceptJournal, slowJournal } from '../delivery/fault-injection.ts'

virtualTime()
beforeEach(() => {
  vi.stubGlobal('location', new URL('https://tablet.test/'))
  vi.stubGlobal('navigator', { onLine: true })
})
afterEach(() => void vi.unstubAllGlobals())

/** The journal takes a moment for each step, as IndexedDB does. */
function openTablet(faults: Fault[] = [], client: Partial<BillingClientOptions> = {}) {
  const world = setUp({
    fakeApi: { faults, latencyMs: 100, requiresKey: false },
    journal: slowJournal(memoryJournal(), 5),
    client: { operationIds: 'local', credentials: () => ({ scope: SCOPE, headers: {} }), ...client },
  })
  return { ...world, ledger: world.fakeApi.ledger }
}

function print(billing: BillingClient, jobs = 1): Promise<unknown> {
  const record = (_: unknown, job: number) =>
    billing.recordUsage({ meter: 'pages', quantity: 3 }, { operationId: `job-${job}`, background: true })
  return Promise.all(Array.from({ length: jobs }, record))
}

/**
 * Only a page without Node's version is a real device, and not a DOM emulation.
 *
 * @returns how long it took
 */
async function signOut(billing: BillingClient, options?: { withinMs: number }): Promise<number> {
  const beganAtMs = Date.now()
  const { versions } = process
  const spy = vi.spyOn(process, 'versions', 'get').mockReturnValue({ ...versions, node: '' })
  const closing = billing.close(options)
  spy.mockRestore()

  await settled(closing)
  return Date.now() - beganAtMs
}

test('bills what was recorded just before, and runs its handlers', async () => {
  const handled: string[] = []
  const { billing, ledger } = openTablet([], { onSettled: { usage: ({ status }) => void handled.push(status) } })
  billing.start()
  await settled(print(billing, 5))

  expect(await signOut(billing)).toBeLessThan(1000)
  expect(ledger.effects).toHaveLength(5)
  expect(handled).toEqual(Array.from({ length: 5 }, () => 'succeeded'))
})

test("bills a call and a meter's count that were not awaited", async () => {
  const { billing, ledger } = openTablet()
  const printing = Promise.all([print(billing), meter(billing, 'scans').add(7)])

  await signOut(billing)

  await printing
  expect(ledger.effects.map(({ params }) => Number(params['quantity'])).toSorted((a, b) => a - b)).toEqual([3, 7])
})

test('bills what waited offline, right after a launch', async () => {
  const { anotherClient, billing, ledger } = openTablet()
  Object.assign(navigator, { onLine: false })
  await settled(print(billing, 20))
  expect(await signOut(billing), 'offline, there is nothing to wait for').toBeLessThan(500)

  Object.assign(navigator, { onLine: true })
  const relaunched = anotherClient()
  relaunched.start()
  await signOut(relaunched)

  expect(ledger.effects).toHaveLength(20)
})

test.each([
  ['refreshes a token that has expired offline, and bills everything', 'new', 3, 4],
  ['gives up if the new token is rejected too', 'revoked', 0, 2],
])('%s', async (_, refreshed, effects, requests) => {
  let token = 'expired'
  const credentials = tokenCredentials(({ forceRefresh }) => ({
    scope: SCOPE,
    token: forceRefresh ? (token = refreshed) : token,
  }))
  const { anotherClient, billing, ledger } = openTablet([status(401, { when: () => token !== 'new' })], { credentials })
  Object.assign(navigator, { onLine: false })
  await settled(print(billing, 3))
  await signOut(billing)

  Object.assign(navigator, { onLine: true })
  const relaunched = anotherClient()
  relaunched.start()
  await signOut(relaunched)

  expect(ledger.effects).toHaveLength(effects)
  expect(ledger.requests.filter(({ method }) => method === 'POST')).toHaveLength(requests)
})

test.for([
  [1, 1],
  [Infinity, 0],
] as const)(
  'resends a write once if its own request in flight fails, with %d failures',
  async ([failures, effects]) => {
    let requests = 0
    const fetch: typeof globalThis.fetch = async (input, init) => {
      if ((requests += 1) > failures) return await fakeApi.fetch(input, init)
      await new Promise((resolve) => setTimeout(resolve, 500))
      return new Response(null, { status: 502 })
    }
    const { billing, fakeApi, ledger } = openTablet([], { fetch })
    billing.start()
    await settled(print(billing))
    await advanceTime(200)
    expect(requests).toBe(1)

    await signOut(billing)

    expect(ledger.effects).toHaveLength(effects)
    expect(requests).toBe(2)
  },
)

test('returns after three seconds on dead Wi-Fi, and puts only one write in doubt', async () => {
  const { anotherClient, billing } = openTablet([stall({ afterEffect: false })])
  await settled(print(billing, 5))

  expect(await signOut(billing)).toBe(3000)

  const entries = await settled(listAllEntries(anotherClient()))
  expect(entries.filter(({ state }) => state !== 'pending')).toHaveLength(1)
})

test('returns after three seconds while a retry hangs, unless withinMs is longer', async () => {
  const tookMs: number[] = []
  for (const options of [undefined, { withinMs: 10_000 }]) {
    const { billing } = openTablet([stall({ afterEffect: false })])
    billing.start()
    await settled(print(billing))
    await advanceTime(45_000)
    tookMs.push(await signOut(billing, options))
  }

  expect(tookMs).toEqual([3000, 10_000])
})

describe('a write that waits for its backoff', () => {
  /** Each write is a call, so that it gets its attempt whatever the others have got. No background delivery follows. */
  async function failOnce(fault: Fault, jobs = 1, client: Partial<BillingClientOptions> = {}) {
    const tablet = openTablet([fault], { retry: { maxAttempts: 1 }, ...client })
    const record = (_: unknown, job: number) =>
      tablet.billing.recordUsage({ meter: 'scans', quantity: 1 }, { operationId: `old-${job}` })
    await settled(Promise.all(Array.from({ length: jobs }, record)))
    tablet.fakeApi.faults.clear()

    const sentBefore = tablet.ledger.requests.length
    const listSent = () => tablet.ledger.requests.slice(sentBefore).filter(({ method }) => method === 'POST')
    return { ...tablet, listSent }
  }

  test('is billed after a minute of dead Wi-Fi, behind the write that was never tried', async () => {
    const { billing, fakeApi, ledger } = openTablet([loseRequest()])
    billing.start()
    await settled(billing.recordUsage({ meter: 'scans', quantity: 1 }, { operationId: 'older', background: true }))
    await advanceTime(60_000)
    await settled(print(billing))
    fakeApi.faults.clear()

    expect(await signOut(billing)).toBeLessThan(1000)

    expect(ledger.effects.map(({ params }) => params['meter'])).toEqual(['pages', 'scans'])
  })

  test.each([
    ['a 500', status(500)],
    ['a 500 after billing', status(500, { afterEffect: true })],
    ['a 429 without Retry-After', status(429)],
    ['a 401', status(401)],
  ])('is billed once after %s', async (_, fault) => {
    const { anotherClient, billing, ledger } = await failOnce(fault, 3)

    await signOut(billing)

    expect(ledger.effects).toHaveLength(3)
    expect((await settled(listAllEntries(anotherClient()))).filter(({ state }) => state !== 'succeeded')).toEqual([])
  })

  test('is billed although its call would wait longer than three seconds', async () => {
    using _ = vi.spyOn(Math, 'random').mockReturnValue(0.9)
    const { billing } = openTablet([status(500, { attempt: 1 })], { retry: { baseDelayMs: 8000 } })
    const paying = billing.charge(coffee, { operationId: 'order-1' })
    await advanceTime(500)

    expect(await signOut(billing)).toBeLessThan(1000)

    expect(await paying).toMatchObject({ status: 'succeeded', attempts: 2 })
  })

  test.each([429, 503])('keeps the Retry-After of a %i, and does not delay the sign-out', async (code) => {
    const { anotherClient, billing, ledger } = openTablet([status(code, { headers: { 'retry-after': '10' } })])
    const paying = billing.charge(coffee, { operationId: 'order-1' })
    await advanceTime(500)

    expect(await signOut(billing)).toBeLessThan(100)
    await settled(Promise.all([paying, anotherClient().resume({ deadlineMs: 1000 })]))

    expect(ledger.requests).toHaveLength(1)
  })

  test('is not charged if it is no longer owed', async () => {
    const { billing, ledger } = openTablet([status(500, { request: 1 })], {
      retry: { maxAttempts: 1 },
      isOwed: () => false,
    })
    await settled(billing.charge(coffee, { operationId: 'order-1' }))
    // No sender asks before a prompt retry.
    await advanceTime(180_000)

    await signOut(billing)

    expect(ledger.effects).toEqual([])
    const outcome = await settled(billing.find({ kind: 'charge', operationId: 'order-1' }))
    expect(outcome).toMatchObject({ reason: 'superseded' })
  })

  test.each([429, 500])('is not resent without a key after a %i', async (code) => {
    // In Node, a 429 proves that the attempt had no effect, so the write stays open.
    vi.stubGlobal('location', undefined).stubGlobal('navigator', { onLine: true, userAgent: 'Node.js/26' })
    const { billing, listSent } = await failOnce(status(code), 1, { dialect: standard({ withoutKey: ['usage'] }) })
    vi.stubGlobal('location', new URL('https://tablet.test/'))

    await signOut(billing)

    expect(listSent()).toEqual([])
  })

  test('gets one attempt, and does not hold up the others if it keeps failing', async () => {
    const { billing, fakeApi, ledger, listSent } = await failOnce(status(500), 20)
    const badKey = ledger.requests[0]?.key
    fakeApi.faults.add(status(500, { when: ({ key, body }) => key === badKey || body.includes('pages') }))
    const printing = print(billing)

    await signOut(billing)

    await printing
    expect(ledger.effects).toHaveLength(19)
    expect(listSent().filter(({ key }) => key === badKey)).toHaveLength(1)
  })

  test('is left alone once the server asks for less traffic', async () => {
    const { billing, fakeApi, listSent } = await failOnce(status(500), 50)
    fakeApi.faults.add(status(503))

    await signOut(billing)

    expect(listSent().length, 'those that were sent together').toBe(8)
  })

  test('does not ask for missing credentials once for each write', async () => {
    const credentials = vi.fn(() => ({ scope: SCOPE, headers: {} }))
    const { billing } = await failOnce(status(500), 50, { credentials })
    credentials.mockClear().mockReturnValue({ scope: '', headers: {} })

    await signOut(billing)

    expect(credentials).toHaveBeenCalledTimes(8)
  })

  test('that has only got 401s, and so can wait for weeks, is held back by dead Wi-Fi', async () => {
    const { billing, fakeApi, listSent } = await failOnce(status(401), 5)
    fakeApi.faults.add(loseRequest())

    await signOut(billing)

    expect(listSent(), 'the test of the network').toHaveLength(1)
  })

  test('does not delay a sign-out in airplane mode', { tags: 'full' }, async () => {
    const { billing, fakeApi } = await failOnce(status(500), 200)
    fakeApi.faults.add(loseRequest())
    Object.assign(navigator, { onLine: false })

    expect(await signOut(billing)).toBeLessThan(100)
  })

  test('shares the three seconds, and is not sent after them', async () => {
    const { billing, fakeApi, listSent } = await failOnce(status(500), 50)
    fakeApi.faults.add(stall({ afterEffect: false }))

    expect(await signOut(billing)).toBe(3000)

    await advanceTime(600_000)
    expect(listSent()).toHaveLength(8)
  })

  test('is left to the next sync event in a service worker', async () => {
    const { billing, listSent } = await failOnce(status(500))
    vi.stubGlobal('ServiceWorkerGlobalScope', class {})

    await signOut(billing)

    expect(listSent()).toEqual([])
  })
})

describe('a write that another tab or the service worker has leased', () => {
  /** The other client retries after 7.2 seconds, which is long after the sign-out. */
  async function openBoth(faults: Fault[], client: Partial<BillingClientOptions> = {}) {
    const tablet = openTablet(faults, { retry: { baseDelayMs: 8000 }, ...client })
    Math.random = () => 0.9
    // Only a client that was used sends anything when it closes.
    await settled(tablet.billing.resume())

    const other = tablet.anotherClient()
    const pay = (operationId = 'order-1') => other.charge(coffee, { operationId })
    const listSent = () => tablet.ledger.requests.filter(({ method }) => method === 'POST')
    const printOffline = async (jobs: number) => {
      const earlier = tablet.anotherClient()
      Object.assign(navigator, { onLine: false })
      await settled(print(earlier, jobs))
      await signOut(earlier)
      Object.assign(navigator, { onLine: true })
    }
    return { ...tablet, other, pay, listSent, printOffline }
  }

  test("is billed at once during the backoff of the worker's pass", async () => {
    const { billing, fakeApi, ledger, other, printOffline } = await openBoth([loseRequest()])
    await printOffline(1)
    const passing = other.resume()
    // A pass keeps the lease only after its second attempt.
    await advanceTime(8000)
    fakeApi.faults.clear()

    expect(await signOut(billing)).toBeLessThan(500)

    expect(ledger.effects).toHaveLength(1)
    expect(await settled(passing)).toMatchObject({ succeeded: 1, waiting: 0 })
  })

  test("is billed at once during a call's backoff, and that call gets the receipt", async () => {
    const { billing, fakeApi, ledger, listSent, pay } = await openBoth([status(500, { attempt: 1 })])
    const paying = pay()
    await advanceTime(500)

    expect(await signOut(billing)).toBeLessThan(500)

    expect(ledger.effects).toHaveLength(1)
    expect(await settled(paying)).toMatchObject({ status: 'succeeded' })
    expect(listSent()).toHaveLength(2)
    expectIdenticalRequests(fakeApi)
  })

  test('is billed although background delivery has just found it leased', async () => {
    for (let startedMsAgo = 0; startedMsAgo <= 100; startedMsAgo += 10) {
      const { billing, ledger, pay } = await openBoth([status(500, { attempt: 1 })])
      void pay()
      await advanceTime(500)
      billing.start()
      await advanceTime(startedMsAgo)

      await signOut(billing)

      expect(ledger.effects, `after ${startedMsAgo} ms`).toHaveLength(1)
    }
  })

  test.each([
    ['works', []],
    ['fails', [status(500, { attempt: 2 })]],
  ])(
    'has one sender at a time if the other client wakes up just then, and its retry %s',
    { tags: 'full' },
    async (_, faults) => {
      for (let signOutAtMs = 7150; signOutAtMs <= 7400; signOutAtMs += 10) {
        const { billing, ledger, listSent, pay } = await openBoth([status(500, { attempt: 1 }), ...faults])
        const paying = pay()
        await advanceTime(signOutAtMs)

        await signOut(billing)
        await settled(paying)

        expect(ledger.effects, `at ${signOutAtMs} ms`).toHaveLength(1)
        expect(listSent(), `at ${signOutAtMs} ms`).toHaveLength(2 + faults.length)
      }
    },
  )

  test('gets only one more attempt if the server keeps failing', async () => {
    const { billing, listSent, pay } = await openBoth([status(500)])
    void pay()
    await advanceTime(500)

    expect(await signOut(billing)).toBeLessThan(500)

    expect(listSent()).toHaveLength(2)
  })

  test('is billed with fifty others', async () => {
    const { billing, fakeApi, ledger, listSent, pay } = await openBoth([status(502)])
    for (let order = 0; order < 50; order += 1) void pay(`order-${order}`)
    await advanceTime(500)
    fakeApi.faults.clear()

    await signOut(billing)

    expect(ledger.effects).toHaveLength(50)
    expect(listSent()).toHaveLength(100)
  })

  test.each([
    ['is running', 500],
    ['arrives during the sign-out', 25],
  ])('is not sent if a Retry-After %s', async (_, signOutAtMs) => {
    const { billing, listSent, pay } = await openBoth([status(429, { headers: { 'retry-after': '10' } })])
    void pay()
    await advanceTime(signOutAtMs)

    expect(await signOut(billing)).toBeLessThan(300)

    expect(listSent()).toHaveLength(1)
  })

  test('is not sent again while its request is in flight, and the sign-out waits for the result', async () => {
    const { billing, ledger, listSent, pay } = await openBoth([delay(1000)])
    void pay()
    await advanceTime(100)

    expect(await signOut(billing)).toBeLessThan(1200)

    expect(ledger.effects).toHaveLength(1)
    expect(listSent()).toHaveLength(1)
  })

  test.each([
    ['gets a 500', status(500, { attempt: 1 })],
    ['loses its response', loseResponse({ attempt: 1 })],
  ])('is billed once if the request in flight %s', async (_, fault) => {
    const { anotherClient, billing, ledger, listSent, pay } = await openBoth([fault])
    void pay()
    await advanceTime(50)

    expect(await signOut(billing)).toBeLessThan(500)

    expect(await settled(listAllEntries(anotherClient()))).toMatchObject([{ state: 'succeeded' }])
    expect(ledger.effects).toHaveLength(1)
    expect(listSent()).toHaveLength(2)
  })

  test('is billed after the request in flight has failed, although a resume() is waiting for its lease', async () => {
    const { anotherClient, billing, fakeApi, ledger } = await openBoth([status(500, { attempt: 1 })])
    const connected = new Promise((resolve) => setTimeout(resolve, 1100))
    const slowTab = anotherClient({
      fetch: (input, init) => connected.then(() => fakeApi.fetch(input, init)),
    })
    void slowTab.charge(coffee, { operationId: 'order-1' })
    await advanceTime(100)
    void billing.resume()
    await advanceTime(500)

    await signOut(billing)

    expect(ledger.effects).toHaveLength(1)
  })

  test('holds up no other write while it hangs, and the sign-out only for three seconds', async () => {
    const isCharge = ({ body }: { body: string }) => body.includes('pm_card')
    const hang = stall({ afterEffect: false, when: isCharge })
    const { billing, ledger, listSent, pay, printOffline } = await openBoth([hang])
    for (let order = 0; order < 10; order += 1) void pay(`order-${order}`)
    await advanceTime(100)
    await printOffline(5)

    expect(await signOut(billing)).toBe(3000)

    expect(ledger.effects).toHaveLength(5)
    expect(listSent()).toHaveLength(15)
  })

  test('does not delay a sign-out in airplane mode', async () => {
    const { billing, pay } = await openBoth([stall()])
    void pay()
    await advanceTime(100)
    Object.assign(navigator, { onLine: false })

    expect(await signOut(billing)).toBeLessThan(100)
  })

  test('is neither sent nor waited for if it has no key', async () => {
    const { billing, ledger, listSent, other } = await openBoth([stall()], {
      dialect: standard({ withoutKey: ['usage'] }),
    })
    void other.recordUsage({ meter: 'scans', quantity: 1 }, { operationId: 'scan-1' })
    await advanceTime(100)

    expect(await signOut(billing)).toBeLessThan(100)

    await advanceTime(600_000)
    expect(ledger.effects).toHaveLength(1)
    expect(listSent()).toHaveLength(1)
  })

  test('does not count as a passed test of the network', async () => {
    const { billing, listSent, pay, printOffline } = await openBoth([stall({ afterEffect: false })])
    void pay()
    await advanceTime(100)
    await printOffline(5)

    await signOut(billing)

    expect(listSent(), "the other client's request, and one test").toHaveLength(2)
  })

  test.each([
    ['is billed after its 500', status(500, { request: 1 }), 5, 6],
    ['is no test of the network', stall({ afterEffect: false }), 0, 2],
  ])('%s if the other client takes it during the sign-out', async (_, fault, effects, requests) => {
    let beforeCredentials: (() => Promise<void>) | undefined
    const credentials = async () => {
      await beforeCredentials?.()
      return { scope: SCOPE, headers: {} }
    }
    const { billing, ledger, listSent, other, printOffline } = await openBoth([fault], { credentials })
    await printOffline(5)
    const [first] = await settled(listAllEntries(billing))
    beforeCredentials = async () => {
      beforeCredentials = undefined
      void other.recordUsage({ meter: 'pages', quantity: 3 }, { operationId: first!.operationId })
      await new Promise((resolve) => setTimeout(resolve, 100))
    }

    await signOut(billing)

    expect(ledger.effects).toHaveLength(effects)
    expect(listSent()).toHaveLength(requests)
  })

  test.each([
    ['in flight', stall()],
    ['in its backoff', status(500)],
  ])("is left to the page by a service worker's close() while it is %s", async (_, fault) => {
    const { anotherClient, billing, listSent, pay } = await openBoth([fault])
    void pay()
    await advanceTime(500)
    vi.stubGlobal('ServiceWorkerGlobalScope', class {})

    expect(await signOut(billing)).toBeLessThan(100)

    await settled(anotherClient().resume({ deadlineMs: 1000 }))
    expect(listSent(), 'the page still has its lease').toHaveLength(1)
  })
})

describe('a payment in flight', () => {
  function openShop(faults: Fault[], latencyMs: number) {
    const shipped: string[] = []
    const world = setUp({
      fakeApi: { faults, latencyMs },
      client: { onSettled: { charge: ({ status }) => void shipped.push(status) } },
    })
    const pay = () => world.billing.charge(coffee, { operationId: 'order-1' }).catch(() => undefined)
    return { ...world, shipped, pay, ledger: world.fakeApi.ledger }
  }
  const ref = { kind: 'charge', operationId: 'order-1' }

  test('keeps its receipt if it takes five seconds', async () => {
    const { anotherClient, billing, ledger, pay } = openShop([], 5000)
    const paying = pay()
    await advanceTime(100)

    expect(await signOut(billing)).toBe(3000)
    await settled(paying)
    await advanceTime(5000)

    expect(await anotherClient().find(ref)).toMatchObject({ status: 'succeeded' })
    expect(ledger.requests).toHaveLength(1)
  })

  test('is aborted if withinMs says so', async () => {
    const { anotherClient, billing, pay } = openShop([], 5000)
    void pay()
    await advanceTime(100)

    await signOut(billing, { withinMs: 3000 })
    await advanceTime(5000)

    expect(await anotherClient().find(ref)).toMatchObject({ status: 'unknown' })
  })

  test("that hangs delays the next client's retry until its timeout, and is billed once", async () => {
    const { anotherClient, billing, ledger, pay, shipped } = openShop([stall({ afterEffect: true, request: 1 })], 100)
    void pay()
    await advanceTime(1000)
    await signOut(billing)

    const remounted = anotherClient()
    remounted.start()
    await advanceTime(20_000)
    expect(shipped, 'while the request hangs').toEqual([])

    await advanceTime(20_000)
    expect(shipped).toEqual(['succeeded'])
    expect(ledger.effects).toHaveLength(1)
    await signOut(remounted)
  })
})

test('does not lose a backlog without keys to a server that fails', async () => {
  const { anotherClient, billing, ledger } = openTablet([status(500)], { dialect: standard({ withoutKey: ['usage'] }) })
  Object.assign(navigator, { onLine: false })
  await settled(print(billing, 50))
  await signOut(billing)

  Object.assign(navigator, { onLine: true })
  const relaunched = anotherClient()
  relaunched.start()
  await signOut(relaunched)

  expect(ledger.requests.filter(({ method }) => method === 'POST')).toHaveLength(1)
})

test('rejects new calls while it sends, and sends nothing afterwards', async () => {
  const { billing, ledger } = openTablet([stall({ afterEffect: false })])
  await settled(print(billing, 2))

  const closing = signOut(billing)
  await expect(print(billing)).rejects.toMatchObject({ code: 'ERR_CLIENT_CLOSED' })
  await closing

  const sent = ledger.requests.length
  await advanceTime(600_000)
  expect(ledger.requests).toHaveLength(sent)
})

test('does not open the journal of a client that was never used', async () => {
  const steps: unknown[] = []
  const journal = interceptJournal(memoryJournal(), (step, run) => (steps.push(step), run()))

  await signOut(setUp({ journal }).billing)

  expect(steps).toEqual([])
})

test.each(['a server', 'a DOM emulation'])('sends nothing more on %s', async (where) => {
  if (where === 'a server') vi.unstubAllGlobals()
  const { billing, ledger } = openTablet()
  await settled(print(billing, 5))
  await settled(meter(billing, 'scans').add(7))

  await settled(billing.close())

  expect(ledger.effects.length).toBeLessThan(5)
})
