/** Accounts that are busy or slow, and objects that are rare at Stripe. */
import { expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { DAY_MS, DEBIT, HOUR_MS, ID, lastIntent, THREE_D_SECURE, VISA } from '../guarantees/actions.ts'
import { createJournal } from '../simulation/database.ts'
import { addTraffic, postToStripe } from '../simulation/traffic.ts'
import { HostedShop, PACK, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

/** Makes the shop's process read Stripe's responses through `change`. */
function intercept(shop: HostedShop, change: (body: string, url: string) => string | Promise<string>): void {
  const fetch = (async (url: string, init?: RequestInit) => {
    const response = await shop.stripe.fetch(url, init)
    return new Response(await change(await response.text(), url), response)
  }) as typeof globalThis.fetch
  shop.shop.payments = shop.boot({ fetch })
}

test('a session with a total of 0 can be replaced while it is open', async () => {
  const shop = new HostedShop()
  intercept(shop, (body) => body.replaceAll(/"payment_status": ?"unpaid"/g, '"payment_status":"no_payment_required"'))
  await shop.open()
  expect(await shop.checkout({ stripe: TWO_PACKS })).toMatchObject({ status: 'requires-action' })
  expect(shop.paid).toEqual([])
})

test("creates a new session for a guest even if listing sessions exceeds the call's timeout", async () => {
  const shop = new HostedShop()
  shop.defaults = { stripe: PACK, createdAt: new Date() }

  await shop.open()
  await advanceTime(DAY_MS + HOUR_MS)
  await addTraffic(shop.stripe)
  intercept(shop, async (body, url) => {
    if (url.includes('?')) await new Promise((resolve) => setTimeout(resolve, 8000))
    return body
  })
  expect(await shop.checkout()).toMatchObject({ status: 'requires-action' })
})

test("does not page through all the account's sessions after a customer's session expires", async () => {
  const shop = new HostedShop()

  await shop.open()
  await advanceTime(DAY_MS + HOUR_MS)
  await addTraffic(shop.stripe)
  const before = shop.stripe.ledger.requests.length
  expect(await shop.cancel()).toBe('canceled')
  // The first page of all sessions, the customer's own, and the open ones.
  expect(shop.stripe.ledger.requests.slice(before).filter(({ kind }) => kind === 'list-sessions')).toHaveLength(3)
})

test("expires the order's session when a duplicate session has a bank debit processing", async () => {
  const shop = new HostedShop()
  const url = await shop.open()
  const body = shop.stripe.ledger.requests.find(({ kind }) => kind === 'create-session')?.body ?? ''
  await postToStripe(shop.stripe, 'checkout/sessions', body)
  shop.stripe.paySession(shop.stripe.ledger.sessions.at(-1)?.id ?? '', DEBIT)
  for (const event of shop.stripe.events.slice()) await settled(shop.payments.handle(await shop.stripe.webhook(event)))
  expect(shop.stripe.session(url).status).toBe('expired')
})

/** Three days after the order was paid, the merchant's own code copies its metadata to a new PaymentIntent. */
async function payAgainWithCopiedMetadata(shop: HostedShop, card: string): Promise<void> {
  const url = await shop.open()
  shop.pay(url)
  await shop.find()
  await advanceTime(3 * DAY_MS)

  const metadata = Object.entries(shop.stripe.sessionIntent(url)?.metadata ?? {})
  const fields = { amount: '900', currency: 'eur', confirm: 'true', payment_method: card, return_url: 'https://a.test' }
  const body = new URLSearchParams([
    ...Object.entries(fields),
    ...metadata.map(([name, value]) => [`metadata[${name}]`, value]),
  ])
  await postToStripe(shop.stripe, 'payment_intents', body.toString())
}

test('restore({ since }) reports a PaymentIntent with copied session metadata, and continues', async () => {
  const shop = new HostedShop()
  const since = new Date()
  await payAgainWithCopiedMetadata(shop, VISA)

  await settled(shop.payments.restore({ since }))

  expect(shop.paid).toHaveLength(1)
  expect(shop.shop.errors.map(String)).toEqual([expect.stringContaining('paid twice')])
})

test('after a lost journal, neither stores nor cancels an unpaid PaymentIntent with copied session metadata', async () => {
  const shop = new HostedShop()
  await payAgainWithCopiedMetadata(shop, THREE_D_SECURE)
  shop.replaceJournal(createJournal())

  const answer = await settled(shop.payments.find(ID))

  const copyId = lastIntent(shop.shop)
  expect(answer).toMatchObject({ status: 'paid' })
  expect(JSON.stringify(await shop.journal.list({}, 100))).not.toContain(copyId)
  expect(shop.stripe.intent(copyId).status).toBe('requires_action')
})

test('find() shows a payment at once, even if it was called a moment before the customer paid', async () => {
  const shop = new HostedShop()
  const url = await shop.open()
  expect(await shop.payments.find(ID)).toMatchObject({ status: 'requires-action' })
  shop.pay(url)
  expect(await shop.find()).toBe('paid')
})
