/** Mistakes in the set-up or in an invoice throw before anything is sent. */
import { createBillingClient, DeliveryAbortedError, InvalidInputError } from 'billonce'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice, InvoicesOptions } from 'billonce/invoices'
import { expect, test } from 'vitest'
import { virtualTime } from '../support/world.ts'
import { ID, Shop } from './shop.ts'

virtualTime()

const never = (): Promise<never> => new Promise(() => {})

test.for<[string, object]>([
  ['invoice.status', { status: 'draft' }],
  ['invoice.status', { status: 'OPEN' }],
  ['invoice.amount', { amount: '49.99' }],
  ['invoice.amount', { amount: null }],
  ['invoice.amount', { amount: 0 }],
  ['invoice.amount', { amount: -500 }],
  ['invoice.currency', { currency: undefined }],
  ['currency', { currency: 'euro' }],
  ['invoice.paymentId', { paymentId: undefined }],
  ['invoice.paymentMethod', { paymentMethod: undefined, customer: 'cus_1', payment_method: 'old' }],
  ['invoice.customer', { paymentMethod: 'default' }],
  ['invoice.mayRetryAt', { mayRetryAt: '2027-01-06 10:00:00' }],
])('throws for %s with %o', async ([field, changes]) => {
  const shop = new Shop()
  shop.update(changes)

  await expect(shop.job()).rejects.toMatchObject({ name: 'InvalidInputError', field })
  await shop.work()
  expect(shop.api.requests).toBe(0)
})

test.for<[string, InvoicesOptions['load']]>([
  ['able to find the invoice', () => undefined],
  ['done within 10 s', never],
  ['The database is down', () => Promise.reject(new Error('The database is down'))],
])('throws "%s" if load gives no answer', async ([message, load]) => {
  const shop = new Shop({ table: { load } })

  await expect(shop.job()).rejects.toThrow(message)
  expect(shop.api.requests).toBe(0)
})

test('a hanging load ends with the signal or the deadline of the call', async () => {
  const shop = new Shop({ table: { load: never } })
  const controller = new AbortController()
  setTimeout(() => controller.abort(), 100)

  await expect(shop.job({ signal: controller.signal })).rejects.toThrow(DeliveryAbortedError)
  await expect(shop.job({ deadlineMs: 100 })).rejects.toThrow('deadlineMs')
})

test.for<Partial<Invoice>>([
  { amount: '5000' },
  { amount: 5000n },
  { currency: 'USD' },
  { description: '' },
  { paymentId: 0 },
])('charges and ships an invoice with %o', async (changes) => {
  const shop = new Shop({ table: { markPaid: (_id, { paymentId }) => shop.update({ status: 'paid', paymentId }) } })
  shop.update(changes)

  await shop.job()
  await shop.work()

  expect(shop.api.charged).toEqual(['old 5000'])
  expect(shop.calls).toEqual(['paid'])
})

test('a charge with its own card ships an invoice that has no paymentMethod', async () => {
  const shop = new Shop()
  shop.update({ paymentMethod: undefined })

  await shop.run((billing) =>
    billing.charge({ amount: 5000, currency: 'usd', paymentMethod: 'new' }, { operationId: ID }),
  )
  await shop.work()

  expect(shop.api.charged).toEqual(['new 5000'])
  expect(shop.calls).toEqual(['paid'])
})

test('a collected charge waits while a deploy has dropped paymentMethod from load', async () => {
  const shop = new Shop()
  shop.api.fault = 429
  await shop.job()
  await shop.work()

  shop.update({ paymentMethod: undefined })
  shop.api.fault = undefined
  await shop.work()
  expect(await shop.run((billing) => billing.find({ kind: 'charge', operationId: ID }))).toMatchObject({
    status: 'deferred',
  })

  shop.update({ paymentMethod: 'old' })
  await shop.work()

  expect(shop.api.charged).toEqual(['old 5000'])
  expect(shop.calls).toEqual(['paid'])
})

test('a closed invoice needs no valid price or card', async () => {
  const shop = new Shop({ table: { load: () => ({ status: 'void', paymentId: null }) as Invoice } })

  expect(await shop.job()).toBeUndefined()
})

test('rejects a missing or misspelled function', () => {
  const { load, markPaid } = { load: () => undefined, markPaid: () => {} }

  expect(() => defineInvoices({ load } as never)).toThrow('invoices.markPaid')
  expect(() => defineInvoices({ load, markPaid, onDecline() {} } as never)).toThrow('invoices.onDecline is not')
})

test.for<[string, object, Partial<InvoicesOptions>?]>([
  ['invoices', { invoices: { load() {}, markPaid() {} } }],
  ['isOwed', { isOwed: () => true }],
  ['onSettled.charge', { onSettled: { charge() {} } }],
  ['onSettled.charge', {}, { isInvoice: () => true }],
])('the client throws for %s with %o', ([field, changes, table = {}]) => {
  const { options } = new Shop({ table })

  expect(() => createBillingClient({ ...options, ...changes })).toThrow(expect.objectContaining({ field }))
})

test('collect throws for a client without these invoices, which would neither check nor ship', async () => {
  const shop = new Shop()

  for (const invoices of [undefined, new Shop().invoices]) {
    const billing = createBillingClient({ ...shop.options, invoices })
    await expect(shop.invoices.collect(billing, ID)).rejects.toThrow(InvalidInputError)
  }
  expect(shop.api.requests).toBe(0)
})

test.for([() => false, async () => true])('collect throws unless isInvoice returns true: %s', async (isInvoice) => {
  const shop = new Shop({ table: { isInvoice: isInvoice as () => boolean }, client: { onSettled: { charge() {} } } })

  await expect(shop.job()).rejects.toThrow('isInvoice')
  expect(shop.api.requests).toBe(0)
})

test.for<[object | null, object]>([
  [null, { invoice: '42' }],
  [{}, { invoice: '42' }],
  [{ invoice: undefined }, { invoice: '42' }],
  [{ source: 'import' }, { invoice: '42', source: 'import' }],
  [{ toJSON: () => ({ source: 'model' }) }, { invoice: '42', source: 'model' }],
  [{ invoice: '2030/001' }, { invoice: '2030/001' }],
  [{ order: '42' }, { order: '42' }],
  [{ order: 42 }, { order: 42 }],
  [{ order: { id: '42' } }, { invoice: '42', order: { id: '42' } }],
])('the metadata %j is sent as %j', async ([metadata, sent]) => {
  const shop = new Shop()
  shop.update({ metadata })

  await shop.run((billing) => shop.invoices.collect(billing, '42'))

  expect(shop.api.lastBody?.metadata).toEqual(sent)
})

test('a charge that waits keeps its body if only its metadata changes', async () => {
  const shop = new Shop()
  shop.update({ metadata: { order: ID } })
  shop.api.fault = 503
  await shop.job()

  shop.update({ metadata: {} })
  shop.api.fault = undefined
  await shop.job({})

  expect(shop.api.charged).toEqual(['old 5000'])
  expect(shop.api.lastBody?.metadata).toEqual({ order: ID })
})
