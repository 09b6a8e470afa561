/** Charges that are no invoices: on a web server that shares the worker's scope, and on the worker's own client. */
import { createBillingClient, DeliveryAbortedError, InvalidInputError } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { deliverAll, recordEvidence, retryOperation } from 'billonce/admin'
import type { InvoicesOptions } from 'billonce/invoices'
import { createTenants } from 'billonce/tenants'
import { describe, expect, onTestFinished, test } from 'vitest'
import { MINUTE_MS } from '../../src/core/util/time.ts'
import { advanceTime, virtualTime } from '../support/world.ts'
import { BY, ID, REF, SCOPE, Shop } from './shop.ts'

virtualTime()

const TOP_UP = { operationId: 'top-up-1' }

describe('a web server without invoices', () => {
  /** The worker has stopped after `begin`, so only the web server runs until `shop.work()`. */
  async function openWebAfter(begin: (shop: Shop) => Promise<unknown>, more: Partial<BillingClientOptions> = {}) {
    const handled: string[] = []
    const onSettled = { charge: ({ operationId }: { operationId: string }) => handled.push(operationId) }
    const shop = new Shop({ table: { isInvoice: (id) => id === ID }, client: { onSettled } })
    await begin(shop)
    await shop.restart()

    const options = { ...shop.options, invoices: undefined, ...more }
    const web = createBillingClient(options)
    onTestFinished(() => web.close({ withinMs: 0 }))
    return { shop, web, options, handled }
  }

  const collect3ds = (shop: Shop) => (shop.giveCard('3ds'), shop.job())

  test.for([
    ['collect', collect3ds],
    ['charge', (shop: Shop) => shop.charge('3ds')],
    ['a checkout', (shop: Shop) => shop.visitCheckout('3ds')],
  ] as const)('leaves the outcome of an invoice that %s has charged to the worker', async ([, begin]) => {
    const { shop, web, handled } = await openWebAfter(begin)
    web.start()
    shop.api.payments[0]!.status = 'paid'

    await shop.wait(web.charge({ amount: 700, currency: 'usd', paymentMethod: 'own' }, TOP_UP))
    await advanceTime(5 * MINUTE_MS)
    expect(await shop.listAlerts(), 'without a worker').toEqual(['callback-due invoices'])
    await shop.work(1)

    expect(handled).toEqual(['top-up-1'])
    expect(shop.calls.at(-1)).toBe('paid')
    expect(await shop.listAlerts()).toEqual([])
  })

  test.for(['a webhook', 'resume', 'deliverAll', 'tenants'])('leaves it to the worker in %s too', async (way) => {
    const { shop, web, options, handled } = await openWebAfter(collect3ds)
    shop.api.payments[0]!.status = 'paid'

    if (way === 'a webhook')
      await shop.wait(recordEvidence(web, REF, { source: 'webhook', found: 'applied', receipt: { id: 'pay_1' } }))
    if (way === 'resume') expect(await shop.wait(web.resume())).toMatchObject({ handlersDue: 0 })
    if (way === 'deliverAll') await shop.wait(deliverAll(web))
    if (way === 'tenants') {
      const { scope: _scope, ...shared } = options
      const tenants = createTenants({ ...shared, credentials: ({ scope }) => ({ scope, headers: {} }) })
      await shop.wait(tenants.resume().finally(() => tenants.close()))
    }
    expect(await shop.wait(web.find(REF))).toMatchObject({ status: 'succeeded' })
    await shop.work(1)

    expect(handled).toEqual([])
    expect(shop.calls.at(-1)).toBe('paid')
  })

  test.for([
    [true, 'void', []],
    [false, 'open', ['old 5000']],
  ] as const)('does not ask its own isOwed, which returns %s, about an invoice', async ([answer, status, charged]) => {
    const failOnce = (shop: Shop) => ((shop.api.fault = answer ? 429 : 503), shop.job())
    const { shop, web } = await openWebAfter(failOnce, { isOwed: () => answer })
    shop.update({ status })
    shop.api.fault = undefined

    await advanceTime(3 * MINUTE_MS)
    await shop.wait(web.resume())
    await shop.work()

    expect(shop.api.charged).toEqual(charged)
    expect(await shop.listAlerts()).toEqual([])
  })

  test("still leaves it to the worker after a person's retry", async () => {
    const { shop, web, handled } = await openWebAfter(async (worker) => {
      worker.api.fault = 429
      await worker.charge('3ds', { sendBeforeMs: 1000 })
      await worker.work(1)
      worker.api.fault = undefined
      await worker.run((billing) => retryOperation(billing, REF, BY))
    })
    shop.api.payments[0]!.status = 'paid'

    await shop.wait(web.resume())
    await shop.work(1)

    expect(handled).toEqual([])
    expect(shop.calls).toEqual(['paid'])
  })

  test('handles a late top-up that the worker has stored', async () => {
    const { shop, web, handled } = await openWebAfter((worker) => worker.charge('3ds', TOP_UP))
    shop.api.payments[0]!.status = 'paid'

    await shop.wait(web.resume())

    expect(handled).toEqual(['top-up-1'])
  })
})

