/** The fake server's search and status routes, at the wire level and with a client. */
import { apiDialect, standard } from 'billonce'
import { chaos, createFakeApi, loseRequest, loseResponse, status } from 'billonce/testing'
import type { FakeApi, FakeApiOptions, Fault, Route } from 'billonce/testing'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../support/world.ts'
import { charge, post } from './post.ts'

const HOUR_MS = 3_600_000
const SEARCH = 'v1/charges?order=order-1'
const WITH_STATUS: FakeApiOptions = { routes: { 'v1/charges': { statusPath: 'v1/charges/{id}' } } }
const openCharge = { ...charge, paymentMethod: 'pm_requires_action' }

function get(api: FakeApi, path: string, token?: string): Promise<Response> {
  return post(api.fetch, { method: 'GET', path, key: null, ...(token && { token }) })
}

async function getJson(api: FakeApi, path: string, token?: string): Promise<unknown> {
  return await (await get(api, path, token)).json()
}

describe('the search', () => {
  test.for([
    ['v1/charges', charge],
    ['v1/usage', { meter: 'km', quantity: 2, metadata: charge.metadata }],
    ['v1/credits/consume', { amount: 2, metadata: charge.metadata }],
  ] as const)('of %s finds a write after its key has expired', async ([path, body]) => {
    const api = createFakeApi()
    await post(api.fetch, { path, body })
    api.forgetKeys()

    expect(await getJson(api, `${path}?order=order-1`)).toEqual([api.ledger.effects[0]?.receipt])
  })

  test.for([
    ['an unknown ID', 'v1/charges?order=order-2'],
    ['a prefix', 'v1/charges?order=order-'],
    ['the amount', 'v1/charges?order=5000'],
    ['a value of another field than the one that the query names', 'v1/charges?metadata[operation]=cus_1'],
    ['another kind', 'v1/usage?order=order-1'],
    ['another account', SEARCH, 'sk_other'],
  ])('returns an empty array for %s', async ([, path, token]) => {
    const api = createFakeApi()
    await post(api.fetch)

    expect(await getJson(api, path!, token)).toEqual([])
  })

  test('lists declined and open charges, but no rejected spend', async () => {
    const api = createFakeApi({ credits: 1 })
    await post(api.fetch, { body: { ...charge, paymentMethod: 'pm_expired' } })
    await post(api.fetch, { key: 'k2', body: openCharge })
    await post(api.fetch, { key: 'k3', path: 'v1/credits/consume', body: charge })

    expect(await getJson(api, SEARCH)).toMatchObject([
      { status: 'declined', code: 'expired_card' },
      { status: 'requires_action' },
    ])
    expect(await getJson(api, 'v1/credits/consume?order=order-1')).toEqual([])
  })

  test.for([
    ['/invoices/{operationId}/payments', 'api/invoices/a%2Fb%20c/payments'],
    ['/payments/search?q=invoice:{operationId}&all=1', 'payments/search?all=1&q=invoice:a%2Fb%20c'],
    ['/payments?customer={customer}&ref={operationId}', 'payments?customer=cus_1&ref=a%2Fb%20c'],
  ])('follows the lookUp %s', async ([lookUp, path]) => {
    const route: Route = { kind: 'charge', idPrefix: 'pay_', lookUp: lookUp!, statusPath: '/payments/{id}' }
    const api = createFakeApi({ routes: { payments: route } })
    await post(api.fetch, { path: 'payments', body: { customer: 'cus_1', order: 'a/b c' } })
    await post(api.fetch, { path: 'payments', key: 'k2', body: { customer: 'cus_1', order: 'other' } })

    expect(await getJson(api, path!)).toMatchObject([{ id: 'pay_000001' }])
  })

  test("filters by a lookUp's other placeholders", async () => {
    const api = createFakeApi({ routes: { 'v1/charges': { lookUp: 'customers/{customer}/charges?o={operationId}' } } })
    await post(api.fetch)

    expect(await getJson(api, 'customers/cus_1/charges?o=order-1')).toHaveLength(1)
    expect(await getJson(api, 'customers/cus_2/charges?o=order-1')).toEqual([])
  })

  test('adds an operation ID that the write had only in its URL to the row', async () => {
    const api = createFakeApi({ routes: { pay: { kind: 'charge', idPrefix: 'pay_' } } })
    await post(api.fetch, { path: 'orders/order-7/pay', body: { amount: 1 } })

    expect(await getJson(api, 'pay?order=order-7')).toMatchObject([{ amount: 1, operationId: 'order-7' }])
  })

  test('asks for lookUp instead of guessing among several parameters', async () => {
    const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
    onTestFinished(() => warn.mockRestore())

    expect((await get(createFakeApi(), `${SEARCH}&limit=5`)).status).toBe(400)
    expect(warn).toHaveBeenCalledWith(expect.stringContaining("Copy the dialect's lookUp"))
  })

  test('checks the credentials, and does not call keyOf', async () => {
    const api = createFakeApi({ accounts: { sk_1: 'shop' }, keyOf: ({ body }) => JSON.parse(body).requestId })

    expect((await get(api, SEARCH, 'sk_2')).status).toBe(401)
    expect((await get(api, SEARCH, 'sk_1')).status).toBe(200)
  })

  test('keeps its rows when the ledger is cleared, and loses them at a reset', async () => {
    const api = createFakeApi()
    await post(api.fetch)

    api.ledger.clear()
    expect(await getJson(api, SEARCH)).toHaveLength(1)

    api.reset()
    expect(api.ledger.lookUps).toEqual([])
    expect(await getJson(api, SEARCH)).toEqual([])
  })

  test.for([{ lookUp: 'v1/charges?order=' }, { statusPath: 'v1/charges/:id' }])('throws for %j', (route) => {
    expect(() => createFakeApi({ routes: { 'v1/charges': route } })).toThrow(RangeError)
  })
})

