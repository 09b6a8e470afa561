/** Proxies, caches and authentication sit between page and backend. Their responses never mean "not paid". */
import type { BillingClient } from 'billonce'
import { reconcile } from 'billonce/admin'
import { expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../support/world.ts'
import { chairs, openShop, order } from './shop.ts'
import type { Shop } from './shop.ts'

virtualTime()

/** A page whose status requests are handled by `between`. */
function pageBehind(shop: Shop, between: (url: URL) => Promise<Response> | Response): BillingClient {
  const fetch = async (url: string, init: RequestInit): Promise<Response> =>
    await (init.method === 'GET' ? between(new URL(url)) : shop.payments.handle(new Request(url, init)))
  return shop.newPage({ fetch: fetch as typeof globalThis.fetch })
}

/** The customer passes or fails 3-D Secure and returns. Resolves to the status that the page then shows. */
async function comeBack(shop: Shop, page: BillingClient, answer: 'yes' | 'no', operationId = 'order-991') {
  const paymentMethod = shop.stripe.token('pm_card_threeDSecure2Required')
  const outcome = await settled(page.charge({ ...chairs, paymentMethod }, { operationId }))
  shop.stripe.answerCheck(Object(outcome).nextAction.url, answer)
  await advanceTime(600_000)
  await settled(reconcile(page))
  return (await page.find({ kind: 'charge', operationId }))?.status
}

test.each(['.', '..', '-', 'INV/2026/17', 'a/../order-991', 'a//b/', 'a\\b', '50%25 +#?', 'webhook', 'Müller 1'])(
  'finds order %s behind a proxy that decodes the path and adds a slash',
  async (operationId) => {
    const shop = openShop()
    shop.orders.set(operationId, chairs)
    const page = pageBehind(shop, async ({ origin, pathname, search }) => {
      const path = `${decodeURIComponent(pathname)}/`.replaceAll(/\/+/g, '/')
      return await shop.payments.handle(new Request(origin + path + search))
    })
    expect(await comeBack(shop, page, 'yes', operationId)).toBe('succeeded')
  },
)

test.each([
  ['href', 'succeeded'],
  ['pathname', 'accepted'],
] as const)('when a proxy caches an earlier "not paid" response by %s, the page reports %s', async (part, status) => {
  const shop = openShop()
  const cache = new Map<string, Response>()
  const page = pageBehind(shop, async (url) => {
    if (!cache.has(url[part])) cache.set(url[part], await shop.payments.handle(new Request(url)))
    return cache.get(url[part])!.clone()
  })

  expect(await comeBack(shop, page, 'no')).toBe('rejected')
  expect(await comeBack(shop, page, 'yes')).toBe(status)
})

test.each([
  [200, { id: 'order-992', status: 'failed', code: 'not-paid', try: null }],
  [200, { id: 'order-992', status: 'succeeded', payment: 'pi_2' }],
  [404, { error: { code: 'not_found' } }],
  [404, { error: { code: 'unknown-order' } }],
  [401, { error: 'Please sign in' }],
])('keeps the outcome "accepted" when a status check returns %i %o', async (status, body) => {
  const shop = openShop()
  const page = pageBehind(shop, () => Response.json(body, { status }))
  expect(await comeBack(shop, page, 'yes')).toBe('accepted')
})

test('keeps the outcome "accepted" if the customer is signed out after 3-D Secure and pays again', async () => {
  const shop = openShop()
  const page = pageBehind(shop, () => new Response('', { status: 401 }))
  await comeBack(shop, page, 'yes')
  shop.orders.clear()
  const again = page.charge({ ...chairs, paymentMethod: shop.stripe.token('pm_card_visa') }, order)
  expect(await settled(again)).toMatchObject({ status: 'accepted' })
  expect(shop.stripe.ledger.charges).toHaveLength(1)
})

test('every route accepts a trailing slash and responds with no-store', async () => {
  const shop = openShop()
  const headers = { 'content-type': 'application/json', 'idempotency-key': 'k1' }
  const body = JSON.stringify({ ...order, ...chairs, paymentMethod: 'pm_card_visa' })

  const replies = [await shop.ask('charges/', { method: 'POST', headers, body })]
  const webhook = await shop.stripe.webhook(shop.stripe.events[0]!)
  replies.push(await shop.ask('webhook/', { method: 'POST', headers: webhook.headers, body: await webhook.text() }))
  replies.push(await shop.ask('charges/order-991/'), await shop.ask('charges/order-992/'))
  expect(replies.map(({ status }) => status)).toEqual([200, 200, 200, 404])
  for (const reply of replies) expect(reply.headers.get('cache-control')).toBe('no-store')
})
