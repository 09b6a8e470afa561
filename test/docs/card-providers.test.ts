/** Runs the recipes of docs/card-providers.md with the server of docs/browser-checkout.md, and tests the routes' contract. */
import { memoryJournal } from 'billonce'
import { findAlerts, recordEvidence } from 'billonce/admin'
import { createPaymentStore } from 'billonce/browser'
import type { CheckoutRoutesOptions } from 'billonce/checkout'
import { Hono } from 'hono'
import { beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { pass, settled, virtualTime } from '../support/world.ts'
import { PRICE, startShop } from './card-shop.ts'
import type { CardShop } from './card-shop.ts'
import { CHECKOUT_COM, FakeCardProvider, MOLLIE, toMollieError } from './fake-card-provider.ts'
import type { Card, Format, Payment } from './fake-card-provider.ts'
import { textOf } from './markdown.ts'

const PAGES = ['docs/card-providers.md', 'docs/browser-checkout.md']
const MINUTE_MS = 60_000
const ORDER = 'order-991'

const RECIPES = [
  {
    name: 'checkout.com',
    format: CHECKOUT_COM,
    toWebhook: ({ id, body: { reference } }: Payment) =>
      new Request('https://shop.example/webhooks/cards', {
        method: 'POST',
        body: JSON.stringify({ data: { id, reference } }),
      }),
  },
  {
    name: 'mollie',
    format: MOLLIE,
    toWebhook: ({ id, body }: Payment) =>
      new Request(body.webhookUrl, { method: 'POST', body: new URLSearchParams({ id }) }),
  },
]

virtualTime()
beforeEach(() => {
  vi.spyOn(console, 'error').mockImplementation(() => {})
  vi.spyOn(console, 'warn').mockImplementation(() => {})
  return () => void vi.restoreAllMocks()
})

describe.for(RECIPES)('the recipe for $name', ({ name, format, toWebhook }) => {
  test.for([0, 1])('takes another card after a decline, with %i lost responses each', async (losses) => {
    const { cards, shop, page } = await setUp(name, format)
    cards.losses = losses
    expect(await page.pay('declined')).toMatchObject({ status: 'declined', canPay: true })
    cards.losses = losses
    expect(await page.pay('good')).toMatchObject({ status: 'paid', amount: PRICE })
    await expectPaidOnce(cards, shop)
  })

  test('takes another card after an invalid token', async () => {
    const { cards, shop, page } = await setUp(name, format)
    expect((await page.pay('invalid')).status).toBe('declined')
    await page.pay('good')
    await expectPaidOnce(cards, shop)
  })

  test('ships after 3-D Secure without a return or a webhook', async () => {
    const { cards, shop, page } = await setUp(name, format)
    expect(await page.pay('challenge')).toMatchObject({ url: 'https://bank.test/pay_1' })
    page.close()
    cards.finish('processing')
    await pass(2 * MINUTE_MS)
    expect(shop.parcels).toEqual([])
    cards.finish('paid')
    await pass(2 * MINUTE_MS)
    await expectPaidOnce(cards, shop)
  })

  test('takes another card at once after a lost response and a failed challenge', async () => {
    const { cards, shop, page } = await setUp(name, format)
    cards.losses = 1
    await page.pay('challenge')
    cards.finish('declined')
    await pass(3000)
    await page.pay('good')
    await expectPaidOnce(cards, shop)
  })

  test('blocks other cards until an abandoned challenge has expired', async () => {
    const { cards, shop, page } = await setUp(name, format)
    await page.pay('challenge')
    expect(await page.pay('good')).toMatchObject({ url: 'https://bank.test/pay_1' })
    await pass(format.challengeMs)
    expect(cards.charges).toEqual([])
    await page.pay('good')
    await expectPaidOnce(cards, shop)
  })

  test('holds an order whose cart changed during 3-D Secure', async () => {
    const { cards, shop, page } = await setUp(name, format)
    await page.pay('challenge')
    shop.order.amount += 500
    await settled(send(shop.app, toWebhook(cards.finish('paid'))))
    expect(shop).toMatchObject({ parcels: [], reviews: [ORDER] })
  })

  test(`waits through a ${format.busyStatus} to a concurrent repeat`, async () => {
    const { cards, shop, page } = await setUp(name, format)
    Object.assign(cards, { losses: 1, delayMs: 3 * MINUTE_MS })
    expect((await page.pay('good')).status).toBe('checking')
    expect((await openPage(shop.app).pay('good')).status).toBe('checking')
    expect(cards.statuses).toContain(format.busyStatus)
    await pass(10 * MINUTE_MS)
    await expectPaidOnce(cards, shop)
  })

  test("ships at the webhook, and ignores the first card's late one", async () => {
    const { cards, shop, page } = await setUp(name, format)
    const deliver = async (payment: Payment) => (await settled(send(shop.app, toWebhook(payment)))).status
    await page.pay('challenge')
    const failed = cards.finish('declined')
    expect(await deliver(failed)).toBe(200)
    await page.pay('challenge')
    expect(await deliver(failed)).toBe(200)
    expect(await page.pay('good')).toMatchObject({ url: 'https://bank.test/pay_2' })
    page.close()

    const paid = cards.finish('paid')
    cards.outageStatus = 503
    expect(await deliver(paid)).toBe(500)
    cards.outageStatus = undefined
    expect(await deliver(paid)).toBe(200)
    await expectPaidOnce(cards, shop)

    const otherShop = await startRecipe(name, cards)
    expect((await settled(send(otherShop.app, toWebhook(paid)))).status).toBe(200)
  })

  test('stops resending within an hour, and waits for a decision', async () => {
    const { cards, shop, page } = await setUp(name, format)
    cards.losses = Infinity
    await page.pay('good')
    page.close()
    await pass(61 * MINUTE_MS)
    cards.losses = 0
    expect((await openPage(shop.app).pay('good')).status).toBe('checking')
    // A request after the key has expired would get a 422 for its used token.
    expect(new Set(cards.statuses)).toEqual(new Set([201]))
    expect(await findAlerts(shop.billing)).toHaveLength(1)

    const receipt = { id: 'pay_1', amount: PRICE }
    const decision = { source: 'decision', by: 'Ada', why: 'found', found: 'applied', receipt } as const
    await settled(recordEvidence(shop.billing, { kind: 'charge', operationId: ORDER }, decision))
    await expectPaidOnce(cards, shop)
  })

  test('does not take a rejected token after a lost response for a decline', async () => {
    const { cards, shop, page } = await setUp(name, format)
    cards.losses = 1
    expect((await page.pay('invalid')).status).toBe('checking')
    page.close()
    await pass(61 * MINUTE_MS)
    expect(await findAlerts(shop.billing)).toHaveLength(1)
  })

  test('ends a try after a 401, and does not charge it later', async () => {
    const { cards, shop, page } = await setUp(name, format)
    cards.outageStatus = 401
    expect((await page.pay('good')).code).toBe('not-possible')
    cards.outageStatus = undefined
    await pass(10 * MINUTE_MS)
    expect(cards.charges).toEqual([])
    expect(await findAlerts(shop.billing)).toHaveLength(1)
    expect((await page.pay('good')).status).toBe('paid')
  })
})

test.for([
  ['a vague message', () => toMollieError(400, 'Bad request')],
  ['a clear message', () => toMollieError(400, 'The idempotency key was used with different parameters')],
  ['plain text', () => new Response('Bad Request', { status: 400 })],
  ['no body', () => new Response(null, { status: 400 })],
] as const)("Mollie's 400 for a reused key is no decline, with %s", async ([, rejectReusedKey]) => {
  const { cards, page } = await setUp('mollie', { ...MOLLIE, rejectReusedKey })
  await page.pay('good')
  // The key then expires while the new journal could still resend it.
  await pass(55 * MINUTE_MS)
  const restored = await startRecipe('mollie', cards)
  const again = openPage(restored.app)
  expect((await again.pay('good')).status).toBe('checking')
  await pass(10 * MINUTE_MS)
  expect((await again.pay('good')).status).toBe('checking')
  expect(cards.statuses).toEqual([201, 400])
  expect(await findAlerts(restored.billing)).toHaveLength(1)
})

test('stops resending ten minutes before Mollie forgets the key', async () => {
  const { cards, shop, page } = await setUp('mollie', MOLLIE)
  cards.losses = Infinity
  await page.pay('good')
  page.close()
  await pass(50 * MINUTE_MS)
  const sent = cards.statuses.length
  openPage(shop.app)
  await pass(15 * MINUTE_MS)
  expect(cards.statuses).toHaveLength(sent)
})

test('with cancel, another card replaces an open challenge', async () => {
  const cards = new FakeCardProvider(MOLLIE)
  const shop = await startRecipe('mollie', cards, ({ receipt }) => receipt.id === 'pay_1' && cards.finish('expired'))
  const page = openPage(shop.app)
  await page.pay('challenge')
  expect((await page.pay('good')).status).toBe('paid')
  await expectPaidOnce(cards, shop)
})

describe('a backend written from the contract', () => {
  test('charges once through a changed price, a decline, 3-D Secure and a second device', async () => {
    const { app, order } = createBackend()
    const page = openPage(app, '991')
    await pass(1000)
    expect(page.getState().status).toBe('unpaid')
    expect((await page.pay('good', 4000)).code).toBe('price-changed')
    expect((await page.pay('declined', 5000)).status).toBe('declined')
    expect(await page.pay('challenge', 5000)).toMatchObject({ url: 'https://bank.example/3ds' })
    expect((await openPage(app, '991').pay('good', 5000)).status).toBe('action-required')
    order.state = 'is paid'
    await pass(MINUTE_MS)
    expect(page.getState()).toMatchObject({ status: 'paid', amount: 5000 })
    expect(order.tries.size).toBe(2)
  })

  test.for([
    ['is processing', 'processing'],
    ['may be paid', 'unreachable'],
    ['is not hers', 'unknown-order'],
  ] as const)('shows an order that %s', async ([state, code]) => {
    const { app, order } = createBackend()
    order.state = state
    const page = openPage(app, '991')
    await pass(1000)
    expect(page.getState().code).toBe(code)
  })
})

/** Serves the two routes without billonce, with the responses that the manual's table prints. */
function createBackend() {
  const rows = [...textOf('docs/card-providers.md').matchAll(/^\| (.+?) \| \w+ \| (\d{3}) \| `(.+)` \|$/gm)]
  const respond = (state: string, echo?: string): Response => {
    const [, , status, json = ''] = rows.find((row) => row[1] === state) ?? []
    return Response.json({ ...JSON.parse(json), try: echo }, { status: Number(status) })
  }
  const order = { state: 'is unpaid', tries: new Set<unknown>() }
  const app = new Hono()
  app.get('/billing/charges/991', (c) => respond(order.state, c.req.query('try')))
  app.post('/billing/charges', async (c) => {
    const { operationId, amount, currency, paymentMethod } = JSON.parse(await c.req.text())
    const key = c.req.header('idempotency-key')
    if (operationId !== '991') return respond('is not hers')
    if (order.state !== 'is unpaid') return respond(order.state)
    if (order.tries.has(key)) return respond('was declined')
    if (amount !== 5000 || currency !== 'usd') return respond('has another price')
    order.tries.add(key)
    if (paymentMethod.startsWith('declined')) return respond('was declined')
    order.state = paymentMethod.startsWith('good') ? 'is paid' : 'needs 3-D Secure'
    return respond(order.state)
  })
  return { app, order }
}

async function setUp(name: string, format: Format) {
  const cards = new FakeCardProvider(format)
  const shop = await startRecipe(name, cards)
  return { cards, shop, page: openPage(shop.app) }
}

function startRecipe(name: string, cards: FakeCardProvider, cancel?: CheckoutRoutesOptions['cancel']) {
  return startShop(cards, PAGES, [`name: '${name}'`, 'checkoutRoutes(', 'routes.refresh('], cancel)
}

async function send(app: Hono, request: Request): Promise<Response> {
  return await app.fetch(request)
}

/** Opens the order on a new device. Stores with one URL share their state, so each gets a host of its own. */
function openPage(app: Hono, order = ORDER) {
  const store = createPaymentStore({
    url: `https://${crypto.randomUUID()}.test/billing`,
    order,
    journal: memoryJournal(),
    fetch: (input, init) => send(app, new Request(input, init)),
  })
  // A store starts only in a page. The server shares these globals, and must not take itself for a browser.
  vi.stubGlobal('document', new EventTarget())
  const close = store.subscribe(() => {})
  vi.unstubAllGlobals()
  onTestFinished(close)
  const pay = async (card: Card, amount = PRICE) => {
    await settled(store.pay({ amount, currency: 'usd', paymentMethod: `${card}_${crypto.randomUUID()}` }))
    return store.getState()
  }
  return { close, pay, getState: () => store.getState() }
}

async function expectPaidOnce(cards: FakeCardProvider, shop: CardShop): Promise<void> {
  expect(cards.charges).toEqual([PRICE])
  expect(shop).toMatchObject({ parcels: [ORDER], reviews: [] })
  expect(await findAlerts(shop.billing)).toEqual([])
}
