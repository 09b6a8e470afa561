/**
 * End-to-end checkout: whatever fails between the page and Stripe, an order is charged once and the page gets the correct
 * status. Charges are counted in the fake Stripe's ledger.
 */
import { memoryJournal } from 'billonce'
import type { BillingClient, Outcome } from 'billonce'
import { reconcile } from 'billonce/admin'
import type { StripePayments } from 'billonce/stripe'
import { delay, interceptionPage, loseResponse, savedFailure, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, flushPending, settled, virtualTime } from '../../support/world.ts'
import { chairs, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const HOUR_MS = 3_600_000
const DAY_MS = 86_400_000

/** Clicks "pay" in a page, with a new card token (as Stripe.js creates one) or with a saved card. */
async function press(
  shop: Shop,
  page: BillingClient,
  card = 'pm_card_visa',
  params: object = chairs,
): Promise<Outcome> {
  const paymentMethod = card.startsWith('pm_card') ? shop.stripe.token(card) : card
  return await settled(page.charge({ ...chairs, ...params, paymentMethod }, order))
}

/** Returns the 3-D Secure redirect URL. */
function addressOf(outcome: Outcome): string {
  expect(outcome).toMatchObject({ status: 'accepted', progress: 'requires_action', nextAction: { url: /^https:/ } })
  return (outcome as unknown as { nextAction: { url: string } }).nextAction.url
}

const paid = { status: 'succeeded' }

/** A `fetch` whose requests reach the backend, but whose responses are always lost. */
const losingReplies = (shop: ReturnType<typeof openShop>): typeof fetch =>
  (async (url: string, init: RequestInit) => {
    await shop.payments.handle(new Request(url, init))
    throw new TypeError('fetch failed')
  }) as typeof fetch

describe('charges once when a response is lost', () => {
  test('charges once when the backend’s response to the browser is lost', async () => {
    const shop = openShop()
    let requests = 0
    const fetch = (async (url: string, init: RequestInit) => {
      const response = await shop.payments.handle(new Request(url, init))
      requests += 1
      if (requests === 1) throw new TypeError('fetch failed')
      return response
    }) as typeof globalThis.fetch

    expect(await press(shop, shop.newPage({ fetch }))).toMatchObject(paid)
    expect(requests).toBe(2)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    expect(shop.told).toEqual(['order-991'])
  })

  test.each(['create', 'confirm', 'retrieve'])(
    'charges once when Stripe’s response to the %s request is lost',
    async (kind) => {
      const shop = openShop({
        stripe: { faults: [loseResponse({ kind, times: 1 }), loseResponse({ kind: 'confirm', times: 1 })] },
      })
      expect(await press(shop, shop.newPage())).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    },
  )
})

test('another backend finishes the payment when the first is killed during the confirm request', async () => {
  const shop = openShop({ stripe: { latencyMs: 2000 } })
  shop.orders.set('order-991', { ...chairs, createdAt: new Date() })
  const { stripe } = shop
  let isDead = false
  const untilDeath = (async (url: string, init: RequestInit) => {
    const response = await stripe.fetch(url, init)
    return isDead ? await new Promise<never>(() => {}) : response
  }) as typeof fetch
  shop.payments = shop.newBackend({ fetch: untilDeath })
  const fromPage = (async (url: string, init: RequestInit) => {
    const { payments } = shop
    const cut = new Promise<never>((_, reject) => {
      if (!isDead) setTimeout(() => reject(new TypeError('fetch failed')), 3000)
    })
    return await Promise.race([payments.handle(new Request(url, init)), cut])
  }) as typeof fetch
  // The create finishes after two seconds; after three, the confirm is in flight.
  setTimeout(() => {
    isDead = true
    shop.payments = shop.newBackend()
  }, 2900)
  const beganAtMs = Date.now()

  expect(await press(shop, shop.newPage({ fetch: fromPage }))).toMatchObject(paid)
  expect(Date.now() - beganAtMs).toBeLessThan(3000 + 5000)
  expect(stripe.ledger.charges).toHaveLength(1)
  expect(shop.told).toEqual(['order-991'])
})

describe('never reports "not paid" while Stripe is processing a card', () => {
  /** Starts a payment, then drops the page's connection while Stripe takes five seconds to confirm. */
  async function cutOff(shop: Shop): Promise<{ page: BillingClient; pressed: Promise<Outcome> }> {
    let isFirst = true
    const fetch = (async (url: string, init: RequestInit) => {
      const answer = shop.payments.handle(new Request(url, init))
      if (!isFirst) return await answer
      isFirst = false
      return await new Promise<never>((_, reject) => setTimeout(() => reject(new TypeError('fetch failed')), 500))
    }) as typeof globalThis.fetch
    const page = shop.newPage({ fetch })
    const params = { ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }
    const pressed = page.charge(params, order)
    await advanceTime(100)
    return { page, pressed }
  }
  const slowly = { stripe: { faults: [delay(5000, { kind: 'confirm', times: 1 })] } }

  test('charges the old total and reports success if the total changes meanwhile', async () => {
    const shop = openShop(slowly)
    const { pressed } = await cutOff(shop)
    shop.orders.set('order-991', { ...chairs, amount: 6000 })
    expect(await settled(pressed)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 5000 }])
  })

  test.each([false, true])(
    'find() returns "checking" and the status route responds with 503 (backend killed: %s)',
    async (isKilled) => {
      const shop = openShop(slowly)

      const { pressed } = await cutOff(shop)
      const { payments } = shop
      if (isKilled) shop.payments = shop.newBackend()
      expect(await settled(shop.payments.find('order-991'))).toEqual({ status: 'checking' })
      expect((await shop.ask('charges/order-991')).status).toBe(503)
      expect(await settled(pressed)).toMatchObject(paid)

      await settled(payments.close())
      expect(await shop.payments.find('order-991')).toMatchObject({ status: 'paid' })
    },
  )

  test('does not report a failure if the backend’s returnUrl changes meanwhile', async () => {
    const shop = openShop(slowly)
    const { pressed } = await cutOff(shop)
    shop.payments = shop.newBackend({ returnUrl: 'https://shop.example/new-thanks' })
    expect(await settled(pressed)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('does not report a failure if the customer signs out meanwhile and pays again', async () => {
    const shop = openShop(slowly)

    const { page, pressed } = await cutOff(shop)
    shop.orders.clear()
    expect(await settled(pressed)).toMatchObject({ status: 'unknown' })
    expect(await press(shop, page)).toMatchObject({ status: 'unknown' })

    await advanceTime(5000)
    expect(shop.stripe.ledger.charges).toHaveLength(1)

    shop.orders.set('order-991', chairs)
    expect(await press(shop, page)).toMatchObject(paid)
  })

  test('does not report a failure if a proxy responds to the confirm request with HTML', async () => {
    const shop = openShop({ stripe: { faults: [interceptionPage({ kind: 'confirm', times: 1 })] } })
    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})

test('returns price-changed and voids the open 3-D Secure challenge if the total changes', async () => {
  const shop = openShop()
  const page = shop.newPage()

  const check = addressOf(await press(shop, page, 'pm_card_threeDSecure2Required'))
  shop.orders.set('order-991', { ...chairs, amount: 6000 })
  expect(await press(shop, page)).toMatchObject({ status: 'rejected', rejection: { code: 'price-changed' } })

  shop.stripe.answerCheck(check, 'yes')
  expect(shop.stripe.ledger.charges).toEqual([])
  expect(await press(shop, page, 'pm_card_visa', { amount: 6000 })).toMatchObject(paid)
  expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 6000 }])
})

test.each([
  [{ account: 'acct_1' }, { account: 'acct_2' }],
  [{}, { account: 'acct_2' }],
  [{ customer: 'cus_1' }, { customer: 'cus_2' }],
])(
  'charges the new account or customer when an order changes from %o to %o between attempts',
  async (before, after) => {
    for (const card of ['pm_card_chargeDeclined', 'pm_card_threeDSecure2Required']) {
      const shop = openShop()
      const page = shop.newPage()
      shop.orders.set('order-991', { ...chairs, ...before })
      const first = await press(shop, page, card)
      shop.orders.set('order-991', { ...chairs, ...after })
      expect(await press(shop, page)).toMatchObject(paid)
      if (card === 'pm_card_threeDSecure2Required') shop.stripe.answerCheck(addressOf(first), 'yes')
      expect(shop.stripe.ledger.charges).toMatchObject([after])
    }
  },
)

test('a repeated POST returns paid after 3-D Secure, although Stripe replays its old response', async () => {
  const shop = openShop()
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'try-1' }
  const body = JSON.stringify({
    ...order,
    ...chairs,
    paymentMethod: shop.stripe.token('pm_card_threeDSecure2Required'),
  })
  const post = async (): Promise<unknown> =>
    await (await settled(shop.ask('charges', { method: 'POST', headers, body }))).json()

  const first = (await post()) as { nextAction: { url: string } }
  // A repeat before the customer authenticates leaves the challenge open.
  expect(await post()).toEqual(first)

  shop.stripe.answerCheck(first.nextAction.url, 'yes')
  expect(await post()).toMatchObject(paid)
  expect(shop.told).toEqual(['order-991'])
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test.each([false, true])(
  'a webhook gets 503 while Stripe is unavailable, and its retry runs onPaid (after start(): %s)',
  async (isStarted) => {
    const shop = openShop()
    if (isStarted) shop.payments.start()

    shop.stripe.answerCheck(addressOf(await press(shop, shop.newPage(), 'pm_card_threeDSecure2Required')), 'yes')
    const webhook = await shop.stripe.webhook(shop.stripe.events.at(-1)!)
    for (const fault of [status(500), status(429), loseResponse()]) {
      shop.stripe.faults.add(fault)
      const asked = shop.stripe.ledger.requests.length
      let isAnswered = false
      const answer = shop.payments.handle(webhook.clone()).finally(() => (isAnswered = true))
      // Signature verification takes real time, so do not advance virtual time until it is done.
      while (!isAnswered && shop.stripe.ledger.requests.length === asked) await flushPending()
      expect((await settled(answer)).status).toBe(503)
      shop.stripe.faults.clear()
    }
    expect(shop.told).toEqual([])
    expect((await shop.payments.handle(webhook)).status).toBe(200)
    expect(shop.told).toEqual(['order-991'])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    await shop.payments.close()
  },
)

describe('charges once when the payment is submitted twice', () => {
  test('charges once when one page submits two card tokens', async () => {
    const shop = openShop({ stripe: { latencyMs: 300 } })
    const page = shop.newPage()
    const outcomes = await Promise.all([press(shop, page), press(shop, page)])
    expect(outcomes).toMatchObject([paid, paid])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('charges once when React runs useEffect twice', async () => {
    const shop = openShop({ stripe: { latencyMs: 300 } })
    const page = shop.newPage()
    const params = { ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }
    const outcomes = await settled(Promise.all([page.charge(params, order), page.charge(params, order)]))
    expect(outcomes).toMatchObject([paid, paid])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('charges once when two tabs or devices submit different cards at the same time', async () => {
    const shop = openShop({ stripe: { latencyMs: 300 } })

    const outcomes = await Promise.all([
      press(shop, shop.newPage()),
      press(shop, shop.newPage({ scope: 'user-7' }), 'pm_card_mastercard'),
    ])
    expect(outcomes).toMatchObject([paid, paid])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    expect(shop.told).toEqual(['order-991'])
  })
})

describe('after a declined card', () => {
  const declined = { status: 'rejected', rejection: { kind: 'declined', code: 'generic_decline' } }

  test('another card pays the order', async () => {
    const shop = openShop()
    const page = shop.newPage()
    expect(await press(shop, page, 'pm_card_chargeDeclined')).toMatchObject(declined)
    expect(await press(shop, page)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('a card still pays after ten declines', { tags: 'full' }, async () => {
    const shop = openShop()
    const page = shop.newPage()
    for (let times = 0; times < 10; times += 1)
      expect(await press(shop, page, 'pm_card_chargeDeclined')).toMatchObject(declined)
    expect(await press(shop, page)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('another device can pay with its own card', async () => {
    const shop = openShop()
    expect(await press(shop, shop.newPage(), 'pm_card_chargeDeclined')).toMatchObject(declined)
    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('the same saved card can be retried', async () => {
    const shop = openShop()
    shop.orders.set('order-991', { ...chairs, customer: 'cus_1' })
    let decline: object = { code: 'card_declined', message: 'No.' }
    const card = {
      get decline() {
        return decline
      },
    }
    const saved = shop.stripe.saveCard(card as never, 'cus_1')
    const page = shop.newPage()

    expect(await press(shop, page, saved)).toMatchObject({ status: 'rejected' })

    decline = undefined as never
    expect(await press(shop, page, saved)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('stops card testing after ten PaymentIntents, unless maxIntents is raised', { tags: 'full' }, async () => {
    const shop = openShop()
    const page = shop.newPage()
    for (let times = 0; times < 100; times += 1) await press(shop, page, 'pm_card_chargeDeclined')
    expect(await press(shop, page)).toMatchObject({ status: 'rejected', rejection: { code: 'too-many-tries' } })
    expect(shop.stripe.ledger.charges).toHaveLength(0)
    shop.orders.set('order-991', { ...chairs, maxIntents: 11 })
    expect(await press(shop, page)).toMatchObject(paid)
  })
})

describe('does not charge again days later', () => {
  test('does not charge again from another device after Stripe’s idempotency keys have expired', async () => {
    const shop = openShop()
    await press(shop, shop.newPage())
    await advanceTime(DAY_MS + 1000)
    shop.stripe.forgetKeys()
    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('does not charge again five days after a lost response', { tags: 'full' }, async () => {
    const shop = openShop()
    const offline = losingReplies(shop)
    expect(await press(shop, shop.newPage({ fetch: offline }))).toMatchObject({ status: 'unknown' })
    await advanceTime(5 * DAY_MS)
    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})

describe.each([false, true])(
  '3-D Secure (Stripe accepts another card during the challenge: %s)',
  (changesCardInAction) => {
    const open = (): Shop => openShop({ stripe: { changesCardInAction } })
    const secure = 'pm_card_threeDSecure2Required'

    test('charges once when the customer authenticates', async () => {
      const shop = open()
      const page = shop.newPage()

      const check = addressOf(await press(shop, page, secure))
      expect(shop.stripe.ledger.charges).toHaveLength(0)

      shop.stripe.answerCheck(check, 'yes')
      await settled(reconcile(page))
      expect(await settled(page.find({ kind: 'charge', ...order }))).toMatchObject(paid)
      expect(await press(shop, page)).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
      expect(shop.told).toEqual(['order-991'])
    })

    test('accepts another card after authentication fails', async () => {
      const shop = open()
      const page = shop.newPage()

      shop.stripe.answerCheck(addressOf(await press(shop, page, secure)), 'no')
      await settled(reconcile(page))
      const rejection = { code: 'payment_intent_authentication_failure' }
      expect(await settled(page.find({ kind: 'charge', ...order }))).toMatchObject({ status: 'rejected', rejection })
      expect(await press(shop, page)).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    })

    test('charges once when authentication fails and then succeeds', async () => {
      const shop = open()
      const page = shop.newPage()

      const first = addressOf(await press(shop, page, secure))
      shop.stripe.answerCheck(first, 'no')
      const second = addressOf(await press(shop, page, secure))
      shop.stripe.answerCheck(second, 'yes')
      // A late result for the first challenge.
      shop.stripe.answerCheck(first, 'no')
      for (const event of shop.stripe.events) await shop.payments.handle(await shop.stripe.webhook(event))
      expect(await press(shop, page)).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
      expect(shop.told).toEqual(['order-991'])
    })

    test('charges once when the customer pays on one device, then authenticates on another', async () => {
      const shop = open()
      const phone = shop.newPage()

      const check = addressOf(await press(shop, phone, secure))
      expect(await press(shop, shop.newPage())).toMatchObject(paid)

      shop.stripe.answerCheck(check, 'yes')
      await settled(reconcile(phone))
      expect(await settled(phone.find({ kind: 'charge', ...order }))).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    })

    test('charges nothing if the order is canceled before the customer authenticates', async () => {
      const shop = open()
      const page = shop.newPage()
      const check = addressOf(await press(shop, page, secure))
      expect(await settled(shop.payments.cancel('order-991'))).toBe('canceled')
      shop.stripe.answerCheck(check, 'yes')
      expect(await press(shop, page)).toMatchObject({ status: 'rejected', rejection: { code: 'canceled' } })
      expect(shop.stripe.ledger.charges).toHaveLength(0)
    })
  },
)

describe('charges once when Stripe replays a cached 500', () => {
  test.each([true, false])(
    'charges once after a cached 500 for the confirm request (card charged: %s)',
    async (afterEffect) => {
      const shop = openShop({ stripe: { faults: [savedFailure(500, { kind: 'confirm', times: 1, afterEffect })] } })
      const page = shop.newPage()
      expect(await press(shop, page)).toMatchObject(paid)
      expect(await press(shop, shop.newPage())).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    },
  )

  test.each([true, false])(
    'charges once after a cached 500 for the create request (PaymentIntent created: %s)',
    async (afterEffect) => {
      const shop = openShop({ stripe: { faults: [savedFailure(500, { kind: 'create', times: 1, afterEffect })] } })
      expect(await press(shop, shop.newPage())).toMatchObject(paid)
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    },
  )
})

test.each([
  ['comes last', true],
  ['is lost', false],
])('two tabs on one journal both report paid when the response for an earlier decline %s', async (_, comes) => {
  const shop = openShop()
  const journal = memoryJournal()
  // The response to the first tab takes ten seconds.
  const slow = (async (url: string, init: RequestInit) => {
    const response = await shop.payments.handle(new Request(url, init))
    await new Promise((resolve) => setTimeout(resolve, 10_000))
    if (!comes) throw new TypeError('fetch failed')
    return response
  }) as typeof fetch
  const paymentMethod = shop.stripe.token('pm_card_chargeDeclined')
  const first = shop.newPage({ journal, fetch: slow }).charge({ ...chairs, paymentMethod }, order)

  await advanceTime(1000)
  const second = shop.newPage({ journal })
  const pressed = second.charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }, order)
  await advanceTime(1000)
  expect(await pressed).toMatchObject(paid)
  expect(await settled(first)).toMatchObject(paid)
  expect(await settled(second.find({ kind: 'charge', ...order }))).toMatchObject(paid)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test(
  'never charges a card submitted offline after the customer has switched to another card',
  { tags: 'full' },
  async () => {
    const shop = openShop()
    let isOffline = true
    const fetch = (async (url: string, init: RequestInit) => {
      if (isOffline) throw new TypeError('fetch failed')
      return await shop.payments.handle(new Request(url, init))
    }) as typeof globalThis.fetch
    const page = shop.newPage({ fetch })

    expect(await press(shop, page)).toMatchObject({ status: 'unknown' })

    isOffline = false
    expect(await press(shop, page, 'pm_card_chargeDeclined')).toMatchObject({ status: 'rejected' })

    page.start()
    await advanceTime(3_600_000)
    expect(shop.stripe.ledger.charges).toHaveLength(0)
    await page.close()
  },
)

test('does not send a week-old payment attempt on the next visit', { tags: 'full' }, async () => {
  const shop = openShop()
  let isOffline = true
  const fetch = (async (url: string, init: RequestInit) => {
    if (isOffline) throw new TypeError('fetch failed')
    return await shop.payments.handle(new Request(url, init))
  }) as typeof globalThis.fetch
  const page = shop.newPage({ fetch })
  shop.orders.set('order-991', { ...chairs, customer: 'cus_1' })
  const saved = shop.stripe.saveCard('pm_card_visa', 'cus_1')

  expect(await press(shop, page, saved)).toMatchObject({ status: 'unknown' })

  await advanceTime(7 * DAY_MS)
  isOffline = false
  page.start()
  await advanceTime(3_600_000)
  expect(shop.stripe.ledger.charges).toHaveLength(0)
  expect(await press(shop, page, saved)).toMatchObject(paid)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
  await page.close()
})

test('a click pays although the same charge has expired in a closed tab', async () => {
  const shop = openShop()
  const journal = memoryJournal()
  const params = { ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }
  const tab = shop.newPage({ journal, fetch: async () => Response.json({}, { status: 429 }) })
  await settled(tab.charge(params, order))
  await tab.close()
  await advanceTime(2 * HOUR_MS)

  const outcome = await settled(shop.newPage({ journal }).charge(params, order))

  expect(outcome).toMatchObject({ status: 'succeeded' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('pays an invoice that is five days old', async () => {
  const shop = openShop()
  const paymentMethod = shop.stripe.token('pm_card_visa')
  const eventAtMs = Date.now() - 5 * DAY_MS
  expect(await settled(shop.newPage().charge({ ...chairs, paymentMethod }, { ...order, eventAtMs }))).toMatchObject(
    paid,
  )
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('charges once when a guest loses the response, signs in and pays again', { tags: 'full' }, async () => {
  const shop = openShop()
  const offline = losingReplies(shop)
  await press(shop, shop.newPage({ fetch: offline }))
  expect(await press(shop, shop.newPage({ scope: 'user-7' }))).toMatchObject(paid)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

describe('an off-session charge of a saved card', () => {
  const rent = (shop: Shop, card: string) => async (): Promise<unknown> => {
    const paymentMethod = card.startsWith('pm_card') ? shop.stripe.saveCard(card, 'cus_1') : card
    return await settled(shop.payments.charge('order-991', { ...chairs, customer: 'cus_1', paymentMethod }))
  }

  test('charges once, however often the job runs', async () => {
    const shop = openShop({ stripe: { faults: [loseResponse({ kind: 'confirm', times: 1 })] } })
    const job = rent(shop, shop.stripe.saveCard('pm_card_visa', 'cus_1'))

    expect(await job()).toMatchObject({ status: 'paid' })

    await advanceTime(3 * DAY_MS)
    expect(await job()).toMatchObject({ status: 'paid' })
    expect(shop.stripe.ledger.charges).toMatchObject([{ customer: 'cus_1', amount: 5000 }])

    const confirm = shop.stripe.ledger.requests.find(({ kind }) => kind === 'confirm')
    expect(Object.fromEntries(new URLSearchParams(confirm?.body))).toMatchObject({
      off_session: 'true',
      // Stripe requires it even for a card that needs no redirect.
      return_url: 'https://shop.example/thanks',
    })
  })

  /** Kills the worker while this request is in flight and starts another process. The job does not run again. */
  async function dieAt(shop: Shop, kind: 'create' | 'confirm', card = 'pm_card_visa'): Promise<StripePayments> {
    const fetch = (async (url: string, init: RequestInit) => {
      const isHere = init.method === 'POST' && url.endsWith('/confirm') === (kind === 'confirm')
      return await (isHere ? new Promise<Response>(() => {}) : shop.stripe.fetch(url, init))
    }) as typeof globalThis.fetch
    const worker = shop.newBackend({ fetch })
    const paymentMethod = shop.stripe.saveCard(card, 'cus_1')
    void worker.charge('order-991', { ...chairs, customer: 'cus_1', paymentMethod })
    await advanceTime(100)
    const next = shop.newBackend()
    next.start()
    expect(await settled(next.find('order-991'))).toEqual({ status: 'checking' })
    return next
  }

  test.each(['create', 'confirm'] as const)(
    'completes without rerunning the job after a worker dies during the %s request',
    async (kind) => {
      const shop = openShop()
      const next = await dieAt(shop, kind)
      await advanceTime(200_000)
      expect(await settled(next.find('order-991'))).toMatchObject({ status: 'paid' })
      expect(shop.told).toEqual(['order-991'])
      expect(shop.stripe.ledger.charges).toMatchObject([{ customer: 'cus_1', amount: 5000 }])
    },
  )

  test('runs onFailed and does not retry if the card is declined after the worker died', { tags: 'full' }, async () => {
    const shop = openShop()
    await dieAt(shop, 'confirm', 'pm_card_chargeDeclined')
    await advanceTime(10 * DAY_MS)
    expect(shop.failed).toEqual(['order-991: generic_decline'])
    expect(shop.stripe.ledger.requests.filter(({ kind }) => kind === 'confirm')).toHaveLength(1)
  })

  test('does not resume the charge after the order is canceled', { tags: 'full' }, async () => {
    const shop = openShop()
    const next = await dieAt(shop, 'confirm')
    expect(await settled(next.cancel('order-991'))).toBe('canceled')
    await advanceTime(DAY_MS)
    expect(shop.stripe.ledger.charges).toEqual([])
  })

  test('can use another card after Stripe rejects an unknown one', async () => {
    const shop = openShop()
    expect(await rent(shop, 'pm_unknown')()).toEqual({ status: 'declined', code: 'new-card-needed' })
    expect(await rent(shop, 'pm_card_visa')()).toMatchObject({ status: 'paid' })
  })

  test('lets the customer pay in the browser after a decline with authentication_required', async () => {
    const shop = openShop()
    shop.orders.set('order-991', { ...chairs, customer: 'cus_1' })
    const job = rent(shop, shop.stripe.saveCard('pm_card_authenticationRequired', 'cus_1'))

    expect(await job()).toEqual({ status: 'declined', code: 'authentication_required' })
    expect(await job()).toEqual({ status: 'declined', code: 'authentication_required' })
    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect(await job()).toMatchObject({ status: 'paid' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})

test('returns the last known status when the deadline passes during a status check', async () => {
  const shop = openShop()
  let isSlow = false
  const fetch = (async (url: string, init: RequestInit) => {
    if (isSlow) await new Promise((resolve) => setTimeout(resolve, 20_000))
    return await shop.payments.handle(new Request(url, init))
  }) as typeof globalThis.fetch
  const page = shop.newPage({ fetch })
  const paymentMethod = shop.stripe.token('pm_sepaDebit_successDelayed_de')
  const charge = (): Promise<Outcome> => page.charge({ ...chairs, paymentMethod }, { ...order, deadlineMs: 5000 })

  expect(await settled(charge())).toMatchObject({ status: 'accepted' })

  isSlow = true
  expect(await settled(charge())).toMatchObject({ status: 'accepted' })
  await page.close()
})

test('polls Stripe at most once a second, however often pages poll', async () => {
  const shop = openShop()
  const page = shop.newPage()

  addressOf(await press(shop, page, 'pm_card_threeDSecure2Required'))
  const asked = shop.stripe.ledger.requests.length
  for (let times = 0; times < 20; times += 1) await shop.ask('charges/order-991')
  expect(shop.stripe.ledger.requests).toHaveLength(asked + 1)

  await advanceTime(1000)
  await shop.ask('charges/order-991')
  expect(shop.stripe.ledger.requests).toHaveLength(asked + 2)
})

describe('the price', () => {
  test('charges nothing if the page shows a different price than the order', async () => {
    const shop = openShop()
    const outcome = await press(shop, shop.newPage(), 'pm_card_visa', { amount: 4000 })
    expect(outcome).toMatchObject({ status: 'rejected', rejection: { code: 'price-changed' } })
    expect(shop.stripe.ledger.charges).toHaveLength(0)
  })

  test('charges nothing if the page has shown the same amount in another currency', async () => {
    const shop = openShop()

    const outcome = await press(shop, shop.newPage(), 'pm_card_visa', { currency: 'usd' })

    expect(outcome).toMatchObject({ status: 'rejected', rejection: { code: 'price-changed' } })
    expect(shop.stripe.ledger.charges).toEqual([])
  })

  test('charges the new price once if the price changes between attempts', async () => {
    const shop = openShop()
    const page = shop.newPage()
    await press(shop, page, 'pm_card_chargeDeclined')
    shop.orders.set('order-991', { ...chairs, amount: 6000 })
    expect(await press(shop, page, 'pm_card_visa', { amount: 6000 })).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 6000 }])
  })

  test('keeps the order paid if the price changes after the payment', async () => {
    const shop = openShop()
    await press(shop, shop.newPage())
    shop.orders.set('order-991', { ...chairs, amount: 6000 })
    expect(await press(shop, shop.newPage(), 'pm_card_visa', { amount: 6000 })).toMatchObject(paid)
    expect(await press(shop, shop.newPage(), 'pm_card_visa', { amount: 5000 })).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toMatchObject([{ amount: 5000 }])
  })

  test('a paid order stays paid when its price is shown in another currency', async () => {
    const shop = openShop()
    await press(shop, shop.newPage())
    const inPesos = { amount: 100_000, currency: 'mxn' }

    shop.orders.set('order-991', inPesos)

    expect(await press(shop, shop.newPage(), 'pm_card_visa', inPesos)).toMatchObject(paid)
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })
})

test('runs onPaid once when two backends on one journal see a payment at once', async () => {
  const calls: string[] = []
  const onPaid = async (id: string): Promise<void> => {
    calls.push(id)
    await new Promise((resolve) => setTimeout(resolve, 2000))
  }
  const shop = openShop({ backend: { onPaid } })
  const other = shop.newBackend()
  const paymentMethod = shop.stripe.token('pm_card_visa')
  const pressed = shop.newPage().charge({ ...chairs, paymentMethod }, order)

  await advanceTime(500)
  expect(calls).toHaveLength(1)

  other.start()
  await advanceTime(120_000)
  expect(await pressed).toMatchObject(paid)
  expect(calls).toEqual(['order-991'])
  await other.close()
})

test('reports paid while onPaid fails for a day, and retries onPaid until it succeeds', { tags: 'full' }, async () => {
  let isBroken = true
  const done: string[] = []
  const shop = openShop({
    backend: {
      onPaid(id) {
        if (isBroken) throw new Error('The warehouse is down.')
        done.push(id)
      },
    },
  })
  shop.payments.start()

  expect(await press(shop, shop.newPage())).toMatchObject(paid)

  await advanceTime(DAY_MS)
  expect(await press(shop, shop.newPage())).toMatchObject(paid)
  expect(shop.errors.length).toBeGreaterThan(24)

  isBroken = false
  await advanceTime(61 * 60_000)
  expect(done).toEqual(['order-991'])
  expect(shop.stripe.ledger.charges).toHaveLength(1)
  await shop.payments.close()
})

test('a backend that lost its journal does not charge again on the same day', async () => {
  const shop = openShop()
  const page = shop.newPage()

  // Two intents: one waits for 3-D Secure, the other is paid.
  addressOf(await press(shop, page, 'pm_card_threeDSecure2Required'))
  expect(await press(shop, page)).toMatchObject(paid)

  shop.payments = shop.newBackend({ journal: memoryJournal() })
  expect(await press(shop, shop.newPage())).toMatchObject(paid)

  // With another price the key does not find the intent, and search lags. Listing recent intents finds it.
  shop.payments = shop.newBackend({ journal: memoryJournal() })
  shop.orders.set('order-991', { ...chairs, amount: 6000 })
  expect(await press(shop, page, 'pm_card_visa', { amount: 6000 })).toMatchObject(paid)
  expect(await press(shop, shop.newPage(), 'pm_card_visa', { amount: 6000 })).toMatchObject(paid)
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('keeps equal order IDs of two scopes apart on one Stripe account', async () => {
  const shop = openShop()
  await press(shop, shop.newPage())
  shop.payments = shop.newBackend({ scope: 'other-shop/test' })
  await press(shop, shop.newPage())
  expect(shop.stripe.ledger.charges).toHaveLength(2)
})

describe('a webhook', () => {
  const secure = 'pm_card_threeDSecure2Required'

  /** The customer has passed 3-D Secure but never returns to the page. */
  async function answered(): Promise<{ shop: Shop; send: (of?: object) => Promise<number> }> {
    const shop = openShop()
    const check = addressOf(await press(shop, shop.newPage(), secure))
    shop.stripe.answerCheck(check, 'yes')
    const event = shop.stripe.events.find(({ type }) => type === 'payment_intent.succeeded')
    if (!event) throw new Error('Nothing was paid.')
    const send = async (options = {}): Promise<number> =>
      (await shop.payments.handle(await shop.stripe.webhook(event, options))).status
    return { shop, send }
  }

  test('runs onPaid once when a webhook is delivered three times', async () => {
    const { shop, send } = await answered()
    expect(await Promise.all([send(), send(), send()])).toEqual([200, 200, 200])
    expect(await send()).toBe(200)
    expect(shop.told).toEqual(['order-991'])
  })

  test('runs onPaid once when the webhook arrives before the confirm response', async () => {
    const answers: Promise<Response>[] = []
    const shop = openShop({
      stripe: {
        // Events are emitted at once; the confirm response takes another second.
        faults: [delay(1000, { kind: 'confirm' })],
        onEvent: (event) =>
          void answers.push(shop.stripe.webhook(event).then(async (request) => await shop.payments.handle(request))),
      },
    })

    expect(await press(shop, shop.newPage())).toMatchObject(paid)
    expect((await settled(Promise.all(answers))).map(({ status }) => status)).toEqual([200, 200])
    expect(shop.told).toEqual(['order-991'])
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('ignores a late webhook about an earlier failure once the order is paid', async () => {
    const { shop, send } = await answered()

    await send()
    const first = shop.stripe.events[0]
    if (!first) throw new Error('Nothing happened.')
    const old = { ...first, type: 'payment_intent.payment_failed' }
    expect((await shop.payments.handle(await shop.stripe.webhook(old))).status).toBe(200)
    expect(await shop.payments.find('order-991')).toMatchObject({ status: 'paid' })
    expect(shop.told).toEqual(['order-991'])
  })

  test('rejects a forged or ten-minute-old webhook', async () => {
    const { shop, send } = await answered()
    expect(await send({ secret: 'whsec_other' })).toBe(400)
    expect(await send({ signedAtMs: Date.now() - 600_000 })).toBe(400)
    expect(shop.told).toEqual([])
  })

  test('responds with 200 and ignores a webhook for a subscription or another shop', async () => {
    const { shop } = await answered()
    const asked = shop.stripe.ledger.requests.length
    const intent = { id: 'pi_9', object: 'payment_intent', status: 'succeeded', metadata: {} }
    const event = shop.stripe.events[0]
    if (!event) throw new Error('Nothing happened.')

    for (const object of [intent, { ...intent, metadata: { billonce_key: 'k' } }, { object: 'invoice' }]) {
      const request = await shop.stripe.webhook({ ...event, data: { object } })
      expect((await shop.payments.handle(request)).status).toBe(200)
    }
    expect(shop.stripe.ledger.requests).toHaveLength(asked)
    expect(shop.told).toEqual([])
  })

  test('start() polls for the 3-D Secure result if no webhook arrives', async () => {
    const { shop } = await answered()
    shop.payments.start()
    await advanceTime(60_000)
    expect(shop.told).toEqual(['order-991'])
    await shop.payments.close()
  })
})
