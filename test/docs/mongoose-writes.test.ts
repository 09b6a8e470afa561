/**
 * Checks that each MongoDB write in the guides waits for the disk of a standalone server. The handlers are called
 * directly, without a journal. Each guide's own test runs it with billonce, on a replica set.
 */
// @module-tag full
import { createHash } from 'node:crypto'
import { createRequire } from 'node:module'
import { setTimeout as sleep } from 'node:timers/promises'
import { afterAll, beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { holdFlush } from '../support/hold-flush.ts'
import { newMongoUrl, startMongod } from '../support/mongodb.ts'
import type { MongoServer } from '../support/mongodb.ts'
import { runBlock } from './run-block.ts'

const ID = '65f0abcdef0123456789abcd'
const PRICE = { amount: 1999, currency: 'eur' }
const PAYMENT = { id: 'payment-1', ...PRICE }
const REQUEST = { params: { id: ID }, user: { id: 'ada' } }
const HOLD_MS = 200

type Handler = (...args: unknown[]) => Promise<{ id: string }>

let mongod: MongoServer
beforeAll(async () => {
  mongod = await startMongod()
}, 120_000)
afterAll(() => mongod?.stop())

for (const version of ['mongoose', 'mongoose-5']) {
  describe(`on ${version}`, () => {
    test("the checkout's claim and its report of an unknown payment wait for the flush", async () => {
      const { handlers, writes } = await runGuide<'markPaid' | 'onUnknownPayment'>(version, {
        page: 'docs/recipes/checkout-mongoose.md',
        markers: ['onUnknownPayment'],
        result: '{ ...invoices, ...webhook }',
      })

      await handlers.markPaid(ID, { ...PRICE, paymentId: PAYMENT.id })
      await handlers.onUnknownPayment({ ...PAYMENT, id: 'payment-2' })

      expect(writes).toEqual(['Order waited', 'UnknownPayment waited'])
    })

    test("Stripe's claim and the switch to cash wait for the flush", async () => {
      const { handlers, writes, app } = await runGuide<'onPaid'>(version, {
        page: 'docs/recipes/stripe-mongoose.md',
        markers: ['onPaid', 'payments.cancel'],
        result: 'payments',
      })
      const switchToCash = app.put.mock.calls[0]![2]

      await handlers.onPaid(ID, PAYMENT)
      await switchToCash(REQUEST, { sendStatus: noop })

      expect(writes).toEqual(['Order waited', 'Order waited'])
    })

    test("the cart's four writes wait for the flush", async () => {
      const { handlers, writes } = await runGuide<'checkout' | 'findOrder' | 'settle'>(version, {
        page: 'docs/guides/checkout/carts.md',
        markers: ['const Cart', 'function checkout(', 'function settle(', 'function settleCharge'],
        result: '{ checkout, findOrder, settle }',
      })

      const { id } = await handlers.checkout(ID, PRICE)
      await handlers.findOrder(id, { method: 'POST' }, REQUEST)
      await handlers.settle(id, PAYMENT.id)

      expect(writes).toEqual(['CartOrder waited', 'Cart waited', 'Cart waited', 'Cart waited'])
    })
  })
}

function noop(): void {}

function returnLastArgument(...args: unknown[]): unknown {
  return args.at(-1)
}

/** Runs a guide's blocks with an open order or cart. `writes` records whether each write waited for a held flush. */
async function runGuide<Name extends string>(
  version: string,
  { page, markers, result }: { page: string; markers: string[]; result: string },
) {
  const mongoose = new (createRequire(import.meta.url)(version).Mongoose)()
  mongoose.set('autoIndex', false).set('autoCreate', false)
  onTestFinished(() => mongoose.disconnect())

  // Many connection strings have this `w`, which must not reach a standalone server.
  await mongoose.connect(`${newMongoUrl(mongod)}?w=majority`)
  // It is connected already, and the guide's server need not start.
  mongoose.connect = () => new Promise(noop)

  const app = { use: noop, post: noop, put: vi.fn<(path: string, middleware: unknown, route: Handler) => void>() }
  const shop = { shipOrder: noop, shipGoods: noop }
  const modules: Record<string, unknown> = {
    mongoose,
    express: Object.assign(() => app, { json: noop }),
    billonce: { createBillingClient: returnLastArgument },
    'billonce/checkout': { checkoutRoutes: returnLastArgument, checkoutWebhook: returnLastArgument, razorpay: noop },
    'billonce/invoices': { defineInvoices: returnLastArgument },
    'billonce/stores/mongodb': { mongoJournal: noop },
    'billonce/stripe': { stripePayments: (options: object) => ({ ...options, cancel: () => 'canceled' }) },
    './shop': shop,
  }
  const require = (name: string) => modules[name]
  // The cart's files are ES modules, whose imports come from the scope.
  const imports = page.endsWith('carts.md') ? { mongoose, createHash } : {}
  const scope = { ...shop, ...imports, require, process: { env: { WEBHOOK_TOKEN: 'token' } } }
  const handlers = await runBlock<Record<Name, Handler>>(page, markers, scope, result)

  const writes: string[] = []
  for (const name of mongoose.modelNames()) {
    const model = mongoose.model(name)
    // This also creates the collection, which could otherwise be what a write waits for.
    await model.create({ _id: ID, userId: 'ada', payWith: 'stripe', ...PRICE })

    const { exec } = model.Query.prototype
    model.Query.prototype.exec = async function (this: { op: string }) {
      if (this.op === 'findOne') return exec.call(this)

      const release = await holdFlush(mongod)
      const writing = exec.call(this)
      let timing: string
      try {
        timing = await Promise.race([writing.then(() => 'returned early'), sleep(HOLD_MS, 'waited')])
      } finally {
        await release()
      }
      writes.push(`${name} ${timing}`)

      // Wait for a flush. If the flusher has not woken up by the next hold, that hold times out.
      await mongoose.connection.db.collection('flushes').insertOne({}, { writeConcern: { w: 1, j: true } })
      return writing
    }
  }

  return { handlers, writes, app }
}
