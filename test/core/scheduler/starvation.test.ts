/**
 * Background delivery favors entries that may have taken effect. If those always fail, they must not starve entries
 * that were never tried.
 */
// @module-tag full
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test.each([500, 403])('a hundred operations that always get a %i do not starve new ones', async (code) => {
  const { anotherClient, fakeApi } = setUp({
    fakeApi: { faults: [status(code, { when: ({ body }) => body.includes('broken') })] },
  })
  const before = anotherClient({ retry: { maxAttempts: 1 } })

  for (let number = 1; number <= 100; number += 1)
    await settled(before.recordUsage({ meter: 'broken', quantity: 1 }, { operationId: `broken-${number}` }))
  await before.close()
  // Simulate a deploy: a new process starts with the remaining entries.
  const billing = anotherClient()
  const stop = billing.start()
  await advanceTime(60_000)
  for (let number = 1; number <= 10; number += 1)
    await settled(
      billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId: `job-${number}`, background: true }),
    )
  await advanceTime(30 * 60_000)
  expect(fakeApi.ledger.effects).toHaveLength(10)
  stop()
})

test('after hours of 503, reaches a good operation behind failing ones at the pace of a short outage', async () => {
  const { billing, fakeApi } = setUp()
  let isDown = true
  fakeApi.faults.add(status(503, { when: () => isDown }))
  fakeApi.faults.add(status(500, { when: ({ body }) => body.includes('broken') }))
  const stop = billing.start()

  for (let number = 0; number <= 40; number += 1) {
    const usage = { meter: number < 40 ? 'broken' : 'exports', quantity: 1 }
    await settled(billing.recordUsage(usage, { operationId: `job-${number}`, background: true }))
  }
  await advanceTime(4 * 3_600_000)
  // End the outage just after the good operation's turn.
  while (!fakeApi.ledger.requests.at(-1)?.body.includes('exports')) await advanceTime(10_000)
  isDown = false
  await advanceTime(25 * 60_000)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  stop()
})
