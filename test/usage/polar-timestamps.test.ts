/** Polar bills an event by its timestamp, and takes none that is over five seconds ahead of its clock. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClient } from 'billonce'
import { findAlerts } from 'billonce/admin'
import { fetchInBatches } from 'billonce/batch'
import { meter } from 'billonce/meter'
import { polar } from 'billonce/usage'
import { describe, expect, test } from 'vitest'
import { DAY_MS, HOUR_MS, MINUTE_MS } from '../../src/core/util/time.ts'
import { hasReleases, loadRelease } from '../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../support/world.ts'
import { FakeProvider } from './fake-provider.ts'

virtualTime()

const CURRENT = { createBillingClient, fetchInBatches, polar }
const TOO_EARLY = { status: 'deferred', reason: 'too-early' }
const usage = { meter: 'chat', quantity: 1, customer: 'c1' }
const inOneYear = () => ({ occurredAt: new Date(Date.now() + 365 * DAY_MS) })

function setUpPolar(clockLagMs = 0) {
  const server = Object.assign(new FakeProvider('polar'), { clockLagMs })
  const sharedJournal = memoryJournal()

  const connect = (release = CURRENT, journal = sharedJournal): BillingClient => {
    const dialect = release.polar()
    const fetch = release.fetchInBatches(dialect.batches, { fetch: server.fetch })
    const options = { baseUrl: 'https://api.test', scope: 'shop', operationIds: 'local', concurrency: 100 } as const
    return release.createBillingClient({ ...options, journal, dialect, fetch, retry: { maxAttempts: 1 } })
  }

  const listTimes = () => server.ledger.map(({ atMs }) => atMs)
  const listBatchSizes = () => server.requests.map(({ body }) => JSON.parse(body).events.length)
  return { billing: connect(), connect, listBatchSizes, listTimes, server }
}

/** Records the events concurrently, with their positions as operation IDs. */
function record(billing: BillingClient, ...events: object[]) {
  return settled(
    Promise.all(events.map((own, n) => billing.recordUsage({ ...usage, ...own }, { operationId: `${n}` }))),
  )
}

const outage = () => [new Response(null, { status: 503 })]

describe('after an outage', () => {
  test('each event of a batch has its occurredAt, and one without has the time of its arrival', async () => {
    const { billing, listTimes, server } = setUpPolar()
    const occurredAt = new Date()
    server.faults = outage()
    await record(billing, { occurredAt }, {})

    await advanceTime(HOUR_MS)
    await settled(billing.resume())

    const [dated, undated] = listTimes().toSorted((a, b) => a - b)
    expect(dated).toBe(occurredAt.getTime())
    expect(undated).toBeGreaterThanOrEqual(occurredAt.getTime() + HOUR_MS)
  })

  test("a dated meter's sum has the time of its first count", async () => {
    const { billing, listTimes, server } = setUpPolar()
    const counter = meter(billing, 'chat', { customer: 'c1', dated: true })
    const firstAtMs = Date.now()
    server.faults = outage()
    await settled(counter.add(1))
    await advanceTime(5000)
    await settled(counter.add(2))

    await advanceTime(HOUR_MS)
    await settled(billing.resume())

    expect(listTimes()).toEqual([firstAtMs])
    expect(server.sum).toBe(3)
  })
})

describe("a clock that is ahead of Polar's", () => {
  test('by five seconds costs nothing', async () => {
    const { billing, server } = setUpPolar(5000)

    expect(await record(billing, { occurredAt: new Date() })).toMatchObject([{ status: 'succeeded' }])
    expect(server.requests).toHaveLength(1)
  })

  test.each([6000, HOUR_MS])('by %i ms defers an event, and later counts it with its time', async (leadMs) => {
    const { billing, listTimes } = setUpPolar(leadMs)
    const occurredAt = new Date()

    expect(await record(billing, { occurredAt })).toMatchObject([TOO_EARLY])

    await advanceTime(leadMs)
    await settled(billing.resume())
    expect(listTimes()).toEqual([occurredAt.getTime()])
  })

  test('defers a whole batch with one request', async () => {
    const { billing, listBatchSizes } = setUpPolar(MINUTE_MS)
    const events = Array.from({ length: 10 }, () => ({ occurredAt: new Date() }))

    expect(await record(billing, ...events)).toMatchObject(events.map(() => TOO_EARLY))
    expect(listBatchSizes()).toEqual([10])
  })

  test('does not delay an older event, or one without occurredAt', async () => {
    const { billing, listBatchSizes } = setUpPolar(MINUTE_MS)

    const outcomes = await record(
      billing,
      {},
      { occurredAt: new Date() },
      { occurredAt: new Date(Date.now() - HOUR_MS) },
    )

    expect(outcomes).toMatchObject([{ status: 'succeeded' }, TOO_EARLY, { status: 'succeeded' }])
    expect(listBatchSizes()).toEqual([3, 2])
  })

  test('loses no sum of a dated meter', async () => {
    const { billing, server } = setUpPolar(MINUTE_MS)
    billing.start()

    await settled(meter(billing, 'chat', { customer: 'c1', dated: true }).add(3))
    await advanceTime(5 * MINUTE_MS)

    expect(server.sum).toBe(3)
    expect(await findAlerts(billing, { olderThanMs: 0 })).toEqual([])
  })

  test('does not hide an earlier attempt whose response was lost', async () => {
    const { billing, server } = setUpPolar()
    const event = { occurredAt: new Date() }
    server.faults = ['reply lost']
    await record(billing, event)

    server.clockLagMs = HOUR_MS

    expect(await record(billing, event)).toMatchObject([{ status: 'unknown', delivery: 'continues' }])
  })
})

