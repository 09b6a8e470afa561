/** A charge that is reopened days later, and an invoice that is reopened after its payment. */
import { memoryJournal, OperationConflictError } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { expect, test } from 'vitest'
import { DAY_MS } from '../../src/core/util/time.ts'
import { advanceTime, virtualTime } from '../support/world.ts'
import { Shop } from './shop.ts'

virtualTime()

const soldOut = (): never => {
  throw new Error('Sold out')
}
const hang = (): Promise<never> => new Promise(() => {})

/** The README's client. Without `start()`, the days pass quickly. */
async function waitTwoDaysAfter(fault: number, change: Partial<Shop['invoice']>): Promise<Shop> {
  const shop = new Shop({ client: { operationIds: undefined } })
  shop.api.fault = fault
  await shop.job()
  shop.update(change)
  await shop.work(5)

  await shop.restart()
  shop.api.fault = undefined
  await advanceTime(2 * DAY_MS)
  return shop
}

test.for([
  ['has lost its card', { paymentMethod: null }],
  ['was void', { status: 'void' }],
  ['has not changed, so that its charge has expired', {}],
] as const)('two days after 429s, a job charges an invoice that %s', async ([, change]) => {
  const shop = await waitTwoDaysAfter(429, change)

  shop.update({ status: 'open' })
  shop.giveCard('new')
  await shop.job()
  await shop.work(1)

  expect(shop.api.charged).toEqual(['new 5000'])
  expect(await shop.listAlerts()).toEqual([])
})

test('two days after a 502, a person has to look before a new card is sent', async () => {
  const shop = await waitTwoDaysAfter(502, { paymentMethod: null })

  shop.giveCard('new')
  await shop.job()
  await shop.work(1)

  expect(shop.api.presented).toEqual([])
  expect(await shop.listAlerts()).toEqual(['unknown superseded'])
})

/** The invoice is paid, and `onPaid` fails until `repair` is called. */
async function payWhileOnPaidFails(fail: () => unknown) {
  let isBroken = true
  const shop: Shop = new Shop({ table: { onPaid: () => (isBroken ? fail() : shop.calls.push('paid')) } })
  await shop.job()
  await shop.work(3)
  expect(shop.invoice.status).toBe('paid')
  return { shop, repair: () => (isBroken = false) }
}

test.for([
  ['throws', soldOut, {}],
  ['throws', soldOut, { paymentId: null }],
  ['hangs', hang, { paymentId: null }],
] as const)('a refunded payment does not pay the reopened invoice, if onPaid %s (%#)', async ([, fail, change]) => {
  const { shop, repair } = await payWhileOnPaidFails(fail)

  shop.update({ status: 'open', ...change })
  repair()
  await shop.work()

  expect(shop.calls).toEqual([])
  expect(shop.invoice.status).toBe('open')
  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
  await expect(shop.job()).rejects.toThrow(OperationConflictError)
})

test('that also holds after one failed run, if the invoice is a draft before it is reopened', async () => {
  const shop = new Shop({ table: { onPaid: soldOut } })
  await shop.job()

  shop.update({ status: 'draft' as never, paymentId: null })
  await shop.work(1)
  shop.update({ status: 'open' })
  await shop.work(5)

  expect(shop.invoice.status).toBe('open')
  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
})

test.for([
  ['paid', ['paid']],
  ['refunded', []],
] as const)('after a failing onPaid, an invoice that is %s raises no alert', async ([status, calls]) => {
  const { shop, repair } = await payWhileOnPaidFails(soldOut)

  shop.update({ status })
  repair()
  await shop.work()

  expect(shop.calls).toEqual(calls)
  expect(await shop.listAlerts()).toEqual([])
})

test('after a failing onPaid, a replica that lags raises not-owed instead of shipping', async () => {
  const { shop, repair } = await payWhileOnPaidFails(soldOut)

  shop.update({ status: 'open', paymentId: null })
  repair()
  await shop.work()
  shop.update({ status: 'paid', paymentId: 'pay_1' })
  await shop.work()

  expect(shop.calls).toEqual([])
  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
})

test.for([
  ['kept and shipped by hand', { status: 'paid', paymentId: 'pay_1' }],
  ['refunded, and its invoice reopened', { status: 'open' }],
] as const)('a held payment does not ship if its process dies, and it is %s', async ([, change]) => {
  const store = memoryJournal()
  let isDead = false
  const dying: JournalStore = {
    ...store,
    async replace(entry) {
      if (isDead) throw new Error('The process has died.')
      isDead = entry.notes?.isNotOwed === true
      return await store.replace(entry)
    },
  }
  const shop = new Shop({ journal: dying })
  shop.update({ paymentMethod: '3ds' })
  await shop.job()
  shop.update({ status: 'void' })
  shop.api.payments[0]!.status = 'paid'
  await shop.work()
  await shop.restart({ journal: store })
  expect(await shop.listAlerts()).toContain('not-owed pay_1')

  shop.update(change)
  await shop.work()

  expect(shop.calls).not.toContain('paid')
  expect(shop.invoice.status).toBe(change.status)
  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])
})
