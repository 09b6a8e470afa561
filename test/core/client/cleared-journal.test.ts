/**
 * The user, the browser or a script clears the site data while the page is open. The client continues with an empty
 * journal, charges no customer twice, and still returns the receipt.
 */
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { delay, loseResponse } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const HOUR_MS = 3_600_000

/** Sets up a client whose journal can be cleared. */
function openPage(options: Parameters<typeof setUp>[0] = {}): World & { clear: () => void; countCalls: () => number } {
  let present = memoryJournal()
  let calls = 0
  const journal = new Proxy(present, {
    get(_, name: keyof JournalStore) {
      calls += 1
      return present[name]
    },
  })
  const clear = (): void => {
    present = memoryJournal()
  }
  return { ...setUp({ ...options, journal }), clear, countCalls: () => calls }
}

test('reuses the key if the journal is cleared between two calls', async () => {
  const { billing, fakeApi, clear } = openPage()
  const paid = await settled(billing.charge(coffee, order))
  clear()
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', key: paid.key })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('returns the receipt and charges once if the journal is cleared during the request', async () => {
  const { billing, fakeApi, clear, events } = openPage({ fakeApi: { faults: [delay(5000, { attempt: 1 })] } })
  const paying = billing.charge(coffee, order)

  await advanceTime(1000)
  clear()
  const paid = await settled(paying)
  expect(paid).toMatchObject({ status: 'succeeded', source: 'receiver', receipt: { amount: coffee.amount } })
  expect(events).toContainEqual(expect.objectContaining({ type: 'storage-fault', fault: 'damaged' }))
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', key: paid.key })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('charges once if the journal is cleared after a lost response', async () => {
  // The journal is cleared during the backoff before the second attempt.
  Math.random = () => 0.5
  const { billing, fakeApi, clear } = openPage({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const paying = billing.charge(coffee, order)

  await advanceTime(1)
  clear()
  await expect(settled(paying)).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('background delivery sends new entries after the journal is cleared, without polling for the lost ones', async () => {
  const { billing, fakeApi, clear, countCalls } = openPage({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const stop = billing.start()

  await billing.charge(coffee, { ...order, background: true })
  await advanceTime(1)
  clear()
  const before = countCalls()
  await advanceTime(HOUR_MS)
  expect(countCalls() - before).toBeLessThan(1000)

  await billing.charge(coffee, { operationId: 'order-2', background: true })
  await advanceTime(HOUR_MS)
  stop()
  expect(await listAllEntries(billing)).toMatchObject([{ operationId: 'order-2', state: 'succeeded' }])
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('does not resend an order with an expired key after the journal is cleared', async () => {
  const { billing, fakeApi, clear } = openPage()
  const eventAtMs = Date.now()

  await settled(billing.charge(coffee, { ...order, eventAtMs }))
  await advanceTime(48 * HOUR_MS)
  clear()
  expect(await settled(billing.charge(coffee, { ...order, eventAtMs }))).toMatchObject({
    status: 'unknown',
    reason: 'may-predate-journal',
  })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})
