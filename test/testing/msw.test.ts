/** The fake server behind msw, in Node. */
import { http, HttpResponse } from 'msw'
import { setupServer } from 'msw/node'
import { afterEach, beforeEach, expect, test, vi } from 'vitest'
import { createFakeApi, cutBody, loseResponse, resetBefore, stall, status } from 'billonce/testing'
import { handlers } from 'billonce/testing/msw'
import { createStripe } from 'billonce/testing/stripe'
import Stripe from 'stripe'
import { OPAQUE_PING } from '../../src/core/transport/connectivity.ts'
import { post, shortOf } from './post.ts'

const fakeApi = createFakeApi()
const server = setupServer(
  ...handlers(fakeApi, { baseUrl: 'https://api.test/base/' }),
  http.get('https://api.test/base/v1/other', () => HttpResponse.text('yours')),
)
const base = 'https://api.test/base'

beforeEach(() => server.listen({ onUnhandledFrame: 'error' }))
afterEach(() => {
  server.close()
  fakeApi.reset()
})

test('handles only requests under baseUrl', { tags: 'full' }, async () => {
  expect(await shortOf(await post(fetch, { base }))).toEqual({ status: 200, id: 'ch_000001', replayed: false })
  expect(await shortOf(await post(fetch, { base }))).toEqual({ status: 200, id: 'ch_000001', replayed: true })
  expect((await post(fetch, { base, method: 'GET' })).status).toBe(405)
  expect(await (await fetch(`${base}/v1/other`)).text()).toBe('yours')

  vi.spyOn(console, 'error').mockImplementation(() => {})
  await expect(fetch('https://elsewhere.test/v1/charges')).rejects.toThrow(TypeError)

  vi.restoreAllMocks()
  expect(fakeApi.ledger.requests).toHaveLength(3)
})

test("serves a route's search and status, and leaves other paths below it to later handlers", async () => {
  const lookUp = '/invoices/{operationId}/payments?all=1'
  const api = createFakeApi({
    routes: { payments: { kind: 'charge', idPrefix: 'pay_', lookUp, statusPath: '/payments/{id}' } },
  })
  server.resetHandlers(
    ...handlers(api, { baseUrl: base }),
    http.get(`${base}/payments/:id/refunds`, () => HttpResponse.json('yours')),
    http.get(`${base}/v1/charges/:id`, () => HttpResponse.json('yours')),
  )
  const get = async (path: string) => await (await fetch(`${base}/${path}`)).json()
  await post(fetch, { base, path: 'payments' })
  await post(fetch, { base, key: 'k2' })

  expect(await get('invoices/order-1/payments?all=1')).toMatchObject([{ id: 'pay_000001' }])
  expect(await get('payments/pay_000001')).toMatchObject({ id: 'pay_000001' })
  expect(await get('v1/charges?order=order-1')).toMatchObject([{ id: 'ch_000002' }])
  expect(await get('payments/pay_000001/refunds')).toBe('yours')
  expect(await get('v1/charges/ch_000002')).toBe('yours')
})

test('matches any host without a baseUrl', async () => {
  server.use(...handlers(fakeApi))
  expect((await post(fetch, { base: 'https://elsewhere.test' })).status).toBe(200)
})

test.each([{ baseUrl: base }, {}])('responds to the network probe, outside the ledger, with %j', async (options) => {
  server.resetHandlers(...handlers(fakeApi, options))
  fakeApi.faults.add(resetBefore())
  expect((await fetch(`${base}/`, { ...OPAQUE_PING, cache: 'no-store' })).status).toBe(204)
  expect(fakeApi.ledger.requests).toEqual([])
})

test('surfaces faults as real network failures', { tags: 'full' }, async () => {
  const complaints = vi.spyOn(console, 'error')
  fakeApi.faults.add(
    loseResponse({ attempt: 1 }),
    resetBefore({ attempt: 2 }),
    cutBody({ attempt: 3 }),
    cutBody({ attempt: 4, framing: 'chunked' }),
    status(204, { attempt: 5 }),
    stall({ attempt: 6 }),
    stall({ attempt: 7, after: 'headers' }),
  )
  await expect(post(fetch, { base })).rejects.toThrow(TypeError)
  await expect(post(fetch, { base })).rejects.toThrow(TypeError)
  for (let at = 0; at < 2; at++) {
    const cut = await post(fetch, { base })
    expect(cut.status).toBe(200)
    await expect(cut.text()).rejects.toThrow(TypeError)
  }
  expect((await post(fetch, { base })).status).toBe(204)
  for (let at = 0; at < 2; at++) {
    const client = new AbortController()
    const received = fakeApi.ledger.requests.length
    const stalled = post(fetch, { base, signal: client.signal }).then((answer) => answer.text())
    await expect.poll(() => fakeApi.ledger.requests.length).toBe(received + 1)

    setTimeout(() => client.abort(), 100)
    await expect(stalled).rejects.toThrow('aborted')
  }
  expect(await shortOf(await post(fetch, { base }))).toMatchObject({ status: 200, replayed: true })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(complaints).not.toHaveBeenCalled()
})

test('routes an unmodified Stripe client to the fake Stripe', async () => {
  const stand = createStripe()
  server.use(...handlers(stand, { baseUrl: 'https://api.stripe.com' }))
  await new Stripe('sk_test_1').paymentIntents.create({ amount: 1250, currency: 'eur' })
  expect(stand.ledger.requests).toMatchObject([{ path: '/v1/payment_intents', did: 'executed' }])
})
