import { memoryJournal } from 'billonce'
import { expect, test, vi } from 'vitest'
import { getPageSize } from '../../../src/core/journal/journal.ts'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test('finds a new entry without reading the start of a long backlog again', async () => {
  const journal = memoryJournal()
  const list = vi.spyOn(journal, 'listDeliverable')
  const { anotherClient } = setUp({ journal })
  const signedOut = { credentials: () => Promise.reject(new Error('Signed out.')) }
  const producer = anotherClient(signedOut)
  const record = (job: number) => producer.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}` })

  const backlog = getPageSize(0) + 1
  await settled(Promise.all(Array.from({ length: backlog }, (_, job) => record(job))))
  anotherClient(signedOut).start()
  await advanceTime(MINUTE_MS)

  await settled(record(backlog))
  list.mockClear()
  await advanceTime(MINUTE_MS)

  expect(list.mock.settledResults.flatMap(({ value }) => value.entries)).toHaveLength(2)
})
