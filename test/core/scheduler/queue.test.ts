/** Background calls that arrive while the delivery loop is sleeping or reading the journal. */
import { memoryJournal } from 'billonce'
import type { BillingClient } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, setUp, virtualTime } from '../../support/world.ts'
import { createJournalError } from '../delivery/fault-injection.ts'

virtualTime()

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

function queue(billing: BillingClient, meter: string): void {
  void billing.recordUsage({ meter, quantity: 1 }, { operationId: 'job-7', background: true })
}

test('without start(), sends an entry that was created first but stored last', async () => {
  const inner = memoryJournal()
  const insert: typeof inner.insert = async (entry, seen) => {
    if (entry.subject === 'first') await sleep(60)
    return await inner.insert(entry, seen)
  }
  const { billing, fakeApi } = setUp({ journal: { ...inner, insert }, fakeApi: { latencyMs: 200 } })

  for (const meter of ['first', 'second', 'third']) {
    queue(billing, meter)
    await advanceTime(10)
  }
  await advanceTime(5000)
  expect(fakeApi.ledger.effects).toHaveLength(3)
})

test('one slow request does not hold up the queue', { tags: 'full' }, async () => {
  const fakeApi = createFakeApi()
  const fetch = async (url: string, init: RequestInit): Promise<Response> => {
    await sleep((init.body as string).includes('slow') ? 20_000 : 10)
    return await fakeApi.fetch(url, init)
  }
  const { billing } = setUp({ client: { fetch: fetch as typeof globalThis.fetch } })

  for (const meter of ['a', 'b', 'slow']) {
    queue(billing, meter)
    await advanceTime(100)
  }
  for (let number = 0; number < 40; number += 1) {
    queue(billing, `meter-${number}`)
    if (number % 20 === 19) await advanceTime(1000)
  }
  expect(fakeApi.ledger.effects).toHaveLength(42)
})

test('a failed journal write delays background delivery by at most a second', async () => {
  const inner = memoryJournal()
  let faults = 1
  const replace: typeof inner.replace = async (entry) =>
    await (faults-- > 0 ? Promise.reject(createJournalError()) : inner.replace(entry))
  const { billing, fakeApi } = setUp({ journal: { ...inner, replace } })
  const stop = billing.start()

  await advanceTime(100)
  queue(billing, 'exports')
  await advanceTime(1000)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  stop()
})
