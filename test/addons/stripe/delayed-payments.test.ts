/** Callbacks for payments that take days to settle, and payment intents created before the shop adopted billonce. */
import { expect, test } from 'vitest'
import { decodeRevision, isOrderEntry } from '../../../src/addons/stripe/order/state.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { chairs, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const DAY_MS = 86_400_000
const debit = 'pm_sepaDebit_successDelayed_de'

async function press(shop: Shop, card: string): Promise<unknown> {
  const paymentMethod = shop.stripe.token(card)
  return await settled(shop.newPage().charge({ ...chairs, paymentMethod }, order))
}

function lastIntent(shop: Shop): string {
  return String(shop.stripe.events.at(-1)?.data.object['id'])
}

/** Calls Stripe directly, as the shop's own code would with the `stripe` package. */
async function byHand(shop: Shop, path: string, body: string): Promise<{ id: string; status: string }> {
  const headers = { authorization: 'Bearer sk_test_1', 'content-type': 'application/x-www-form-urlencoded' }
  const url = `https://api.stripe.com/v1/payment_intents${path}`
  return (await (await shop.stripe.fetch(url, { method: 'POST', headers, body })).json()) as {
    id: string
    status: string
  }
}

test('stores no failure if a processing payment next needs 3-D Secure, and no other card was sent here', async () => {
  const shop = openShop({ backend: { onFailed() {} } })
  await press(shop, debit)
  const intentId = lastIntent(shop)
  shop.stripe.settle(intentId, 'failed')
  await byHand(
    shop,
    `/${intentId}/confirm`,
    'payment_method=pm_card_authenticationRequired&return_url=https://shop.test',
  )

  await settled(shop.payments.resume())

  // `onFailed` waits for the end of 3-D Secure, so only the journal shows whether it is due.
  const { entries } = await shop.journal.list({}, 100)
  const revisions = entries.filter(isOrderEntry).map(decodeRevision)
  expect(revisions).toMatchObject([{ state: { phase: 'awaiting-action' }, failures: [] }])
})

test('retries onFailed for a debit that fails days later, and leaves the order payable', { tags: 'full' }, async () => {
  let failures = 2
  const failed: string[] = []
  const onFailed = (id: string, code: string): void => {
    if (--failures >= 0) throw new Error('The mail server is down.')
    failed.push(`${id}: ${code}`)
  }
  const shop = openShop({ backend: { onFailed } })
  shop.payments.start()

  expect(await press(shop, debit)).toMatchObject({ status: 'accepted' })

  await advanceTime(3 * DAY_MS)
  shop.stripe.settle(lastIntent(shop), 'failed')
  expect(failed).toEqual([])

  await advanceTime(DAY_MS)
  expect(failed).toEqual(['order-991: payment_method_provider_decline'])
  expect(shop.errors).toHaveLength(2)
  // A second failed debit runs onFailed again. Finally a card pays.
  expect(await press(shop, debit)).toMatchObject({ status: 'accepted' })

  shop.stripe.settle(lastIntent(shop), 'failed')
  await advanceTime(DAY_MS)
  expect(failed).toHaveLength(2)
  expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })

  await advanceTime(DAY_MS)
  expect(failed).toHaveLength(2)
  expect(shop.told).toEqual(['order-991'])
  await shop.payments.close()
})

test('runs onFailed once when a failed debit is canceled before the next poll', async () => {
  const shop = openShop()
  shop.payments.start()

  expect(await press(shop, debit)).toMatchObject({ status: 'accepted' })

  shop.stripe.settle(lastIntent(shop), 'failed')
  shop.stripe.cancel(lastIntent(shop))
  await advanceTime(3_600_000)
  expect(shop.failed).toEqual([expect.stringContaining('order-991: ')])
  expect(shop.stripe.ledger.charges).toEqual([])
  expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
  await shop.payments.close()
})

test(
  'runs onFailed once when the customer tries another card while the callback is running',
  { tags: 'full' },
  async () => {
    const failed: string[] = []
    const onFailed = async (id: string): Promise<void> => {
      failed.push(id)
      await new Promise((resolve) => setTimeout(resolve, 2000))
    }
    const shop = openShop({ backend: { onFailed } })
    shop.payments.start()

    expect(await press(shop, debit)).toMatchObject({ status: 'accepted' })

    shop.stripe.settle(lastIntent(shop), 'failed')
    const found = shop.payments.find('order-991')
    await advanceTime(1000)
    expect(failed).toEqual(['order-991'])
    expect(await press(shop, 'pm_card_chargeDeclined')).toMatchObject({ status: 'rejected' })

    await settled(found)
    await advanceTime(DAY_MS)
    expect(failed).toEqual(['order-991'])
    expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })
    await shop.payments.close()
  },
)

test('does not run onFailed for an immediate decline', { tags: 'full' }, async () => {
  const shop = openShop()
  shop.payments.start()
  expect(await press(shop, 'pm_card_chargeDeclined')).toMatchObject({ status: 'rejected' })
  await advanceTime(DAY_MS)
  expect(shop.failed).toEqual([])
  await shop.payments.close()
})

test('runs onPaid only after a running onFailed has finished', async () => {
  const heard: string[] = []
  let answer = (): void => {}
  const onFailed = async (): Promise<void> => {
    await new Promise<void>((resolve) => (answer = resolve))
    heard.push('failed')
  }
  const shop = openShop({ backend: { onFailed, onPaid: () => void heard.push('paid') } })

  await press(shop, debit)
  shop.stripe.settle(lastIntent(shop), 'failed')
  await settled(shop.payments.find('order-991'))
  expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })
  expect(heard).toEqual([])

  answer()
  await advanceTime(1000)
  expect(heard).toEqual(['failed', 'paid'])
})

test('cancels a pre-existing PaymentIntent, so that an old page cannot pay the order twice', async () => {
  const shop = openShop()
  const { id: intent } = await byHand(shop, '', 'amount=4000&currency=eur')
  shop.orders.set('order-991', { ...chairs, intent })
  expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded', receipt: { reply: { amount: 5000 } } })
  const late = await byHand(shop, `/${intent}/confirm`, 'payment_method=pm_card_visa')
  expect(late).toHaveProperty('error.code', 'payment_intent_unexpected_state')
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('reports an order as paid if its pre-existing PaymentIntent has succeeded', async () => {
  for (const ask of ['page', 'state'] as const) {
    const shop = openShop()
    const { id: intent } = await byHand(shop, '', 'amount=4000&currency=eur')
    await byHand(shop, `/${intent}/confirm`, 'payment_method=pm_card_visa&return_url=https://shop.example')
    shop.orders.set('order-991', { ...chairs, intent })
    if (ask === 'page') expect(await press(shop, 'pm_card_visa')).toMatchObject({ status: 'succeeded' })
    else expect(await (await shop.ask('charges/order-991')).json()).toMatchObject({ status: 'succeeded', amount: 4000 })
    expect(shop.told).toEqual(['order-991'])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  }
})
