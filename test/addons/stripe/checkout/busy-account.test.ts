/** An ordinary call reads a fixed number of pages of each list, whatever other customers do. */
// @module-tag full
import { prune } from 'billonce/admin'
import { describe, expect, test, vi } from 'vitest'
import { casesOfRun } from '../../../support/length.ts'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import {
  countRequests,
  DAY_MS,
  DECLINED,
  getState,
  HOUR_MS,
  ID,
  lastIntent,
  MINUTE_MS,
  openAdminClient,
  runDyingJob,
  saveCard,
  stripeError,
  THREE_D_SECURE,
  VISA,
} from '../guarantees/actions.ts'
import { chairs } from '../shop.ts'
import { backUp, createJournal, restore } from '../simulation/database.ts'
import { endPageAtTraffic, postToStripe } from '../simulation/traffic.ts'
import { HostedShop, PACK, PLAN, TWO_PACKS } from './hosted-shop.ts'

virtualTime()

/** The costliest of these calls, with every list at its limit. Reading one list of a rush to its end takes 15 more. */
const MAX_REQUESTS = 14

/** A new order in an old journal. */
function setUp(customer: string | undefined, options = {}): HostedShop {
  const shop = new HostedShop({ linksIntentEarly: false, ...options })
  vi.spyOn(shop.journal, 'knowsSinceMs').mockResolvedValue(Date.now() - 40 * DAY_MS)
  const createdAt = new Date()
  shop.defaults = { stripe: PACK, customer, createdAt }
  shop.shop.orders.set(ID, { ...chairs, customer, createdAt })
  return shop
}

/** Five pages of open sessions and three of payments, at the start and again at the end of the wait. */
async function passBusy({ stripe }: HostedShop, waitMs: number): Promise<void> {
  for (const ms of [5 * MINUTE_MS, waitMs]) {
    await advanceTime(ms)
    stripe.addTraffic({ open: 450, paid: 250 })
  }
  await advanceTime(5 * MINUTE_MS)
}

async function count(shop: HostedShop, call: () => Promise<unknown>): Promise<[unknown, number]> {
  const before = shop.stripe.ledger.requests.length
  return [await call(), shop.stripe.ledger.requests.length - before]
}

describe.each(casesOfRun([undefined, 'cus_1']))('an abandoned cart of the customer %s', (customer) => {
  describe.each(casesOfRun([HOUR_MS, 2 * DAY_MS]))('after %i ms', (waitMs) => {
    test.each<[string, (shop: HostedShop) => Promise<unknown>, string]>([
      ['another cart', async (shop) => (await shop.checkout({ stripe: TWO_PACKS })).status, 'requires-action'],
      ['a card', (shop) => shop.payByCard(VISA), 'succeeded'],
      ['cancel', (shop) => shop.cancel(), 'canceled'],
    ])('%s', async (_, call, expected) => {
      const shop = setUp(customer)
      for (const stripe of [PACK, TWO_PACKS, PACK]) shop.pay(await shop.open({ stripe }), DECLINED)
      await passBusy(shop, waitMs)
      const [result, requests] = await count(shop, () => call(shop))
      expect(result).toBe(expected)
      expect(requests).toBeLessThanOrEqual(MAX_REQUESTS)
    })
  })
})

/** Each of the other customers' objects ends a page, and so stands for a hundred. */
function setUpRush(customer: string | undefined, options = {}): HostedShop {
  const shop = setUp(customer, options)
  const fetch: typeof globalThis.fetch = async (...args) => await endPageAtTraffic(await shop.stripe.fetch(...args))
  shop.shop.payments = shop.boot({ fetch })
  return shop
}

/** Makes the call after 1,500 other payments, and repeats it after `checking` as long as the rush goes on. */
async function callInRush(shop: HostedShop, call: () => Promise<unknown>): Promise<unknown> {
  for (let waitedMs = 0; ; waitedMs += 15_000) {
    shop.stripe.addTraffic({ open: 5, paid: 15 })
    const [result, requests] = await count(shop, call)
    expect(requests).toBeLessThanOrEqual(MAX_REQUESTS)
    if (result !== 'checking' || waitedMs > 2 * MINUTE_MS) return result
    await advanceTime(15_000)
  }
}

const BUYERS = [
  ['a guest', undefined, PACK, TWO_PACKS],
  ['a customer', 'cus_1', PACK, TWO_PACKS],
  ['a subscriber', 'cus_1', PLAN, { ...PLAN, locale: 'de' }],
] as const
const CARTS = BUYERS.flatMap(([buyer, customer, first, second]) =>
  Object.entries({
    'a new order': [0, 1000],
    'an old order': [2 * DAY_MS, 1000],
    'a session that has just expired': [0, DAY_MS + 1000],
    'a session that expired long ago': [0, 3 * DAY_MS],
  }).map(([cart, [beforeMs = 0, afterMs = 0]]) => ({ buyer, cart, customer, first, second, beforeMs, afterMs })),
)

