/** Where the journal cannot vouch for an order's whole life, every entry point asks Stripe first. */
import { memoryJournal } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import type { Answer } from 'billonce/stripe'
import { loseRequest, savedFailure, status } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import type { StripeOptions } from 'billonce/testing/stripe'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import { backUp, createJournal, restore } from '../simulation/database.ts'
import {
  DAY_MS,
  DEBIT,
  DECLINED,
  expiredKey,
  getState,
  HOUR_MS,
  ID,
  lastIntent,
  listIntents,
  MINUTE_MS,
  postCharge,
  runCron,
  runDyingJob,
  runJob,
  saveCard,
  sendWebhook,
  stripeError,
  THREE_D_SECURE,
  VISA,
} from './actions.ts'

virtualTime()

/** A shop whose journal is three months old, with an order of today. */
function openOldShop(stripe: StripeOptions = {}): Shop {
  const shop = openShop({ journal: createJournal(90 * DAY_MS), stripe: { cancelsDebits: false, ...stripe } })
  shop.orders.set(ID, { ...chairs, customer: 'cus_1', createdAt: new Date() })
  return shop
}

function setPrice(shop: Shop, amount: number): void {
  shop.orders.set(ID, { ...chairs, ...shop.orders.get(ID), amount })
}

function deployOn(shop: Shop, journal: JournalStore): JournalStore {
  shop.payments = shop.newBackend({ journal })
  return journal
}

/** Each lets `card` try the order, and leaves a journal that does not know of that try three days later. */
const LOSSES: Record<string, (shop: Shop, card: string) => Promise<JournalStore>> = {
  async 'a lost journal'(shop, card) {
    await postCharge(shop, card)
    await advanceTime(3 * DAY_MS)
    return deployOn(shop, memoryJournal())
  },
  async 'a lost journal whose order had a second intent'(shop, card) {
    setPrice(shop, 6000)
    await postCharge(shop, DECLINED)
    setPrice(shop, 5000)
    await postCharge(shop, card)
    await advanceTime(3 * DAY_MS)
    return deployOn(shop, memoryJournal())
  },
  async 'a backup from before the order'(shop, card) {
    const backup = await backUp(shop.journal)
    await postCharge(shop, card)
    await advanceTime(3 * DAY_MS)
    return deployOn(shop, await restore(backup))
  },
  async 'a backup from before the second intent'(shop, card) {
    setPrice(shop, 6000)
    await postCharge(shop, DECLINED)
    const backup = await backUp(shop.journal)
    setPrice(shop, 5000)
    await postCharge(shop, card)
    await advanceTime(3 * DAY_MS)
    return deployOn(shop, await restore(backup))
  },
  async "a backup from before the create's response"(shop, card) {
    shop.stripe.faults.add(loseRequest({ kind: 'create' }))
    await postCharge(shop, DECLINED)
    shop.stripe.faults.clear()
    const backup = await backUp(shop.journal)
    await postCharge(shop, card)
    await advanceTime(3 * DAY_MS)
    return deployOn(shop, await restore(backup))
  },
}

