/** Background delivery: key expiry, page wake-ups, `Retry-After`, and fairness between entries. */
import { defineWrite, standard } from 'billonce'
import type { BillingEvent } from 'billonce'
import { delay, loseResponse, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { coffee, pass, quiet, settled, setUp, viewsOf, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests, interceptJournal, MAX_LEASE_MS } from '../delivery/fault-injection.ts'
import { inPage } from '../delivery/fake-page.ts'

virtualTime()

const order = { operationId: 'order-1' }
const HOUR_MS = 3_600_000
const once = { maxAttempts: 1 } as const

/** Leaves a charge in the journal whose one attempt was lost before it had an effect. */
async function leaveSending(world: ReturnType<typeof setUp>): Promise<void> {
  const lost = world.another({ retry: once, fetch: () => Promise.reject(new TypeError('Failed to fetch')) })
  expect(await settled(lost.charge(coffee, order))).toMatchObject({ status: 'unknown', delivery: 'continues' })
  await lost.close()
}

describe('idempotency key expiry', () => {
  test.each([
    ['22 h 50 min', 22 * HOUR_MS + 50 * 60_000, 'succeeded'],
    ['23 h', 23 * HOUR_MS, 'unknown'],
    ['23 h 50 min', 23 * HOUR_MS + 50 * 60_000, 'unknown'],
    ['23 h 59 min', 23 * HOUR_MS + 59 * 60_000, 'unknown'],
    ['24 h 1 min', 24 * HOUR_MS + 60_000, 'unknown'],
    ['24 h 10 min', 24 * HOUR_MS + 10 * 60_000, 'unknown'],
    ['9 days', 9 * 24 * HOUR_MS, 'unknown'],
  ])('an entry aged %s is resent only if its idempotency key has not expired', async (_age, ageMs, state) => {
    const world = setUp()
    await leaveSending(world)
    await pass(ageMs)
    const { billing, receiver, events } = world
    const summary = await settled(billing.resume())
    expect(summary).toMatchObject({ total: 1, [state]: 1 })
    expect(receiver.ledger.requests).toHaveLength(state === 'succeeded' ? 1 : 0)
    if (state === 'succeeded') return
    expect(summary.needEvidence).toEqual({ accepted: 0, unknown: 1 })
    expect(events).toContainEqual(
      expect.objectContaining({ type: 'state', from: 'sending', to: 'unknown', reason: 'window-over' }),
    )
    expect(await settled(billing.charge(coffee, order))).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'window-over',
      source: 'journal',
    })
    const stop = world.another().start()
    await pass(HOUR_MS)
    stop()
    expect(receiver.ledger.requests).toHaveLength(0)
    const next = settled(billing.charge(coffee, { ...order, revision: 2 }))
    await expect(next).rejects.toMatchObject({ reason: 'earlier-revision-open' })
  })

  test('counts key expiry from the event time if the event happened before the call', async () => {
    const { billing, receiver } = setUp({ receiver: { faults: [status(503)] } })
    const eventAtMs = Date.now()
    await pass(20 * HOUR_MS)
    // The event is older than the call but newer than the journal.
    await settled(billing.charge(coffee, { ...order, eventAtMs }))
    const [view] = await viewsOf(billing)
    expect(view).toMatchObject({ windowEndsAtMs: eventAtMs + 23 * HOUR_MS, eventAtMs })
    await pass(3 * HOUR_MS)
    receiver.faults.clear()
    expect(await settled(billing.resume())).toMatchObject({ unknown: 1 })
    expect(receiver.ledger.effects).toHaveLength(0)
  })

  test('does not send if the key expires while credentials are loading', async () => {
    const world = setUp()
    await leaveSending(world)
    await pass(23 * HOUR_MS - 5000)
    const slow = world.another({
      credentials: async ({ scope }) => {
        await new Promise((resolve) => setTimeout(resolve, 9000))
        return { scope, headers: {} }
      },
    })
    expect(await settled(slow.resume({ deadlineMs: HOUR_MS }))).toMatchObject({ total: 1, unknown: 1 })
    expect(world.receiver.ledger.requests).toHaveLength(0)
  })

  test('stops sending if the clock is set back by more than the safety margin', async () => {
    const world = setUp()
    await leaveSending(world)
    vi.setSystemTime(Date.now() - HOUR_MS - 60_000)
    expect(await settled(world.another().resume())).toMatchObject({ unknown: 1 })
    expect(world.receiver.ledger.requests).toHaveLength(0)
  })

  test('assumes keys last 12 hours, minus the safety margin, if the server documents no retention', async () => {
    for (const [ageMs, state] of [
      [10.9 * HOUR_MS, 'succeeded'],
      [11.1 * HOUR_MS, 'unknown'],
    ] as const) {
      const world = setUp({ client: { dialect: standard({ keyRetentionMs: 'unpublished' }) } })
      await leaveSending(world)
      await pass(ageMs)
      expect(await settled(world.billing.resume())).toMatchObject({ [state]: 1 })
    }
  })

  test('with names: own, counts key expiry from the first attempt that may have been applied', async () => {
    const { billing, receiver, another } = setUp({
      client: { operationIds: 'local', dialect: standard() },
      receiver: { faults: [status(429, { attempt: 1 })] },
    })
    const usage = { operationId: 'reading-1' }
    const report = { meter: 'water', quantity: 3 }
    expect(await settled(billing.recordUsage(report, usage))).toMatchObject({ status: 'deferred' })
    const [view] = await viewsOf(billing)
    expect(view).toMatchObject({ windowEndsAtMs: null })
    await pass(9 * 24 * HOUR_MS)
    expect(await settled(another().resume())).toMatchObject({ succeeded: 1 })
    expect(receiver.ledger.effects).toHaveLength(1)
  })
})

