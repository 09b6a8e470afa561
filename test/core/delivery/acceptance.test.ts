/** `acceptanceMs`: usage that the server would no longer accept is canceled, unless it may have been counted. */
import { InvalidInputError, standard } from 'billonce'
import { loseResponse, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, coffee, flushPending, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const HOUR_MS = 3_600_000
const DAY_MS = 24 * HOUR_MS
const order = { operationId: 'order-1' }
const oneAttempt = { retry: { maxAttempts: 1 } }

describe('a server that accepts usage for only one day (acceptanceMs)', () => {
  const dialect = standard({ acceptanceMs: { usage: DAY_MS }, keyRetentionMs: 7 * DAY_MS })
  const usage = { meter: 'exports', quantity: 3 }
  const job = { operationId: 'export:job-7' }
  const usageRef = { kind: 'usage', ...job }

  test('cancels pending usage as too-late when the day is over', { tags: 'full' }, async () => {
    const { billing, fakeApi, events } = setUp({
      client: { dialect },
      fakeApi: { faults: [status(429, { headers: { 'retry-after': '3600' } })] },
    })
    const occurredAt = new Date(Date.now() + 1000)

    await advanceTime(2000)
    expect(await settled(billing.recordUsage({ ...usage, occurredAt }, job))).toMatchObject({ status: 'deferred' })

    const stop = billing.start()
    await advanceTime(DAY_MS + HOUR_MS)
    stop()
    expect(await billing.find(usageRef)).toMatchObject({ status: 'canceled', by: 'too-late' })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', from: 'pending', to: 'canceled' }))

    const times = fakeApi.ledger.requests.map((request) => request.atMs)
    expect(Math.max(...times)).toBeLessThan(occurredAt.getTime() + DAY_MS)

    const { length } = times
    fakeApi.faults.clear()
    expect(await settled(billing.recordUsage({ ...usage, occurredAt }, job))).toMatchObject({ by: 'too-late' })
    expect(await settled(billing.recordUsage({ ...usage, occurredAt }, { ...job, reopen: true }))).toMatchObject({
      status: 'canceled',
      by: 'too-late',
    })
    expect(fakeApi.ledger.requests).toHaveLength(length)
    expect(fakeApi.ledger.effects).toHaveLength(0)
  })

  test('cancels usage that is already too old without sending it', async () => {
    const { billing, fakeApi, events } = setUp({ client: { dialect, operationIds: 'local' } })
    const occurredAt = new Date(Date.now() - 25 * HOUR_MS)

    expect(await settled(billing.recordUsage({ ...usage, occurredAt }, job))).toMatchObject({
      status: 'canceled',
      by: 'too-late',
    })
    expect(events).toContainEqual(expect.objectContaining({ type: 'state', to: 'canceled' }))
    expect(fakeApi.ledger.requests).toHaveLength(0)
  })

  test('keeps retrying usage that may have been counted instead of canceling it', async () => {
    const { billing, fakeApi } = setUp({
      client: { dialect, ...oneAttempt },
      fakeApi: { keyRetentionMs: 7 * DAY_MS, faults: [loseResponse()] },
    })

    expect(await settled(billing.recordUsage(usage, job))).toMatchObject({ status: 'unknown', delivery: 'continues' })

    await advanceTime(2 * DAY_MS)
    fakeApi.faults.clear()
    expect(await settled(billing.resume())).toMatchObject({ total: 1, canceled: 0 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('does not limit charges, or usage without the option', async () => {
    const { billing } = setUp({ client: { dialect, operationIds: 'local' } })
    const eventAtMs = Date.now() - 25 * HOUR_MS

    expect(await settled(billing.charge(coffee, { ...order, eventAtMs }))).toMatchObject({ status: 'succeeded' })

    const plain = setUp({ client: { operationIds: 'local' } })
    expect(await settled(plain.billing.recordUsage(usage, { ...job, eventAtMs }))).toMatchObject({
      status: 'succeeded',
    })
    await flushPending()
  })

  test.each([0, -1, Number.NaN, Infinity])('rejects an acceptanceMs of %s', (ms) => {
    expect(() => standard({ acceptanceMs: { usage: ms } })).toThrow(InvalidInputError)
  })
})
