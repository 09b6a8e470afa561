/** A payment that is refunded before `onPaid` has succeeded. */
// @fresh-modules
import { setLogger } from 'billonce'
import { acknowledgeAlert, findAlerts } from 'billonce/admin'
import type { EntryAlert } from 'billonce/admin'
import type { stripePayments, StripePaymentsOptions } from 'billonce/stripe'
import { status } from 'billonce/testing'
import { beforeAll, describe, expect, onTestFinished, test, vi } from 'vitest'
import { explainContradiction, explainState } from '../../../src/cli/explain/entry.ts'
import { hasReleases, loadRelease } from '../../support/releases.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import {
  DEBIT,
  getState,
  ID,
  lastIntent,
  MINUTE_MS,
  postCharge,
  runCron,
  runJob,
  saveCard,
  sendWebhook,
  THREE_D_SECURE,
  VISA,
} from './guarantees/actions.ts'
import { chairs, entryOf, openShop } from './shop.ts'
import type { Shop } from './shop.ts'
import { checkoutInAnyMode } from './checkout/any-mode.ts'

virtualTime()

const prices = { chairs, plan: { ...chairs, interval: 'month' } } as const
const isRefundList = ({ method, path }: { method: string; path: string }): boolean =>
  method === 'GET' && path.includes('refunds')
const countChecks = ({ stripe }: Shop): number => stripe.ledger.requests.filter(isRefundList).length
const throwBug = () => Promise.reject(new Error('A bug.'))

function setUp(backend: Partial<StripePaymentsOptions> = {}, latencyMs = 0): Shop {
  const restrictedKeys = { rk_test_1: ['payment_intent_write'] }
  return openShop({ stripe: { prices, restrictedKeys, latencyMs }, backend: { checkout: true, ...backend } })
}

async function payAfter3DSecure(shop: Shop): Promise<void> {
  await postCharge(shop, THREE_D_SECURE)
  shop.stripe.answerCheck(lastIntent(shop), 'yes')
}

async function payByDebit(shop: Shop): Promise<void> {
  await runJob(shop, saveCard(shop, DEBIT))
  shop.stripe.settle(lastIntent(shop), 'succeeded')
}

async function openSession(
  shop: Shop,
  { price = 'chairs', locale = 'en', account = undefined as string | undefined } = {},
): Promise<string> {
  const stripe = {
    mode: price === 'plan' ? 'subscription' : 'payment',
    line_items: [{ price, quantity: 1 }],
    locale,
  } as const
  const answer = await settled(checkoutInAnyMode(shop.payments, ID, { stripe, customer: 'cus_1', account }))
  return answer.status === 'requires-action' ? answer.url : expect.fail(answer.status)
}

async function sendWebhooks({ stripe, payments }: Shop): Promise<void> {
  for (const event of stripe.events.slice()) await settled(payments.handle(await stripe.webhook(event)))
}

async function listAlerts({ journal }: Shop, list = findAlerts): Promise<string[]> {
  const alerts = (await settled(list(journal, { endpoint: 'stripe' }))) as EntryAlert[]
  return alerts.map(({ reason, detail }) => `${reason}: ${detail}`)
}

async function payInCheckout(shop: Shop): Promise<void> {
  const url = await openSession(shop)
  await advanceTime(20 * MINUTE_MS)
  shop.stripe.paySession(url)
}

type Action = (shop: Shop) => Promise<unknown>
const find: Action = (shop) => settled(shop.payments.find(ID))
const webhook =
  (type: string): Action =>
  (shop) =>
    sendWebhook(shop, type)

/** The ways in which a shop first learns of an ordinary payment. */
const PAYMENT_PATHS: [name: string, pay: Action, learn: Action][] = [
  ['3-D Secure and its webhook', payAfter3DSecure, webhook('payment_intent.succeeded')],
  ["Checkout and the session's webhook", payInCheckout, webhook('checkout.session.completed')],
  ["Checkout and the intent's webhook", payInCheckout, webhook('payment_intent.succeeded')],
  ['Checkout and find', payInCheckout, find],
  ["Checkout and a page's poll", payInCheckout, getState],
]
const RETURNS_FROM_3D_SECURE: typeof PAYMENT_PATHS = [
  ['3-D Secure and find', payAfter3DSecure, find],
  ["3-D Secure and a page's poll", payAfter3DSecure, getState],
]

describe.each<[string, Action]>([
  ['3-D Secure', payAfter3DSecure],
  ['a bank debit', payByDebit],
  ['a Checkout Session', payInCheckout],
  ['a connected account', async (shop) => shop.stripe.paySession(await openSession(shop, { account: 'acct_1' }))],
])('with %s', (_, pay) => {
  test.each([
    ['webhooks', sendWebhooks],
    ['resume', runCron],
  ])('holds a fully refunded payment that %s find', async (_how, catchUp) => {
    const shop = setUp()
    await pay(shop)
    shop.stripe.refund(lastIntent(shop), 1000)
    shop.stripe.refund(lastIntent(shop))

    await catchUp(shop)
    await catchUp(shop)

    expect(shop.told).toEqual([])
    expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
    expect(shop.errors).toMatchObject([{ message: expect.stringContaining('already fully refunded') }])
  })
})