test('retries an outage with growing delays until the key expires, then leaves the outcome unknown', async () => {
  const { billing, receiver, events } = setUp({ receiver: { faults: [status(503)] } })
  const stop = billing.start()
  const queued = await settled(
    billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: 'job-1', background: true }),
  )
  expect(queued).toMatchObject({ status: 'queued' })
  await pass(22 * HOUR_MS)
  const { requests } = receiver.ledger
  // At the cap, each delay is random between zero and five minutes.
  expect(requests.length).toBeGreaterThan(250)
  expect(requests.length).toBeLessThan(1500)
  expect(await billing.find({ key: queued.key })).toMatchObject({ status: 'unknown', delivery: 'continues' })
  await pass(3 * HOUR_MS)
  expect(await billing.find({ key: queued.key })).toMatchObject({ delivery: 'ended', reason: 'window-over' })
  const last = requests.at(-1)!.atMs
  expect(last).toBeLessThan(requests[0]!.atMs + 23 * HOUR_MS)
  const sent = requests.length
  await pass(48 * HOUR_MS)
  expect(requests).toHaveLength(sent)
  expectIdenticalRequests(receiver)
  expect(events).toContainEqual(expect.objectContaining({ type: 'state', to: 'unknown', reason: 'window-over' }))
  stop()
}, 60_000)

test('charges once if the outage ends before the key expires', async () => {
  const { billing, receiver } = setUp({ receiver: { faults: [status(502, { afterEffect: true })] } })
  const stop = billing.start()
  await settled(billing.charge(coffee, { ...order, background: true }))
  await pass(10 * HOUR_MS)
  receiver.faults.clear()
  await pass(HOUR_MS)
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'succeeded' })
  expect(receiver.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(receiver)
  stop()
}, 60_000)

test('start() retries an unfinished call when its retry is due, before the next regular poll', async () => {
  const { billing, receiver } = setUp({
    receiver: { faults: [status(429, { attempt: 1, headers: { 'retry-after': '3' } })] },
  })
  const stop = billing.start()
  await pass(60_000)
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'deferred', reason: 'rate-limited' })
  await pass(2000)
  expect(receiver.ledger.requests).toHaveLength(1)
  await pass(5000)
  expect(receiver.ledger.effects).toHaveLength(1)
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'succeeded' })
  stop()
})

