/** After a double payment, the order's payment is the earliest that is not fully refunded. */
import { loseRequest } from 'billonce/testing'
import { expect, test } from 'vitest'
import { settled, virtualTime } from '../../../support/world.ts'
import { HostedShop, TWO_PACKS } from '../checkout/hosted-shop.ts'
import { ID, VISA } from './actions.ts'

virtualTime()

async function payTwice() {
  const shop = new HostedShop()
  const { stripe, payments } = shop
  const [old, url] = [await shop.open({ stripe: TWO_PACKS }), await shop.open()]
  const first = stripe.paySession(url).intent?.id ?? ''
  await shop.find()
  const second = stripe.paySession(old, VISA, { ignoresExpiry: true }).intent?.id ?? ''
  for (const event of stripe.events.slice()) await settled(payments.handle(await stripe.webhook(event)))
  return { stripe, payments, ids: { first, second } }
}

test.each<[string, ('first' | 'second')[], number | undefined, 'first' | 'second']>([
  ['nothing', [], undefined, 'first'],
  ['the second', ['second'], undefined, 'first'],
  ['the first', ['first'], undefined, 'second'],
  ['a part of the first', ['first'], 100, 'first'],
])('find and refund use the right payment after support has refunded %s', async (_, refunded, amount, expected) => {
  const { stripe, payments, ids } = await payTwice()
  for (const which of refunded) stripe.refund(ids[which], amount)
  expect(await settled(payments.find(ID))).toMatchObject({ status: 'paid', payment: { id: ids[expected] } })
  await settled(payments.refund(ID, { id: 'return-7', amount: 500 }))
  expect(stripe.ledger.refunds.at(-1)).toMatchObject({ amount: 500, payment_intent: ids[expected] })
})

test('a refund that has failed does not count', async () => {
  const { stripe, payments, ids } = await payTwice()
  stripe.settleRefund(stripe.refund(ids.first).id, 'failed')
  expect(await settled(payments.find(ID))).toMatchObject({ payment: { id: ids.first } })
})

test('refunds nothing while the refunds cannot be read', async () => {
  const { stripe, payments } = await payTwice()
  stripe.faults.add(loseRequest({ kind: 'list-refunds' }))
  expect(await settled(payments.refund(ID, { id: 'all' }))).toEqual({ status: 'checking' })
  expect(stripe.ledger.refunds).toEqual([])
})
