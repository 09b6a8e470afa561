import { memoryJournal } from 'billonce'
import { expect, test, vi } from 'vitest'
import { getPageSize } from '../../../src/core/journal/journal.ts'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { advanceTime, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

test('finds a new entry without reading the start of a long backlog again', { tags: 'full' }, async () => {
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

test('reads a long backlog from its start when an old entry was reopened', async () => {
  const journal = memoryJournal()
  const list = vi.spyOn(journal, 'listDeliverable')
  const { anotherClient } = setUp({ journal })
  const signedOut = { credentials: () => Promise.reject(new Error('Signed out.')) }
  const producer = anotherClient(signedOut)
  const record = (job: number) =>
    producer.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}`, reopen: true })

  await settled(record(0))
  await settled(producer.cancel({ kind: 'usage', operationId: 'job-0' }))
  await settled(Promise.all(Array.from({ length: getPageSize(0) + 1 }, (_, job) => record(job + 1))))
  anotherClient(signedOut).start()
  await advanceTime(MINUTE_MS)

  await settled(record(0))
  list.mockClear()
  await advanceTime(MINUTE_MS)

  const listed = list.mock.settledResults.flatMap(({ value }) => value.entries)
  expect(listed).toContainEqual(expect.objectContaining({ operationId: 'job-0' }))
})

test(
  'does not reread the long backlog of a shared journal while credentials are missing',
  { tags: 'full' },
  async () => {
    const journal = Object.assign(memoryJournal(), { watchDeliverable: () => () => {} })
    const list = vi.spyOn(journal, 'listDeliverable')
    const { billing, anotherClient } = setUp({
      journal,
      client: { credentials: () => Promise.reject(new Error('Signed out.')) },
    })
    const record = (job: number) => billing.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: `job-${job}` })

    await settled(Promise.all(Array.from({ length: getPageSize(0) + 1 }, (_, job) => record(job))))
    anotherClient().start()
    await advanceTime(MINUTE_MS)
    expect(list).toHaveBeenCalled()

    list.mockClear()
    await advanceTime(MINUTE_MS)
    expect(list).not.toHaveBeenCalled()
  },
)