test('sends a background call at once, even without start()', async () => {
  const { billing, receiver } = setUp({ receiver: { faults: [loseResponse({ attempt: 1 })] } })
  expect(await settled(billing.charge(coffee, { ...order, background: true }))).toMatchObject({
    status: 'queued',
    attempts: 0,
  })
  await pass(5000)
  expect(receiver.ledger.effects).toHaveLength(1)
  expect(await settled(billing.charge(coffee, { ...order, background: true }))).toMatchObject({ status: 'succeeded' })
  expect(receiver.ledger.requests).toHaveLength(2)
})

test('queues a background call while offline, and sends it when the network returns', async () => {
  await inPage(async (page) => {
    const { billing, receiver } = setUp()
    const stop = billing.start()
    page.online(false)
    expect(await settled(billing.charge(coffee, { ...order, background: true }))).toMatchObject({ status: 'queued' })
    await pass(20 * 60_000)
    expect(receiver.ledger.requests).toHaveLength(0)
    page.online(true)
    page.fire('online')
    await pass(2000)
    expect(receiver.ledger.effects).toHaveLength(1)
    stop()
  })
})

test('honors Retry-After in the background, across wake-ups and restarts', async () => {
  await inPage(async (page) => {
    const { billing, another, receiver } = setUp({
      receiver: { faults: [status(503, { attempt: 1, headers: { 'Retry-After': '600' } })] },
    })
    const stops = [billing.start()]
    await settled(billing.charge(coffee, { ...order, background: true }))
    await pass(60_000)
    page.fire('online', 'pageshow', 'visibilitychange')
    stops.push(another().start())
    await pass(480_000)
    page.fire('pageshow')
    await pass(30_000)
    expect(receiver.ledger.requests).toHaveLength(1)
    await pass(90_000)
    expect(receiver.ledger.requests).toHaveLength(2)
    expect(receiver.ledger.effects).toHaveLength(1)
    for (const stop of stops) stop()
  })
})

test('retries a 429 in the background after the delay', async () => {
  const { billing, receiver } = setUp({
    receiver: { faults: [status(429, { attempt: [1, 2], headers: { 'Retry-After': '120' } })] },
  })
  const stop = billing.start()
  await settled(billing.charge(coffee, { ...order, background: true }))
  await pass(100_000)
  expect(receiver.ledger.requests).toHaveLength(1)
  await pass(300_000)
  expect(receiver.ledger.requests).toHaveLength(3)
  expect(receiver.ledger.effects).toHaveLength(1)
  stop()
})

test('each start() delivers the stored entries, and its returned function stops delivery', async () => {
  const world = setUp({ receiver: { faults: [status(503)] } })
  await leaveSending(world)
  const { billing, receiver } = world
  const stop = billing.start()
  const again = billing.start()
  await pass(60_000)
  expect(receiver.ledger.requests.length).toBeGreaterThan(2)
  stop()
  stop()
  again()
  await pass(1000)
  const sent = receiver.ledger.requests.length
  await pass(HOUR_MS)
  expect(receiver.ledger.requests).toHaveLength(sent)
  expect(vi.getTimerCount()).toBe(0)
  receiver.faults.clear()
  const later = billing.start()
  await pass(2001)
  expect(receiver.ledger.effects).toHaveLength(1)
  later()
})

test('stopping removes the page listeners at once, even with a request in flight', async () => {
  await inPage(async (page) => {
    const world = setUp({ receiver: { latencyMs: 20_000 } })
    await leaveSending(world)
    const stop = world.billing.start()
    await pass(2000)
    expect(page.listeners()).toBeGreaterThan(0)
    stop()
    expect(page.listeners()).toBe(0)
    await pass(20_000)
    expect(await world.billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'succeeded' })
  })
})

test('finds entries added by another process within a minute', async () => {
  const world = setUp()
  const stop = world.billing.start()
  await pass(10_000)
  await leaveSending(world)
  await pass(60_000)
  expect(world.receiver.ledger.effects).toHaveLength(1)
  stop()
})

