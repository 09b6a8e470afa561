/**
 * A page whose site data is cleared while it is open: by the user, by the browser, or by a script. The client goes on with an
 * empty journal. Nobody is charged twice, and whoever paid gets the receipt.
 */
import { forgetfulJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { delay, loseReply } from 'billonce/testing'
import { expect, test } from 'vitest'
import { coffee, pass, setUp, settled, viewsOf, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const HOUR_MS = 3_600_000

/** A page, and a way to clear its data. */
function openPage(options: Parameters<typeof setUp>[0] = {}): World & { clear: () => void; countCalls: () => number } {
  let present = forgetfulJournal()
  let calls = 0
  const journal = new Proxy(present, {
    get(_, name: keyof JournalStore) {
      calls += 1
      return present[name]
    },
  })
  const clear = (): void => {
    present = forgetfulJournal()
  }
  return { ...setUp({ ...options, journal }), clear, countCalls: () => calls }
}

test('between two calls: the second one asks under the same key, and is on record again', async () => {
  const { billing, receiver, clear } = openPage()
  const paid = await settled(billing.charge(coffee, order))
  clear()
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', key: paid.key })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(receiver.ledger.requests).toHaveLength(2)
  expect(receiver.ledger.effects).toHaveLength(1)
})

test('while the charge is on the wire: the caller gets the receipt, and the next call no second effect', async () => {
  const { billing, receiver, clear, events } = openPage({ receiver: { faults: [delay(5000, { attempt: 1 })] } })
  const paying = billing.charge(coffee, order)
  await pass(1000)
  clear()
  const paid = await settled(paying)
  expect(paid).toMatchObject({ status: 'succeeded', source: 'receiver', receipt: { amount: coffee.amount } })
  expect(events).toContainEqual(expect.objectContaining({ type: 'storage-fault', fault: 'damaged' }))
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', key: paid.key })
  expect(receiver.ledger.effects).toHaveLength(1)
})

test('after a lost reply: the call says that it has sent, and the next one finds the charge', async () => {
  // The second attempt comes after a wait, during which the journal is cleared.
  Math.random = () => 0.5
  const { billing, receiver, clear } = openPage({ receiver: { faults: [loseReply({ attempt: 1 })] } })
  const paying = billing.charge(coffee, order)
  await pass(1)
  clear()
  await expect(settled(paying)).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: true })
  expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded' })
  expect(receiver.ledger.effects).toHaveLength(1)
})

test('with background delivery: it goes on with what is written down afterwards, and does not look for the rest', async () => {
  const { billing, receiver, clear, countCalls } = openPage({ receiver: { faults: [loseReply({ attempt: 1 })] } })
  const stop = billing.start()
  await billing.charge(coffee, { ...order, background: true })
  await pass(1)
  clear()
  const before = countCalls()
  await pass(HOUR_MS)
  expect(countCalls() - before).toBeLessThan(1000)
  await billing.charge(coffee, { operationId: 'order-2', background: true })
  await pass(HOUR_MS)
  stop()
  expect(await viewsOf(billing)).toMatchObject([{ operationId: 'order-2', state: 'succeeded' }])
  expect(receiver.ledger.effects).toHaveLength(2)
})

test('an order of before, named after the receiver forgot its key, is not sent again', async () => {
  const { billing, receiver, clear } = openPage()
  const eventAtMs = Date.now()
  await settled(billing.charge(coffee, { ...order, eventAtMs }))
  await pass(48 * HOUR_MS)
  clear()
  expect(await settled(billing.charge(coffee, { ...order, eventAtMs }))).toMatchObject({
    status: 'unknown',
    reason: 'may-predate-journal',
  })
  expect(receiver.ledger.requests).toHaveLength(1)
})