describe('an open payment', () => {
  test('is paid by succeed, but its key still replays the first response', async () => {
    const api = createFakeApi(WITH_STATUS)
    await post(api.fetch, { body: openCharge })
    expect(await getJson(api, 'v1/charges/ch_000001')).toMatchObject({ status: 'requires_action' })

    api.succeed('ch_000001')

    expect(await getJson(api, 'v1/charges/ch_000001')).toMatchObject({ status: 'succeeded' })
    expect(api.ledger.summary().charged).toEqual({ usd: 5000 })
    expect(await (await post(api.fetch, { body: openCharge })).json()).toMatchObject({ status: 'requires_action' })
  })

  test('is no effect after fail, and cannot be paid any more', async () => {
    const api = createFakeApi()
    await post(api.fetch, { body: openCharge })

    api.fail('ch_000001')

    expect(await getJson(api, SEARCH)).toMatchObject([{ status: 'failed' }])
    expect(api.ledger.effects).toEqual([])
    expect(() => api.succeed('ch_000001')).toThrow('already failed')
  })

  test('is not found by another ID or account, or without statusPath', async () => {
    const [api, plain] = [createFakeApi(WITH_STATUS), createFakeApi()]
    await post(api.fetch, { body: openCharge })
    await post(plain.fetch, { body: openCharge })

    expect((await get(api, 'v1/charges/ch_000002')).status).toBe(404)
    expect((await get(api, 'v1/charges/ch_000001', 'sk_other')).status).toBe(404)
    expect((await get(plain, 'v1/charges/ch_000001')).status).toBe(404)
    expect(() => api.succeed('order-1')).toThrow('No write has the ID order-1')
  })
})

describe('faults', () => {
  test.for<[string, Fault]>([
    ['attempt', status(503, { attempt: 1 })],
    ['request', status(503, { request: 1 })],
    ['times', status(503, { times: 1 })],
    ['timesPerKey', status(503, { timesPerKey: 1 })],
    ['chaos', chaos({ probability: 1, faults: [status(503)] })],
  ])('a search does not use up a fault with %s, or count as a request', async ([, fault]) => {
    const api = createFakeApi({ faults: [fault] })

    expect((await get(api, SEARCH)).status).toBe(200)
    expect((await post(api.fetch)).status).toBe(503)
    expect(api.ledger.requests).toMatchObject([{ number: 1, method: 'POST' }])
    expect(api.ledger.lookUps).toMatchObject([{ path: `/${SEARCH}`, kind: 'charge', sent: { status: 200 } }])
  })

  test("an outage takes down the search and the status of its kind's route", async () => {
    const api = createFakeApi({ ...WITH_STATUS, faults: [status(503, { kind: 'charge' })] })

    expect((await get(api, SEARCH)).status).toBe(503)
    expect((await get(api, 'v1/charges/ch_000001')).status).toBe(503)
    expect((await get(api, 'v1/usage?order=order-1')).status).toBe(200)

    api.faults.add(loseRequest())
    await expect(get(api, 'v1/usage?order=order-1')).rejects.toThrow(TypeError)
  })
})

