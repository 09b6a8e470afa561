/**
 * Real sockets that close, reset, truncate and stall. None of this may count as a success or a rejection, with either
 * of Node's transports.
 */
import { createServer } from 'node:http'
import type { AddressInfo, Socket } from 'node:net'
import { createFakeApi, cutBody, loseRequest, loseResponse, resetAfter, resetBefore, stall } from 'billonce/testing'
import type { Fault } from 'billonce/testing'
import { startServer } from 'billonce/testing/server'
import type { ServerOptions } from 'billonce/testing/server'
import { undiciFetch } from 'billonce/undici'
import { describe, expect, test } from 'vitest'
import { casesOfRun } from '../../support/length.ts'
import { coffee, listAllEntries, setUp } from '../../support/world.ts'
import { expectIdenticalRequests } from '../delivery/fault-injection.ts'

const order = { operationId: 'order-1' }
async function over(
  fetchOfUser: typeof fetch | undefined,
  faults: readonly Fault[],
  options: ServerOptions = {},
  retry: object = {},
) {
  const fakeApi = createFakeApi({ faults })
  const server = await startServer(fakeApi, options)
  const { billing, journal } = setUp({
    client: { baseUrl: server.url, fetch: fetchOfUser, retry: { baseDelayMs: 5, ...retry } },
  })
  return { fakeApi, billing, journal, [Symbol.asyncDispose]: () => server.close() }
}

describe.each<[string, typeof fetch | undefined, object]>([
  ['by default', undefined, { status: 'deferred', reason: 'not-sent' }],
  ['by billonce/undici', undiciFetch(), { status: 'deferred', reason: 'not-sent' }],
  ['by Node’s fetch as it is', fetch, { status: 'unknown', delivery: 'continues' }],
])('%s', (_way, fetchOfUser, whenDown) => {
  test.each(casesOfRun(['close', 'drop'] as const))(
    'sends consecutive operations over connections that the server ends (%s)',
    { tags: 'full' },
    async (connections) => {
      await using world = await over(fetchOfUser, [], { connections })

      for (let number = 1; number <= 20; number += 1) {
        const outcome = await world.billing.charge(coffee, { operationId: `order-${number}` })
        expect(outcome.status).toBe('succeeded')
      }
      expect(world.fakeApi.ledger.effects).toHaveLength(20)
      expect(world.fakeApi.ledger.duplicates()).toEqual([])
      expect(world.fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
    },
  )

  test.each([
    ['reset after the effect', resetAfter({ attempt: 1 })],
    ['closed after the effect', loseResponse({ attempt: 1 })],
    ['reset before it was looked at', resetBefore({ attempt: 1 })],
    ['closed before it was looked at', loseRequest({ attempt: 1 })],
  ])('treats a connection that is %s as a lost response, and charges once', async (_what, fault) => {
    await using world = await over(fetchOfUser, [fault])

    for (const operationId of ['order-1', 'order-2']) {
      const outcome = await world.billing.charge(coffee, { operationId })
      expect(outcome).toMatchObject({ status: 'succeeded', attempts: 2 })
    }
    expect(world.fakeApi.ledger.effects).toHaveLength(2)

    const views = await listAllEntries(world.billing)
    expect(views.map((view) => view.attempts[0])).toMatchObject([
      { result: 'unclear', why: 'network' },
      { result: 'unclear', why: 'network' },
    ])
    expect(world.fakeApi.ledger.summary().keysWithOtherBytes).toBe(0)
  })

  test.each([
    ['by its length', cutBody({ attempt: 1 })],
    ['before its first byte', cutBody({ attempt: 1, keepBytes: 0 })],
    ['in its last chunk, with the JSON whole', cutBody({ attempt: 1, framing: 'chunked' })],
    ['in the middle of a chunked body', cutBody({ attempt: 1, framing: 'chunked', keepBytes: 12 })],
  ])('does not treat a response cut %s as a success', async (_what, fault) => {
    await using world = await over(fetchOfUser, [fault])

    expect(await world.billing.charge(coffee, order)).toMatchObject({
      status: 'succeeded',
      attempts: 2,
      markedReplay: true,
    })

    const [view] = await listAllEntries(world.billing)
    expect(view?.attempts[0]).toMatchObject({ result: 'unclear' })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('reports a truncated response as unknown if only one attempt is allowed', async () => {
    await using world = await over(fetchOfUser, [cutBody({ framing: 'chunked' })], {}, { maxAttempts: 1 })
    expect(await world.billing.charge(coffee, order)).toMatchObject({ status: 'unknown', delivery: 'continues' })
  })

  test('does not treat a 200 that is cut off after 10 of its 100 bytes as a success', async () => {
    const sockets = new Set<Socket>()
    let requests = 0
    const server = createServer((request, response) => {
      requests += 1
      request.resume()
      response.writeHead(200, { 'content-type': 'application/json', 'content-length': '100' })
      response.write('{"id":"a"}', () => response.socket?.destroy())
    })
    server.on('connection', (socket) => sockets.add(socket))

    await new Promise<void>((resolve) => server.listen(0, '127.0.0.1', resolve))
    const { port } = server.address() as AddressInfo
    const { billing } = setUp({
      client: { baseUrl: `http://127.0.0.1:${port}`, fetch: fetchOfUser, retry: { maxAttempts: 2, baseDelayMs: 1 } },
    })
    expect(await billing.charge(coffee, order)).toMatchObject({ status: 'unknown', delivery: 'continues', attempts: 2 })
    expect(requests).toBe(2)

    for (const socket of sockets) socket.destroy()
    await new Promise((resolve) => server.close(resolve))
  })

  test.each(
    casesOfRun([
      ['with no byte', stall({ attempt: 1 })],
      ['after its headers', stall({ attempt: 1, after: 'headers' })],
      ['with no byte and without the effect', stall({ attempt: 1, afterEffect: false })],
    ]),
  )('times out a response that stalls %s', { tags: fetchOfUser ? ['full'] : [] }, async (_what, fault) => {
    // Long enough for the second attempt on a busy machine.
    await using world = await over(fetchOfUser, [fault], {}, { attemptTimeoutMs: 1000 })
    const began = performance.now()

    expect(await world.billing.charge(coffee, order)).toMatchObject({ status: 'succeeded', attempts: 2 })
    expect(performance.now() - began).toBeGreaterThanOrEqual(995)
    expect(performance.now() - began).toBeLessThan(10_000)

    const [view] = await listAllEntries(world.billing)
    expect(view?.attempts[0]).toMatchObject({ result: 'unclear', why: 'timeout' })
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expectIdenticalRequests(world.fakeApi)
  })

  test('keeps the entry open while the server is down, and sends it when the server is back', async () => {
    const fakeApi = createFakeApi()
    const first = await startServer(fakeApi)
    const { port, url } = first

    await first.close()
    const { billing } = setUp({
      client: { baseUrl: url, fetch: fetchOfUser, retry: { maxAttempts: 2, baseDelayMs: 1 } },
    })
    expect(await billing.charge(coffee, order)).toMatchObject({
      ...whenDown,
      attempts: 2,
      hint: expect.stringMatching(/ECONNREFUSED.*baseUrl/),
    })

    await using _again = await startServer(fakeApi, { port })
    expect(await billing.resume()).toMatchObject({ total: 1, succeeded: 1 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })
})
