/** A lock that outlasts the three hours for which a bare 409 is retried. */
import { findAlerts, retryAll } from 'billonce/admin'
import { loseResponse, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { afterEach, expect, test, vi } from 'vitest'
import { HOUR_MS } from '../../src/core/util/time.ts'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()
afterEach(() => void vi.unstubAllGlobals())

const decision = { by: 'Ada', why: 'the period was locked', notSentElsewhere: true, unpaidError: '409' }
const retry = { reason: 'unknown', ...decision } as const

async function lockForFiveHours({ before, error = 'The period is locked' }: { before?: Fault; error?: string } = {}) {
  const world = setUp({ fakeApi: { faults: before ? [before] : [] } })
  const { billing, fakeApi } = world
  const when = ({ number }: { number: number }): boolean => !before || number > 1
  fakeApi.faults.add(status(409, { when, body: { error } }))
  billing.start()

  await settled(billing.charge(coffee, { operationId: 'invoice-1' }))
  await advanceTime(5 * HOUR_MS)
  fakeApi.faults.clear()
  return world
}

test(
  'sends a write whose every attempt got a bare 409 with its key, if a person names that error',
  { tags: 'full' },
  async () => {
    const { billing, fakeApi } = await lockForFiveHours()
    const [entry] = await listAllEntries(billing)
    expect(entry?.attemptsBegun, 'some attempts are no longer listed').toBeGreaterThan(
      entry?.attempts.length ?? Infinity,
    )

    expect(await settled(retryAll(billing, { ...retry, notSentElsewhere: false }))).toMatchObject({ total: 0 })
    expect(await settled(retryAll(billing, retry))).toMatchObject({ total: 1, succeeded: 1 })

    expect(fakeApi.ledger.effects).toMatchObject([{ key: entry?.key }])
    expect(await settled(findAlerts(billing))).toEqual([])
  },
)

test('does not send it if an attempt that is no longer listed has lost its response', { tags: 'full' }, async () => {
  const { billing, fakeApi } = await lockForFiveHours({ before: loseResponse({ request: 1 }) })
  await advanceTime(48 * HOUR_MS)

  expect(await settled(retryAll(billing, retry))).toMatchObject({ skipped: [{ obstacle: 'may-have-worked' }] })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('does not send it in a retry of the charges with a named error', async () => {
  const { billing } = await lockForFiveHours()
  expect(await settled(retryAll(billing, { ...retry, unpaidError: 'tax_id_required' }))).toMatchObject({ total: 0 })
})

test(
  'does not send it with notSentElsewhere alone, because a proxy may have repeated a request that was billed',
  { tags: 'full' },
  async () => {
    const { billing } = await lockForFiveHours()

    const summary = await settled(retryAll(billing, { ...retry, unpaidError: undefined }))

    expect(summary).toMatchObject({ total: 0, skipped: [{ obstacle: 'may-have-worked' }] })
  },
)

test('does not send it if the 409 says that the key is used', { tags: 'full' }, async () => {
  const { billing } = await lockForFiveHours({ error: 'Duplicate request' })
  expect(await settled(retryAll(billing, retry))).toMatchObject({ skipped: [{ obstacle: 'may-have-worked' }] })
})

test(
  'does not send it from a browser, whose own copy of the request may have used the key',
  { tags: 'full' },
  async () => {
    vi.stubGlobal('location', new URL('https://shop.test'))
    const { billing } = await lockForFiveHours()
    expect(await settled(retryAll(billing, retry))).toMatchObject({ skipped: [{ obstacle: 'may-have-worked' }] })
  },
)