describe.each(casesOfRun(Object.entries(LOSSES), 2))('after %s', (loss, lose) => {
  test.each([5000, 4500, 0])('a paid order is not paid again at a price of %i', async (amount) => {
    const shop = openOldShop()

    await lose(shop, VISA)
    setPrice(shop, amount)
    expect(await postCharge(shop, VISA)).toBe('succeeded')
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    expect(await settled(shop.payments.find(ID))).toMatchObject({
      payment: { id: shop.stripe.ledger.charges[0]?.intent },
    })
  })

  test('a background job does not charge a paid order again', async () => {
    const shop = openOldShop()
    await lose(shop, VISA)
    expect(await runJob(shop, saveCard(shop, VISA))).toMatchObject({ status: 'paid' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test.each(
    casesOfRun([
      ['a rate limit', stripeError(429, { code: 'rate_limit' })],
      ['an expired secret key', expiredKey()],
      ['a 500 for each search', savedFailure(500, { kind: 'search' })],
    ] as const),
  )(
    'still searches Stripe for an earlier payment after the first attempt fails with %s',
    { tags: 'full' },
    async (_name, fault) => {
      for (const [waitMs, amount] of [
        [2 * HOUR_MS, 5000],
        [0, 4500],
      ] as const) {
        const shop = openOldShop()
        await lose(shop, VISA)
        shop.stripe.faults.add(fault)
        await postCharge(shop, VISA)
        shop.stripe.faults.clear()
        await advanceTime(waitMs)
        await settled(shop.payments.resume())
        setPrice(shop, amount)
        expect(await postCharge(shop, VISA)).toBe('succeeded')
        expect(shop.stripe.ledger.charges).toHaveLength(1)
      }
    },
  )

  test('find() and the status route report the order as paid', async () => {
    for (const ask of [getState, async (shop: Shop) => (await settled(shop.payments.find(ID)))?.status]) {
      const shop = openOldShop()
      await lose(shop, VISA)
      // Limit: they trust a journal that has an intent of the order, so only `restore` updates that one.
      if (loss.endsWith('before the second intent')) await settled(shop.payments.restore({ since: 0 }))
      expect(await ask(shop)).toMatch(/^(?:paid|succeeded)$/)
    }
  })

  test('a paid order can be refunded', async () => {
    const shop = openOldShop()
    await lose(shop, VISA)
    expect(await settled(shop.payments.refund(ID, { id: 'return-7', amount: 500 }))).toMatchObject({
      status: 'refunded',
    })
    expect(shop.stripe.ledger.refunds).toHaveLength(1)
  })

  test('cancel() returns "paid" for a paid order', async () => {
    const shop = openOldShop()
    await lose(shop, VISA)
    expect(await settled(shop.payments.cancel(ID))).toBe('paid')
  })

  test('cancel() returns "processing" during a bank debit, and onPaid runs when the debit succeeds', async () => {
    const shop = openOldShop()
    const journal = await lose(shop, DEBIT)
    expect(await settled(shop.payments.cancel(ID))).toBe('processing')
    shop.stripe.settle(lastIntent(shop), 'succeeded')
    await runCron(shop, journal)
    expect(shop.told).toEqual([ID])
  })

  test('cancel() voids an open 3-D Secure challenge', async () => {
    const shop = openOldShop()
    await lose(shop, THREE_D_SECURE)
    expect(await settled(shop.payments.cancel(ID))).toBe('canceled')
    shop.stripe.answerCheck(lastIntent(shop), 'yes')
    expect(shop.stripe.ledger.charges).toEqual([])
  })

  test('a payment_intent.succeeded webhook triggers onPaid', async () => {
    const shop = openOldShop()
    await lose(shop, DEBIT)
    shop.stripe.settle(lastIntent(shop), 'succeeded')
    expect(await sendWebhook(shop, 'payment_intent.succeeded')).toBe(200)
    expect(shop.told).toEqual([ID])
  })
})

test('a late webhook for a canceled PaymentIntent does not hide the payment of its replacement', async () => {
  const shop = openOldShop()
  await LOSSES['a lost journal whose order had a second intent']?.(shop, VISA)
  await sendWebhook(shop, 'payment_intent.canceled')
  expect(await postCharge(shop, VISA)).toBe('succeeded')
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('does not charge an order again that was paid by its twelfth PaymentIntent', { tags: 'full' }, async () => {
  const shop = openOldShop()
  shop.orders.set(ID, { ...chairs, createdAt: new Date(), maxIntents: 20 })

  for (let amount = 5011; amount > 5000; amount -= 1) {
    setPrice(shop, amount)
    await postCharge(shop, DECLINED)
  }
  setPrice(shop, 5000)
  await LOSSES['a lost journal']?.(shop, VISA)
  expect(listIntents(shop)).toHaveLength(12)
  expect(await postCharge(shop, VISA)).toBe('succeeded')
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('resume() does not charge again when a restored backup shows a paid order as unfinished', async () => {
  const shop = openOldShop()

  await runDyingJob(shop, saveCard(shop, VISA), 'before create')
  const backup = await backUp(shop.journal)
  await advanceTime(2 * MINUTE_MS)
  await settled(shop.payments.resume())
  await advanceTime(3 * DAY_MS)
  await runCron(shop, await restore(backup))
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test("puts the scope and order ID in every PaymentIntent's metadata, even after a decline", async () => {
  const shop = openOldShop()
  await runJob(shop, saveCard(shop, DECLINED))
  setPrice(shop, 4500)
  await postCharge(shop, VISA)
  const named = { billonce_key: expect.any(String), billonce_scope: 'shop/test', billonce_order: ID }
  expect(listIntents(shop).map((id) => shop.stripe.intent(id).metadata)).toEqual([named, named])
})

test.each(['the "big" one', 'C:\\orders\\7', 'this or that', "Ann's and Bob's"])(
  'finds the order ID %s with Stripe search after the journal is lost',
  async (id) => {
    const shop = openOldShop()
    shop.orders.set(id, chairs)

    await postCharge(shop, VISA, id)
    await advanceTime(3 * DAY_MS)
    deployOn(shop, memoryJournal())
    expect(await settled(shop.payments.find(id))).toMatchObject({ status: 'paid' })

    const searches = shop.stripe.ledger.requests.filter(({ kind }) => kind === 'search')
    expect(new Set(searches.map(({ sent }) => sent?.status))).toEqual(new Set([200]))
  },
)

test.each(['find', 'cancel'] as const)(
  '%s() searches the given connected account for an order missing from the journal',
  async (method) => {
    const shop = openOldShop()
    shop.orders.set(ID, { ...chairs, account: 'acct_1', createdAt: new Date() })
    await LOSSES['a lost journal']?.(shop, VISA)
    const answer = await settled<Answer | string | undefined>(shop.payments[method](ID, { account: 'acct_1' }))
    expect(typeof answer === 'object' ? answer.status : answer).toBe('paid')
  },
)

test('runs onPaid once for an order paid twice, and reports the second payment to onError', async () => {
  const shop = openOldShop()
  // Without `createdAt`, nothing shows that this old journal has lost the debit.
  shop.orders.set(ID, chairs)

  await LOSSES['a backup from before the order']?.(shop, DEBIT)
  expect(await postCharge(shop, VISA)).toBe('succeeded')

  const [debit = ''] = listIntents(shop)
  shop.stripe.settle(debit, 'succeeded')
  expect(await sendWebhook(shop, 'payment_intent.succeeded')).toBe(200)

  await settled(shop.payments.resume())
  expect(shop.stripe.ledger.charges).toHaveLength(2)
  expect(shop.told).toEqual([ID])
  expect(shop.errors.map(String)).toEqual([expect.stringContaining(debit)])
})

describe('a malformed search response from Stripe', () => {
  const isListing = ({ kind }: { readonly kind?: string }): boolean => kind === 'search' || kind === 'list'
  const RESPONSES = [
    ['a 404 page', status(404, { when: isListing })],
    ["a 404 in Stripe's format", stripeError(404, {}, { when: isListing })],
    ['a 200 with HTML', status(200, { when: isListing })],
    ['a 200 with an empty object', status(200, { when: isListing, body: {} })],
  ] as const

  test.each<readonly [string, Fault]>([
    ...RESPONSES,
    [
      'a list with an unreadable item',
      status(200, { when: isListing, body: { object: 'list', data: [{}], has_more: false } }),
    ],
    [
      'an empty page that has more',
      status(200, { when: isListing, body: { object: 'list', data: [], has_more: true } }),
    ],
  ])('does not treat the response as "no earlier payment" with a live key: %s', { tags: 'full' }, async (_, fault) => {
    for (const secretKey of ['sk_live_1', 'rk_live_1']) {
      const shop = openOldShop()
      await postCharge(shop, VISA)
      await advanceTime(3 * DAY_MS)
      shop.payments = shop.newBackend({ journal: memoryJournal(), secretKey })
      shop.stripe.faults.add(fault)
      expect(await postCharge(shop, VISA)).toBe('checking')
      expect(await settled(shop.payments.find(ID))).toMatchObject({ status: 'checking' })
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    }
  })

  test.each(RESPONSES)(
    'tolerates the response with a test key, so that custom Stripe mocks work: %s',
    async (_, fault) => {
      const shop = openShop({ stripe: { faults: [fault] } })
      expect(await postCharge(shop, VISA)).toBe('succeeded')
    },
  )
})

test('cancel() searches before it closes an order whose debit a backup has as processing', async () => {
  const shop = openOldShop()

  await postCharge(shop, DEBIT)
  const backup = await backUp(shop.journal)
  shop.stripe.settle(lastIntent(shop), 'failed')
  setPrice(shop, 6000)
  await postCharge(shop, VISA)
  await advanceTime(3 * DAY_MS)
  const journal = deployOn(shop, await restore(backup))
  expect(await settled(shop.payments.cancel(ID))).toBe('paid')

  const entries = await journal.history({ scope: 'shop/test', kind: 'stripe-payment', operationId: ID })
  expect(entries.map(({ state }) => state)).not.toContain('canceled')
})

test("cancels a paid order's other PaymentIntent that the journal lacks, if it waits for 3-D Secure", async () => {
  const shop = openOldShop()
  await postCharge(shop, THREE_D_SECURE)
  const { metadata } = shop.stripe.intent(lastIntent(shop))
  shop.stripe.answerCheck(lastIntent(shop), 'yes')
  await getState(shop)
  const body = new URLSearchParams({
    amount: '5000',
    currency: 'eur',
    confirm: 'true',
    payment_method: THREE_D_SECURE,
    return_url: 'https://shop.example/thanks',
  })
  for (const [name, value] of Object.entries(metadata)) body.set(`metadata[${name}]`, value)
  const headers = { authorization: 'Bearer sk_test_1' }
  await shop.stripe.fetch('https://api.stripe.com/v1/payment_intents', { method: 'POST', headers, body })

  await sendWebhook(shop, 'payment_intent.requires_action')

  expect(shop.stripe.intent(lastIntent(shop)).status).toBe('canceled')
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

describe("a lost payment on the second page of Stripe's search", () => {
  /** The first page is empty. The second has the payment, unless it fails with `errorStatus`. */
  async function payAndLoseJournal(errorStatus?: number): Promise<Shop> {
    const shop = openShop()
    await postCharge(shop, VISA)
    await advanceTime(3 * DAY_MS)

    shop.payments = shop.newBackend({
      journal: memoryJournal(),
      async fetch(input, init) {
        const request = new Request(input, init)
        const url = new URL(request.url)
        if (!url.pathname.endsWith('/search')) return await shop.stripe.fetch(request)
        if (url.searchParams.get('page') !== 'two') return Response.json({ data: [], has_more: true, next_page: 'two' })
        if (errorStatus) return Response.json({ error: { type: 'api_error' } }, { status: errorStatus })

        url.searchParams.delete('page')
        return await shop.stripe.fetch(url, { headers: request.headers })
      },
    })
    return shop
  }

  test('is found', async () => {
    const shop = await payAndLoseJournal()

    expect(await postCharge(shop, VISA)).toBe('succeeded')
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test.each([400, 404])('is not charged again while that page gets a %i', async (errorStatus) => {
    const shop = await payAndLoseJournal(errorStatus)

    expect(await postCharge(shop, VISA)).toBe('checking')
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})
