/** `probeServer` in Node, against real HTTP servers. The browser tests are in test/crash/browser/probe.test.ts. */
import { createServer } from 'node:http'
import type { RequestListener } from 'node:http'
import type { AddressInfo } from 'node:net'
import { InvalidInputError, probeServer } from 'billonce'
import type { ProbeOptions } from 'billonce'
import { createFakeApi } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import type { ServerOptions } from 'billonce/testing/server'
import { expect, test } from 'vitest'

const origin = 'https://shop.example'
const all = { Authorization: 'yes', 'Content-Type': 'yes', 'Idempotency-Key': 'yes' }
const readable = { Date: 'yes', 'Retry-After': 'yes', 'Idempotent-Replayed': 'yes' }

async function probing(cors: Exclude<ServerOptions['cors'], undefined>, options: Partial<ProbeOptions> = {}) {
  const fakeApi = createFakeApi()
  await using server = await startServer(fakeApi, { cors })
  const report = await probeServer({ baseUrl: server.url, origin, ...options })
  expect(fakeApi.ledger.effects).toEqual([])
  return report
}

async function answering(listener: RequestListener, options: Partial<ProbeOptions> = {}) {
  const server = createServer(listener)
  await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
  try {
    const { port } = server.address() as AddressInfo
    return await probeServer({ baseUrl: `http://127.0.0.1:${port}`, origin, ...options })
  } finally {
    server.closeAllConnections()
    server.close()
  }
}

test('reports ok for a server that allows and exposes all headers', async () => {
  expect(await probing(true)).toEqual({
    ok: true,
    reachable: true,
    crossOrigin: true,
    originAllowed: 'yes',
    headersAllowed: all,
    headersExposed: readable,
    advice: [],
  })
})

test('advises adding Idempotency-Key if the preflight does not allow it', async () => {
  const report = await probing({ allowHeaders: ['content-type', 'Authorization'] })
  expect(report).toMatchObject({ ok: false, originAllowed: 'yes', headersAllowed: { ...all, 'Idempotency-Key': 'no' } })
  expect(report.advice).toEqual([
    'The preflight blocks request headers. Add to Access-Control-Allow-Headers: Idempotency-Key',
  ])
})

test('lists the response headers that are not exposed', async () => {
  const report = await probing({ exposeHeaders: ['retry-after'] })
  expect(report).toMatchObject({ ok: false, headersExposed: { ...readable, Date: 'no', 'Idempotent-Replayed': 'no' } })
  expect(report.advice).toEqual([
    'Pages cannot read some response headers. Add to Access-Control-Expose-Headers: Date, Idempotent-Replayed',
  ])
})

test('reports a blocked origin if CORS is off or allows only another origin', async () => {
  for (const cors of [false, { origin: 'https://other.example' }]) {
    const report = await probing(cors)
    expect(report).toMatchObject({ ok: false, reachable: true, originAllowed: 'no' })
    expect(report.advice).toEqual([expect.stringContaining(`Access-Control-Allow-Origin: ${origin}`)])
  }
})

test('treats a * in Access-Control-Allow-Headers as covering all but Authorization', async () => {
  const report = await probing({ origin: '*', allowHeaders: ['*'], exposeHeaders: ['*'] })
  expect(report).toMatchObject({ headersAllowed: { ...all, Authorization: 'no' }, headersExposed: readable })
})

test('reports a blocked origin if the preflight gets a 403', async () => {
  const report = await answering((request, response) => {
    response.writeHead(request.method === 'OPTIONS' ? 403 : 404, {
      'access-control-allow-origin': '*',
      'access-control-allow-headers': 'authorization, content-type, idempotency-key',
      'access-control-expose-headers': 'date, retry-after, idempotent-replayed',
    })
    response.end()
  })

  expect(report).toMatchObject({ ok: false, originAllowed: 'no' })
})

test('reports error responses that lack CORS headers', async () => {
  const report = await answering((request, response) => {
    if (request.method !== 'OPTIONS') return response.writeHead(405).end()
    response.writeHead(204, {
      'access-control-allow-origin': origin,
      'access-control-allow-headers': 'authorization, content-type, idempotency-key',
    })
    return response.end()
  })

  expect(report).toMatchObject({ ok: false, originAllowed: 'no', headersAllowed: all })
  expect(report.advice).toEqual([expect.stringMatching(`even a .*405.*Access-Control-Allow-Origin: ${origin}$`)])
})

test('reports a redirected preflight, whatever its headers allow', async () => {
  const report = await answering((request, response) => {
    response.writeHead(request.method === 'OPTIONS' ? 308 : 200, {
      location: 'https://api.example/v1/charges',
      'access-control-allow-origin': '*',
      'access-control-allow-headers': 'authorization, content-type, idempotency-key',
      'access-control-expose-headers': 'date, retry-after, idempotent-replayed',
    })
    response.end()
  })

  expect(report).toMatchObject({ ok: false, originAllowed: 'no', advice: [expect.stringContaining('redirect')] })
})

