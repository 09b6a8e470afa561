import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test('attempts charges that would expire during a backoff, and bills them after the outage', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503)] } })
  const options = { background: true, sendBeforeMs: MINUTE_MS }
  billing.start()

  const calls = Array.from({ length: 20 }, (_, order) =>
    billing.charge({ amount: 500, currency: 'eur', customer: 'cus_1' }, { ...options, operationId: `order-${order}` }),
  )
  await settled(Promise.all(calls))
  await advanceTime(2 * MINUTE_MS)

  fakeApi.faults.clear()
  await advanceTime(10 * MINUTE_MS)
  expect(fakeApi.ledger.effects).toHaveLength(20)
})
