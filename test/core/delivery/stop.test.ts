import { status } from 'billonce/testing'
import { expect, test, vi } from 'vitest'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test('stops background delivery even if a call was queued before start()', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503)] } })

  await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId: 'job-1', background: true }))
  const stop = billing.start()
  await advanceTime(60_000)
  stop()
  await advanceTime(1000)
  const sent = fakeApi.ledger.requests.length
  expect(vi.getTimerCount()).toBe(0)

  await advanceTime(600_000)
  expect(fakeApi.ledger.requests).toHaveLength(sent)
})
