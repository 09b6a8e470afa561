/** The shop's old code has created a PaymentIntent for the order, and the shop names it. */
import { describe, expect, test } from 'vitest'
import { virtualTime } from '../../../support/world.ts'
import { HostedShop } from '../checkout/hosted-shop.ts'
import { chairs } from '../shop.ts'
import { postToStripe } from '../simulation/traffic.ts'
import { countRequests, DEBIT, DECLINED, getState, ID, lastIntent, postCharge, saveCard, VISA } from './actions.ts'

virtualTime()

async function createOldIntent(shop: HostedShop, card?: string): Promise<string> {
  const confirm = card && `&customer=cus_1&payment_method=${saveCard(shop.shop, card)}&confirm=true&off_session=true`
  await shop.step(postToStripe(shop.stripe, 'payment_intents', `amount=5000&currency=eur${confirm ?? ''}`))
  return lastIntent(shop.shop)
}

describe.each([
  ['a debit that is running', DEBIT, 'processing'],
  ['a payment', VISA, 'succeeded'],
])('%s', (_, card, state) => {
  test.each(['pay', 'status'])('expires an earlier session when the %s route learns of it', async (route) => {
    const shop = new HostedShop({ cancelsDebits: false })
    const url = await shop.open()
    shop.urls.clear()
    const intent = await createOldIntent(shop, card)
    shop.shop.orders.set(ID, { ...chairs, customer: 'cus_1', intent })
    expect(route === 'pay' ? await postCharge(shop.shop, VISA) : await getState(shop.shop)).toBe(state)
    expect(shop.pay(url)).toBe('closed')
    shop.stripe.settle(intent)
    await shop.runCron()
    shop.expectPaidOnce(5000)
  })

  test.each(['checkout', 'cancel'])('is the answer of %s()', async (call) => {
    const shop = new HostedShop({ cancelsDebits: false })
    const intent = await createOldIntent(shop, card)
    const status =
      call === 'cancel'
        ? await shop.step(shop.payments.cancel(ID, { intent }))
        : (await shop.checkout({ intent })).status
    expect(status).toBe(state === 'succeeded' ? 'paid' : state)
    expect(shop.stripe.ledger.sessions).toEqual([])
  })
})

test('cancel() ignores the unrelated columns intent and force of an order row', async () => {
  const shop = new HostedShop()
  const url = await shop.open()
  const row: object = { account: undefined, intent: 'capture', force: false }
  expect(await shop.step(shop.payments.cancel(ID, row))).toBe('canceled')
  expect(shop.pay(url)).toBe('closed')
})

test.each(['checkout', 'cancel'])('%s() cancels an unpaid one that is named after a declined card', async (call) => {
  const shop = new HostedShop()
  const intent = await createOldIntent(shop)
  await shop.payByCard(DECLINED)
  if (call === 'checkout') await shop.open({ intent })
  else expect(await shop.step(shop.payments.cancel(ID, { intent }))).toBe('canceled')
  expect(shop.stripe.intent(intent).status).toBe('canceled')
})

test('does not ask for a canceled one again', async () => {
  const shop = new HostedShop()
  const intent = await createOldIntent(shop)
  const url = await shop.open({ intent })
  const before = countRequests(shop.shop, 'retrieve')
  expect([await shop.open({ intent }), countRequests(shop.shop, 'retrieve')]).toEqual([url, before])
})

test('reports a second payment if it is named only after the order was paid', async () => {
  const shop = new HostedShop()
  const intent = await createOldIntent(shop, VISA)
  await postCharge(shop.shop, VISA)
  shop.shop.orders.set(ID, { ...chairs, customer: 'cus_1', intent })
  expect(await getState(shop.shop)).toBe('succeeded')
  expect([shop.paid.length, shop.shop.errors.map(String)]).toEqual([1, [expect.stringContaining('paid twice')]])
})

test('keeps a closed order closed after its running debit has failed', async () => {
  const shop = new HostedShop({ cancelsDebits: false })
  const intent = await createOldIntent(shop, DEBIT)
  await shop.cancel()
  expect(await shop.step(shop.payments.cancel(ID, { intent }))).toBe('processing')
  shop.stripe.settle(intent, 'failed')
  await shop.runCron()
  expect([await shop.checkout(), shop.shop.failed]).toEqual([
    { status: 'refused', code: 'canceled' },
    [`${ID}: canceled`],
  ])
})