test.each(PAYMENT_PATHS)('holds a payment that is refunded at once, with %s', async (_, pay, learn) => {
  const shop = setUp({}, 100)
  await pay(shop)
  shop.stripe.refund(lastIntent(shop))

  await learn(shop)

  expect(shop.told).toEqual([])
  expect(countChecks(shop)).toBe(1)
  expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
})

test.each(RETURNS_FROM_3D_SECURE)('holds a refunded payment after five minutes, with %s', async (_, pay, learn) => {
  const shop = setUp()
  await pay(shop)
  shop.stripe.refund(lastIntent(shop))
  await advanceTime(5 * MINUTE_MS)

  await learn(shop)

  expect(shop.told).toEqual([])
  expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
})

test('holds a refunded payment that resume finds right after 3-D Secure', async () => {
  const shop = setUp()
  await payAfter3DSecure(shop)
  shop.stripe.refund(lastIntent(shop))

  await settled(shop.payments.resume())

  expect(shop.told).toEqual([])
  expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
})

test.each<[string, Action]>([
  ['3-D Secure', (shop) => postCharge(shop, THREE_D_SECURE)],
  ['an open session', openSession],
  ["a session's bank debit", async (shop) => shop.stripe.paySession(await openSession(shop), DEBIT)],
])('lists no refunds while an order waits for %s', async (_, begin) => {
  const shop = setUp()
  await begin(shop)

  await getState(shop)
  await advanceTime(10 * MINUTE_MS)
  await getState(shop)
  await sendWebhooks(shop)

  expect(countChecks(shop)).toBe(0)
})

test('lists no refunds without onPaid', async () => {
  const shop = setUp({ onPaid: undefined })
  await payInCheckout(shop)

  await sendWebhooks(shop)

  expect(countChecks(shop)).toBe(0)
})

test('neither ships nor charges a held order after its alert is acknowledged', async () => {
  const shop = setUp()
  await payAfter3DSecure(shop)
  shop.stripe.refund(lastIntent(shop))
  await sendWebhooks(shop)
  const entry = (await entryOf(shop))!
  expect(explainState(entry)).toContain('fully refunded')
  expect(explainContradiction(entry)).toContain('onPaid is skipped')

  const [alert] = (await settled(findAlerts(shop.journal))) as EntryAlert[]
  await acknowledgeAlert(shop.journal, alert!, { by: 'Ada', why: 'closed the order' })
  await postCharge(shop, VISA)
  await sendWebhooks(shop)
  await runCron(shop)

  expect(shop.told).toEqual([])
  expect(shop.stripe.ledger.charges).toHaveLength(1)
  expect(await listAlerts(shop)).toEqual([])
})

test('holds a payment that is refunded while onPaid fails', async () => {
  const shop = setUp()
  await runJob(shop, saveCard(shop, VISA), shop.newBackend({ onPaid: throwBug }))
  shop.stripe.refund(lastIntent(shop))

  await runCron(shop)

  expect(shop.told).toEqual([])
  expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
})

test.each<[string, (shop: Shop) => unknown]>([
  ['no refund', () => {}],
  ['a partial refund', (shop) => shop.stripe.refund(lastIntent(shop), chairs.amount - 1)],
  ['a refund that has failed', (shop) => shop.stripe.settleRefund(shop.stripe.refund(lastIntent(shop)).id, 'failed')],
])('ships a payment with %s, after one request', async (_, refund) => {
  const shop = setUp()
  await payAfter3DSecure(shop)
  refund(shop)

  await sendWebhooks(shop)

  expect(shop.told).toEqual([ID])
  expect(countChecks(shop)).toBe(1)
  expect(await listAlerts(shop)).toEqual([])
})

test('sends no extra request for a card that the call itself has charged', async () => {
  const shop = setUp()

  await postCharge(shop, VISA)

  expect(shop.told).toEqual([ID])
  expect(countChecks(shop)).toBe(0)
})

test('runs onPaid for a subscription whose first invoice is refunded', async () => {
  const shop = setUp()
  shop.stripe.paySession(await openSession(shop, { price: 'plan' }))
  shop.stripe.refund(lastIntent(shop))

  await sendWebhooks(shop)

  expect(shop.told).toEqual([ID])
})

test('ships an order that was paid twice, if only its first payment is refunded', async () => {
  const shop = setUp()
  shop.payments = shop.newBackend({ onPaid: throwBug })
  const old = await openSession(shop)
  shop.stripe.paySession(await openSession(shop, { locale: 'de' }))
  const first = lastIntent(shop)
  await sendWebhooks(shop)
  shop.stripe.paySession(old, VISA, { ignoresExpiry: true })
  await sendWebhooks(shop)
  shop.stripe.refund(first)

  await runCron(shop)

  expect(shop.told).toEqual([ID])
})