const CARTS_OF_RUN = casesOfRun(CARTS, 5)

describe.each(CARTS_OF_RUN)('$buyer with $cart, in a rush', ({ customer, first, second, beforeMs, afterMs }) => {
  async function abandon(): Promise<HostedShop> {
    const shop = setUpRush(customer)
    await advanceTime(beforeMs)
    await shop.open({ stripe: first })
    await advanceTime(afterMs)
    return shop
  }
  const changeCart = async (shop: HostedShop): Promise<string> => (await shop.checkout({ stripe: second })).status

  test('gets a session for another cart', async () => {
    const shop = await abandon()
    expect(await callInRush(shop, () => changeCart(shop))).toBe('requires-action')
  })

  test('is canceled', async () => {
    const shop = await abandon()
    expect(await callInRush(shop, () => shop.cancel().catch(() => 'checking'))).toBe('canceled')
  })

  test.skipIf(first === PLAN)('pays by card', async () => {
    const shop = await abandon()
    const paymentMethod = saveCard(shop.shop, VISA)
    const order = { ...chairs, customer: 'cus_1', createdAt: shop.defaults.createdAt ?? 0, paymentMethod }
    const charge = async (): Promise<string> => (await shop.step(shop.payments.charge(ID, order))).status
    expect(await callInRush(shop, charge)).toBe('paid')
  })

  test('repeats at most one step after a read got a 429', async () => {
    const run = async (failing: number): Promise<[unknown, number]> => {
      const shop = await abandon()
      shop.stripe.addTraffic({ open: 5, paid: 1 })
      let reads = 0
      shop.stripe.faults.add(stripeError(429, {}, { when: ({ method }) => method === 'GET' && ++reads === failing }))
      return await count(shop, () => changeCart(shop))
    }

    const [, requests] = await run(0)
    // The other requests create the new session, and expire the old one if its time is not up.
    for (let failing = 1; failing <= requests - (afterMs > DAY_MS ? 1 : 2); failing += 1) {
      const [status, retried] = await run(failing)
      expect(status, `request ${failing} fails`).toBe('requires-action')
      expect(retried).toBeLessThanOrEqual(requests + failing)
    }
  })
})

test("a guest's 3-D Secure behind more payments than a call reads blocks a second session", async () => {
  const shop = setUpRush(undefined, { expireDuringPayment: 'let-finish' })
  const url = await shop.open()
  shop.pay(url, THREE_D_SECURE)
  expect(await callInRush(shop, async () => (await shop.checkout({ stripe: TWO_PACKS })).status)).toBe('processing')
  shop.finish(url, 'succeeded')
  await shop.runCron()
  expect(shop.paid).toMatchObject([{ amount: 5000 }])
})

test('a wait for the search runs no onFailed, and the cron job ends the session', async () => {
  const shop = setUpRush(undefined)
  await shop.open()
  shop.stripe.addTraffic({ paid: 15 })
  expect(await shop.checkout({ stripe: TWO_PACKS })).toEqual({ status: 'checking', retryAfterMs: 15_000 })
  await shop.runCron()
  expect(await shop.journal.countOpen()).toEqual([])
  expect(shop.shop.failed).toEqual([])
})

test('a pruned order of a connected account is searched for only there', async () => {
  const shop = setUp(undefined)
  await shop.open({ account: 'acct_1' })
  await shop.runCron()
  await settled(prune(openAdminClient({ ...shop.shop, journal: shop.journal }), { bodiesAfterMs: 0 }))
  await shop.open({ account: 'acct_1' })
  expect(shop.stripe.ledger.requests.filter(({ headers }) => !headers['stripe-account'])).toEqual([])
})

test.each([undefined, 'cus_1'])(
  'an expired cart of %s, an old intent of the shop, and a declined card',
  async (customer) => {
    const shop = setUp(customer)

    await shop.open()
    await passBusy(shop, 2 * DAY_MS)
    await shop.step(postToStripe(shop.stripe, 'payment_intents', 'amount=5000&currency=eur'))
    shop.shop.orders.set(ID, { ...chairs, ...shop.shop.orders.get(ID), intent: lastIntent(shop.shop) })
    const [result, requests] = await count(shop, () => shop.payByCard(DECLINED))
    expect(result).toBe('generic_decline')
    expect(requests).toBeLessThanOrEqual(MAX_REQUESTS)
  },
)

