/** In Node, writes use HTTP/1.1, unless the server has only HTTP/2. These tests fail if undici stops honoring that. */
// @fresh-modules: the transport remembers which origins have only HTTP/2
import { execFile } from 'node:child_process'
import { getCACertificates, setDefaultCACertificates } from 'node:tls'
import { promisify } from 'node:util'
import { memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { fetchInBatches, standardBatches } from 'billonce/batch'
import { journaledFetch, stripeApi } from 'billonce/fetch'
import { stripePayments } from 'billonce/stripe'
import { createStripe } from 'billonce/testing/stripe'
import { undiciFetch } from 'billonce/undici'
import { http, HttpResponse } from 'msw'
import { setupServer } from 'msw/node'
import * as undici from 'undici'
import { afterAll, beforeAll, beforeEach, describe, expect, onTestFinished, test, vi } from 'vitest'
import { sendPreferringHttp1 } from '../../../src/core/transport/http1.ts'
import { createTransport } from '../../../src/core/transport/transport.ts'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { repositoryRoot } from '../../support/bundle.ts'
import { nodeArguments } from '../../support/node-program.ts'
import { coffee, setUp } from '../../support/world.ts'
import { identity, RECEIPT, serveHttps, serveProxy } from './https-servers.ts'
import type { Behaviour } from './https-servers.ts'

const BOTH = ['h2', 'http/1.1']
const SUCCEEDED_AT_ONCE = { status: 'succeeded', attempts: 1 }

/** undici 7 does not use HTTP/2 by default. node-versions.test.ts runs this file with it. */
const isUndici8 = 'Dispatcher1Wrapper' in undici

/** Before 26.11, Node connects once more for a request that was stopped. */
const MAX_HANDSHAKES = process.versions.node.localeCompare('26.11', 'en', { numeric: true }) < 0 ? 3 : 2

const trusted = getCACertificates()
beforeAll(() => setDefaultCACertificates([identity.cert]))
afterAll(() => setDefaultCACertificates(trusted))

function useGlobally(dispatcher: undici.Dispatcher): void {
  const symbols = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`))
  const before = symbols.map((symbol) => [symbol, Reflect.get(globalThis, symbol)] as const)
  undici.setGlobalDispatcher(dispatcher)
  onTestFinished(() => {
    for (const [symbol, value] of before) Reflect.set(globalThis, symbol, value)
  })
}

describe.for([
  { name: "Node's fetch", create: () => undefined },
  ...(isUndici8 ? [{ name: 'billonce/undici', create: undiciFetch }] : []),
])('$name', ({ create }) => {
  let fetchOption: typeof fetch | undefined
  beforeEach(() => {
    fetchOption = create()
  })

  function connect(baseUrl: string, options: Partial<BillingClientOptions> = {}) {
    const client = { baseUrl, fetch: fetchOption, concurrency: 32, retry: { baseDelayMs: 1 }, ...options }
    const { billing } = setUp({ client })
    let orders = 0
    return { billing, charge: () => billing.charge(coffee, { operationId: `order-${(orders += 1)}` }) }
  }

  function connectSdk(baseUrl: string): typeof fetch {
    return journaledFetch({
      api: stripeApi({ baseUrl }),
      scope: 'shop/test',
      credentials: { authorization: 'Bearer sk_test_1' },
      storedKeys: true,
      journal: memoryJournal(),
      retry: { maxAttempts: 1 },
      fetch: fetchOption,
    }).fetch
  }
  const sdkWrite = (body: string) => ({ method: 'POST', headers: { 'idempotency-key': 'order-1' }, body })

  describe('at a server with both protocols', () => {
    test('reports every decline as rejected while connections are retired', { tags: 'full' }, async () => {
      const { baseUrl } = await serveHttps({ protocols: BOTH, requestsPerConnection: 3, declines: true })
      const { charge } = connect(baseUrl)

      for (let round = 0; round < 4; round += 1)
        for (const outcome of await Promise.all(Array.from({ length: 5 }, charge)))
          expect(outcome).toMatchObject({ status: 'rejected', attempts: 1 })
    })

    test("writes over HTTP/1.1 beside a look-up and the application's own requests", async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
      await (await fetch(baseUrl, { method: 'PUT' })).text()
      await (await createTransport(fetchOption)(baseUrl, { method: 'GET' }, () => true)).text()

      expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toEqual(['PUT 2.0', 'GET 2.0', 'POST 1.1'])
    })

    test('opens one connection for each concurrent write, and reuses them', { tags: 'full' }, async () => {
      const { baseUrl, sockets } = await serveHttps({ protocols: BOTH })
      const { charge } = connect(baseUrl)

      for (let round = 0; round < 3; round += 1) {
        await Promise.all(Array.from({ length: 4 }, charge))
        // undici checks an idle connection before it is free again.
        await new Promise((resolve) => setTimeout(resolve, 20))
      }

      expect(sockets).toHaveLength(4)
    })

    test.for<[string, (baseUrl: string) => Promise<unknown>]>([
      ['an empty body', (url) => connectSdk(url)(`${url}/v1/charges`, sdkWrite(''))],
      ["an SDK's URL", (url) => connectSdk(url)(new URL('/v1/charges', url), sdkWrite(''))],
      ['a URL', (url) => createTransport(fetchOption)(new URL(url), sdkWrite('a=1'), () => true)],
      [
        "an SDK's Request",
        (url) => {
          const request = new Request(`${url}/v1/charges`, sdkWrite('amount=450'))
          request.headers.set('content-type', 'application/x-www-form-urlencoded')
          return connectSdk(url)(request)
        },
      ],
      [
        'a batch',
        (url) => {
          const fetch = fetchInBatches(standardBatches(), { fetch: fetchOption })
          const { billing } = connect(url, { fetch, retry: { maxAttempts: 1 } })
          const usage = { meter: 'pages', quantity: 1 }
          return Promise.all(['a', 'b'].map((operationId) => billing.recordUsage(usage, { operationId })))
        },
      ],
    ])('sends %s over HTTP/1.1', async ([, write]) => {
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH })

      await write(baseUrl)

      expect(requests).toEqual(['POST 1.1'])
    })

    test("sends the Stripe module's writes over HTTP/1.1", { tags: 'full' }, async () => {
      const stripe = createStripe()
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH, api: stripe.fetch })
      const options = { baseUrl, secretKey: 'sk_test_1', scope: 'shop/test', journal: memoryJournal() }
      const handlers = { onPaid() {}, onError() {} }
      const payments = stripePayments({ ...options, ...handlers, returnUrl: 'https://shop.test', fetch: fetchOption })
      onTestFinished(() => payments.close())
      const paymentMethod = stripe.saveCard('pm_card_visa', coffee.customer)

      expect(await payments.charge('order-1', { ...coffee, paymentMethod })).toMatchObject({ status: 'paid' })
      expect(requests.filter((request) => request.startsWith('POST'))).toEqual(['POST 1.1', 'POST 1.1'])
    })

    test('stays on HTTP/1.1 after resets', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH, resets: 2 })

      expect(await connect(baseUrl).charge()).toMatchObject({ status: 'succeeded', attempts: 3 })
      expect(requests).toEqual(['POST 1.1', 'POST 1.1', 'POST 1.1'])
    })
  })

  describe('at a server with only HTTP/2', () => {
    test.for<[string, Partial<Behaviour>]>([
      ['sends the TLS alert', {}],
      ['agrees on no protocol and sends frames', { omitsAlert: true, withoutHttp2: 'frames' }],
      ['agrees on no protocol and closes', { omitsAlert: true, withoutHttp2: 'close' }],
      ['agrees on no protocol and would respond with 505', { omitsAlert: true, withoutHttp2: 505 }],
    ])('needs one attempt and one more handshake if it %s', async ([, behaviour]) => {
      const { baseUrl, requests, sockets } = await serveHttps({ protocols: ['h2'], ...behaviour })
      const { charge } = connect(baseUrl)

      expect(await charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(await charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toEqual(['POST 2.0', 'POST 2.0'])
      expect(sockets.length).toBeLessThanOrEqual(MAX_HANDSHAKES)
    })

    test('sends each of several first writes once', { tags: 'full' }, async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: ['h2'] })

      for (const outcome of await Promise.all(Array.from({ length: 8 }, connect(baseUrl).charge)))
        expect(outcome).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toHaveLength(8)
    })

    test.for([505, 464, 'frames'] as const)(
      'leaves the write to the next attempt if it agrees to HTTP/1.1 and then responds with %s',
      async (withoutHttp2) => {
        const { baseUrl, requests } = await serveHttps({ protocols: BOTH, withoutHttp2 })
        const { billing } = connect(baseUrl, { retry: { maxAttempts: 1 } })
        const charge = () => billing.charge(coffee, { operationId: 'order-1' })

        expect(await charge()).toMatchObject({ status: 'unknown', delivery: 'continues' })
        expect(requests).not.toContain('POST 2.0')
        expect(await charge()).toMatchObject({ status: 'succeeded', attempts: 2 })
        expect(requests.at(-1)).toBe('POST 2.0')
      },
    )

    test('sends an empty body within the attempt after the alert', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: ['h2'] })

      const response = await connectSdk(baseUrl)(`${baseUrl}/v1/charges`, sdkWrite(''))

      expect(response.status).toBe(200)
      expect(requests).toEqual(['POST 2.0'])
    })

    test('leaves an empty body to the next attempt without the alert, because its headers were sent', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: ['h2'], omitsAlert: true, resets: 1 })
      const sdkFetch = connectSdk(baseUrl)
      const write = () => sdkFetch(`${baseUrl}/v1/charges`, sdkWrite(''))

      expect(await (await write()).json()).toMatchObject({ error: { code: 'billonce-unknown' } })
      expect(requests).toEqual(['POST 1.1'])
      expect((await write()).status).toBe(200)
      expect(requests).toEqual(['POST 1.1', 'POST 2.0'])
    })

    test('reports a lost response over HTTP/2 as unknown', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: ['h2'], resets: 1 })

      expect(await connect(baseUrl, { retry: { maxAttempts: 1 } }).charge()).toMatchObject({ status: 'unknown' })
      expect(requests).toEqual(['POST 2.0'])
    })

    test('sends no body if it is too late by the second connection', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: ['h2'] })
      const maySend = vi.fn(() => false)

      await expect(createTransport(fetchOption)(baseUrl, sdkWrite('a=1'), maySend)).rejects.toThrow(/late|failed/)
      expect(maySend).toHaveBeenCalledOnce()
      expect(requests).toEqual([])
    })

    test('tries HTTP/1.1 again after a day', async () => {
      const behaviour = { protocols: ['h2'] }
      const { baseUrl, requests } = await serveHttps(behaviour)
      await connect(baseUrl).charge()
      behaviour.protocols = BOTH
      await connect(baseUrl).charge()

      const { now } = Date
      using _clock = vi.spyOn(Date, 'now').mockImplementation(() => now() + DAY_MS)
      await connect(baseUrl).charge()

      expect(requests).toEqual(['POST 2.0', 'POST 2.0', 'POST 1.1'])
    })
  })

  test('a server with only HTTP/1.1 and no ALPN gets each write once, for one more handshake', async () => {
    const { baseUrl, requests, sockets } = await serveHttps({ protocols: [], omitsAlert: true })

    expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
    expect(requests).toEqual(['POST 1.1'])
    expect(sockets.length).toBeLessThanOrEqual(MAX_HANDSHAKES)
  })

  test('a server with neither protocol leaves the write deferred', async () => {
    const { baseUrl, sockets } = await serveHttps({ protocols: [] })

    const outcome = await connect(baseUrl, { retry: { maxAttempts: 1 } }).charge()

    expect(outcome).toMatchObject({ status: 'deferred', reason: 'not-sent' })
    expect(sockets).toHaveLength(2)
  })

  describe("the application's global dispatcher", () => {
    test('still presents its client certificate', async () => {
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH }, { requestCert: true, ca: identity.cert })
      useGlobally(new undici.Agent({ connect: identity }))

      expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toEqual(['POST 1.1'])
    })

    test.runIf(isUndici8).for([
      [BOTH, 'POST 1.1'],
      [['h2'], 'POST 2.0'],
    ] as const)('still goes through its proxy, to a server with %j', async ([protocols, request]) => {
      const { baseUrl, requests, sockets } = await serveHttps({ protocols })
      const proxy = await serveProxy()
      useGlobally(new undici.ProxyAgent(proxy.uri))

      expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toEqual([request])
      expect(proxy.sockets).toHaveLength(sockets.length)
    })

    test.runIf(isUndici8).for<[string, (url: string) => undici.Dispatcher]>([
      ['a Pool', (url) => new undici.Pool(url)],
      ['a Client', (url) => new undici.Client(url)],
      ['an Agent with its own connector', () => new undici.Agent({ connect: undici.buildConnector({}) })],
    ])('keeps HTTP/2 if it is %s', async ([, createDispatcher]) => {
      const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
      useGlobally(createDispatcher(baseUrl))

      expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(requests).toEqual(['POST 2.0'])
    })

    test.runIf(isUndici8)('still responds if it is a MockAgent, which lists each mock once', async () => {
      const { baseUrl, sockets } = await serveHttps({ protocols: BOTH })
      const agent = new undici.MockAgent()
      const mock = agent.get(baseUrl).intercept({ method: 'POST', path: () => true })
      mock.reply(200, RECEIPT, { headers: { 'content-type': 'application/json' } }).times(2)
      useGlobally(agent)

      expect(await connect(baseUrl).charge()).toMatchObject(SUCCEEDED_AT_ONCE)
      expect(agent.pendingInterceptors()).toHaveLength(1)
      expect(sockets).toEqual([])
    })
  })

  test('uses HTTP/1.1 through the proxy of NODE_USE_ENV_PROXY', { tags: 'full' }, async () => {
    const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
    const proxy = await serveProxy()
    const program = `
      import { setDefaultCACertificates } from 'node:tls'
      import { createBillingClient, memoryJournal } from 'billonce'
      setDefaultCACertificates([process.env.CERTIFICATE])
      const fetch = ${fetchOption ? "(await import('billonce/undici')).undiciFetch()" : 'undefined'}
      const billing = createBillingClient({ baseUrl: '${baseUrl}', scope: 'a', journal: memoryJournal(), fetch })
      await billing.charge({ amount: 450, currency: 'eur' }, { operationId: 'order-1' })
      await billing.close()`
    const proxies = { NODE_USE_ENV_PROXY: '1', https_proxy: proxy.uri, no_proxy: '', NO_PROXY: '' }
    const env = { ...process.env, ...proxies, CERTIFICATE: identity.cert }

    const flags = [...nodeArguments, '--input-type=module', '--eval', program]
    await promisify(execFile)(process.execPath, flags, { cwd: repositoryRoot, env })

    expect(requests).toEqual(['POST 1.1'])
    expect(proxy.sockets).toHaveLength(1)
  })
})

test.runIf(isUndici8)('undiciFetch uses HTTP/1.1 with an Agent of its own', async () => {
  const { baseUrl, requests } = await serveHttps({ protocols: BOTH })

  await undiciFetch({ dispatcher: new undici.Agent() })(baseUrl, { method: 'POST', body: 'a=1' })

  expect(requests).toEqual(['POST 1.1'])
})

test.runIf(isUndici8).for(['init', 'Request'])(
  "fetchInBatches keeps a caller's dispatcher in its %s",
  async (place) => {
    const { baseUrl } = await serveHttps({ protocols: BOTH })
    const proxy = await serveProxy()
    const write = { method: 'POST', body: 'a=1' }
    const init = { ...write, dispatcher: new undici.ProxyAgent(proxy.uri) }
    const send = fetchInBatches(standardBatches())

    await (place === 'init' ? send(baseUrl, init) : send(new Request(baseUrl, init), write))

    expect(proxy.sockets).toHaveLength(1)
  },
)

test('a custom fetch keeps HTTP/2', async () => {
  const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
  const { billing } = setUp({ client: { baseUrl, fetch: (url, init) => fetch(url, init) } })

  expect(await billing.charge(coffee, { operationId: 'order-1' })).toMatchObject(SUCCEEDED_AT_ONCE)
  expect(requests).toEqual(['POST 2.0'])
})

test('a custom fetch uses HTTP/1.1 once the global dispatcher has allowH2: false', async () => {
  const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
  useGlobally(new undici.Agent({ allowH2: false }))
  const { billing } = setUp({ client: { baseUrl, fetch: (url, init) => fetch(url, init) } })

  expect(await billing.charge(coffee, { operationId: 'order-1' })).toMatchObject(SUCCEEDED_AT_ONCE)
  expect(requests).toEqual(['POST 1.1'])
})

test('a wrapped global fetch keeps HTTP/2, and its lost response is unknown', async () => {
  const { baseUrl, requests } = await serveHttps({ protocols: BOTH, resets: 1 })
  using _wrapper = vi.spyOn(globalThis, 'fetch')
  const { billing } = setUp({ client: { baseUrl, fetch: undefined, retry: { maxAttempts: 1 } } })

  expect(await billing.charge(coffee, { operationId: 'order-1' })).toMatchObject({ status: 'unknown' })
  expect(requests).toEqual(['POST 2.0'])
})

test('msw still intercepts a write', { tags: 'full' }, async () => {
  const { baseUrl, requests } = await serveHttps({ protocols: BOTH })
  const mocks = setupServer(http.post(`${baseUrl}/*`, () => HttpResponse.json(JSON.parse(RECEIPT))))
  mocks.listen()
  onTestFinished(() => mocks.close())
  const { billing } = setUp({ client: { baseUrl, fetch: undefined } })

  expect(await billing.charge(coffee, { operationId: 'order-1' })).toMatchObject(SUCCEEDED_AT_ONCE)
  expect(requests).toEqual([])
})

test('remembers only the last 1,000 origins that turned down HTTP/1.1', { tags: 'full' }, async () => {
  const usesHttp1 = async (number: number): Promise<boolean> => {
    const request = { url: `https://${number}.test`, method: 'POST', hasBody: true, dispatcher: {} }
    const send = (isHttp1: boolean) => Promise.resolve(new Response(null, { status: isHttp1 ? 505 : 200 }))
    return !(await sendPreferringHttp1(request, () => {}, send)).ok
  }

  for (let number = 0; number <= 1000; number += 1) await usesHttp1(number)

  expect(await usesHttp1(1)).toBe(false)
  expect(await usesHttp1(0)).toBe(true)
})
