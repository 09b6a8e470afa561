/** The SQLite journal must work in users' tests with fake timers. Only the client's waits follow the fake clock. */
// @fresh-modules: reloads modules
import { mkdtempSync } from 'node:fs'
import { tmpdir } from 'node:os'
import { join } from 'node:path'
import { createBillingClient } from 'billonce'
import { sqliteJournal } from 'billonce/stores/sqlite'
import { createFakeApi, status } from 'billonce/testing'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { sampleEntry } from '../../../src/testing/store-suite.ts'
import { removeTree } from '../../support/files.ts'

// Everything that Jest and vitest fake, except `queueMicrotask`, which Node's `Response` needs (tested separately
// below), and `nextTick`, which vitest cannot fake in a child process.
const TIMERS = [
  'setTimeout',
  'clearTimeout',
  'setInterval',
  'clearInterval',
  'setImmediate',
  'clearImmediate',
  'Date',
  'performance',
  'hrtime',
] as const

let folder = ''
beforeEach(() => {
  folder = mkdtempSync(join(tmpdir(), 'billonce-'))
})
afterEach(() => {
  vi.useRealTimers()
  vi.resetModules()
  removeTree(folder)
})

const coffee = { amount: 450, currency: 'eur' } as const

function setUp(make = createBillingClient, journalOf = sqliteJournal) {
  const fakeApi = createFakeApi({ faults: [status(503, { request: 2 })] })
  const journal = journalOf({ path: join(folder, 'journal.sqlite') })
  const billing = make({ baseUrl: 'https://api.test', scope: 'shop/test', journal, fetch: fakeApi.fetch })
  return { fakeApi, journal, billing }
}

/** Makes one charge that succeeds at once, and one that is retried after a delay. */
async function expectToWork({ fakeApi, journal, billing }: ReturnType<typeof setUp>): Promise<void> {
  expect(await billing.charge(coffee, { operationId: 'order-1' })).toMatchObject({ status: 'succeeded', durable: true })
  const charging = billing.charge(coffee, { operationId: 'order-2' })
  // `vi.waitFor` advances the fake timers before each check.
  await vi.waitFor(() => expect(fakeApi.ledger.requests).toHaveLength(3), { timeout: 10_000 })
  expect(await charging).toMatchObject({ status: 'succeeded', durable: true })
  expect(fakeApi.ledger.effects).toHaveLength(2)
  await billing.close()
  await journal.close()
}

test('works with timers faked before the library is imported', { tags: 'full' }, async () => {
  vi.useFakeTimers({ toFake: [...TIMERS] })
  vi.resetModules()
  const { createBillingClient: make } = await import('billonce')
  const { sqliteJournal: journalOf } = await import('billonce/stores/sqlite')
  await expectToWork(setUp(make, journalOf))
})

test('works with timers faked before the client is created', { tags: 'full' }, async () => {
  vi.useFakeTimers({ toFake: [...TIMERS] })
  await expectToWork(setUp())
})

test('works with timers faked after the journal is opened', { tags: 'full' }, async () => {
  const world = setUp()
  await world.journal.countOpen()
  vi.useFakeTimers({ toFake: [...TIMERS] })
  await expectToWork(world)
})

test('works with queueMicrotask faked as well', { tags: 'full' }, async () => {
  vi.useFakeTimers({ toFake: [...TIMERS, 'queueMicrotask'] })
  const journal = sqliteJournal({ path: join(folder, 'journal.sqlite') })
  expect(await journal.insert(sampleEntry(), [])).toEqual({ inserted: true })
  expect((await journal.list({}, 10)).entries).toHaveLength(1)
  await journal.close()
})

test("uses the faked date as the journal's creation time", async () => {
  vi.useFakeTimers({ toFake: [...TIMERS], now: new Date('2024-02-01T12:00:00Z') })
  const { billing, journal, fakeApi } = setUp()
  fakeApi.faults.add(status(401))

  await journal.countOpen()
  vi.setSystemTime(new Date('2024-02-01T12:00:05Z'))
  const usage = { meter: 'calls', quantity: 1, occurredAt: new Date() }
  // An event that seemed older than the journal would be `unknown`, because it might have been sent before.
  expect(await billing.recordUsage(usage, { operationId: 'call-1' })).toMatchObject({ status: 'deferred' })

  await billing.close()
  await journal.close()
})