test.each(['sk_test_1', 'sk_live_1'])("a proxy's 404 on a search with %s leads to no long list", async (secretKey) => {
  const shop = setUp(undefined)

  await passBusy(shop, 2 * DAY_MS)
  let failures = secretKey === 'sk_live_1' ? 3 : 1
  const fetch: typeof globalThis.fetch = async (input, init) => {
    const request = new Request(input, init)
    request.headers.set('authorization', 'Bearer sk_test_1')
    const isFailing = request.url.includes('/search') && failures-- > 0
    return isFailing ? new Response('Not Found', { status: 404 }) : await shop.stripe.fetch(request)
  }
  await shop.open({}, shop.boot({ secretKey, fetch }))
  expect(countRequests(shop.shop, 'list')).toBeLessThanOrEqual(2)
})

test.each([undefined, 'cus_1'])('a card of %s that is declined after a checkout was killed', async (customer) => {
  for (let point = 0; point < 6; point += 1) {
    const shop = setUpRush(customer)
    shop.stripe.addTraffic({ open: 5 })
    await shop.crash(point, (payments) => payments.checkout(ID, shop.defaults))
    shop.stripe.addTraffic({ open: 1 })
    await advanceTime(5 * MINUTE_MS)
    const [result, requests] = await count(shop, () => shop.payByCard(DECLINED))
    expect(result).toBe('generic_decline')
    expect(requests).toBeLessThanOrEqual(MAX_REQUESTS)
  }
})

test('a declined card that waits for the attempt of a dead process', async () => {
  const shop = setUp('cus_1')
  await runDyingJob(shop.shop, saveCard(shop.shop, VISA), 'before confirm')
  const [result, requests] = await count(shop, () => shop.payByCard(DECLINED))
  expect(result).toBe('checking')
  expect(requests).toBeLessThanOrEqual(MAX_REQUESTS)
})

test('a call costs the same in a rush and in one that is ten times as large', async () => {
  const countIn = async (pages: number): Promise<[unknown, number]> => {
    const shop = setUpRush(undefined)
    await advanceTime(2 * DAY_MS)
    shop.stripe.addTraffic({ open: pages, paid: pages })
    return await count(shop, () => shop.payByCard(VISA))
  }
  for (const pages of [5, 50]) {
    const [result, requests] = await countIn(pages)
    expect(result, `${pages} pages`).toBe('succeeded')
    expect(requests, `${pages} pages`).toBe(8)
  }
})

test.each<[string, (shop: HostedShop) => Promise<unknown>]>([
  ['find()', (shop) => shop.find()],
  ["a page's status request", (shop) => getState(shop.shop)],
  ['resume()', (shop) => shop.step(shop.payments.resume())],
])('%s makes no search for an expired cart, but cancel() does', async (_, call) => {
  const shop = setUp('cus_1')
  await shop.open()
  await advanceTime(2 * DAY_MS)
  await call(shop)
  await call(shop)
  expect(countRequests(shop.shop, 'search')).toBe(0)
  expect(countRequests(shop.shop, 'list-sessions')).toBe(0)
  expect(await shop.cancel()).toBe('canceled')
  expect(countRequests(shop.shop, 'search')).toBe(1)
})

test('a sign-up takes four requests in a busy account, and works while the search is down', async () => {
  const shop = setUp('cus_1')
  await passBusy(shop, 2 * DAY_MS)
  for (const kind of ['search', 'search-subscriptions']) shop.stripe.faults.add(stripeError(503, {}, { kind }))
  expect((await count(shop, () => shop.open({ stripe: PLAN })))[1]).toBe(4)
})

test('a sign-up finds a card payment of its order that a backup lacks', async () => {
  const shop = setUp('cus_1')
  const backup = await backUp(shop.journal)
  await shop.payByCard(VISA)
  await advanceTime(2 * DAY_MS)
  shop.paid.length = 0
  shop.replaceJournal(await restore(backup))
  expect(await shop.checkout({ stripe: PLAN })).toEqual({ status: 'refused', code: 'other-payment' })
})

test("a key conflict makes a sign-up search beyond its customer's lists", async () => {
  const shop = setUp('cus_1')
  const backup = await backUp(shop.journal)
  shop.pay(await shop.open({ stripe: PLAN }))
  await advanceTime(HOUR_MS)
  shop.replaceJournal(await restore(backup))
  expect(await shop.checkout({ stripe: PLAN, customer: 'cus_2' })).toEqual({ status: 'refused', code: 'other-payment' })
})

