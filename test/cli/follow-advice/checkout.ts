/** A browser checkout at the fake Mollie. It ships only for the order's price. */
import { createBillingClient } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { checkoutRoutes, mollie } from 'billonce/checkout'
import { defineInvoices } from 'billonce/invoices'
import type { Invoice } from 'billonce/invoices'
import { onTestFinished } from 'vitest'
import { DAY_MS, HOUR_MS } from '../../../src/core/util/time.ts'
import { createTry } from '../../routes/checkout/shop.ts'
import { failAfterwards, FakeMollie, respondWith } from '../../support/providers/index.ts'
import type { Fault } from '../../support/providers/index.ts'
import { defineRows, openJournalFile, ORDER, travel } from './row.ts'
import type { Step } from './row.ts'

function openCheckout() {
  const { journal, flags } = openJournalFile()
  const provider = new FakeMollie()
  const { baseUrl, credentials, fetch } = provider
  let shipped = 0
  const billing = createBillingClient({
    baseUrl,
    credentials,
    fetch,
    journal,
    scope: 'shop/test',
    retry: { maxAttempts: 1 },
    dialect: mollie({ cardTokens: true, returnUrl: () => 'https://shop.test/' }),
    onSettled: {
      charge(outcome) {
        if (outcome.status !== 'succeeded') return
        if (outcome.receipt.amount === 5000 && outcome.receipt.currency?.toLowerCase() === 'eur') shipped += 1
      },
    },
  })
  onTestFinished(() => billing.close())
  const routes = checkoutRoutes(billing, { order: () => ({ amount: 5000, currency: 'eur' }) })
  const pay = (token: string) => routes.handle(createTry(token, { key: token, operationId: ORDER }))

  return {
    flags,
    billing,
    provider,
    pay,
    values: () => ({ id: provider.charges[0]?.id, amount: '5000', currency: 'eur' }),
    work: () => billing.resume(),
    rerunJob: () => pay('ok-again'),
    count: () => ({ billed: provider.charges.filter(({ refunded }) => refunded === 0).length, shipped }),
  }
}
type Checkout = ReturnType<typeof openCheckout>

function payDuring(fault: Fault, waitMs: number) {
  return async ({ pay, provider, work }: Checkout) => {
    provider.onPost = fault
    await pay('ok-1')
    travel(waitMs)
    await work()
    provider.onPost = undefined
  }
}

/** The look-ups fail, so billonce does not learn how the payment ends. */
function leaveOpen(token: string, end: 'pay' | 'expire') {
  return async ({ pay, provider }: Checkout) => {
    provider.onGet = respondWith(503)
    await pay(token)
    provider[end]()
    travel(4 * DAY_MS)
  }
}

type Alert = Step<Checkout>['alert']
const payAgain = ({ pay }: Checkout) => pay('ok-2')
const paid = (alert: Alert): Step<Checkout> => ({ alert, choose: /^If it was paid, / })
const unpaid = (alert: Alert): Step<Checkout> => ({ alert, choose: /no effect and never will/, after: payAgain })

export const CHECKOUT_ROWS = defineRows(openCheckout, [
  {
    name: 'a checkout after a 502',
    cause: payDuring(failAfterwards(502), HOUR_MS / 2),
    steps: [{ alert: 'undelivered', choose: /^Check that a process runs/ }],
    billed: 1,
  },
  { name: 'a checkout, charged', cause: payDuring(failAfterwards(502), DAY_MS), steps: [paid('unknown')], billed: 1 },
  {
    name: 'a checkout, not charged',
    cause: payDuring(respondWith(502), DAY_MS),
    steps: [unpaid('unknown')],
    billed: 1,
  },
  {
    name: 'a checkout, charged and refunded',
    cause: payDuring(failAfterwards(502), DAY_MS),
    steps: [
      { ...unpaid('unknown'), choose: /you have refunded all of it/, before: ({ provider }) => provider.refund() },
    ],
    billed: 1,
  },
  {
    name: 'a checkout with a wrong API key',
    cause: payDuring(respondWith(401), HOUR_MS),
    steps: [{ alert: 'rejected', choose: /^When that is done/, after: payAgain }],
    billed: 1,
  },
  { name: 'a checkout, paid', cause: leaveOpen('3ds', 'pay'), steps: [paid('action-required')], billed: 1 },
  { name: 'a checkout, abandoned', cause: leaveOpen('3ds', 'expire'), steps: [unpaid('action-required')], billed: 1 },
  { name: 'a checkout, paid', cause: leaveOpen('slow', 'pay'), steps: [paid('still-processing')], billed: 1 },
  { name: 'a checkout, failed', cause: leaveOpen('slow', 'expire'), steps: [unpaid('still-processing')], billed: 1 },
  {
    name: "a checkout's decline has paid",
    async cause({ billing, pay, provider }) {
      await pay('declined')
      provider.capture()
      const found = { found: 'applied', receipt: { id: provider.latest.id } } as const
      await recordEvidence(
        billing,
        { kind: 'charge', operationId: ORDER },
        { source: 'decision', by: 'Bob', why: 'found', ...found },
      )
    },
    steps: [paid('contradicted')],
    billed: 1,
  },
])

