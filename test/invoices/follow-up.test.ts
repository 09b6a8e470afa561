/** What happens to a stored charge without another job, and which alert a failing function raises. */
import { createBillingClient, OperationConflictError } from 'billonce'
import { acknowledgeAlert, deliverAll, findAlerts, prune, recordEvidence } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import { expect, test } from 'vitest'
import { advanceTime, virtualTime } from '../support/world.ts'
import { describeApi } from './card-api.ts'
import { BY, ID, REF, Shop } from './shop.ts'

virtualTime()

const fail = (): never => {
  throw new Error('The database is down.')
}

test.for(['load', 'markPaid', 'onPaid', 'onDeclined'] as const)('the alert names a failing %s', async (name) => {
  let isDown = false
  const works = {
    load: () => ({ ...shop.invoice }),
    markPaid: () => shop.update({ status: 'paid', paymentId: 'pay_1' }),
    onPaid: () => shop.calls.push('done'),
    onDeclined: () => shop.calls.push('done'),
  }
  const shop: Shop = new Shop({ table: { ...works, [name]: () => (isDown ? fail() : works[name]()) } })
  shop.update({ paymentMethod: name === 'onDeclined' ? 'bad' : 'old' })
  shop.api.onPayment = () => (isDown = true)

  await shop.job()
  await shop.work()
  expect(await shop.listAlerts()).toEqual([`callback-due ${name}`])
  expect(shop.logs.join()).toContain('invoices failed')

  isDown = false
  await shop.work()
  expect(await shop.listAlerts()).toEqual([])
  expect(shop.calls).toEqual(['done'])
  expect(shop.api.requests).toBe(1)
})

test('does not ship if markPaid stores nothing', async () => {
  const shop = new Shop({ table: { markPaid() {} } })

  await shop.job()
  await shop.work()

  expect(shop.calls).toEqual([])
  expect(await shop.listAlerts()).toEqual(['callback-due markPaid'])
})

test('the alert names the invoice if that has become invalid', async () => {
  const shop = new Shop()
  shop.api.onPayment = () => shop.update({ status: 'archived' as never })

  await shop.job()
  await shop.work()

  expect(await shop.listAlerts()).toEqual(['callback-due invalid-invoice'])
})

test('a stored charge waits while its invoice has an unknown status', async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job()
  shop.update({ status: 'draft' as never })
  shop.api.fault = undefined
  await shop.work()
  expect(await shop.listAlerts()).toEqual(['undelivered rate-limited'])

  shop.update({ status: 'open' })
  await shop.work()
  expect(shop.api.charged).toEqual(['old 5000'])
})

test.for([
  [{ paymentMethod: 'new' }, ['old 5000']],
  [{ paymentMethod: null }, []],
  [{ status: 'void' }, []],
  [{ amount: 4000 }, []],
] as const)('the prompt retry after a 503 and %o charges %o', async ([changes, charged]) => {
  const shop = new Shop()
  shop.api.fault = 503
  await shop.job()
  expect(shop.api.requests).toBe(1)

  shop.update(changes)
  shop.api.fault = undefined
  await shop.work()

  expect(shop.api.charged).toEqual(charged)
})

test('the prompt retry fetches the receipt of a recorded payment, although the card was replaced', async () => {
  const shop = new Shop()
  shop.api.onPayment = ({ id }) => shop.update({ status: 'paid', paymentId: id, paymentMethod: 'new' })
  shop.api.fault = 'lost'
  await shop.job()

  shop.api.fault = undefined
  await shop.work()

  expect(shop.calls).toEqual(['paid'])
  expect(await shop.listAlerts()).toEqual([])
})

test('does not reopen a charge that has expired, until a job runs', { tags: 'full' }, async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job({})
  await shop.work(22 * 60)
  expect(await shop.listAlerts()).toEqual(['undelivered rate-limited'])

  await shop.work(2 * 60)
  shop.api.fault = undefined
  await shop.work()
  expect(await shop.listAlerts()).toEqual(['expired send-before'])

  await shop.job({})
  expect(shop.api.charged).toEqual(['old 5000'])
})

test('neither the handler nor a job reopens what cancel has stopped', async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job()

  await shop.run((billing) => billing.cancel(REF))
  shop.api.fault = undefined
  shop.giveCard('new')
  await shop.work()

  await expect(shop.job()).rejects.toThrow(OperationConflictError)
  expect(shop.api.presented).toEqual([])
})

test("a job sends a charge to the dialect's corrected path", async () => {
  const shop = new Shop({ client: { dialect: describeApi({}, '/paymnets') } })
  await shop.job()
  await shop.restart({ dialect: describeApi() })

  await shop.job()
  await shop.work()

  expect(shop.api.charged).toEqual(['old 5000'])
  expect(await shop.listAlerts()).toEqual([])
})

test('deliverAll also sends the charge that follows a new price', async () => {
  const shop = new Shop()
  // A process that queues the charge, and ends before it has tried it.
  const journal = { ...shop.options.journal, replace: () => new Promise<never>(() => {}) }
  const other = createBillingClient({ ...shop.options, journal })
  await shop.invoices.collect(other, ID, { background: true })
  await shop.wait(other.close({ withinMs: 0 }))
  shop.update({ amount: 4000 })
  await advanceTime(5 * 60_000)

  await shop.wait(deliverAll(shop.openClient()))

  expect(shop.api.charged).toEqual(['old 4000'])
  expect(shop.calls).toEqual(['paid'])
})

test('only an acknowledgment ends not-owed', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: '3ds' })
  await shop.job()
  shop.update({ status: 'paid' })
  shop.api.payments[0]!.status = 'paid'
  await shop.work()

  await shop.run((billing) =>
    recordEvidence(billing, REF, { source: 'webhook', found: 'applied', receipt: { id: 'pay_1' } }),
  )
  await shop.charge('3ds')
  await advanceTime(1000)
  await shop.run((billing) => prune(billing, { bodiesAfterMs: 0 }))
  expect(await shop.listAlerts()).toEqual(['not-owed pay_1'])

  const [alert] = await findAlerts(shop.client)
  await shop.wait(acknowledgeAlert(shop.client, alert as EntryAlert, BY))
  expect(await shop.listAlerts()).toEqual([])
  expect(shop.calls).not.toContain('paid')
})

test('a payment that a webhook has recorded and refunded raises no alert, and ships nothing', async () => {
  const shop = new Shop()
  shop.api.onPayment = ({ id }) => shop.update({ status: 'refunded', paymentId: id })

  await shop.job()
  await shop.work()

  expect(await shop.listAlerts()).toEqual([])
  expect(shop.calls).toEqual([])
})

test("other charges go to the client's own callbacks, and invoices do not", async () => {
  const own: string[] = []
  const shop = new Shop({
    table: { isInvoice: (id) => id === ID },
    client: {
      isOwed: ({ operationId }) => operationId === 'order-kept',
      onSettled: { charge: ({ operationId, status }) => void own.push(`${operationId} ${status}`) },
    },
  })
  shop.api.fault = 429
  await shop.job()
  for (const operationId of ['order-kept', 'order-void']) await shop.charge(operationId, { operationId })

  shop.api.fault = undefined
  await shop.work()

  expect(shop.api.charged.toSorted()).toEqual(['old 5000', 'order-kept 5000'])
  expect(own.toSorted()).toEqual(['order-kept succeeded', 'order-void canceled'])
  expect(shop.calls).toEqual(['paid'])
})