describe('a mistyped future date', () => {
  test('waits with an alert, and can be canceled and corrected', { tags: 'full' }, async () => {
    const { billing, server } = setUpPolar()
    billing.start()

    expect(await record(billing, inOneYear())).toMatchObject([TOO_EARLY])
    await advanceTime(31 * MINUTE_MS)
    expect(await findAlerts(billing)).toMatchObject([{ reason: 'undelivered', detail: 'too-early' }])

    const ref = { kind: 'usage', subject: 'chat', operationId: '0' }
    expect(await settled(billing.cancel(ref))).toMatchObject({ status: 'canceled' })
    expect(await findAlerts(billing)).toEqual([])

    const corrected = billing.recordUsage({ ...usage, occurredAt: new Date() }, { operationId: '0', reopen: true })
    expect(await settled(corrected)).toMatchObject({ status: 'succeeded' })
    expect(server.sum).toBe(1)
  })

  test('costs the rest of its batch no attempt, and an invalid event is still rejected', async () => {
    const { billing } = setUpPolar()
    const succeeded = { status: 'succeeded', attempts: 1 }

    const outcomes = await record(billing, {}, inOneYear(), { metadata: { timestamp: null } }, {})

    expect(outcomes).toMatchObject([succeeded, TOO_EARLY, { status: 'rejected' }, succeeded])
  })

  test('does not delay the queue, and is retried less and less often', { tags: 'full' }, async () => {
    const { billing, server } = setUpPolar()
    const queue = (operationId: string, own: object) =>
      billing.recordUsage({ ...usage, ...own }, { operationId, background: true })
    billing.start()

    for (let minute = 0; minute < 120; minute += 1) {
      if (minute === 1) await queue('mistyped', { ...inOneYear(), meter: 'mistyped' })
      await queue(`good-${minute}`, { occurredAt: new Date() })
      await advanceTime(1000)
      expect(server.sum).toBe(minute + 1)
      await advanceTime(MINUTE_MS - 1000)
    }

    expect(server.requests.filter(({ body }) => body.includes('mistyped')).length).toBeLessThan(30)
  })
})

test('counts a rerun once after the journal was lost', async () => {
  const { billing, connect, server } = setUpPolar()
  const event = { occurredAt: new Date() }
  await record(billing, event)

  await advanceTime(HOUR_MS)

  expect(await record(connect(CURRENT, memoryJournal()), event)).toMatchObject([{ status: 'succeeded' }])
  expect(server.sum).toBe(1)
})

describe.skipIf(!hasReleases())('beside 0.25.0, which leaves out a recent time', { tags: 'full' }, () => {
  const loadOld = () => loadRelease<typeof CURRENT>('0.25.0', 'billonce', 'billonce/batch', 'billonce/usage')

  test.each(['0.25.0', 'this version'])('a repeated call sends the body that %s has stored', async (first) => {
    const { billing, connect, server } = setUpPolar()
    const old = connect(await loadOld())
    const [storing, repeating] = first === '0.25.0' ? [old, billing] : [billing, old]
    const event = { occurredAt: new Date() }
    server.faults = ['reply lost']
    await record(storing, event)

    await advanceTime(MINUTE_MS)

    expect(await record(repeating, event)).toMatchObject([{ status: 'succeeded' }])
    expect(server.requests[1]).toEqual(server.requests[0])
    expect(server.requests[1]?.body.includes('timestamp')).toBe(first !== '0.25.0')
    expect(server.sum).toBe(1)
  })

  test('0.25.0 rejects an event that is still too early, with an alert', async () => {
    const { billing, connect } = setUpPolar(HOUR_MS)
    const old = connect(await loadOld())
    await record(billing, { occurredAt: new Date() })

    await advanceTime(MINUTE_MS)
    await settled(old.resume())

    expect(await settled(findAlerts(billing))).toMatchObject([{ reason: 'rejected' }])
  })
})

test("the hint for an event that is too early names the event's time", async () => {
  const { connect } = setUpPolar()

  const outcome = await settled(connect().recordUsage({ ...usage, ...inOneYear() }, { operationId: 'job-1' }))

  expect(outcome).toMatchObject({ ...TOO_EARLY, hint: expect.stringContaining('occurredAt') })
})
