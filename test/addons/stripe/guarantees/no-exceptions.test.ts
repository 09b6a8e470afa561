/** A "no" is also final beside another tab's 3-D Secure, for a page that resends, and for a closed order. */
import { loseRequest, loseResponse } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { HostedShop, PACK } from '../checkout/hosted-shop.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  DEBIT,
  DECLINED,
  ID,
  lastIntent,
  MINUTE_MS,
  postCharge,
  runCron,
  runDyingJob,
  runJob,
  saveCard,
  THREE_D_SECURE,
  VISA,
} from './actions.ts'

virtualTime()

/** Sends a page's request. The same arguments are the same payment attempt. */
async function send(shop: Shop, paymentMethod: string, amount = 5000): Promise<string> {
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'key-1' }
  const body = JSON.stringify({ operationId: ID, amount, currency: 'eur', paymentMethod })
  const response = await settled(shop.ask('charges', { method: 'POST', headers, body }))
  const json = (await response.json()) as { status?: string; error?: { code: string } }
  return json.error?.code ?? json.status ?? ''
}

function openCustomerShop(changesCardInAction = true): Shop {
  const shop = openShop({ stripe: { changesCardInAction, cancelsDebits: false } })
  shop.orders.set(ID, { ...chairs, customer: 'cus_1' })
  return shop
}

describe.each([true, false])('while a phone is in 3-D Secure (changesCardInAction: %s)', (changesCard) => {
  test.each<[string, (shop: Shop) => Promise<string>]>([
    ['an expired token', (shop) => send(shop, 'ctoken_gone')],
    ['an old price', (shop) => send(shop, shop.stripe.token(VISA), 4000)],
    ['a declined card', (shop) => postCharge(shop, DECLINED)],
    [
      'a removed card',
      async (shop) => {
        const card = saveCard(shop, VISA)
        shop.stripe.detachCard(card)
        return (await runJob(shop, card)).status
      },
    ],
  ])('nothing is charged after a "no" for %s', async (_, tryToPay) => {
    const shop = openCustomerShop(changesCard)
    await postCharge(shop, THREE_D_SECURE)
    const intent = lastIntent(shop)
    const answer = await tryToPay(shop)
    shop.stripe.answerCheck(intent, 'yes')
    expect(shop.stripe.ledger.charges).toHaveLength(/^requires.action$/.test(answer) ? 1 : 0)
  })
})

describe('a failure that is due while another attempt is in 3-D Secure', () => {
  async function setUp(): Promise<Shop> {
    const shop = openCustomerShop()
    await postCharge(shop, DEBIT)
    shop.stripe.settle(lastIntent(shop), 'failed')
    expect(await postCharge(shop, THREE_D_SECURE)).toBe('requires_action')
    await advanceTime(5 * MINUTE_MS)
    await settled(shop.payments.resume())
    expect(shop.failed).toEqual([])
    return shop
  }

  test('is dropped if the customer pays', async () => {
    const shop = await setUp()
    shop.stripe.answerCheck(lastIntent(shop), 'yes')
    await runCron(shop)
    expect(shop.told).toEqual([ID])
    expect(shop.failed).toEqual([])
  })

  test('is reported after the abandoned PaymentIntent is canceled', async () => {
    const shop = await setUp()
    await advanceTime(20 * MINUTE_MS)
    await settled(shop.payments.resume())
    expect(shop.stripe.intent(lastIntent(shop)).status).toBe('canceled')
    expect(shop.failed).toHaveLength(1)
  })
})

test.each([
  ['create', loseRequest({ kind: 'create' })],
  ['confirm', loseRequest({ kind: 'confirm' })],
])("a page's resend cannot pay after onFailed, if its %s was lost", async (_, fault) => {
  const shop = openCustomerShop()
  const token = shop.stripe.token(VISA)
  shop.stripe.faults.add(fault)

  expect(await send(shop, token)).toBe('checking')

  shop.stripe.faults.clear()
  await advanceTime(2 * MINUTE_MS)
  await settled(shop.payments.resume())
  expect(shop.failed).toEqual([`${ID}: not-paid`])
  expect(await send(shop, token)).toBe('not-paid')
  expect(shop.stripe.ledger.charges).toEqual([])
  expect(await postCharge(shop, VISA)).toBe('succeeded')
})

test("a page's resend cannot pay after onFailed has reported the debit that overtook it", async () => {
  const shop = openCustomerShop()
  const token = shop.stripe.token(VISA)
  shop.stripe.faults.add(loseRequest({ kind: 'confirm' }))

  await send(shop, token)
  shop.stripe.faults.clear()
  await postCharge(shop, DEBIT)
  expect(await send(shop, token)).toBe('processing')

  shop.stripe.settle(lastIntent(shop), 'failed')
  await settled(shop.payments.resume())
  await send(shop, token)
  expect(shop.failed).toHaveLength(1)
  expect(shop.stripe.ledger.charges).toEqual([])
})

describe('a closed order reports only canceled', () => {
  test('for a declined card whose worker has died', async () => {
    const shop = openCustomerShop()
    await runDyingJob(shop, saveCard(shop, DECLINED), 'after confirm')
    await advanceTime(2 * MINUTE_MS)
    await settled(shop.payments.cancel(ID))
    await runCron(shop)
    expect(shop.failed).toEqual([`${ID}: canceled`])
  })

  test('for a debit that had failed unseen', async () => {
    const shop = new HostedShop()
    const url = await shop.open()
    shop.pay(url, DEBIT)
    shop.finish(url, 'failed')
    await shop.cancel()
    await shop.runCron()
    expect(shop.shop.failed).toEqual([`${ID}: canceled`])
  })
})

describe('a limit leaves the last session payable', () => {
  const cart = (quantity: number) => ({ stripe: { ...PACK, line_items: [{ price: 'price_pack', quantity }] } })

  test('after ten sessions in a day', { tags: 'full' }, async () => {
    const shop = new HostedShop()
    for (let quantity = 1; quantity < 10; quantity += 1) await shop.open(cart(quantity))
    const last = await shop.open(cart(10))
    expect(await shop.checkout(cart(11))).toEqual({ status: 'refused', code: 'too-many-tries' })
    expect(await shop.open(cart(10))).toBe(last)
    shop.pay(last, THREE_D_SECURE)
    expect(await shop.checkout(cart(11))).toEqual({ status: 'processing' })
  })

  test('after the last PaymentIntent', async () => {
    const shop = new HostedShop()
    shop.shop.orders.set(ID, { ...chairs, customer: 'cus_1', maxIntents: 1 })
    await shop.payByCard(DECLINED)
    const url = await shop.open()
    expect(await shop.payByCard(VISA)).toBe('too-many-tries')
    expect(shop.pay(url)).toBe('paid')
  })
})

test('a resend pays as long as onFailed has not run', async () => {
  const shop = openCustomerShop()
  const token = shop.stripe.token(VISA)
  shop.stripe.faults.add(loseResponse({ kind: 'create' }))
  await send(shop, token)
  shop.stripe.faults.clear()
  await advanceTime(10 * MINUTE_MS)
  expect(await send(shop, token)).toBe('succeeded')
  expect(shop.failed).toEqual([])
})
