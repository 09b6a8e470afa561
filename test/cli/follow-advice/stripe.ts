/** A backend with `stripePayments` at the fake Stripe. */
import type { StripePaymentsOptions } from 'billonce/stripe'
import { savedFailure, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { expect, onTestFinished } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../../src/core/util/time.ts'
import { DEBIT, lastIntent, VISA } from '../../addons/stripe/guarantees/actions.ts'
import { chairs, openShop } from '../../addons/stripe/shop.ts'
import { advanceTime } from '../../support/world.ts'
import { defineRows, openJournalFile, ORDER, travel } from './row.ts'
import type { Step } from './row.ts'
import { checkoutInAnyMode } from '../../addons/stripe/checkout/any-mode.ts'

async function openBackend() {
  const { journal, flags } = openJournalFile()
  const prices = { plan: { ...chairs, interval: 'month' }, chairs } as const
  const shop = openShop({ journal, stripe: { prices }, backend: { checkout: true, onFailed: undefined } })
  const { stripe, told } = shop
  const server = await startServer(stripe)
  onTestFinished(() => server.close())
  onTestFinished(() => shop.payments.close())

  const charge = (card: string) =>
    skipBackoff(
      shop.payments.charge(ORDER, { ...chairs, customer: 'cus_1', paymentMethod: stripe.saveCard(card, 'cus_1') }),
    )

  return {
    flags,
    shop,
    stripe,
    stripeUrl: server.url,
    charge,
    deploy: (options: Partial<StripePaymentsOptions> = {}) => void (shop.payments = shop.newBackend(options)),
    openSession: async (price: keyof typeof prices, locale = 'en'): Promise<string> => {
      const params = {
        mode: price === 'plan' ? 'subscription' : 'payment',
        line_items: [{ price, quantity: 1 }],
        locale,
      } as const
      const answer = await checkoutInAnyMode(shop.payments, ORDER, { stripe: params, customer: 'cus_1' })
      return answer.status === 'requires-action' ? answer.url : expect.fail(answer.status)
    },
    sendWebhooks: async () => {
      for (const event of stripe.events.slice()) await shop.payments.handle(await stripe.webhook(event))
    },
    work: () => skipBackoff(shop.payments.resume()),
    rerunJob: async (): Promise<unknown> => told.length === 0 && (await charge(VISA)),
    count: () => ({
      billed: stripe.ledger.charges.length - stripe.ledger.refunds.filter((made) => made.status !== 'failed').length,
      shipped: told.length,
    }),
  }
}
type Backend = Awaited<ReturnType<typeof openBackend>>

/** Advances the clock in small steps, because the journal's responses take real time. */
async function skipBackoff<T>(call: Promise<T>): Promise<T> {
  const ended = Promise.allSettled([call])
  while (!(await Promise.race([ended, advanceTime(100)]))) continue
  return await call
}

const getIntent = ({ shop }: Backend): string => lastIntent(shop)
const getSubscription = ({ stripe }: Backend): string => stripe.ledger.subscriptions.at(-1)!.id
const fixStripe = ({ stripe }: Backend): void => stripe.faults.clear()
const throwBug = () => Promise.reject(new Error('A bug.'))

/** Stripe goes down at the confirm request. */
function chargeIntoOutage({ afterEffect }: { afterEffect: boolean }) {
  return async (app: Backend) => {
    let isDown = false
    app.stripe.faults.add(status(502, { afterEffect, when: ({ path }) => (isDown ||= path.endsWith('/confirm')) }))
    await app.charge(VISA)
    travel(HOUR_MS / 2)
    fixStripe(app)
  }
}

async function failDebit(app: Backend): Promise<void> {
  await app.charge(DEBIT)
  app.stripe.settle(getIntent(app), 'failed')
  await app.work()
}

async function awaitDebit(app: Backend): Promise<void> {
  await app.charge(DEBIT)
  travel(22 * DAY_MS)
}

async function failFirstDebit(app: Backend): Promise<void> {
  app.stripe.paySession(await app.openSession('plan'), DEBIT)
  app.stripe.settle(getIntent(app), 'failed')
  await app.work()
}

function payTwoSessions(price: 'plan' | 'chairs') {
  return async (app: Backend) => {
    const old = await app.openSession(price)
    app.stripe.paySession(await app.openSession(price, 'de'), VISA)
    await app.work()
    app.stripe.paySession(old, VISA, { ignoresExpiry: true })
    await app.sendWebhooks()
  }
}

async function refundBeforeOnPaid(app: Backend): Promise<void> {
  app.stripe.paySession(await app.openSession('chairs'), VISA)
  app.stripe.refund(getIntent(app))
  await app.sendWebhooks()
}

/** A subscription renews while the backend is off. */
function renewUnread(waitMs: number) {
  return async (app: Backend) => {
    app.deploy({ onInvoicePaid: ({ id }) => void app.shop.told.push(id) })
    await app.work()
    app.stripe.renew(app.stripe.addSubscription({ customer: 'cus_1', price: 'plan' }).id)
    travel(waitMs)
  }
}

const RESUME: Step<Backend> = { alert: 'undelivered', choose: /^Otherwise.*payments\.resume/ }
const CLOSE: Step<Backend> = { alert: 'undelivered', choose: /^If it is no longer owed/ }
const REFUND_SECOND: Step<Backend> = {
  alert: 'paid-twice',
  choose: /^When that is done/,
  async before(app) {
    app.stripe.refund(getIntent(app), chairs.amount)
    if (app.stripe.ledger.subscriptions.length > 1) app.stripe.cancelSubscription(getSubscription(app))
  },
  after: (app) => app.sendWebhooks(),
}

export const STRIPE_ROWS = defineRows(openBackend, [
  { name: 'a Stripe order, not charged', cause: chargeIntoOutage({ afterEffect: false }), steps: [RESUME], billed: 1 },
  { name: 'a Stripe order, charged', cause: chargeIntoOutage({ afterEffect: true }), steps: [RESUME], billed: 1 },
  { name: 'a Stripe order was invoiced', cause: chargeIntoOutage({ afterEffect: false }), steps: [CLOSE], billed: 0 },
  {
    name: 'a Stripe order turns out to be paid when it is closed',
    cause: chargeIntoOutage({ afterEffect: true }),
    steps: [{ ...CLOSE, exitCodes: [5] }],
    billed: 1,
  },
  { name: 'a debit is written off', cause: failDebit, steps: [{ ...CLOSE, alert: 'payment-failed' }], billed: 0 },
  {
    name: 'a card follows a debit',
    cause: failDebit,
    steps: [{ alert: 'payment-failed', choose: /^Otherwise, ask the customer/, after: (app) => app.charge(VISA) }],
    billed: 1,
  },
  {
    name: 'a subscription is kept',
    cause: failFirstDebit,
    steps: [{ alert: 'payment-failed', choose: /^To keep the subscription/ }],
    billed: 0,
  },
  {
    name: 'the customer signs up again',
    cause: failFirstDebit,
    steps: [
      {
        alert: 'payment-failed',
        choose: /^To let the customer sign up again, cancel the subscription/,
        before: (app) => app.stripe.cancelSubscription(getSubscription(app)),
        after: async (app) => app.stripe.paySession(await app.openSession('plan'), VISA),
      },
    ],
    billed: 1,
  },
  {
    name: 'a debit at Stripe never ends',
    cause: awaitDebit,
    steps: [{ alert: 'still-processing', choose: /^If it can never end/ }],
    billed: 0,
  },
  {
    name: 'a debit at Stripe has paid',
    cause: (app) => awaitDebit(app).then(() => app.stripe.settle(getIntent(app), 'succeeded')),
    steps: [{ alert: 'still-processing', choose: /^If it has ended.*payments\.resume/ }],
    billed: 1,
  },
  { name: 'two Checkout Sessions', cause: payTwoSessions('chairs'), steps: [REFUND_SECOND], billed: 1 },
  { name: 'two subscriptions', cause: payTwoSessions('plan'), steps: [REFUND_SECOND], billed: 1 },
  {
    name: 'an order is refunded before onPaid',
    cause: refundBeforeOnPaid,
    steps: [{ alert: 'contradicted', choose: /^Otherwise, close the order in your own data/ }],
    billed: 0,
  },
  {
    name: 'the refund of an order that was held fails',
    async cause(app) {
      await refundBeforeOnPaid(app)
      app.stripe.settleRefund(app.stripe.ledger.refunds[0]!.id, 'failed')
    },
    steps: [
      {
        alert: 'contradicted',
        heed: /that the refund has not failed/,
        choose: /^If the customer is still owed the goods, fulfill the order by hand/,
        before: (app) => app.shop.told.push(ORDER),
      },
    ],
    billed: 1,
  },
  {
    name: 'onPaid throws',
    cause: (app) => (app.deploy({ onPaid: throwBug }), app.charge(VISA)),
    steps: [{ alert: 'callback-due', choose: /fix any error.*payments\.resume/, before: (app) => app.deploy() }],
    billed: 1,
  },
  { name: 'a renewal is not read for days', cause: renewUnread(4 * DAY_MS), steps: [RESUME], billed: 1 },
  {
    name: "Stripe has dropped a renewal's events",
    cause: (app) => renewUnread(40 * DAY_MS)(app).then(app.work),
    steps: [
      {
        alert: 'undelivered',
        choose: /payments\.restore/,
        after: ({ shop }, choice) => shop.payments.restore({ since: new Date(/'(.+)'/.exec(choice)![1]!) }),
      },
    ],
    billed: 1,
  },
])

/** Here, the write is a refund of a paid order. It counts as shipped once the journal has it as succeeded. */
async function openReturns() {
  const app = await openBackend()
  await app.charge(VISA)
  const refund = (id: string) => skipBackoff(app.shop.payments.refund(ORDER, { id, amount: 500 }))

  async function count() {
    const entries = await app.shop.journal.history({ scope: 'shop/test', kind: 'stripe-refund', operationId: ORDER })
    return {
      billed: app.stripe.ledger.refunds.filter((made) => made.status === 'succeeded').length,
      shipped: entries.filter(({ state }) => state === 'succeeded').length,
    }
  }
  return { ...app, refund, count, rerunJob: () => refund('return-1') }
}
type Returns = Awaited<ReturnType<typeof openReturns>>

/** Stripe's list does not show the refund yet. */
function refundDuring(fault: Fault) {
  return async ({ refund, stripe }: Returns) => {
    const isList = ({ method, path }: { method: string; path: string }) => method === 'GET' && path.includes('refunds')
    stripe.faults.add(status(200, { when: isList, body: { object: 'list', data: [], has_more: false } }))
    stripe.faults.add(fault)
    await refund('return-1')
    travel(HOUR_MS)
    stripe.faults.clear()
  }
}

const FINISH: Step<Returns> = { alert: 'undelivered', choose: /payments\.resume/ }
const REFUND_AGAIN: Step<Returns> = {
  alert: 'refund-failed',
  choose: /^When that is done/,
  before: (app) => app.refund('return-2'),
}

export const REFUND_ROWS = defineRows(openReturns, [
  { name: 'a refund, not made', cause: refundDuring(status(502, { kind: 'refund' })), steps: [FINISH], billed: 1 },
  {
    name: 'a refund, made',
    cause: refundDuring(status(502, { kind: 'refund', afterEffect: true })),
    steps: [FINISH],
    billed: 1,
  },
  {
    name: 'a stuck refund, made',
    cause: refundDuring(savedFailure(500, { kind: 'refund', afterEffect: true })),
    steps: [{ alert: 'unknown', choose: /^If Stripe has made it.*payments\.resume/ }],
    billed: 1,
  },
  {
    name: 'a stuck refund, not made',
    cause: refundDuring(savedFailure(500, { kind: 'refund', afterEffect: false })),
    steps: [{ alert: 'unknown', choose: /^If support confirms/ }, REFUND_AGAIN],
    billed: 1,
  },
  {
    name: 'the bank returns a refund',
    async cause({ refund, sendWebhooks, stripe }) {
      await refund('return-1')
      stripe.settleRefund(stripe.ledger.refunds[0]!.id, 'failed')
      await sendWebhooks()
    },
    steps: [REFUND_AGAIN],
    billed: 1,
  },
])
