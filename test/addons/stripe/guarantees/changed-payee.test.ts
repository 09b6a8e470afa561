/** A card never pays under a fee or transfer that the order no longer has. */
import type { FormFields, Order } from 'billonce/stripe'
import { status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  countRequests,
  DAY_MS,
  DEBIT,
  DECLINED,
  ID,
  lastIntent,
  listIntents,
  MINUTE_MS,
  postCharge,
  postClick,
  runCron,
  runDyingJob,
  runJob,
  saveCard,
  THREE_D_SECURE,
  VISA,
} from './actions.ts'

virtualTime()

const FIRST = { application_fee_amount: 100, transfer_data: { destination: 'acct_1' } }

function setParams(shop: Shop, stripe: FormFields, more: Partial<Order> = {}): void {
  shop.orders.set(ID, { ...chairs, customer: 'cus_1', stripe, ...more })
}

function openMarket(more: Partial<Order> = {}): Shop {
  const shop = openShop()
  setParams(shop, FIRST, more)
  return shop
}

function countDeclines(shop: Shop): number {
  return shop.stripe.events.filter(({ type }) => type === 'payment_intent.payment_failed').length
}

/** The order's parameters stay the same on a PaymentIntent, so a second one that has paid has the new parameters. */
function expectPaidOnNewIntent(shop: Shop): void {
  expect(listIntents(shop).map((id) => shop.stripe.intent(id).status)).toEqual(['canceled', 'succeeded'])
  expect(shop.stripe.ledger.charges).toHaveLength(1)
  expect(shop.told).toEqual([ID])
  expect(shop.failed).toEqual([])
}

describe.each([
  ['fee', { ...FIRST, application_fee_amount: 200 }],
  ['destination', { ...FIRST, transfer_data: { destination: 'acct_2' } }],
  ['on_behalf_of', { ...FIRST, on_behalf_of: 'acct_1' }],
  ['lack of a transfer', {}],
])('a new %s', (_, changed) => {
  test('applies to a job that repeats its card after an outage', async () => {
    const shop = openMarket()
    const card = saveCard(shop, VISA)
    shop.stripe.faults.add(status(503, { kind: 'confirm' }))
    expect(await runJob(shop, card)).toMatchObject({ status: 'checking' })
    shop.stripe.faults.clear()

    setParams(shop, changed)
    await runJob(shop, card)
    await runCron(shop)

    expectPaidOnNewIntent(shop)
  })

  test('applies to another card during 3-D Secure', async () => {
    const shop = openMarket()
    await postCharge(shop, THREE_D_SECURE)

    setParams(shop, changed)
    await postCharge(shop, VISA)

    expectPaidOnNewIntent(shop)
  })

  test('applies beyond half of maxIntents', async () => {
    const shop = openMarket({ maxIntents: 3 })
    await postCharge(shop, DECLINED)
    setParams(shop, { ...FIRST, description: 'Chairs' }, { maxIntents: 3 })
    await postCharge(shop, DECLINED)

    setParams(shop, changed, { maxIntents: 3 })
    await postCharge(shop, VISA)

    expect(listIntents(shop).map((id) => shop.stripe.intent(id).status)).toEqual(['canceled', 'canceled', 'succeeded'])
  })

  test('applies to the retry of a declined card, which still waits a day', async () => {
    const shop = openMarket()
    const card = saveCard(shop, DECLINED)
    const declined = await runJob(shop, card)
    const first = lastIntent(shop)

    setParams(shop, changed)
    expect(await runJob(shop, card)).toEqual(declined)
    expect(countDeclines(shop)).toBe(1)

    await advanceTime(DAY_MS + MINUTE_MS)
    expect(await runJob(shop, card)).toEqual(declined)
    expect(countDeclines(shop)).toBe(2)
    expect(lastIntent(shop)).not.toBe(first)
    expect(shop.failed).toEqual([])
  })

  test('charges nothing more if the first call has paid', async () => {
    const shop = openMarket()
    const card = saveCard(shop, VISA)
    await runDyingJob(shop, card, 'after confirm')

    setParams(shop, changed)

    expect(await runJob(shop, card)).toMatchObject({ status: 'paid' })
    expect(listIntents(shop)).toHaveLength(1)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('does not cancel a pending debit', async () => {
    const shop = openMarket()
    const account = saveCard(shop, DEBIT)
    await runJob(shop, account)

    setParams(shop, changed)

    expect(await runJob(shop, account)).toEqual({ status: 'processing' })
    expect(await postCharge(shop, VISA)).toBe('processing')
    expect(countRequests(shop, 'cancel')).toBe(0)
  })
})

describe('a repeat that cannot pay anew', () => {
  const NEW_FEE = { ...FIRST, application_fee_amount: 200 }

  test('does not cancel 3-D Secure for a new fee', async () => {
    const shop = openMarket()
    const card = saveCard(shop, DECLINED)
    await runJob(shop, card)
    const click = shop.stripe.token(THREE_D_SECURE)
    await postClick(shop, click)

    setParams(shop, NEW_FEE)
    await postClick(shop, click)
    await runJob(shop, card)

    expect(shop.stripe.intent(lastIntent(shop)).status).toBe('requires_action')
    expect(countRequests(shop, 'cancel')).toBe(0)
  })

  test('does not use up the intents if the fee differs in every request', { tags: 'full' }, async () => {
    const shop = openMarket()
    const click = shop.stripe.token(VISA)
    shop.stripe.faults.add(status(503, { kind: 'confirm' }))
    for (let resend = 1; resend <= 12; resend++) {
      setParams(shop, { ...FIRST, application_fee_amount: resend })
      await postClick(shop, click)
    }

    shop.stripe.faults.clear()
    await postClick(shop, click)

    expect(listIntents(shop)).toHaveLength(1)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('still does not pay an earlier seller', async () => {
    const shop = openMarket()
    const click = shop.stripe.token(VISA)
    shop.stripe.faults.add(status(503, { kind: 'confirm' }))
    await postClick(shop, click)
    shop.stripe.faults.clear()

    setParams(shop, { ...FIRST, transfer_data: { destination: 'acct_2' } })
    await postClick(shop, click)

    expectPaidOnNewIntent(shop)
  })
})
