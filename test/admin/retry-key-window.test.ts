/** A retry must not outlast the key that another device may have sent. */
import { retryOperation } from 'billonce/admin'
import { expect, test } from 'vitest'
import { HOUR_MS } from '../../src/core/util/time.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

test.each([
  [false, 0],
  [true, 1],
])(
  'with notSentElsewhere: %s, a retry that waits past the first key window sends %i',
  async (notSentElsewhere, sent) => {
    const { anotherClient, billing, fakeApi } = setUp()
    const signedOut = anotherClient({ credentials: () => Promise.reject(new Error('Signed out.')) })

    await settled(signedOut.charge(coffee, { operationId: 'order-1' }))
    await advanceTime(22.5 * HOUR_MS)
    expect(await settled(signedOut.resume())).toMatchObject({ canceled: 1 })

    const decision = { by: 'Ada', why: 'the API is back', notSentElsewhere }
    await settled(retryOperation(signedOut, { kind: 'charge', operationId: 'order-1' }, decision))
    await advanceTime(0.75 * HOUR_MS)
    await settled(billing.resume())
    expect(fakeApi.ledger.requests).toHaveLength(sent)
  },
)