describe('with a client', () => {
  virtualTime()

  const readOk = ({ json }: { json: { ok?: boolean } }) => (json.ok ? ({ status: 'succeeded' } as const) : undefined)
  const createDialect = (paths: { lookUp?: string; statusPath?: string }) =>
    apiDialect({
      name: 'shop',
      key: { header: 'Idempotency-Key' },
      writes: {
        charge: {
          path: '/payments',
          ...paths,
          read({ json: { status, id, amount, currency, reason, url } }) {
            if (status === 'paid') return { status: 'succeeded', id, amount, currency }
            if (status === 'open') return { status: 'requires-action', id, url }
            return status === 'declined' ? { status: 'rejected', code: reason } : undefined
          },
        },
        usage: { path: '/usage', lookUp: '/usage?event={operationId}', read: readOk },
        credits: { path: '/credits', lookUp: '/credits?job={operationId}', read: readOk },
      },
    })
  const respondOk = () => ({ receipt: { ok: true } })
  const routes: Record<string, Route> = {
    '/payments': {
      kind: 'charge',
      idPrefix: 'pay_',
      statusPath: '/payments/{id}',
      respond: ({ amount, currency, paymentMethod }) => ({
        receipt: { status: paymentMethod === 'pm_card' ? 'paid' : 'open', amount, currency, url: 'https://bank.test/' },
      }),
    },
    '/usage': { kind: 'usage', idPrefix: 'use_', respond: respondOk },
    '/credits': { kind: 'credits', idPrefix: 'spend_', respond: respondOk },
  }
  const searching = createDialect({ lookUp: '/payments?invoice={operationId}' })
  const standardSearching = standard({
    lookUp: {
      charge: 'v1/charges?order={operationId}',
      usage: 'v1/usage?order={operationId}',
      credits: 'v1/credits/consume?order={operationId}',
    },
  })
  const operationId = 'order-1'
  const metadata = { order: operationId }

  describe.for([
    ['statusPath', createDialect({ statusPath: '/payments/{id}' }), { status: 'paid' }, { status: 'declined' }],
    ['a search', searching, { status: 'paid' }, { status: 'declined' }],
    ['a search of standard()', standardSearching, undefined, undefined],
  ] as const)('3-D Secure through %s', ([, dialect, paid, declined]) => {
    test.for([
      ['succeed', paid, 'succeeded', 1],
      ['fail', declined, 'rejected', 0],
    ] as const)('ends after %s', async ([end, fields, expected, effects]) => {
      const { billing, fakeApi } = setUp({ fakeApi: { routes }, client: { dialect } })
      const params = { ...coffee, paymentMethod: 'pm_requires_action', metadata }
      expect((await settled(billing.charge(params, { operationId }))).status).toBe('accepted')

      fakeApi[end](fakeApi.ledger.effects[0]!.id, fields)
      await settled(billing.resume())

      expect((await billing.find({ kind: 'charge', operationId }))?.status).toBe(expected)
      expect(fakeApi.ledger.effects).toHaveLength(effects)
      expect(fakeApi.ledger.requests).toHaveLength(1)
    })
  })

  describe.for([
    ['apiDialect', searching],
    ['standard()', standardSearching],
  ] as const)('an outage longer than the key, with %s', ([, dialect]) => {
    test.for(['charge', 'usage', 'credits'] as const)('ends with the search finding the %s', async (kind) => {
      const { billing, fakeApi } = setUp({ fakeApi: { routes }, client: { dialect } })
      const send = {
        charge: () => billing.charge({ ...coffee, metadata }, { operationId }),
        usage: () => billing.recordUsage({ meter: 'km', quantity: 2, metadata }, { operationId }),
        credits: () => billing.consumeCredits({ amount: 2, metadata }, { operationId }),
      }
      fakeApi.faults.add(loseResponse({ request: 1 }), status(503, { when: () => fakeApi.ledger.effects.length > 0 }))
      await settled<unknown>(send[kind]())

      await advanceTime(30 * HOUR_MS)
      await settled(billing.resume())
      expect((await billing.find({ kind, operationId }))?.status).toBe('unknown')

      fakeApi.faults.clear()
      await advanceTime(HOUR_MS)
      await settled(billing.resume())
      expect((await billing.find({ kind, operationId }))?.status).toBe('succeeded')
      expect(fakeApi.ledger.effects).toHaveLength(1)
    })

    test('ends with the search proving that usage was lost, which is then billed once', async () => {
      const { billing, fakeApi } = setUp({ fakeApi: { routes }, client: { dialect } })
      const record = (id: string) =>
        settled(billing.recordUsage({ meter: 'km', quantity: 2, metadata: { order: id } }, { operationId: id }))
      await record('before')
      await advanceTime(HOUR_MS)
      fakeApi.faults.add(status(503))
      await record('lost')
      await advanceTime(30 * HOUR_MS)
      await settled(billing.resume())

      fakeApi.faults.clear()
      await record('after')
      await settled(billing.resume())

      const billed = fakeApi.ledger.effects.map(({ params }) => params['metadata'])
      expect(billed).toEqual([{ order: 'before' }, { order: 'after' }, { order: 'lost' }])
    })
  })
})