describe('if the check fails', () => {
  test.each([429, 500, 404])('ships at once after a %i', async (code) => {
    const shop = setUp()
    await payAfter3DSecure(shop)
    shop.stripe.faults.add(status(code, { when: isRefundList }))

    expect(await sendWebhook(shop, 'payment_intent.succeeded')).toBe(200)

    expect(shop.told).toEqual([ID])
    expect(shop.errors).toEqual([])
  })

  test('ships after two seconds without a response', async () => {
    const shop = setUp()
    await payAfter3DSecure(shop)
    const times = { askedAtMs: 0, shippedAtMs: Infinity }
    const payments = shop.newBackend({
      onPaid: () => (times.shippedAtMs = Date.now()),
      fetch(input, init) {
        if (!new Request(input, init).url.includes('refunds')) return shop.stripe.fetch(input, init)
        times.askedAtMs = Date.now()
        return new Promise(() => {})
      },
    })

    expect(await sendWebhook(shop, 'payment_intent.succeeded', payments)).toBe(200)

    expect(times.shippedAtMs - times.askedAtMs).toBe(2000)
  })

  test('ships, and names the permission that a restricted key lacks', async () => {
    const warn = vi.fn<(message: unknown) => void>()
    setLogger({ warn, error() {} })
    onTestFinished(() => setLogger(undefined))
    const shop = setUp({ secretKey: 'rk_test_1', checkout: false })
    await payAfter3DSecure(shop)

    expect(await sendWebhook(shop, 'payment_intent.succeeded')).toBe(200)

    expect(shop.told).toEqual([ID])
    expect(shop.errors).toEqual([])
    expect(warn).toHaveBeenCalledWith(expect.stringContaining('Charges and Refunds'))
  })
})

test.each([
  [undefined, ['succeeded', 'failed']],
  ['all', ['failed']],
] as const)('with reversals: %s, onReversed gets %o for a held payment', async (reversals, expected) => {
  const statuses: string[] = []
  const shop = setUp({ reversals, onReversed: (_id, reversal) => statuses.push(reversal.status) })
  await payAfter3DSecure(shop)

  const { id } = shop.stripe.refund(lastIntent(shop))
  await sendWebhooks(shop)
  shop.stripe.settleRefund(id, 'failed')
  await sendWebhooks(shop)

  expect(statuses).toEqual(expected)
  expect(shop.told).toEqual([])
})

test("with reversals: 'all', onReversed does not get the shop's own refund of a held payment", async () => {
  const statuses: string[] = []
  const shop = setUp({ reversals: 'all', onReversed: (_id, reversal) => statuses.push(reversal.status) })
  shop.payments = shop.newBackend({ onPaid: throwBug })
  await runJob(shop, saveCard(shop, VISA))
  await settled(shop.payments.refund(ID, { id: 'return-1' }))

  await runCron(shop)

  expect(statuses).toEqual([])
  expect(shop.told).toEqual([])
})

describe.runIf(hasReleases())('beside 0.23.0', { tags: 'full' }, () => {
  let old: { stripePayments: typeof stripePayments; findAlerts: typeof findAlerts }
  beforeAll(async () => {
    old = await loadRelease('0.23.0', 'billonce/admin', 'billonce/stripe')
  })

  const openOldBackend = ({ journal, stripe, orders }: Shop, onPaid: (id: string) => unknown) =>
    old.stripePayments({
      scope: 'shop/test',
      secretKey: 'sk_test_1',
      webhookSecret: 'whsec_test',
      returnUrl: 'https://shop.example/thanks',
      journal,
      fetch: stripe.fetch,
      checkout: true,
      order: (id) => orders.get(id),
      onPaid,
    })

  test.each([...PAYMENT_PATHS, ...RETURNS_FROM_3D_SECURE])('calls onPaid as early, with %s', async (_, pay, learn) => {
    const latencyMs = 300
    const measure = async (isOld: boolean): Promise<number> => {
      let shippedAtMs = Number.NaN
      const onPaid = () => (shippedAtMs = Date.now())
      const shop = setUp({ onPaid }, latencyMs)
      if (isOld) shop.payments = openOldBackend(shop, onPaid)
      await pay(shop)
      await advanceTime(4 * MINUTE_MS)

      const sentBefore = shop.stripe.ledger.requests.length
      await learn(shop)
      return shippedAtMs - shop.stripe.ledger.requests[sentBefore]!.atMs
    }

    const oldMs = await measure(true)
    const newMs = await measure(false)

    expect(oldMs).toBeGreaterThanOrEqual(latencyMs)
    expect(newMs).toBeLessThanOrEqual(oldMs)
  })

  test('the old release alerts for a held order, and does not ship it', async () => {
    const shop = setUp()
    shop.stripe.paySession(await openSession(shop))
    shop.stripe.refund(lastIntent(shop))
    await sendWebhooks(shop)

    shop.payments = openOldBackend(shop, (id) => shop.told.push(id))
    await sendWebhooks(shop)
    await settled(shop.payments.resume())

    expect(shop.told).toEqual([])
    expect(await listAlerts(shop, old.findAlerts)).toEqual([`contradicted: ${lastIntent(shop)}`])
    expect(await listAlerts(shop)).toEqual([`contradicted: refunded ${lastIntent(shop)}`])
  })
})
