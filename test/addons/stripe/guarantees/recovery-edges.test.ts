/** Histories in which an intent, an account or a fake of the user misleads the search for lost payments. */
import { memoryJournal } from 'billonce'
import { savedFailure } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, entryOf, openShop } from '../shop.ts'

virtualTime()

const job = { ...chairs, paymentMethod: 'pm_card_visa' }

test('does not charge again when the journal is lost and a webhook names an orphaned PaymentIntent', async () => {
  const shop = openShop({ stripe: { faults: [savedFailure(500, { kind: 'create', times: 1, afterEffect: true })] } })
  expect(await settled(shop.payments.charge('order-991', job))).toMatchObject({ status: 'paid' })
  await advanceTime(600_000)
  const payments = shop.newBackend({ journal: memoryJournal() })
  expect((await payments.handle(await shop.stripe.webhook(shop.stripe.events[0]!))).status).toBe(200)
  expect(await settled(payments.charge('order-991', job))).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('charges an order once its inaccessible connected account has been corrected', async () => {
  const shop = openShop()
  const fetch = (async (url: string, init: RequestInit) =>
    new Headers(init.headers).get('stripe-account') === 'acct_gone'
      ? Response.json({ error: { type: 'invalid_request_error', code: 'account_invalid' } }, { status: 403 })
      : await shop.stripe.fetch(url, init)) as typeof globalThis.fetch
  const payments = shop.newBackend({ fetch })
  const charge = async (account: string) => await settled(payments.charge('order-991', { ...job, account }))

  expect(await charge('acct_gone')).toEqual({ status: 'refused', code: 'not-possible' })
  expect(await charge('acct_1')).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.charges).toMatchObject([{ account: 'acct_1' }])
})

test.each([
  ['sk_test_1', 'paid'],
  ['sk_live_1', 'checking'],
])('with the key %s, a 400 for every list request makes charge() return %s', async (secretKey, status) => {
  const shop = openShop()
  const fetch = (async (url: string, init: RequestInit) =>
    url.includes('?')
      ? Response.json({}, { status: 400 })
      : await shop.stripe.fetch(url, init)) as typeof globalThis.fetch
  expect(await settled(shop.newBackend({ fetch, secretKey }).charge('order-991', job))).toMatchObject({ status })
})

test('does not report a replayed decline for an order that was paid after the backup', async () => {
  const shop = openShop()
  const declined = { ...chairs, paymentMethod: 'pm_card_chargeDeclined' }

  expect(await settled(shop.payments.charge('order-991', declined))).toMatchObject({ status: 'declined' })

  const backup = memoryJournal()
  await backup.insert((await entryOf(shop))!, [])
  expect(await settled(shop.payments.charge('order-991', { ...job, amount: 4000 }))).toMatchObject({ status: 'paid' })

  await advanceTime(600_000)
  const restored = shop.newBackend({ journal: backup })
  expect(await settled(restored.charge('order-991', declined))).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('does not charge a saved card that was declined under version 0.1.0 when a page leases the order', async () => {
  const shop = openShop()
  let decline: object | undefined = { code: 'card_declined', message: 'No.' }
  const card = {
    get decline() {
      return decline
    },
  }
  const paymentMethod = shop.stripe.saveCard(card as never, 'cus_1')

  const answer = await settled(shop.payments.charge('order-991', { ...chairs, customer: 'cus_1', paymentMethod }))
  expect(answer).toMatchObject({ status: 'declined' })

  await advanceTime(3 * 86_400_000)
  decline = undefined
  // Version 0.1.0 leaves the card in the body, and a page's unfinished try leaves its lease.
  const entry = (await entryOf(shop))!
  const request = { ...entry.request, body: `${entry.request.body}&payment_method=${paymentMethod}` }
  const claim = { owner: 'old#1', untilMs: Date.now() + 70_000 }
  expect(await shop.journal.replace({ ...entry, version: entry.version + 1, request, claim })).toBe(true)

  await advanceTime(120_000)
  await settled(shop.payments.resume())
  expect(shop.stripe.ledger.charges).toEqual([])
})

test("does not restart a PaymentIntent listing that outlasted the call's timeout", async () => {
  const shop = openShop({ stripe: { hasSearch: false } })
  let pages = 0
  const fetch = (async (url: string, init: RequestInit) => {
    const { pathname, searchParams } = new URL(url)
    const isLong = Number(searchParams.get('created[gte]') ?? Infinity) * 1000 < Date.now() - 86_400_000
    if (pathname !== '/v1/payment_intents' || !isLong) return await shop.stripe.fetch(url, init)
    await new Promise((resolve) => setTimeout(resolve, 1000))
    pages += 1
    const other = { object: 'payment_intent', id: `pi_other${pages}`, status: 'succeeded', ...chairs }
    return Response.json({ object: 'list', data: [other], has_more: pages % 25 !== 0 })
  }) as typeof globalThis.fetch
  const payments = shop.newBackend({ fetch })

  expect(await settled(payments.charge('order-991', job))).toEqual({ status: 'checking' })
  expect(await settled(payments.charge('order-991', job))).toMatchObject({ status: 'paid' })
  expect(pages).toBe(25)
})
