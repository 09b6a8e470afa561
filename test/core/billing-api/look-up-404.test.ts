/**
 * With a wrong URL, or during a deploy, the web framework answers a look-up with a 404, often in JSON. Reading that as
 * "no such payment" would allow the next revision, and the customer would pay twice.
 */
import { backend, standard } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { loseResponse } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, coffee, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const DAY_MS = 86_400_000
type Answer = (path: string, key: string) => Response
const json = (body: object, type = 'application/json'): Response =>
  new Response(JSON.stringify(body), { status: 404, headers: { 'content-type': type } })

/** Loses the response to a charge, runs five days of look-ups, and then tries the next revision. */
async function chargedAfter(
  answer: Answer,
  { operationId = 'order-1', ...client }: Partial<BillingClientOptions> & { operationId?: string } = {},
): Promise<World> {
  const world = setUp({
    fakeApi: { faults: [loseResponse({ attempt: 1 })], routes: { charges: { kind: 'charge', idPrefix: 'ch_' } } },
    client: {
      operationIds: 'local',
      retry: { maxAttempts: 1 },
      dialect: standard({ lookUp: { path: ({ key }) => `v1/operation/${key}` } }),
      fetch: async (input, init) => {
        if (init?.method !== 'GET') return await world.fakeApi.fetch(input, init)
        const { pathname } = new URL(input as string)
        return answer(pathname, pathname.split('/').at(-1) ?? '')
      },
      ...client,
    },
  })
  await settled(world.billing.charge(coffee, { operationId }))
  // Long enough for the server to forget the key.
  for (let day = 0; day < 5; day += 1) {
    await advanceTime(DAY_MS)
    await settled(world.billing.resume())
  }
  await settled(world.billing.charge(coffee, { operationId, revision: 2 }).catch(() => {}))
  return world
}

const FRAMEWORKS: [string, Answer][] = [
  ['NestJS', (path) => json({ statusCode: 404, message: `Cannot GET ${path}`, error: 'Not Found' })],
  ['Fastify', (path) => json({ message: `Route GET:${path} not found`, error: 'Not Found', statusCode: 404 })],
  ['Spring Boot', (path) => json({ timestamp: '2026-12-24T10:00:00Z', status: 404, error: 'Not Found', path })],
  [
    'Spring with problem details',
    (path) =>
      json(
        { type: 'about:blank', title: 'Not Found', status: 404, detail: `No static resource ${path}.`, instance: path },
        'application/problem+json',
      ),
  ],
  [
    'ASP.NET',
    () => json({ type: 'https://tools.ietf.org/html/rfc9110#section-15.5.5', title: 'Not Found', status: 404 }),
  ],
  ['Rails', () => json({ status: 404, error: 'Not Found' })],
  ['Laravel', (path) => json({ message: `The route ${path.slice(1)} could not be found.` })],
  ['Google', () => json({ error: { code: 404, message: 'Method not found.', status: 'NOT_FOUND' } })],
  [
    'Express',
    (path) => new Response(`<pre>Cannot GET ${path}</pre>`, { status: 404, headers: { 'content-type': 'text/html' } }),
  ],
]

test.each(FRAMEWORKS)('keeps a charge unknown if the look-up gets the default 404 of %s', async (_, answer) => {
  const { billing, fakeApi } = await chargedAfter(answer)
  expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status: 'unknown' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('does not mistake the error code "404" for an operation ID of "404"', async () => {
  const { fakeApi } = await chargedAfter(() => json({ error: { code: '404', message: 'No page' } }), {
    operationId: '404',
  })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each<[string, Answer]>([
  ...FRAMEWORKS,
  // The session has expired, or the order belongs to another customer.
  ['the backend itself', () => json({ error: { code: 'unknown-order', message: 'This order does not exist.' } })],
])('does not report an order as unpaid if the backend returns a 404 like %s', async (_, answer) => {
  const { billing, fakeApi } = await chargedAfter(answer, { dialect: backend() })
  expect(await billing.find({ kind: 'charge', operationId: 'order-1' })).toMatchObject({ status: 'unknown' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test.each<[string, Answer]>([
  ['the code not_found', () => json({ error: { code: 'not_found', message: 'Words' } })],
  ['the code as the error', () => json({ error: 'not_found' })],
  ['the code in problem details', () => json({ type: 'about:blank', title: 'Words', code: 'not_found' })],
  ['the key', (_, key) => json({ error: 'No such payment', idempotencyKey: key })],
  ['the operation ID', () => json({ message: 'No such payment', payment: { order: 'order-1' } })],
])('marks a charge as not applied if the 404 of the look-up contains %s', async (_, answer) => {
  const { billing } = await chargedAfter(answer)
  expect(await billing.find({ kind: 'charge', operationId: 'order-1', revision: 1 })).toMatchObject({
    status: 'rejected',
    rejection: { kind: 'not-applied' },
  })
})

test('ignores a failed payment for another amount in a look-up', async () => {
  const other = { id: 'ch_7', status: 'failed', amount: 1 }
  const { fakeApi } = await chargedAfter(() => Response.json(other))
  expect(fakeApi.ledger.effects).toHaveLength(1)
})