test('an entry that always fails does not block the others', async () => {
  const fails = { when: (request: { body: string }) => request.body.includes('"cus_bad"') }
  const { billing, receiver } = setUp({ receiver: { faults: [status(500, fails)] } })
  const stop = billing.start()
  for (let number = 1; number <= 50; number += 1) {
    const params = number === 1 ? { ...coffee, customer: 'cus_bad' } : coffee
    await settled(billing.charge(params, { operationId: `order-${number}`, background: true }))
  }
  await pass(30_000)
  expect(receiver.ledger.effects).toHaveLength(49)
  await pass(600_000)
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown', delivery: 'continues' })
  receiver.faults.clear()
  receiver.faults.add(status(400, { ...fails, body: { error: { code: 'no' } } }))
  await pass(600_000)
  // The 500s may have taken effect, so a 400 sent before the key check proves nothing. The entry must be kept.
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({
    status: 'unknown',
    reason: 'refused-unproven',
  })
  stop()
})

describe('a hidden page', () => {
  test('retries an interrupted request once visible again, and returns the result to the next caller', async () => {
    await inPage(async (page) => {
      const { billing, receiver } = setUp({
        client: { retry: { ...once, baseDelayMs: 150_000 } },
        receiver: { faults: [loseResponse({ attempt: 1 })] },
      })
      const stop = billing.start()
      await pass(0)
      page.visible(false)
      const outcome = await settled(billing.charge(coffee, order))
      expect(outcome).toMatchObject({ status: 'unknown', delivery: 'continues' })
      await pass(30_000)
      const sent = receiver.ledger.requests.length
      page.visible(true)
      page.fire('visibilitychange', 'pageshow')
      await pass(100)
      expect(receiver.ledger.requests.length).toBeLessThanOrEqual(sent + 1)
      expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
      expect(receiver.ledger.requests).toHaveLength(2)
      expect(receiver.ledger.effects).toHaveLength(1)
      expectIdenticalRequests(receiver)
      stop()
    })
  })

  test('does not start sending when the page is hidden', async () => {
    await inPage(async (page) => {
      const world = setUp({
        client: { retry: { baseDelayMs: 150_000 } },
        receiver: { faults: [status(503)] },
      })
      await leaveSending(world)
      const stop = world.billing.start()
      await pass(0)
      const sent = world.receiver.ledger.requests.length
      page.visible(false)
      page.fire('visibilitychange')
      await pass(200)
      expect(world.receiver.ledger.requests).toHaveLength(sent)
      stop()
      await pass(60_000)
      expect(page.listeners()).toBe(0)
    })
  })

  test('returns the result to a waiting caller once the page is visible again', async () => {
    await inPage(async (page) => {
      const { billing, receiver } = setUp({ receiver: { faults: [loseResponse({ attempt: 1 })] } })
      const asked = billing.charge(coffee, order)
      await quiet()
      page.online(false)
      page.visible(false)
      await pass(30_000)
      expect(receiver.ledger.requests).toHaveLength(1)
      page.online(true)
      page.visible(true)
      page.fire('online', 'visibilitychange', 'pageshow')
      expect(await settled(asked)).toMatchObject({ status: 'succeeded', attempts: 2 })
      expect(receiver.ledger.effects).toHaveLength(1)
    })
  })
})