/** A shop with a hosted page, which ships with `invoices`. */
export function openHostedCheckout() {
  const { journal, flags } = openJournalFile()
  const provider = new FakeMollie()
  const { baseUrl, credentials, fetch } = provider
  const order = { status: 'open' as Invoice['status'], amount: 5000, currency: 'eur', paymentId: null as string | null }
  const warehouse = { parcels: 0 }
  const invoices = defineInvoices({
    load: () => order,
    markPaid: (_id, { paymentId }) => Object.assign(order, { status: 'paid', paymentId }),
    onPaid: () => (warehouse.parcels += 1),
  })
  const dialect = mollie({ returnUrl: () => 'https://shop.test/' })
  const billing = createBillingClient({ baseUrl, credentials, fetch, journal, scope: 'shop/test', dialect, invoices })
  onTestFinished(() => billing.close())

  const routes = checkoutRoutes(billing, {
    order: () => (order.status === 'void' ? undefined : { ...order, paid: order.status !== 'open' }),
  })
  const click = () => {
    const { amount } = order
    return routes.handle(createTry('hosted', { key: crypto.randomUUID(), operationId: ORDER, amount }))
  }

  /** Opens a session at each price, and pays them in that order. */
  async function paySessions(prices: readonly number[], lastPrice = prices.at(-1)): Promise<void> {
    for (const amount of prices) {
      Object.assign(order, { amount })
      await click()
    }
    Object.assign(order, { amount: lastPrice })
    for (const session of provider.payments) {
      provider.pay(session)
      await routes.refresh(ORDER)
    }
  }

  return {
    flags,
    provider,
    order,
    warehouse,
    click,
    paySessions,
    work: () => billing.resume(),
    rerunJob: click,
    count: () => ({
      billed: provider.charges.filter(({ refunded }) => refunded === 0).length,
      shipped: warehouse.parcels,
    }),
  }
}

export const HOSTED_ROWS = defineRows(openHostedCheckout, [
  {
    name: "a checkout's old and new session are both paid",
    cause: ({ paySessions }) => paySessions([4000, 5000]),
    steps: [
      {
        alert: 'not-owed',
        choose: /^If another payment, cash or a transfer has paid the order, refund this/,
        before: ({ provider }) => provider.refund(provider.payments[0]),
      },
    ],
    billed: 1,
  },
  {
    name: 'a checkout was repriced during its payment, which is kept',
    cause: ({ paySessions }) => paySessions([4000], 5000),
    steps: [
      {
        alert: 'not-owed',
        choose: /mark the order as paid with that ID\. Ship it yourself/,
        before({ order, provider, warehouse }) {
          Object.assign(order, { status: 'paid', paymentId: provider.latest.id })
          warehouse.parcels += 1
        },
      },
    ],
    billed: 1,
  },
  {
    name: 'a checkout was repriced during its payment, which is refunded',
    cause: ({ paySessions }) => paySessions([4000], 5000),
    steps: [
      {
        alert: 'not-owed',
        choose: /refund the payment unless it is refunded, and set the order to void/,
        before({ order, provider }) {
          provider.refund()
          order.status = 'void'
        },
      },
    ],
    billed: 0,
  },
])