describe('a plain charge on a client that takes every charge for an invoice', () => {
  const failWith = (details: object) => () => Promise.reject(Object.assign(new Error('The query failed.'), details))

  test.for<[string, InvoicesOptions['load']]>([
    ['finds no row', () => undefined],
    ['returns null', () => null],
    ['cannot put the ID into a uuid column', failWith({ code: '22P02' })],
    ['cannot do that in Drizzle', failWith({ cause: { code: '22P02' } })],
    ['cannot do that in Mongoose', failWith({ name: 'CastError' })],
  ])('throws before it stores or sends, if load %s', async ([, load]) => {
    const shop = new Shop({ table: { load } })

    for (const background of [false, true]) {
      const error = await shop.charge('own', { ...TOP_UP, background }).catch((thrown: unknown) => thrown)
      expect(error).toBeInstanceOf(InvalidInputError)
      expect(String(error)).toContain('isInvoice')
    }
    await shop.work()

    expect(shop.api.requests).toBe(0)
    expect(await shop.run((billing) => billing.find({ kind: 'charge', ...TOP_UP }))).toBeUndefined()
  })

  test('is not started by a checkout either, which logs the cause', async () => {
    const shop = new Shop({ table: { load: () => undefined } })

    await shop.visitCheckout('own')

    expect(shop.api.requests).toBe(0)
    expect(shop.logs.join()).toContain('isInvoice')
  })

  test('pays an invoice for one more query, while collect and isInvoice cost none', async () => {
    const countLoads = async (pay: (shop: Shop) => Promise<unknown>, table: Partial<InvoicesOptions> = {}) => {
      let loads = 0
      const load = () => ((loads += Number(shop.api.requests === 0)), { ...shop.invoice })
      const client = table.isInvoice ? { onSettled: { charge() {} } } : {}
      const shop: Shop = new Shop({ table: { ...table, load }, client })
      await pay(shop)
      expect(shop.calls).toEqual(['paid'])
      return loads
    }

    expect(await countLoads((shop) => shop.charge('own')), 'charge').toBe(1)
    expect(await countLoads((shop) => shop.job({})), 'collect, which needs its own').toBe(1)
    expect(await countLoads((shop) => shop.charge('own'), { isInvoice: () => true }), 'isInvoice').toBe(0)
  })

  test.for([
    ['fails', failWith({ code: 'ECONNREFUSED' }), 0],
    ['hangs', () => new Promise<never>(() => {}), 1000],
  ] as const)('is sent within a second if load %s, and ships later', async ([, fail, delayMs]) => {
    let isDown = true
    const shop: Shop = new Shop({ table: { load: () => (isDown ? fail() : { ...shop.invoice }) } })
    const calledAtMs = Date.now()
    let sentAtMs = 0
    shop.api.onPayment = () => (sentAtMs = Date.now())

    await shop.charge('own')
    isDown = false
    await shop.work()

    expect(sentAtMs - calledAtMs).toBe(delayMs)
    expect(shop.calls).toEqual(['paid'])
  })

  test('stores nothing if it is aborted during that query', async () => {
    const shop = new Shop({ table: { load: () => new Promise<never>(() => {}) } })
    const aborting = new AbortController()
    setTimeout(() => aborting.abort(), 100)

    await expect(shop.charge('own', { signal: aborting.signal })).rejects.toThrow(DeliveryAbortedError)

    expect(await shop.run((billing) => billing.find(REF))).toBeUndefined()
  })

  test('returns a stored outcome although the invoice was deleted', async () => {
    let isDeleted = false
    const shop: Shop = new Shop({ table: { load: () => (isDeleted ? undefined : { ...shop.invoice }) } })
    await shop.charge('own')

    isDeleted = true

    expect(await shop.charge('own')).toMatchObject({ status: 'succeeded' })
  })

  test("looks for the invoice in the caller's tenant", async () => {
    const shop: Shop = new Shop({ table: { load: (_id, { scope }) => (scope === SCOPE ? { ...shop.invoice } : null) } })
    const { scope: _scope, ...shared } = shop.options
    const tenants = createTenants({ ...shared, credentials: ({ scope }) => ({ scope, headers: {} }) })
    const charge = (scope: string) =>
      shop.wait(tenants.client(scope).charge({ amount: 5000, currency: 'usd' }, { operationId: ID }))

    await expect(charge('other/test')).rejects.toThrow('isInvoice')
    expect(await charge(SCOPE)).toMatchObject({ status: 'succeeded' })
    await shop.wait(tenants.close())
  })
})