test('reports an http baseUrl for an https page as mixed content, except for loopback', async () => {
  const asking = (baseUrl: string, of = origin) =>
    probeServer({ baseUrl, origin: of, fetch: () => Promise.resolve(new Response()) })

  expect(await asking('http://api.example')).toMatchObject({
    ok: false,
    advice: [expect.stringContaining('to an http URL')],
  })
  for (const loopback of ['http://127.0.0.1:8080', 'http://[::1]', 'http://localhost', 'http://api.localhost']) {
    expect((await asking(loopback)).advice.join(' ')).not.toContain('to an http URL')
  }
  expect((await asking('http://api.example', 'http://shop.example')).advice.join(' ')).not.toContain('to an http URL')
})

test('sends only a GET and a browser-style preflight', async () => {
  const seen: unknown[] = []

  await answering(
    ({ headers, method, url }, response) => {
      seen.push([method, url, headers.origin, headers['access-control-request-headers'], headers['idempotency-key']])
      response.end()
    },
    { path: 'v2/payments', headers: ['Idempotency-Key', 'Api-Version'] },
  )
  expect(seen).toEqual([
    ['GET', '/v2/payments', origin, undefined, undefined],
    ['OPTIONS', '/v2/payments', origin, 'api-version,idempotency-key', undefined],
  ])
})

test.each([
  ['payments', '/api/payments'],
  ['/payments', '/api/payments'],
  ['/api/payments', '/api/payments'],
  ['/api', '/api'],
])('with a baseUrl that ends in /api, probes %s at %s', async (path, expected) => {
  const fakeApi = createFakeApi()

  await probeServer({ baseUrl: 'https://api.test/api', path, fetch: fakeApi.fetch })

  expect(fakeApi.ledger.requests).toMatchObject([{ path: expected }])
})

test("accepts a web view's origin", async () => {
  const app = { origin: 'capacitor://localhost' }
  expect(await probing(app, app)).toMatchObject({ ok: true, originAllowed: 'yes' })
})

test('reports a closed port, a timeout and a connection reset as unreachable', async () => {
  const unreachable = { ok: false, reachable: false, advice: [expect.stringContaining('baseUrl') as string] }
  expect(await probeServer({ baseUrl: 'http://127.0.0.1:1', origin })).toMatchObject(unreachable)
  expect(await answering(() => {}, { timeoutMs: 50 })).toMatchObject(unreachable)
  expect(await answering((request) => request.socket.resetAndDestroy())).toMatchObject(unreachable)
})

test('skips the CORS checks if no origin is given', async () => {
  expect(await probing(false, { origin: undefined })).toMatchObject({ ok: true, crossOrigin: false, advice: [] })
})

test.each<[string, object]>([
  ['headers', { headers: 'Authorization' }],
  ['headers', { headers: [undefined] }],
  ['headers', { headers: null }],
  ['path', { path: 'https://elsewhere.example/v1/charges' }],
  ['path', { path: '//elsewhere.example/v1/charges' }],
  ['path', { path: 'http://' }],
  ['path', { path: null }],
  ['fetch', { fetch: 5 }],
  ['timeout', { timeout: 5 }],
  ['baseUrl', { baseUrl: 'api.example.com' }],
  ['baseUrl', { baseUrl: 'ftp://api.example.com' }],
  ['origin', { origin: 'https://shop.example/' }],
  ['headers', { headers: ['Idempotency Key'] }],
  ['headers', { headers: 'Idempotency-Key' as never }],
  ['timeoutMs', { timeoutMs: 0 }],
  ['timeoutMs', { timeoutMs: 1000.5 }],
  ['timeoutMs', { timeoutMs: Infinity }],
  ['timeoutMs', { timeoutMs: 2 ** 31 }],
])('throws for an invalid %s and sends nothing', async (field, options) => {
  let sent = 0
  const fetch = (): Promise<Response> => {
    sent += 1
    return Promise.resolve(new Response())
  }

  const error: unknown = await probeServer({ baseUrl: 'https://api.example.com', origin, fetch, ...options }).catch(
    (thrown: unknown) => thrown,
  )
  expect(error).toBeInstanceOf(InvalidInputError)
  expect(error).toMatchObject({ field })
  expect(sent).toBe(0)
})

test.each([undefined, null, 'https://api.example.com'])('throws if the options are %s', async (options) => {
  await expect(probeServer(options as unknown as ProbeOptions)).rejects.toBeInstanceOf(InvalidInputError)
})
