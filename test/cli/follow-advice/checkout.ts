/** A browser checkout at the fake Mollie. Its handler ships only for the order's price, as the manual's does. */
import { createBillingClient } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import { checkoutRoutes, mollie } from 'billonce/checkout'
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
