import { memoryJournal, JournalUnavailableError } from 'billonce'
import { journalHealth } from 'billonce/admin'
import { loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { interceptJournal } from '../core/delivery/fault-injection.ts'
import { coffee, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

const nobodyToAsk = { persistence: 'unsupported', usedBytes: undefined, quotaBytes: undefined }
const nothing = { pending: 0, sending: 0, accepted: 0, unknown: 0 }

test('counts open entries by state, with the oldest time and the total of other scopes', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ client: { retry: { maxAttempts: 1 } } })

  expect(await journalHealth(billing)).toEqual({
    durable: false,
    ...nobodyToAsk,
    status: 'readable',
    open: nothing,
    oldestOpenAtMs: null,
    openElsewhere: 0,
  })

  await settled(billing.charge(coffee, { operationId: 'done' }))
  const sinceMs = Date.now()
  fakeApi.faults.add(loseResponse({ times: 1 }))
  await settled(billing.charge(coffee, { operationId: 'unclear' }))
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_processing' }, { operationId: 'at the bank' }))
  fakeApi.faults.add(status(429, { times: 2 }))
  await settled(billing.charge(coffee, { operationId: 'waits' }))
  const other = anotherClient({ scope: 'other/test' })
  await settled(other.charge(coffee, { operationId: 'theirs' }))
  expect(await journalHealth(billing)).toMatchObject({
    status: 'readable',
    open: { pending: 1, sending: 1, accepted: 1, unknown: 0 },
    oldestOpenAtMs: sinceMs,
    openElsewhere: 1,
  })
  expect(await journalHealth(other)).toMatchObject({ open: { ...nothing, pending: 1 }, openElsewhere: 3 })
  expect(fakeApi.ledger.effects).toHaveLength(3)
})

test('reports an unreadable journal and emits storage-fault instead of throwing', async () => {
  const journal = interceptJournal(memoryJournal(), ({ method }, run) =>
    method === 'countOpen' ? Promise.reject(new JournalUnavailableError('No.', { fault: 'full' })) : run(),
  )
  const { billing, events } = setUp({ journal })

  expect(await journalHealth(billing)).toEqual({
    durable: false,
    ...nobodyToAsk,
    status: 'unavailable',
    fault: 'full',
  })
  expect(events).toMatchObject([{ type: 'storage-fault', step: 'read', fault: 'full' }])
})

test("includes the store's storage report, and tolerates one that throws", async () => {
  const storage = { persistence: 'persistent', usedBytes: 10, quotaBytes: 1000 } as const
  const asked = setUp({ journal: { ...memoryJournal(), storage: () => Promise.resolve(storage) } })

  expect(await journalHealth(asked.billing)).toMatchObject({ ...storage, status: 'readable' })

  const broken = setUp({ journal: { ...memoryJournal(), storage: () => Promise.reject(new Error('no')) } })
  expect(await journalHealth(broken.billing)).toMatchObject({ ...nobodyToAsk, status: 'readable' })

  const thrower = (): never => {
    throw new Error('no')
  }
  const worse = setUp({ journal: { ...memoryJournal(), storage: thrower } })
  expect(await journalHealth(worse.billing)).toMatchObject({ ...nobodyToAsk, status: 'readable' })
})
