/** A journal that is restored without notice finds an order's later revisions only through the keys of earlier ones. */
import { loseRequest, loseResponse, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { pass, settled, virtualTime } from '../../../support/world.ts'
import { HostedShop, PACK, TWO_PACKS } from '../checkout/hosted-shop.ts'
import { chairs } from '../shop.ts'
import { backUp, createJournal, restore } from '../simulation/database.ts'
import { postToStripe } from '../simulation/traffic.ts'
import { DAY_MS, DECLINED, HOUR_MS, ID, lastIntent, runJob, saveCard, stripeError, VISA } from './actions.ts'

virtualTime()

const ARCHIVED = { line_items: [{ price: 'price_gone', quantity: 1 }] }
const isSpend = ({ body }: { readonly body: string }): boolean => body.includes('placeholder')
const countSpends = ({ stripe }: HostedShop): number => stripe.ledger.requests.filter(isSpend).length

/** A new order in an old journal, which therefore vouches for it. `restoreBackup` takes the order out again. */
async function setUp(storesRefusedCreates = false) {
  const shop = new HostedShop({ storesRefusedCreates })
  shop.replaceJournal(createJournal(40 * DAY_MS))
  const createdAt = new Date()
  shop.defaults = { stripe: PACK, customer: 'cus_1', createdAt }
  const setOrder = (changes: object = {}): unknown =>
    shop.shop.orders.set(ID, { ...chairs, customer: 'cus_1', createdAt, ...changes })
  setOrder()
  const backup = await backUp(shop.journal)
  const restoreBackup = async (): Promise<void> => {
    await pass(HOUR_MS)
    shop.paid.length = 0
    shop.replaceJournal(await restore(backup))
  }
  return { shop, setOrder, restoreBackup }
}

describe.each([false, true])('Stripe stores refused creates: %s', (storesRefusedCreates) => {
  test('charges once after a removed card, another card and a restore', async () => {
    const { shop, restoreBackup } = await setUp(storesRefusedCreates)
    const [removed, card] = [saveCard(shop.shop, VISA), saveCard(shop.shop, VISA)]
    shop.stripe.detachCard(removed)
    expect(await runJob(shop.shop, removed)).toEqual({ status: 'declined', code: 'new-card-needed' })
    expect(await runJob(shop.shop, card)).toMatchObject({ status: 'paid' })
    await restoreBackup()
    expect(await runJob(shop.shop, card)).toMatchObject({ status: 'paid' })
    shop.expectPaidOnce(5000)
  })

  test('does not decline a removed card after a restore, if another card has paid', async () => {
    const { shop, restoreBackup } = await setUp(storesRefusedCreates)
    const removed = saveCard(shop.shop, VISA)
    shop.stripe.detachCard(removed)
    await runJob(shop.shop, removed)
    await runJob(shop.shop, saveCard(shop.shop, VISA))
    await restoreBackup()
    expect(await runJob(shop.shop, removed)).toMatchObject({ status: 'paid' })
    shop.expectPaidOnce(5000)
  })

  test('charges once after an archived price, another price and a restore', async () => {
    const { shop, restoreBackup } = await setUp(storesRefusedCreates)
    expect(await shop.checkout({ stripe: ARCHIVED })).toEqual({ status: 'refused', code: 'not-possible' })
    shop.pay(await shop.open())
    await restoreBackup()
    expect(await shop.checkout()).toMatchObject({ status: 'paid' })
    shop.expectPaidOnce(5000)
  })
})

test('charges once after a 500 that Stripe has not stored, and a restore', async () => {
  const { shop, restoreBackup } = await setUp()
  shop.stripe.faults.add(stripeError(500, { type: 'api_error' }, { kind: 'create', times: 1 }))
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  await restoreBackup()
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  shop.expectPaidOnce(5000)
})

test('charges once after a 429, a new price and a restore', async () => {
  const { shop, setOrder, restoreBackup } = await setUp()
  shop.stripe.faults.add(stripeError(429, { code: 'rate_limit' }, { kind: 'create' }))
  expect(await shop.payByCard(VISA)).toBe('checking')
  shop.stripe.faults.clear()
  setOrder({ amount: 5500 })
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  await restoreBackup()
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  shop.expectPaidOnce(5500)
})

test('charges once after a change of the connected account and a restore', async () => {
  const { shop, setOrder, restoreBackup } = await setUp()
  await shop.payByCard(DECLINED)
  setOrder({ account: 'acct_2' })
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  await restoreBackup()
  expect(await shop.payByCard(VISA)).toBe('succeeded')
  shop.expectPaidOnce(5000)
})

test.each([0, 1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11])(
  'leaves no gap if the process is killed at step %i',
  async (point) => {
    const { shop, restoreBackup } = await setUp()
    await shop.checkout({ stripe: ARCHIVED })
    await shop.crash(point, (payments) => shop.startCheckout({}, payments))
    shop.pay(await shop.open())
    await restoreBackup()
    expect(await shop.checkout()).toMatchObject({ status: 'paid' })
  },
)

test('spends each key once, without metadata, customer or card', async () => {
  const { shop } = await setUp()
  for (let click = 0; click < 4; click += 1) await shop.checkout({ stripe: ARCHIVED })
  await shop.open()
  await shop.open({ stripe: TWO_PACKS })
  const spends = shop.stripe.ledger.requests.filter(isSpend)
  expect(new Set(spends.map(({ key }) => key)).size).toBe(4)
  expect(spends.map(({ body }) => [...new URLSearchParams(body).keys()].join())).toEqual(
    Array.from({ length: 4 }, () => 'amount,currency,description'),
  )
})

test('expires the session of a create that did arrive', async () => {
  const { shop } = await setUp()
  shop.stripe.faults.add(loseResponse({ kind: 'create-session' }))
  expect(await shop.checkout()).toEqual({ status: 'checking' })
  shop.stripe.faults.clear()
  await shop.open({ stripe: TWO_PACKS })
  expect(shop.stripe.ledger.sessions.map((session) => session.status)).toEqual(['expired', 'open'])
  expect(countSpends(shop)).toBe(0)
})

test('searches if the key has a conflict, because the lost journal may have used it', async () => {
  const { shop, restoreBackup } = await setUp()
  shop.pay(await shop.open())
  await restoreBackup()
  shop.stripe.faults.add(loseRequest({ kind: 'create-session' }))
  await shop.checkout()
  shop.stripe.faults.clear()
  expect(await shop.checkout({ stripe: TWO_PACKS })).toMatchObject({ status: 'paid' })
})

test.each([
  ['is lost', loseRequest({ when: isSpend })],
  ['gets a 500', status(500, { when: isSpend, body: { error: { type: 'api_error' } } })],
])('creates nothing while the request that spends the key %s', async (_, fault) => {
  const { shop } = await setUp()
  await shop.checkout({ stripe: ARCHIVED })
  shop.stripe.faults.add(fault)
  expect([await shop.checkout(), shop.stripe.ledger.sessions]).toEqual([{ status: 'checking' }, []])
  shop.stripe.faults.clear()
  await shop.open()
})

test.each([400, 403])('reports a %i for the request that spends the key, and goes on', async (code) => {
  const { shop } = await setUp()
  await shop.checkout({ stripe: ARCHIVED })
  shop.stripe.faults.add(stripeError(code, { message: 'Not in usd.' }, { when: isSpend }))
  await shop.open()
  expect(String(shop.shop.errors.at(-1))).toContain('Not in usd.')
})

test("pays once if the merchant's own PaymentIntent came first, and the backup does not name it", async () => {
  const { shop, restoreBackup } = await setUp()
  await shop.step(postToStripe(shop.stripe, 'payment_intents', 'amount=5000&currency=eur'))
  shop.pay(await shop.open({ intent: lastIntent(shop.shop) }))
  await restoreBackup()
  expect(await shop.checkout()).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.sessions).toHaveLength(1)
})

test('spends no key that Stripe would have forgotten', async () => {
  const { shop } = await setUp()
  await shop.checkout({ stripe: ARCHIVED })
  await pass(DAY_MS)
  await shop.open()
  expect(countSpends(shop)).toBe(0)
})

test('does not take a fault of the account for a removed card', async () => {
  const { shop } = await setUp()
  shop.stripe.faults.add(stripeError(400, { message: 'No valid payment method types.' }, { kind: 'create' }))
  const paymentMethod = saveCard(shop.shop, VISA)
  const answer = await settled(shop.payments.charge(ID, { ...chairs, customer: 'cus_1', paymentMethod }))
  expect(answer).toEqual({ status: 'refused', code: 'not-possible' })
  expect(String(shop.shop.errors)).toMatch(/POST \/v1\/payment_intents with 400.*No valid payment method types/)
})