describe('an idle client rarely reads the journal', () => {
  /** How often the journal is listed in ten minutes of background delivery. */
  async function lookups(prepare: (world: ReturnType<typeof setUp>) => Promise<void>): Promise<number> {
    const world = setUp()
    await prepare(world)
    let lists = 0
    const journal = interceptJournal(world.journal, (call, run) => {
      if (call.method === 'listDeliverable') lists += 1
      return run()
    })
    const stop = world.another({ journal }).start()
    await pass(600_000)
    stop()
    return lists
  }

  test('while the journal is empty', async () => {
    expect(await lookups(async () => {})).toBeLessThanOrEqual(25)
  })

  test('while the device is offline', async () => {
    await inPage(async (page) => {
      const lists = await lookups(async (world) => {
        await leaveSending(world)
        page.online(false)
      })
      expect(lists).toBeLessThanOrEqual(60)
    })
  })

  test('while the only entry has an unknown kind', async () => {
    const note = defineWrite({
      kind: 'note',
      path: 'v1/notes',
      method: 'POST',
      readParams: (params: { text: string }) => params,
      readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
    })
    const lists = await lookups(async (world) => {
      const other = world.another({ retry: once, fetch: () => Promise.reject(new TypeError('Failed to fetch')) })
      expect(await settled(other.write(note, { text: 'x' }, order))).toMatchObject({ status: 'unknown' })
      await other.close()
    })
    expect(lists).toBeLessThanOrEqual(60)
  })

  test('while another client holds the lease on the only entry', async () => {
    const lists = await lookups(async (world) => {
      world.receiver.faults.add(delay(500_000))
      const other = world.another({ retry: { attemptTimeoutMs: 550_000, deadlineMs: 1000 } })
      await settled(other.charge(coffee, order))
    })
    expect(lists).toBeLessThanOrEqual(60)
  })
})

