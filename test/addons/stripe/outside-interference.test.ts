/**
 * Outside interference with an order: support using the CLI, an older version on the same journal, a lost journal, a reused
 * order ID. Only the status at Stripe changes an order.
 */
import { createBillingClient, memoryJournal } from 'billonce'
import type { Outcome } from 'billonce'
import { reconcile, recordEvidence } from 'billonce/admin'
import type { EvidenceInput } from 'billonce/admin'
import { loseRequest, status } from 'billonce/testing'
import { describe, expect, test, vi } from 'vitest'
import { advance } from '../../../src/core/model/entry/transitions.ts'
import { casesOfRun, isFull } from '../../support/length.ts'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { chairs, endAsFirstVersion, entryOf, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

const DAY_MS = 86_400_000
const HOUR_MS = 3_600_000
const checked = 'pm_card_threeDSecure2Required'

async function press(shop: Shop, card = 'pm_card_visa', amount: number = chairs.amount): Promise<Outcome> {
  const paymentMethod = shop.stripe.token(card)
  return await settled(shop.newPage().charge({ ...chairs, amount, paymentMethod }, order))
}

/** Starts 3-D Secure and returns a function that passes or fails it. */
async function opened(shop: Shop): Promise<(answer: 'yes' | 'no') => void> {
  const { nextAction } = (await press(shop, checked)) as { nextAction?: { url: string } }
  const url = nextAction?.url ?? expect.fail('The bank asks for nothing.')
  return (answer) => void shop.stripe.answerCheck(url, answer)
}

const decision = { source: 'decision', by: 'Ada', why: 'seen in the Dashboard' } as const
const receiptOf = (shop: Shop): { readonly id: string; readonly status: string } => ({
  id: String(shop.stripe.events.at(-1)?.data.object['id']),
  status: 'succeeded',
  ...chairs,
})

/** Records evidence as support would, with the current version. */
async function say(shop: Shop, evidence: EvidenceInput): Promise<void> {
  const { key = '' } = (await entryOf(shop)) ?? {}
  const supportClient = createBillingClient({
    baseUrl: 'https://api.stripe.com',
    endpoint: 'stripe',
    scope: 'shop/test',
    journal: shop.journal,
    fetch: () => expect.fail('Support sends nothing.'),
  })
  await settled(recordEvidence(supportClient, { key }, evidence))
  const lookUp = (): { found: 'applied'; receipt: object } => ({ found: 'applied', receipt: receiptOf(shop) })
  expect(await settled(reconcile(supportClient, lookUp))).toMatchObject({ total: 0 })
}

describe('support marks an order as not paid during 3-D Secure', () => {
  const rejection = { kind: 'not-applied', status: 0, behindKey: true } as const
  const ways = {
    'the current release': async (shop: Shop) => await say(shop, { ...decision, found: 'not-applied' }),
    'the first release': async (shop: Shop) =>
      await endAsFirstVersion(shop, { ...decision, found: 'not-applied', rejection, atMs: Date.now() }),
    'the first release, days ago': async (shop: Shop) => {
      await endAsFirstVersion(shop, { ...decision, found: 'not-applied', rejection, atMs: Date.now() })
      await advanceTime(2 * DAY_MS)
    },
  }

  test.each(casesOfRun(Object.entries(ways)))(
    'with %s: another card pays, and the challenge is canceled',
    async (_name, sayNo) => {
      const shop = openShop()
      const answer = await opened(shop)
      await sayNo(shop)
      expect(await press(shop)).toMatchObject({ status: 'succeeded' })
      answer('yes')
      expect(shop.stripe.ledger.charges).toHaveLength(1)
      expect(shop.told).toEqual(['order-991'])
    },
  )

  test.each(Object.entries(ways))('with %s: the order is paid if the customer authenticates', async (_name, sayNo) => {
    const shop = openShop()
    const answer = await opened(shop)
    await sayNo(shop)
    answer('yes')
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    expect(shop.told).toEqual(['order-991'])
  })
})

describe('runs onPaid once when support records a payment before the backend sees it', () => {
  const ways = {
    'the current release': async (shop: Shop) =>
      await say(shop, { ...decision, found: 'applied', receipt: receiptOf(shop) }),
    'the first release': async (shop: Shop) => {
      const reply = receiptOf(shop)
      await endAsFirstVersion(shop, {
        source: 'look-up',
        found: 'applied',
        receipt: { id: reply.id, reply: { ...reply } },
        atMs: Date.now(),
      })
    },
  }

  test('runs onPaid once when support records the payment while start() is running', { tags: 'full' }, async () => {
    const shop = openShop()
    const answer = await opened(shop)
    shop.payments.start()

    await advanceTime(1000)
    answer('yes')
    await ways['the current release'](shop)
    await advanceTime(5 * 60_000)
    expect(shop.told).toEqual(['order-991'])
    expect(await settled(shop.payments.find('order-991'))).toMatchObject({ status: 'paid' })

    await advanceTime(DAY_MS)
    expect(shop.told).toEqual(['order-991'])
    await shop.payments.close()
  })

  test.each(Object.entries(ways))(
    'runs onPaid once when support records the payment with %s before the webhook arrives',
    async (_name, sayYes) => {
      const shop = openShop()
      const answer = await opened(shop)
      answer('yes')
      await sayYes(shop)
      const event = shop.stripe.events.at(-1) ?? expect.fail('Nothing happened.')
      expect((await settled(shop.payments.handle(await shop.stripe.webhook(event)))).status).toBe(200)
      expect(shop.told).toEqual(['order-991'])
    },
  )
})

describe('a saved card that Stripe rejects with 400', { tags: 'full' }, () => {
  test('does not retry the card in the background after returning "declined"', async () => {
    const shop = openShop()
    let refuses = true
    const fetch = (async (url: string, init: RequestInit) => {
      if (!refuses || !url.endsWith('/confirm')) return await shop.stripe.fetch(url, init)
      const error = { type: 'invalid_request_error', code: 'card_decline_rate_limit_exceeded', message: 'Too often.' }
      return Response.json({ error }, { status: 400 })
    }) as typeof globalThis.fetch
    const payments = shop.newBackend({ fetch })
    const rent = { ...chairs, customer: 'cus_1', paymentMethod: shop.stripe.saveCard('pm_card_visa', 'cus_1') }

    expect(await settled(payments.charge('rent-7', rent))).toMatchObject({ status: 'declined' })

    payments.start()
    const waitMs = isFull ? DAY_MS : DAY_MS / 8
    await advanceTime(waitMs)
    refuses = false
    await advanceTime(waitMs)
    expect(shop.stripe.ledger.charges).toHaveLength(0)
    expect(shop.failed).toHaveLength(0)
    expect(await settled(payments.charge('rent-7', rent))).toMatchObject({ status: 'paid' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
    await payments.close()
  })

  test('runs onFailed once if the worker has died', async () => {
    const shop = openShop()
    const error = { type: 'invalid_request_error', code: 'payment_method_mandate_missing', message: 'No mandate.' }
    const rent = { ...chairs, customer: 'cus_1', paymentMethod: shop.stripe.saveCard('pm_card_visa', 'cus_1') }
    const dead = (async (url: string, init: RequestInit) =>
      url.endsWith('/payment_intents')
        ? await shop.stripe.fetch(url, init)
        : await new Promise(() => {})) as typeof fetch
    void shop.newBackend({ fetch: dead }).charge('rent-7', rent)

    await advanceTime(1000)
    const refusing = (async (url: string, init: RequestInit) =>
      url.endsWith('/confirm')
        ? Response.json({ error }, { status: 400 })
        : await shop.stripe.fetch(url, init)) as typeof fetch
    const payments = shop.newBackend({ fetch: refusing })
    payments.start()
    await advanceTime(2 * DAY_MS)
    expect(shop.failed).toEqual(['rent-7: new-card-needed'])
    await payments.close()
  })
})

describe('after the journal is lost', () => {
  const anew = (shop: Shop): void => {
    shop.payments = shop.newBackend({ journal: memoryJournal() })
  }

  test('does not charge a paid order again when its price has changed', async () => {
    const shop = openShop()
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
    await advanceTime(5 * 60_000)
    anew(shop)
    shop.orders.set('order-991', { ...chairs, amount: 6000 })
    expect(await press(shop, 'pm_card_visa', 6000)).toMatchObject({ status: 'succeeded' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test.each([{ createdAt: new Date(Date.now() - DAY_MS) }, { createdAt: '2026-12-01T10:00:00Z' }, {}])(
    'finds a days-old payment at Stripe (%o)',
    async (more) => {
      const shop = openShop()

      expect(await press(shop)).toMatchObject({ status: 'succeeded' })

      await advanceTime(3 * DAY_MS)
      anew(shop)
      shop.orders.set('order-991', { ...chairs, ...more })
      expect(await (await settled(shop.ask('charges/order-991'))).json()).toMatchObject({ status: 'succeeded' })

      anew(shop)
      expect(await press(shop)).toMatchObject({ status: 'succeeded' })
      expect(shop.stripe.ledger.charges).toHaveLength(1)
    },
  )

  test('lists intents by date to find a days-old payment where search is unavailable', async () => {
    const shop = openShop({ stripe: { hasSearch: false } })
    const createdAt = new Date()

    expect(await press(shop)).toMatchObject({ status: 'succeeded' })

    await advanceTime(3 * DAY_MS)
    anew(shop)
    shop.orders.set('order-991', { ...chairs, createdAt })
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('neither reports "not paid" nor charges while Stripe is unreachable', { tags: 'full' }, async () => {
    const shop = openShop()

    expect(await press(shop)).toMatchObject({ status: 'succeeded' })

    await advanceTime(3 * DAY_MS)
    anew(shop)
    shop.stripe.faults.add(loseRequest({ kind: 'search' }))
    shop.stripe.faults.add(loseRequest({ kind: 'list' }))
    expect((await settled(shop.ask('charges/order-991'))).status).toBe(503)
    expect(await press(shop)).toMatchObject({ status: 'unknown' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('a webhook restores an order whose debit was processing', async () => {
    const shop = openShop()

    expect(await press(shop, 'pm_sepaDebit_successDelayed_de')).toMatchObject({ status: 'accepted' })

    anew(shop)
    await advanceTime(3 * DAY_MS)
    shop.stripe.settle(String(shop.stripe.events.at(-1)?.data.object['id']), 'succeeded')
    const event = shop.stripe.events.at(-1) ?? expect.fail('Nothing happened.')
    expect((await settled(shop.payments.handle(await shop.stripe.webhook(event)))).status).toBe(200)
    expect(shop.told).toEqual(['order-991'])
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('skips the Stripe search for an earlier payment if the journal is old or the order is new', async () => {
    const shop = openShop()
    await advanceTime(31 * DAY_MS)
    await press(shop)
    shop.orders.set('order-992', { ...chairs, createdAt: new Date() })
    const paymentMethod = shop.stripe.token('pm_card_visa')
    await settled(shop.newPage().charge({ ...chairs, paymentMethod }, { operationId: 'order-992' }))
    expect(shop.stripe.ledger.requests.map(({ kind }) => kind)).toEqual(['create', 'confirm', 'create', 'confirm'])
  })
})

describe('a reused order ID', () => {
  test.each([
    ['of another customer', { ...chairs, customer: 'cus_2' }],
    ['for far more', { ...chairs, customer: 'cus_1', amount: 500_000 }],
  ])('%s: returns other-payment and charges nothing', async (_name, next) => {
    const shop = openShop()
    shop.orders.set('order-991', { ...chairs, customer: 'cus_1' })

    expect(await press(shop)).toMatchObject({ status: 'succeeded' })

    shop.orders.set('order-991', next)
    expect(await press(shop, 'pm_card_visa', next.amount)).toMatchObject({
      status: 'rejected',
      rejection: { code: 'other-payment' },
    })
    expect(String(shop.errors[0])).toMatch(/5000.*eur.*was paid by pi_/)
    expect(await (await settled(shop.ask('charges/order-991'))).json()).toMatchObject({ code: 'other-payment' })
    expect(shop.stripe.ledger.charges).toHaveLength(1)
  })

  test('does not count a guest who has signed in as another customer', async () => {
    const shop = openShop()
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
    shop.orders.set('order-991', { ...chairs, customer: 'cus_1' })
    expect(await press(shop)).toMatchObject({ status: 'succeeded' })
  })
})

test('an order that never reached Stripe expires, and can be paid later', { tags: 'full' }, async () => {
  const shop = openShop()
  const down = loseRequest()
  shop.stripe.faults.add(down)
  const pressed = press(shop)

  await advanceTime(30_000)
  shop.stripe.faults.remove(down)
  await shop.payments.close()
  await pressed
  expect((await entryOf(shop))?.state).toBe('pending')

  shop.payments = shop.newBackend()
  await advanceTime(3 * HOUR_MS)
  shop.payments.start()
  await advanceTime(1000)
  expect((await entryOf(shop))?.state).toBe('rejected')
  expect(await press(shop)).toMatchObject({ status: 'succeeded' })
  await shop.payments.close()
})

test('an order that support canceled before it reached Stripe can be paid later', async () => {
  const shop = openShop({ stripe: { faults: [loseRequest({ times: 1000 })] } })
  await press(shop)
  const entry = (await entryOf(shop)) ?? expect.fail('There is no entry.')
  expect(await shop.journal.replace(advance(entry, { kind: 'canceled', by: 'caller' }, Date.now()))).toBe(true)
  shop.stripe.faults.clear()
  expect(await press(shop)).toMatchObject({ status: 'succeeded' })
})

test('reports success when a retry after a decline reaches a backend with a different returnUrl', async () => {
  const shop = openShop({ stripe: { latencyMs: 4000 } })

  expect(await press(shop, 'pm_card_chargeDeclined')).toMatchObject({ status: 'rejected' })

  let isFirst = true
  const other = shop.newBackend({ returnUrl: 'https://shop.example/other' })
  const fetch = (async (url: string, init: RequestInit) => {
    const answer = (isFirst ? shop.payments : other).handle(new Request(url, init))
    if (!isFirst) return await answer
    isFirst = false
    return await new Promise<never>((_, reject) => setTimeout(() => reject(new TypeError('fetch failed')), 2000))
  }) as typeof globalThis.fetch
  const paymentMethod = shop.stripe.token('pm_card_visa')
  const outcome = await settled(shop.newPage({ fetch }).charge({ ...chairs, paymentMethod }, order))
  expect(outcome).toMatchObject({ status: 'succeeded' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('charges the new card, not the unsent one, when a closed page is reopened within an hour', async () => {
  const shop = openShop()
  const journal = memoryJournal()
  const token = shop.stripe.token('pm_card_visa')
  const isDown = (async () => await Promise.reject(new TypeError('fetch failed'))) as typeof fetch
  const closed = shop.newPage({ journal, fetch: isDown })
  const pressed = closed.charge({ ...chairs, paymentMethod: token }, order)

  await advanceTime(1000)
  await Promise.all([settled(closed.close()), pressed.catch(() => {})])
  const page = shop.newPage({ journal })
  expect(await page.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown' })

  const paymentMethod = shop.stripe.token('pm_card_mastercard')
  expect(await settled(page.charge({ ...chairs, paymentMethod }, order))).toMatchObject({ status: 'succeeded' })

  await settled(page.resume())
  const confirms = shop.stripe.ledger.requests.filter(({ kind }) => kind === 'confirm')
  expect(confirms.map(({ body }) => new URLSearchParams(body).get('confirmation_token'))).toEqual([paymentMethod])
})

test('reports unknown while the first card may have paid and the second is rate-limited', async () => {
  const shop = openShop()
  let isDown = false
  const fetch = (async (url: string, init: RequestInit) => {
    if (isDown) return new Response('{}', { status: 429, headers: { 'retry-after': '60' } })
    await shop.payments.handle(new Request(url, init))
    throw new TypeError('fetch failed')
  }) as typeof globalThis.fetch
  const page = shop.newPage({ fetch })
  const pay = async (card: string): Promise<Outcome> =>
    await settled(page.charge({ ...chairs, paymentMethod: shop.stripe.token(card) }, { ...order, deadlineMs: 5000 }))

  expect(await pay('pm_card_visa')).toMatchObject({ status: 'unknown' })

  isDown = true
  expect(await pay('pm_card_mastercard')).toMatchObject({ status: 'unknown' })
  expect(await page.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test(
  'runs at most four hanging onPaid calls at a time, and completes all ten in the end',
  { tags: 'full' },
  async () => {
    let running = 0
    let most = 0
    let isDown = true
    const told: string[] = []
    const onPaid = async (id: string): Promise<void> => {
      running += 1
      most = Math.max(most, running)
      if (isDown) await new Promise((resolve) => setTimeout(resolve, 60_000))
      running -= 1
      if (isDown) throw new Error('The mail server is down.')
      told.push(id)
    }
    const shop = openShop({ backend: { onPaid } })
    shop.payments.start()
    const ids = Array.from({ length: 10 }, (_, index) => `order-${index}`)
    for (const id of ids) shop.orders.set(id, chairs)
    const page = shop.newPage()
    const pay = async (operationId: string): Promise<Outcome> =>
      await page.charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }, { operationId })

    const outcomes = await settled(Promise.all(ids.map(pay)))
    expect(new Set(outcomes.map(({ status }) => status))).toEqual(new Set(['succeeded']))

    await advanceTime(10 * 60_000)
    expect(most).toBe(4)

    isDown = false
    await advanceTime(10 * 60_000)
    expect(told.toSorted()).toEqual(ids)
    await shop.payments.close()
  },
)

test('retries onPaid within seconds after a deadlock', async () => {
  const calls: number[] = []
  const onPaid = (): void => {
    calls.push(Date.now())
    if (calls.length < 3) throw Object.assign(new Error('deadlock detected'), { code: '40P01' })
  }
  const shop = openShop({ backend: { onPaid } })

  expect(await press(shop)).toMatchObject({ status: 'succeeded' })

  await advanceTime(10_000)
  expect(calls).toHaveLength(3)
  expect(shop.errors).toEqual([])
})

describe('Stripe rejects the confirm with 400', () => {
  const refusing = (shop: Shop, error: object): typeof fetch =>
    (async (url: string, init: RequestInit) =>
      url.endsWith('/confirm')
        ? Response.json({ error: { type: 'invalid_request_error', ...error } }, { status: 400 })
        : await shop.stripe.fetch(url, init)) as typeof fetch

  test.each([{ param: 'statement_descriptor' }, { code: 'testmode_charges_only' }])(
    'returns not-possible for %o',
    async (error) => {
      const shop = openShop()
      shop.payments = shop.newBackend({ fetch: refusing(shop, error) })
      expect(await press(shop)).toMatchObject({ status: 'rejected', rejection: { code: 'not-possible' } })
      expect(String(shop.errors[0])).toContain(Object.values(error)[0])
    },
  )

  test.each([{ param: 'payment_method' }, { code: 'payment_method_mandate_missing' }, {}])(
    'returns new-card-needed for %o',
    async (error) => {
      const shop = openShop()
      shop.payments = shop.newBackend({ fetch: refusing(shop, error) })
      expect(await press(shop)).toMatchObject({ status: 'rejected', rejection: { code: 'new-card-needed' } })
    },
  )
})

test('does not run onFailed when the shop cancels a processing debit', { tags: 'full' }, async () => {
  const shop = openShop()
  expect(await press(shop, 'pm_sepaDebit_successDelayed_de')).toMatchObject({ status: 'accepted' })
  expect(await settled(shop.payments.cancel('order-991'))).toBe('canceled')
  shop.payments.start()
  await advanceTime(DAY_MS)
  expect(shop.failed).toEqual([])
  await shop.payments.close()
})

test('does not replace the intent of a Checkout Session, and reports why to onError', async () => {
  const shop = openShop()
  const { id: intent } = shop.stripe.checkout(chairs)
  shop.orders.set('order-991', { ...chairs, intent })
  expect(await press(shop)).toMatchObject({ status: 'rejected', rejection: { code: 'not-possible' } })
  expect(String(shop.errors[0])).toContain('Checkout Session')
  expect(shop.stripe.ledger.charges).toEqual([])
})

test('omits setup_future_usage when it charges a saved card off-session', async () => {
  const shop = openShop()
  const saving = { ...chairs, customer: 'cus_1', stripe: { setup_future_usage: 'off_session' } }
  shop.orders.set('order-991', saving)

  expect(await press(shop, 'pm_card_chargeDeclined')).toMatchObject({ status: 'rejected' })

  const paymentMethod = shop.stripe.saveCard('pm_card_visa', 'cus_1')
  for (const id of ['order-991', 'rent-7'])
    expect(await settled(shop.payments.charge(id, { ...saving, paymentMethod }))).toMatchObject({ status: 'paid' })
  expect(shop.stripe.ledger.charges).toHaveLength(2)
  expect(shop.errors.map(String)).toEqual([expect.stringContaining('setup_future_usage was left out')])
})

test('fails fast on an expired secret key, and reports the error once a minute', async () => {
  const shop = openShop()
  const fetch = (async () => await Promise.resolve(new Response('{}', { status: 401 }))) as typeof globalThis.fetch
  shop.payments = shop.newBackend({ fetch })
  const beganAtMs = Date.now()

  for (let times = 0; times < 3; times += 1)
    expect(await press(shop)).toMatchObject({ status: 'rejected', rejection: { code: 'not-possible' } })
  expect(Date.now() - beganAtMs).toBeLessThan(5000)
  expect(shop.errors).toHaveLength(1)

  await advanceTime(60_000)
  await press(shop)
  expect(shop.errors).toHaveLength(2)
})

test('finds the status of an order whose ID a proxy has URL-decoded', async () => {
  const shop = openShop()
  const operationId = 'INV/2026/0017 100%'
  shop.orders.set(operationId, chairs)
  const paymentMethod = shop.stripe.token('pm_card_visa')
  await settled(shop.newPage().charge({ ...chairs, paymentMethod }, { operationId }))
  for (const path of [encodeURIComponent(operationId), operationId, `${encodeURIComponent(operationId)}/`])
    expect(await (await shop.ask(`charges/${path}`)).json()).toMatchObject({ status: 'succeeded' })
})

test('returns unknown at once and reports one error if the secret key expires mid-payment', async () => {
  const shop = openShop()

  await opened(shop)
  await advanceTime(120_000)
  shop.stripe.faults.add(status(401))
  const beganAtMs = Date.now()
  expect(await press(shop)).toMatchObject({ status: 'unknown' })
  expect(Date.now() - beganAtMs).toBeLessThan(5000)
  expect((await shop.payments.handle(await shop.stripe.webhook(shop.stripe.events[0]!))).status).toBe(500)

  await settled(shop.payments.resume())
  expect(shop.errors.map(String)).toEqual([expect.stringContaining('secretKey')])
})

test('without start(), a webhook gets 503 while onPaid fails, and resume() reruns onPaid', async () => {
  const shop = openShop()
  const mended = shop.payments
  shop.payments = shop.newBackend({ onPaid: () => Promise.reject(new Error('The mail server is down.')) })

  expect(await press(shop)).toMatchObject({ status: 'succeeded' })

  const hear = async (): Promise<number> =>
    (await shop.payments.handle(await shop.stripe.webhook(shop.stripe.events.at(-1)!))).status
  expect(await hear()).toBe(503)

  vi.stubEnv('NEXT_PHASE', 'phase-production-build')
  const building = shop.newBackend({ webhookSecret: '' })
  vi.unstubAllEnvs()
  await settled(building.resume())
  expect(shop.told).toEqual([])

  await settled(mended.resume())
  expect(shop.told).toEqual(['order-991'])
  expect(await hear()).toBe(200)
})

test('a payment takes two Stripe requests, one journal read and four journal writes', async () => {
  const shop = openShop()
  shop.orders.set('order-991', { ...chairs, createdAt: new Date() })

  // The first use of a scope records its callbacks.
  await settled(shop.payments.charge('gift', { amount: 0, currency: 'eur', createdAt: new Date() }))
  const spies = (['history', 'get', 'insert', 'replace'] as const).map((name) => vi.spyOn(shop.journal, name))
  expect(await press(shop)).toMatchObject({ status: 'succeeded' })
  expect(spies.map(({ mock }) => mock.calls.length)).toEqual([0, 1, 1, 3])
  expect(shop.stripe.ledger.requests).toHaveLength(2)
  expect(await entryOf(shop)).toMatchObject({ state: 'succeeded', claim: null })
})
