/** The command line's reasons and checks must not mislead a person about what has happened. */
import { apiDialect, memoryJournal } from 'billonce'
import type { JournalEntry, JournalStore } from 'billonce/extend'
import { status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { explainReason } from '../../src/cli/explain/entry.ts'
import { describeUrlCheck } from '../../src/cli/explain/wrong-url.ts'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

async function readEntry(journal: JournalStore): Promise<JournalEntry> {
  const { entries } = await journal.list({ states: ['pending', 'sending', 'rejected'] }, 1)
  return entries[0]!
}

test.for([
  [[500], 'no-clear-reply'],
  [[500, 409], 'busy'],
  [[500, 429], 'rate-limited'],
] as const)('after %j, a run that ends just before it sends leaves the reason %s', async ([statuses, reason]) => {
  const journal = memoryJournal()
  const faults = statuses.map((code, index) => status(code, { request: index + 1 }))
  const { anotherClient, billing, fakeApi } = setUp({
    journal,
    fakeApi: { faults },
    client: { retry: { maxAttempts: statuses.length } },
  })
  await settled(billing.charge(coffee, { operationId: 'order-1' }))
  await advanceTime(60_000)

  // The run's time is over while it stores the next attempt.
  const replace: JournalStore['replace'] = (entry) =>
    new Promise((resolve) => setTimeout(resolve, 2000)).then(() => journal.replace(entry))
  await settled(anotherClient({ journal: { ...journal, replace } }).resume({ timeLimitMs: 1000 }))
  await advanceTime(60_000)

  const entry = await readEntry(journal)
  expect(fakeApi.ledger.requests).toHaveLength(statuses.length)
  expect(entry.attempts.at(-1)).toMatchObject({ result: 'not-sent' })
  expect(entry).toMatchObject({ state: 'sending', reason })
  expect(explainReason({ ...entry, reason: 'not-yet-tried' } as JournalEntry), 'as stored before').toContain('5xx')
})

test.for([
  ['no_such_customer', false],
  ['not_found', true],
] as const)('for a 404 with the code %s, a check of baseUrl is advised: %s', async ([code, isAdvised]) => {
  const read = ({ json }: { json: { error: { code: string } } }) =>
    json.error.code === 'no_such_customer' ? ({ status: 'rejected', code } as const) : undefined
  const dialect = apiDialect({ name: 'shop', key: { header: 'idempotency-key' }, writes: { usage: { read } } })
  const { billing, journal } = setUp({
    client: { dialect },
    fakeApi: { faults: [status(404, { body: { error: { code } } })] },
  })

  await settled(billing.recordUsage({ meter: 'sms', quantity: 1 }, { operationId: 'job-1' }))

  expect(Boolean(describeUrlCheck(await readEntry(journal)))).toBe(isAdvised)
})
