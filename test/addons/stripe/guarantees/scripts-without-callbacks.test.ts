/** A process without a callback, such as a support script, leaves that callback to the shop's server. */
import type { StripePayments } from 'billonce/stripe'
import { expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, entryOf, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  DEBIT,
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
} from './actions.ts'

virtualTime()

const NO_CALLBACKS = { onPaid: undefined, onFailed: undefined }

test.each<[string, (script: StripePayments, shop: Shop) => Promise<unknown>]>([
  ['find', async (script) => await settled(script.find(ID))],
  ['cancel', async (script) => await settled(script.cancel(ID))],
  ['resume', async (script) => await settled(script.resume())],
  ['refund', async (script) => await settled(script.refund(ID, { id: 'return-7', amount: 500 }))],
  ['charge', async (script, shop) => await runJob(shop, saveCard(shop, VISA), script)],
  ['a webhook', async (script, shop) => await sendWebhook(shop, 'payment_intent.succeeded', script)],
])('runs onPaid once after a script without callbacks saw the payment through %s', async (_, run) => {
  const shop = openShop()

  await postCharge(shop, THREE_D_SECURE)
  await advanceTime(2 * MINUTE_MS)
  shop.stripe.answerCheck(lastIntent(shop), 'yes')
  const script = shop.newBackend(NO_CALLBACKS)
  await run(script, shop)
  expect(await settled(script.find(ID))).toMatchObject({ status: 'paid' })

  await runCron(shop)
  expect(shop.told).toEqual([ID])
})

test('runs onPaid for an order that was charged by a worker without callbacks', async () => {
  const shop = openShop()
  await settled(shop.payments.resume())
  expect(await runJob(shop, saveCard(shop, VISA), shop.newBackend(NO_CALLBACKS))).toMatchObject({ status: 'paid' })
  await runCron(shop)
  expect(shop.told).toEqual([ID])
})

test.each([
  ['no callbacks', NO_CALLBACKS],
  ['only onPaid', { onFailed: undefined }],
])('onFailed runs once after a process with %s saw the debit fail', async (_, options) => {
  const shop = openShop()
  await postCharge(shop, DEBIT)
  shop.stripe.settle(lastIntent(shop), 'failed')
  expect(await settled(shop.newBackend(options).find(ID))).toMatchObject({ status: 'declined' })
  await runCron(shop)
  expect(shop.failed).toHaveLength(1)
})

test('runs onRefundFailed once after a script without callbacks saw the refund fail', async () => {
  const failed: string[] = []
  const shop = openShop({
    stripe: { refundStatus: 'pending' },
    backend: { onRefundFailed: (_, id) => failed.push(id) },
  })
  const refund = { id: 'return-7', amount: 500 }

  await postCharge(shop, VISA)
  await settled(shop.payments.refund(ID, refund))
  shop.stripe.settleRefund(shop.stripe.ledger.refunds[0]?.id ?? '', 'failed')
  await settled(shop.newBackend({ ...NO_CALLBACKS, onRefundFailed: undefined }).resume())
  await runCron(shop)
  expect(failed).toEqual(['return-7'])
})

test('completes orders in a scope without callbacks, even if another scope has callbacks', async () => {
  const shop = openShop({ backend: NO_CALLBACKS })
  const other = shop.newBackend({ scope: 'other/test', onPaid: () => {} })
  await settled(other.charge('order-1', { ...chairs, paymentMethod: VISA }))
  expect(await postCharge(shop, VISA)).toBe('succeeded')
  expect(await entryOf(shop)).toMatchObject({ state: 'succeeded' })
})