test("a sign-up works with a user's fake that has no list of payments", async () => {
  const shop = setUp('cus_1')
  shop.stripe.faults.add(stripeError(404, {}, { kind: 'list' }))
  expect(await shop.checkout({ stripe: PLAN })).toMatchObject({ status: 'requires-action' })
})

test('an abandoned sign-up', async () => {
  const shop = setUp('cus_1')
  await shop.open({ stripe: PLAN })
  await passBusy(shop, 2 * DAY_MS)
  expect((await count(shop, () => shop.open({ stripe: PLAN })))[1]).toBeLessThanOrEqual(MAX_REQUESTS)
})

test("the webhooks of a guest's payment read no list", async () => {
  const shop = setUp(undefined)

  const url = await shop.open()
  await passBusy(shop, HOUR_MS)
  const from = shop.stripe.events.length
  shop.pay(url, THREE_D_SECURE)
  await shop.deliver(shop.stripe.events.slice(from))
  shop.finish(url, 'succeeded')
  await shop.deliver(shop.stripe.events.slice(from))
  expect(shop.paid).toHaveLength(1)
  expect(countRequests(shop.shop, 'list-sessions')).toBe(0)
})

test('the webhooks of a declined card read no list after the session has completed for free', async () => {
  const shop = setUp(undefined)
  const url = await shop.open({ stripe: { ...PACK, allow_promotion_codes: true } })
  shop.pay(url, DECLINED)
  shop.pay(url, VISA, { promotionCode: 'FREE' })
  expect(await shop.find()).toBe('paid')
  await shop.deliver()
  expect(countRequests(shop.shop, 'list-sessions')).toBe(0)
})

test('the webhook of a dispute reads no list, even if the session does not name its payment', async () => {
  const disputed: string[] = []
  const shop = setUp(undefined, { expireDuringPayment: 'let-finish' })

  const url = await shop.open()
  shop.pay(url, THREE_D_SECURE)
  expect(await shop.cancel()).toBe('processing')

  shop.finish(url, 'succeeded')
  expect(await shop.find()).toBe('paid')

  shop.stripe.dispute(shop.paid[0]?.id ?? '')
  await shop.deliver(shop.stripe.events.slice(-1), shop.boot({ onReversed: (id) => void disputed.push(id) }))
  expect(disputed).toEqual([ID])
  expect(countRequests(shop.shop, 'list-sessions')).toBe(0)
})

test.each([1, Infinity])('%d 429s on the search never lead to a long list', async (times) => {
  const shop = setUp(undefined)
  await shop.open()
  await passBusy(shop, 2 * DAY_MS)
  shop.stripe.faults.add(stripeError(429, {}, { kind: 'search', ...(times === 1 && { times }) }))
  expect((await shop.checkout()).status).toBe(times === 1 ? 'requires-action' : 'checking')
  expect(countRequests(shop.shop, 'list')).toBeLessThanOrEqual(countRequests(shop.shop, 'search'))
})

test.each([
  ['a moment', 0],
  ['ten minutes', 10 * MINUTE_MS],
])("finds a guest's 3-D Secure that began %s ago, behind other payments", async (_, waitMs) => {
  const shop = setUp(undefined, { expireDuringPayment: 'let-finish' })
  shop.pay(await shop.open(), THREE_D_SECURE)
  shop.stripe.addTraffic({ paid: 250 })
  await advanceTime(waitMs)
  expect(await shop.checkout({ stripe: TWO_PACKS })).toEqual({ status: 'processing' })
})

describe('after a restore, the open session of an earlier customer is expired', () => {
  test.each([
    ['its key is remembered', 0, 1100],
    ["the first revision's key is forgotten", 2 * DAY_MS, 150],
  ])('if %s', async (_, waitMs, open) => {
    const shop = setUp('cus_1')

    const backup = await backUp(shop.journal)
    await shop.open({ stripe: TWO_PACKS })
    await advanceTime(waitMs)
    const url = await shop.open()
    await advanceTime(MINUTE_MS)
    shop.stripe.addTraffic({ open })
    shop.replaceJournal(await restore(backup))
    await shop.open({ customer: 'cus_2' })
    expect(shop.pay(url)).toBe('closed')
  })
})

test('an order that is older than the journal reads all payments that the search still lacks', async () => {
  const shop = setUp(undefined)

  await shop.payByCard(VISA)
  await advanceTime(5000)
  shop.stripe.addTraffic({ paid: 450 })
  shop.stripe.forgetKeys()
  shop.paid.length = 0
  shop.replaceJournal(createJournal())
  expect(await shop.checkout()).toMatchObject({ status: 'paid' })
})
