/** Each attempt sends exactly one request with the stored bytes, whatever `fetch` throws. */
import { createHash } from 'node:crypto'
import { defineWrite, memoryJournal, standard } from 'billonce'
import type { BillingClient, Outcome } from 'billonce'
import { journaledFetch, squareApi } from 'billonce/fetch'
import { createFakeApi, status } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { createRuntime } from '../../../src/core/runtime.ts'
import { send } from '../../../src/core/transport/exchange.ts'
import { requestWithKy } from '../../../src/core/transport/ky.ts'
import type { Transport } from '../../../src/core/transport/transport.ts'
import { advanceTime, BASE_URL, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import { expectIdenticalRequests } from '../delivery/fault-injection.ts'

const order = { operationId: 'order-1' }

describe('in virtual time', () => {
  virtualTime()

  test.each([
    'Failed to fetch',
    'Failed to fetch (api.example)',
    'Load failed',
    'Load failed (api.example)',
    'NetworkError when attempting to fetch resource.',
    'fetch failed',
    'terminated',
    'network error',
    'Network request failed',
    'an unrecognized message',
    '',
  ])('retries a TypeError with the message %j as a lost response', async (message) => {
    await failsOnce(new TypeError(message))
  })

  test.each([
    ['an Error', new Error('ECONNRESET')],
    ['a DOMException', new DOMException('The operation was aborted.', 'AbortError')],
    ['a timeout of another layer', new DOMException('timed out', 'TimeoutError')],
    ['a string', 'boom'],
    ['nothing', undefined],
    ['an object', { code: 'EPIPE' }],
  ])('treats %s thrown by the transport as a lost response', async (_what, thrown) => {
    await failsOnce(thrown)
  })

  async function failsOnce(thrown: unknown): Promise<void> {
    const fakeApi = createFakeApi()
    let calls = 0
    const { billing } = setUp({
      client: {
        fetch: (async (input: string, init: RequestInit) => {
          calls += 1
          const response = await fakeApi.fetch(input, init)
          // The server has processed the request, but the response is lost.
          if (calls === 1) throw thrown
          return response
        }) as typeof fetch,
      },
    })
    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })
    const [view] = await listAllEntries(billing)
    expect(view?.attempts[0]).toMatchObject({ result: 'unclear', why: 'network' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(fakeApi)
  }

  const note = defineWrite({
    kind: 'note',
    path: 'v1/notes',
    method: 'PUT',
    readParams: (params: { text: string }) => params,
    readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
  })
  const methods: [string, (billing: BillingClient) => Promise<Outcome>][] = [
    ['charge', (billing) => billing.charge(coffee, order)],
    ['recordUsage', (billing) => billing.recordUsage({ meter: 'exports', quantity: 1 }, order)],
    ['consumeCredits', (billing) => billing.consumeCredits({ amount: 1 }, order)],
    ['write', (billing) => billing.write(note, { text: 'hello' }, order)],
  ]
  const answers: [string, Parameters<typeof createFakeApi>[0]][] = [
    ['a success', {}],
    ['a 400', { faults: [status(400, { body: { error: { code: 'no' } } })] }],
    ['a 402', { faults: [status(402, { body: { error: { code: 'no' } } })] }],
    ['a 401', { faults: [status(401)] }],
    ['a 404', { faults: [status(404)] }],
    ['a 409', { faults: [status(409)] }],
    ['a 429', { faults: [status(429)] }],
    ['a 413', { faults: [status(413)] }],
    ['a 500', { faults: [status(500)] }],
    ['a 503', { faults: [status(503)] }],
  ]
  const all = methods.flatMap(([method, call]) =>
    answers.map(([answer, options]) => [method, answer, call, options] as const),
  )

  test.each(all)(
    '%s sends exactly one request when one attempt is allowed, on %s',
    async (_method, _answer, call, options) => {
      const { billing, fakeApi } = setUp({
        client: { retry: { maxAttempts: 1 } },
        fakeApi: { ...options, routes: { 'v1/notes': { kind: 'note', idPrefix: 'no_', method: 'PUT' } } },
      })
      await settled(call(billing))
      await vi.advanceTimersByTimeAsync(3_600_000)
      expect(fakeApi.ledger.requests).toHaveLength(1)
    },
  )

  test('always sends the stored content type and key, and accepts JSON', async () => {
    const { billing, fakeApi } = setUp({ client: { credentials: { 'X-Trace': 't-1', Accept: 'text/plain' } } })
    const outcome = await settled(billing.charge(coffee, order))
    expect(fakeApi.ledger.requests[0]?.headers).toMatchObject({
      'content-type': 'application/json',
      'idempotency-key': outcome.key,
      'x-trace': 't-1',
    })
  })

  test('does not send a request that expired while it waited for a connection', async () => {
    const left: boolean[] = []
    const transport: Transport = async (_url, _init, maySend) => {
      await new Promise((resolve) => setTimeout(resolve, 2000))
      left.push(maySend())
      throw new Error('closed')
    }
    const keyHeader = { name: 'idempotency-key', value: 'key-1' }
    const context = {
      closing: new AbortController().signal,
      inFlight: new Set<() => void>(),
      requester: requestWithKy,
      runtime: { ...createRuntime(), transport },
      baseUrl: BASE_URL,
      timeoutMs: 1000,
    }
    const request = {
      method: 'POST',
      path: 'charges',
      body: '{}',
      contentType: 'application/json',
      keyHeader,
      headers: {},
    }

    expect(await settled(send(context, { request, freshHeaders: {} }))).toEqual({
      kind: 'lost',
      why: 'timeout',
      isUnsent: true,
    })

    await advanceTime(1000)
    expect(left).toEqual([false])
  })

  test("headers stored with the entry take precedence over the client's", async () => {
    const { billing, fakeApi } = setUp({
      client: { credentials: { 'API-Version': '2' }, dialect: standard({ headers: { 'api-version': '1' } }) },
    })
    await settled(billing.charge(coffee, order))
    expect(fakeApi.ledger.requests[0]?.headers).toMatchObject({ 'api-version': '1' })
  })

  test('passes a custom fetch the same URL and body strings on every attempt', async () => {
    const fakeApi = createFakeApi({ faults: [status(503, { attempt: 1 })] })
    const handed: unknown[] = []
    const { billing } = setUp({
      client: {
        fetch: (input, init) => {
          handed.push([input, init?.method, init?.body])
          return fakeApi.fetch(input, init)
        },
      },
    })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({ status: 'succeeded', attempts: 2 })

    const [request] = fakeApi.ledger.requests
    expect(handed[0]).toEqual(['https://billing.test/v1/charges', 'POST', request?.body])
    expect(handed[1]).toEqual(handed[0])
  })

  test('passes the final URL and headers to a custom fetch, and does not set its cookie mode', async () => {
    const fakeApi = createFakeApi()
    const spy = vi.fn(fakeApi.fetch)
    const dialect = standard({ paths: { charge: 'v1/größe' }, headers: { 'API-Version': '1' } })
    const { billing } = setUp({ client: { fetch: spy, dialect, retry: { maxAttempts: 1 } } })

    const { key } = await settled(billing.charge(coffee, order))
    const [url, init] = spy.mock.calls[0] ?? []
    expect(url).toBe('https://billing.test/v1/gr%C3%B6%C3%9Fe')
    expect(init).not.toHaveProperty('credentials')
    expect(init?.headers).toEqual({
      accept: 'application/json',
      'api-version': '1',
      authorization: 'Bearer sk_test',
      'content-type': 'application/json',
      'idempotency-key': key,
    })
  })

  test.each(['返金-1', 'refund-1 '])(
    'journaledFetch sends the idempotency key %j in the body, although it is invalid in a header',
    async (key) => {
      const spy = vi.fn<typeof fetch>(() =>
        Promise.resolve(Response.json({ refund: { id: 'r_1', status: 'COMPLETED' } })),
      )
      const api = squareApi({ baseUrl: 'https://square.test' })
      const options = { api, scope: 'shop', credentials: {}, storedKeys: true }
      const sdk = journaledFetch({ ...options, journal: memoryJournal(), fetch: spy })
      const body = JSON.stringify({ idempotency_key: key, payment_id: 'p_1' })
      const init = { method: 'POST', headers: { 'content-type': 'application/json' }, body }

      expect((await settled(sdk.fetch('https://square.test/v2/refunds', init))).status).toBe(200)
      expect(spy.mock.calls.map(([, sent]) => sent?.body)).toEqual([body])
      expect(await listAllEntries(sdk.billing)).toMatchObject([{ state: 'succeeded' }])
    },
  )

  test('passes a cookie header to a fetch option even where Request drops it', async () => {
    class BrowserRequest extends Request {
      override get headers(): Headers {
        super.headers.delete('cookie')
        return super.headers
      }
    }
    vi.stubGlobal('Request', BrowserRequest)
    onTestFinished(() => void vi.unstubAllGlobals())
    const spy = vi.fn(createFakeApi().fetch)
    const { billing } = setUp({ client: { fetch: spy, credentials: { cookie: 'session=1' } } })

    await settled(billing.charge(coffee, order))
    expect(spy.mock.calls[0]?.[1]?.headers).toMatchObject({ cookie: 'session=1' })
  })

  test('keeps the path of the base URL', async () => {
    const { anotherClient, fakeApi } = setUp()
    await settled(anotherClient({ baseUrl: 'https://billing.test/api/eu' }).charge(coffee, order))
    expect(fakeApi.ledger.requests[0]?.path).toBe('/api/eu/v1/charges')
  })
})

describe('over real sockets', () => {
  test('sends the same non-empty body on all three attempts', async () => {
    const fakeApi = createFakeApi({ faults: [status(503, { attempt: [1, 2] })] })
    await using server = await startServer(fakeApi)
    const { billing } = setUp({
      client: { baseUrl: server.url, fetch: (input, init) => fetch(input, init), retry: { baseDelayMs: 5 } },
    })
    const metadata = { text: 'größer 💶 ' + 'x'.repeat(100_000) }

    expect(await billing.charge({ ...coffee, metadata }, order)).toMatchObject({ status: 'succeeded', attempts: 3 })

    const { requests } = fakeApi.ledger
    expect(requests).toHaveLength(3)
    expectIdenticalRequests(fakeApi)

    const digests = requests.map((request) => createHash('sha256').update(request.body).digest('hex'))
    expect(new Set(digests).size).toBe(1)

    const lengths = requests.map((request) => Number(request.headers['content-length']))
    expect(lengths).toEqual(requests.map((request) => Buffer.byteLength(request.body)))
    expect(lengths[0]).toBeGreaterThan(100_000)
  })
})
