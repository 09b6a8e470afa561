/** Races between two clients, callers that join and leave, and a slow journal. */
import { memoryJournal, standard } from 'billonce'
import { createFakeApi, delay, loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { interceptJournal } from './fault-injection.ts'
import { advanceTime, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const headers = { authorization: 'Bearer sk_test' }
const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

test("treats an uncached rejection as inconclusive while another client's attempt is in flight", async () => {
  const declined = status(402, { request: 1, body: { error: { code: 'card_declined' } } })
  const fakeApi = createFakeApi({ keepsRejections: false, faults: [declined, loseResponse({ request: 2 })] })
  const wire = (thereMs: number, backMs: number): typeof fetch =>
    (async (input: string, init?: RequestInit) => {
      await sleep(thereMs)
      const reply = await fakeApi.fetch(input, { ...init, signal: null })
      await sleep(backMs)
      return reply
    }) as typeof fetch
  const { billing, anotherClient } = setUp({
    client: { fetch: wire(0, 10_000), dialect: standard({ keepsRejections: false }) },
  })
  const one = billing.charge(coffee, order)

  await advanceTime(1000)
  const two = anotherClient({ fetch: wire(15_000, 0) }).charge(coffee, order)
  await settled(Promise.all([one, two]))
  await advanceTime(150_000)
  await settled(anotherClient({ fetch: fakeApi.fetch }).charge(coffee, { ...order, revision: 2 })).catch(() => {})
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('resume() finishes even if an insert was acknowledged late and the call was repeated', async () => {
  let inserts = 0
  const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
    const result = await run()
    if (method === 'insert' && (inserts += 1) === 1) await sleep(5000)
    return result
  })
  const { billing } = setUp({ journal })
  const first = billing.charge(coffee, order)

  await advanceTime(100)
  let isOver = false
  void billing.resume().then(() => (isOver = true))
  await advanceTime(100)
  await settled(Promise.all([first, billing.charge(coffee, order)]))
  await advanceTime(3_600_000)
  expect(isOver).toBe(true)
})

test('does not report "not sent" to a caller waiting for a token after another client has charged', async () => {
  let asked = 0
  const credentials = async (): Promise<{ scope: string; headers: Record<string, string> }> => {
    if ((asked += 1) > 1) await sleep(9000)
    return { scope: SCOPE, headers }
  }
  const { billing, anotherClient, fakeApi } = setUp({
    client: { credentials, retry: { alsoStatuses: [401] } },
    fakeApi: { faults: [status(401, { request: 1 }), loseResponse({ request: 2 })] },
  })
  const one = billing.charge(coffee, { ...order, deadlineMs: 8000 })

  await advanceTime(600)
  const two = anotherClient({ credentials: headers, retry: { maxAttempts: 1 } }).charge(coffee, order)
  expect(await settled(one)).toMatchObject({ status: 'unknown' })

  await settled(two)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('a stale journal read does not report a sent charge as not sent', async () => {
  const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
    const result = await run()
    if (method === 'get') await sleep(3000)
    return result
  })
  const credentials = async (): Promise<{ scope: string; headers: Record<string, string> }> => {
    await sleep(2000)
    return { scope: SCOPE, headers }
  }
  const { billing, fakeApi } = setUp({ journal, client: { credentials }, fakeApi: { faults: [delay(20_000)] } })
  const short = billing.charge(coffee, { ...order, deadlineMs: 1000 }).catch(() => {})
  const long = billing.charge(coffee, { ...order, deadlineMs: 8000 })

  expect(await settled(long)).toMatchObject({ status: 'unknown' })

  await short
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('all clients honor a Retry-After that one of them received', async () => {
  const { billing, anotherClient, journal, fakeApi } = setUp({
    client: { retry: { baseDelayMs: 20_000, deadlineMs: 200_000 } },
    fakeApi: { faults: [status(503, { request: 1 }), status(503, { request: 2, headers: { 'Retry-After': '60' } })] },
  })
  const lockless = interceptJournal(journal, async ({ method }, run) => (method === 'isGone' ? true : await run()))
  const one = billing.charge(coffee, order)

  await advanceTime(100)
  await settled(anotherClient({ journal: lockless, retry: { maxAttempts: 1 } }).resume({ deadlineMs: 1000 }))
  await settled(one)
  const [, second = 0, third = 0] = fakeApi.ledger.requests.map(({ atMs }) => atMs)
  expect(third - second).toBeGreaterThanOrEqual(60_000)
})

test('a caller that joins a running call gets its own retry, regardless of timing', { tags: 'full' }, async () => {
  const left: number[] = []

  for (let ticks = 0; ticks < 100; ticks += 1) {
    const { billing } = setUp({
      client: { retry: { maxAttempts: 1 } },
      fakeApi: { faults: [status(503, { request: 1 })] },
    })
    const first = billing.charge(coffee, order)
    for (let tick = 0; tick < ticks; tick += 1) await Promise.resolve()
    const [, second] = await settled(Promise.all([first, billing.charge(coffee, order)]))
    if (second.status !== 'succeeded') left.push(ticks)
  }
  expect(left).toEqual([])
})

test('writes nothing to the journal after close()', async () => {
  let isSlow = false
  let underWay = 0
  const journal = interceptJournal(memoryJournal(), async (_call, run) => {
    underWay += 1
    if (isSlow) await sleep(1000)
    const result = await run()
    underWay -= 1
    return result
  })
  const { billing } = setUp({
    journal,
    fakeApi: { faults: [status(503)] },
    client: { retry: { baseDelayMs: 20_000 } },
  })
  const controller = new AbortController()
  const asked = billing.charge(coffee, { ...order, signal: controller.signal }).catch(() => {})

  await advanceTime(10)
  isSlow = true
  controller.abort()
  await asked
  await advanceTime(100)
  await settled(billing.close())
  expect(underWay).toBe(0)
})

test('background delivery backs off in an outage, even with baseDelayMs 0', async () => {
  let requests = 0
  const down = async (): Promise<Response> => {
    requests += 1
    await sleep(10)
    return new Response('down', { status: 503 })
  }
  const { billing } = setUp({ client: { retry: { baseDelayMs: 0 }, fetch: down } })
  const stop = billing.start()

  await settled(billing.charge(coffee, { ...order, background: true }))
  await advanceTime(60_000)
  stop()
  expect(requests).toBeLessThan(100)
})

test('a call that reopens a canceled operation does not get "canceled" from a stale read', async () => {
  const journal = interceptJournal(memoryJournal(), async ({ method }, run) => {
    const result = await run()
    if (method === 'get') await sleep(1000)
    return result
  })
  const credentials = async (): Promise<{ scope: string; headers: Record<string, string> }> => {
    await sleep(1000)
    return { scope: SCOPE, headers }
  }
  const { billing, anotherClient, fakeApi } = setUp({ journal, client: { credentials } })
  const first = billing.charge(coffee, order)

  await advanceTime(100)
  await settled(anotherClient().cancel({ kind: 'charge', ...order }))
  await advanceTime(1400)
  const again = billing.charge(coffee, { ...order, reopen: true })
  expect(await settled(again)).toMatchObject({ status: 'succeeded' })

  await first
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('aborting a call and then canceling it reports "canceled" and never charges', async () => {
  const journal = interceptJournal(memoryJournal(), async (_call, run) => {
    await sleep(10)
    return await run()
  })
  const { billing, anotherClient, fakeApi } = setUp({ journal, fakeApi: { faults: [status(429, { request: 1 })] } })
  const ref = { kind: 'charge', ...order }

  await settled(billing.charge(coffee, order))
  await settled(billing.cancel(ref))
  const controller = new AbortController()
  const again = billing.charge(coffee, { ...order, reopen: true, signal: controller.signal }).catch(() => {})
  await advanceTime(5)
  controller.abort()
  await again
  expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled' })

  await settled(anotherClient().resume())
  expect(fakeApi.ledger.effects).toHaveLength(0)
})

test('cancel() ends by the deadline, even if the journal hangs in both the call and the cancel', async () => {
  const never = new Promise<never>(() => {})
  const journal = interceptJournal(memoryJournal(), () => never)
  const { billing } = setUp({ journal })
  const call = billing.charge(coffee, order).catch(() => {})

  await advanceTime(10_000)
  const at = performance.now()
  await expect(settled(billing.cancel({ kind: 'charge', ...order }))).rejects.toMatchObject({
    code: 'ERR_JOURNAL_UNAVAILABLE',
  })
  expect(performance.now() - at).toBeLessThanOrEqual(60_000)
  await call
})
