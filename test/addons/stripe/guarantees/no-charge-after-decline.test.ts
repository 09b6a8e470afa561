/** After a caller was told declined, refused or canceled, no money moves for that try without a new call. */
import { delay, loseRequest } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  DECLINED,
  expiredKey,
  getState,
  ID,
  postCharge,
  runCron,
  runDyingJob,
  runJob,
  saveCard,
  stripeError,
  VISA,
} from './actions.ts'

virtualTime()

function openCustomerShop(): Shop {
  const shop = openShop()
  shop.orders.set(ID, { ...chairs, customer: 'cus_1' })
  return shop
}

describe.each([
  ['the secret key has expired', expiredKey()],
  ['the key may not create intents', stripeError(403, {}, { kind: 'create' })],
  ['Stripe rejects the account at the create', stripeError(400, { code: 'account_invalid' }, { kind: 'create' })],
  [
    'Stripe rejects the account at the confirm',
    stripeError(400, { code: 'testmode_charges_only' }, { kind: 'confirm' }),
  ],
])('when %s', (_, fault) => {
  test('after the error is fixed, only a new charge() call charges the card, not resume()', async () => {
    const shop = openCustomerShop()
    const card = saveCard(shop, VISA)
    shop.stripe.faults.add(fault)

    expect(await runJob(shop, card)).toEqual({ status: 'refused', code: 'not-possible' })

    shop.stripe.faults.clear()
    await runCron(shop)
    expect(shop.stripe.ledger.charges).toEqual([])
    expect(shop.told).toEqual([])
    expect(shop.failed).toEqual([])
    expect(await runJob(shop, card)).toMatchObject({ status: 'paid' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test.each(['job', 'page'])(
    "does not report failure to a %s while a crashed worker's attempt can still charge the card",
    async (caller) => {
      const shop = openCustomerShop()
      const card = saveCard(shop, VISA)

      await runDyingJob(shop, card, 'before create')
      shop.stripe.faults.add(fault)
      const answer = caller === 'job' ? (await runJob(shop, card)).status : await postCharge(shop, VISA)
      shop.stripe.faults.clear()
      await runCron(shop)
      expect(answer === 'checking' || shop.stripe.ledger.charges.length === 0, `charged after "${answer}"`).toBe(true)
    },
  )
})

test('resume() does not charge a card after charge() failed for a missing secret key', async () => {
  const shop = openCustomerShop()
  expect(await runJob(shop, saveCard(shop, VISA), shop.newBackend({ secretKey: '' }))).toMatchObject({
    status: 'refused',
  })
  await runCron(shop)
  expect(shop.stripe.ledger.charges).toEqual([])
})

test('find() returns "checking" for an unfinished charge while the secret key is expired', async () => {
  const shop = openCustomerShop()
  await runDyingJob(shop, saveCard(shop, VISA), 'before create')
  shop.stripe.faults.add(expiredKey())
  expect(await settled(shop.payments.find(ID))).toMatchObject({ status: 'checking' })
  shop.stripe.faults.clear()
  await runCron(shop)
  expect(shop.told).toEqual([ID])
})

test.each(['before create', 'after create', 'before confirm'] as const)(
  'resume() does not charge after cancel(), if the worker died %s',
  async (at) => {
    const shop = openCustomerShop()
    await runDyingJob(shop, saveCard(shop, VISA), at)
    expect(await settled(shop.payments.cancel(ID))).toBe('canceled')
    await runCron(shop)
    expect(shop.stripe.ledger.charges).toEqual([])
  },
)

describe('while a charge of a saved card is in progress', () => {
  /** The job's first confirms are lost, so it pays a few seconds from now. */
  async function startJob(shop: Shop): Promise<{ readonly done: Promise<unknown> }> {
    const paymentMethod = saveCard(shop, VISA)
    shop.stripe.faults.add(loseRequest({ kind: 'confirm', times: 4, when: ({ body }) => body.includes(paymentMethod) }))
    const done = shop.newBackend().charge(ID, { ...chairs, customer: 'cus_1', paymentMethod })
    await advanceTime(100)
    return { done }
  }

  test.each([
    ['a new order', false],
    ['an order that was declined before', true],
  ])(
    'does not report "declined" to the browser for %s while the saved card may still succeed',
    async (_, wasDeclined) => {
      const shop = openCustomerShop()

      if (wasDeclined) await postCharge(shop, DECLINED)
      const job = await startJob(shop)
      const answer = await postCharge(shop, DECLINED)
      await settled(job.done)
      await runCron(shop)
      const isNo = !['checking', 'succeeded'].includes(answer)
      expect(isNo && shop.stripe.ledger.charges.length > 0, `charged after "${answer}"`).toBe(false)
    },
  )

  test('a status poll returns "checking" even after another caller\'s card was declined', async () => {
    const shop = openCustomerShop()
    await postCharge(shop, DECLINED)
    const job = await startJob(shop)
    const page = shop.newPage().charge({ ...chairs, paymentMethod: shop.stripe.token(DECLINED) }, { operationId: ID })
    await advanceTime(100)
    expect(['checking', 'succeeded']).toContain(await getState(shop))
    await settled(Promise.all([job.done, page]))
  })

  test('a status poll returns "checking" while Stripe processes the confirm request', async () => {
    const shop = openCustomerShop()
    await postCharge(shop, DECLINED)
    shop.stripe.faults.add(delay(5000, { kind: 'confirm' }))
    const done = shop.newBackend().charge(ID, { ...chairs, customer: 'cus_1', paymentMethod: saveCard(shop, VISA) })
    await advanceTime(1000)
    expect(await getState(shop)).toBe('checking')
    expect(await settled(done)).toMatchObject({ status: 'paid' })
  })
})

test('a tab with an old price gets no "no" while a voucher can still be paid', async () => {
  const shop = openShop()
  shop.orders.set(ID, { amount: 6000, currency: 'mxn' })
  await postCharge(shop, { type: 'oxxo' })
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'old-tab' }
  const body = JSON.stringify({ operationId: ID, amount: 5000, currency: 'mxn', paymentMethod: 'pm_card_visa' })
  const response = await settled(shop.ask('charges', { method: 'POST', headers, body }))
  expect(await response.json()).toMatchObject({ status: 'processing' })
})