test('skips and reports an entry of an unknown kind, and sends it once the kind is defined', async () => {
  const routes = { 'v1/notes': { kind: 'note', idPrefix: 'no_' } }
  const { another, billing, receiver, events } = setUp({ receiver: { routes, faults: [status(503, { attempt: 1 })] } })
  const note = defineWrite({
    kind: 'note',
    path: 'v1/notes',
    method: 'POST',
    readParams: (params: { text: string }) => params,
    readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
  })
  await settled(another({ retry: once }).write(note, { text: 'x' }, order))
  const stop = billing.start()
  await pass(5000)
  stop()
  expect(events).toContainEqual(expect.objectContaining({ type: 'left-alone', why: 'unknown-kind' }))
  expect(await settled(billing.resume())).toMatchObject({ total: 1, waiting: 1 })
  expect(await settled(another({ writes: [note] }).resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(receiver.ledger.effects).toHaveLength(1)
})

test('leaves the outcome unknown if the dialect of a stored entry is no longer configured', async () => {
  const world = setUp()
  await leaveSending(world)
  const other = world.another({ dialect: { ...standard(), version: 2 } })
  expect(await settled(other.resume())).toMatchObject({ total: 1, unknown: 1 })
  expect(world.receiver.ledger.requests).toHaveLength(0)
  expect(await other.find({ kind: 'charge', ...order })).toMatchObject({ reason: 'dialect-missing', delivery: 'ended' })
})

test('sends and classifies an entry with the older dialect that it was stored with', async () => {
  const world = setUp()
  await leaveSending(world)
  let readBy = 0
  const older = standard()
  const other = world.another({
    dialect: [
      { ...standard(), version: 2 },
      {
        ...older,
        classify: (reply, asked) => {
          readBy += 1
          return older.classify(reply, asked)
        },
      },
    ],
  })
  expect(await settled(other.resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(readBy).toBe(1)
})

test('never retries a write without an idempotency key automatically', async () => {
  for (const fault of [loseResponse({ request: 1 }), status(503, { request: 1 }), status(409, { request: 1 })]) {
    const { billing, another, receiver } = setUp({
      client: { dialect: standard({ withoutKey: ['usage'] }) },
      receiver: { requiresKey: false, faults: [fault] },
    })
    const usage = [{ meter: 'm', quantity: 1 }, { operationId: 'job-1' }] as const
    expect(await settled(billing.recordUsage(...usage))).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'takes-no-key',
    })
    expect(await settled(another().recordUsage(...usage))).toMatchObject({ reason: 'takes-no-key' })
    expect(await settled(another().resume())).toMatchObject({ total: 0 })
    expect(receiver.ledger.requests).toHaveLength(1)
  }
})

test('does not resend a write without a key that a crashed client left in flight', async () => {
  const { another, receiver } = setUp({
    client: { dialect: standard({ withoutKey: ['usage'] }) },
    receiver: { requiresKey: false },
  })
  const usage = [{ meter: 'm', quantity: 1 }, { operationId: 'job-1' }] as const
  const dead = another({ fetch: () => new Promise<never>(() => {}), retry: { attemptTimeoutMs: 60_000 } })
  void dead.recordUsage(...usage)
  await pass(1000)
  const joiner = another().recordUsage(...usage)
  await pass(30_000)
  expect(receiver.ledger.requests).toHaveLength(0)
  await settled(joiner)
  await pass(2 * MAX_LEASE_MS)
  expect(await settled(another().recordUsage(...usage))).toMatchObject({ status: 'unknown', delivery: 'ended' })
  expect(receiver.ledger.requests).toHaveLength(0)
})

test('may resend a write without a key that the server rejected or did not accept', async () => {
  const { billing, receiver } = setUp({
    client: { dialect: standard({ withoutKey: ['usage'] }) },
    receiver: { requiresKey: false, faults: [status(429, { request: 1 })] },
  })
  const usage = [{ meter: 'm', quantity: 1 }, { operationId: 'job-1' }] as const
  expect(await settled(billing.recordUsage(...usage))).toMatchObject({ status: 'deferred' })
  expect(await settled(billing.recordUsage(...usage))).toMatchObject({ status: 'succeeded' })
  expect(receiver.ledger.effects).toHaveLength(1)
  for (const { headers } of receiver.ledger.requests) expect(headers).not.toHaveProperty('idempotency-key')
})

test('backs off once for all entries during an outage', async () => {
  const { billing, receiver } = setUp({ receiver: { faults: [status(503)] } })
  for (let number = 1; number <= 100; number += 1) {
    vi.stubGlobal('navigator', { onLine: false })
    await settled(
      billing.charge(coffee, { operationId: `order-${number}`, background: true, sendBeforeMs: 10 * HOUR_MS }),
    )
    vi.unstubAllGlobals()
  }
  await pass(120_000)
  const before = receiver.ledger.requests.length
  const stop = billing.start()
  await pass(300_000)
  stop()
  // With one backoff per entry, a hundred entries would send over a thousand requests.
  expect(receiver.ledger.requests.length - before).toBeLessThan(200)
})

test('queues background calls during an outage instead of sending each at once', async () => {
  const { billing, receiver } = setUp({ receiver: { faults: [status(503)] } })
  const stop = billing.start()
  for (let number = 1; number <= 300; number += 1) {
    const usage = { operationId: `job-${number}`, background: true }
    await settled(billing.recordUsage({ meter: 'm', quantity: 1 }, usage))
    await pass(1000)
  }
  expect(receiver.ledger.requests.length).toBeLessThan(600)
  receiver.faults.clear()
  await pass(3_600_000)
  expect(receiver.ledger.effects).toHaveLength(300)
  stop()
})

test('emits events for the results of a background scan', async () => {
  const world = setUp({ receiver: { faults: [status(503, { attempt: 1 })] } })
  await leaveSending(world)
  const stop = world.billing.start()
  await pass(HOUR_MS)
  stop()
  const types = world.events.map((event: BillingEvent) => event.type)
  expect(types.filter((type) => type === 'attempt-began')).toHaveLength(2)
  expect(world.events).toContainEqual(expect.objectContaining({ type: 'retry-scheduled', by: 'background' }))
  expect(world.events).toContainEqual(expect.objectContaining({ type: 'state', from: 'sending', to: 'succeeded' }))
})

test('calling the stop function of one start() twice does not stop another start()', async () => {
  const world = setUp()
  const [stopOne, stopOther] = [world.billing.start(), world.billing.start()]
  stopOne()
  stopOne()
  await leaveSending(world)
  await pass(MAX_LEASE_MS)
  expect(world.receiver.ledger.effects).toHaveLength(1)
  stopOther()
  const offline = world.another({ retry: once, fetch: () => Promise.reject(new TypeError('Failed to fetch')) })
  await settled(offline.charge(coffee, { operationId: 'order-2' }))
  await pass(MAX_LEASE_MS)
  expect(world.receiver.ledger.effects).toHaveLength(1)
})
