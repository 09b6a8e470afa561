/** The option `lookUp` as a search, and the warnings about a wrong one. */
import { apiDialect, InvalidInputError, jsonWrite, standard } from 'billonce'
import { describe, expect, test } from 'vitest'
import { HOUR_MS } from '../../src/core/util/time.ts'
import { virtualTime } from '../support/world.ts'
import { describeApi } from './dialect.ts'
import { ID, openShop, Shop } from './shop.ts'

virtualTime()

const key = { header: 'Idempotency-Key' }

function catchError(create: () => unknown): unknown {
  try {
    return create()
  } catch (error) {
    return error
  }
}

describe.each([
  ['writes.charge.lookUp', (lookUp: never) => apiDialect({ name: 'shop', key, writes: { charge: { lookUp } } })],
  ['lookUp.charge', (charge: never) => standard({ lookUp: { charge } })],
])('%s', (field, create) => {
  test.for([
    '',
    '/payments',
    '/payments?order={id}',
    '/payments?order={operationID}',
    'https://other.test/payments?order={operationId}',
    '../payments?order={operationId}',
    '/payments#{operationId}',
    '/payments?order= {operationId}',
    null,
    7,
    { path: '/payments?order={operationId}' },
  ])('rejects %j', (value) => {
    const error = catchError(() => create(value as never))

    expect(error).toBeInstanceOf(InvalidInputError)
    expect(error).toMatchObject({ field })
  })

  test.for(['payments?order={operationId}&limit=9', '/orders/{operationId}/payments'])('accepts %s', (value) => {
    expect(() => create(value as never)).not.toThrow()
  })
})

test.for(['/payments?order={operationId}', { charge: '/payments?order={operationId}' }])(
  "apiDialect's own lookUp says where the search %j goes",
  (lookUp) => {
    expect(() => describeApi({ options: { lookUp: lookUp as never } })).toThrow('writes.charge.lookUp')
  },
)

test.for([
  ['a search without its kind', 'v1/charges?order={operationId}'],
  ['a search as `path`', { path: 'v1/charges?order={operationId}' }],
  ['a search beside `path`', { charge: 'v1/charges?order={operationId}', path: () => 'v1/operations' }],
  ['a search beside `misses`', { charge: 'v1/charges?order={operationId}', misses: 1 }],
  ['an empty object', {}],
] as const)('standard() rejects %s', ([, lookUp]) => {
  expect(() => standard({ lookUp: lookUp as never })).toThrow(InvalidInputError)
})

test('a search is sent under baseUrl, with the credentials', async () => {
  const shop = await openShop()
  const requests: Request[] = []
  const record: typeof fetch = (input, init) => {
    requests.push(new Request(input, init))
    return Promise.resolve(Response.json([]))
  }
  await shop.lose()
  await shop.wait(30 * HOUR_MS)
  await shop.deploy({ baseUrl: 'https://billing.test/v2', endpoint: (await shop.getEntry()).endpoint, fetch: record })

  await shop.work()

  expect(requests.map(({ method, url }) => `${method} ${url}`)).toEqual([
    `GET https://billing.test/v2/payments?order=${ID}`,
  ])
  expect(requests[0]?.headers.get('authorization')).toBe('desks/test')
})

// A process logs each warning once, so each case has a kind of its own.
test.for([
  ['wrong-path', 'got an error', () => new Response('Not found', { status: 404 })],
  ['no-list', 'must return a list', () => ({})],
  ['paged', 'must return one complete list', () => ({ data: [], has_more: true })],
  ['unfiltered', 'must return only rows that have the operation ID', () => [{ order: 'order-8' }]],
  ['placeholder', 'has a placeholder for which a write has no value', () => []],
  ['outage', undefined, () => Response.json({}, { status: 500 })],
] as const)('the log for the search %s says: %s', async ([kind, advice, search]) => {
  const write = jsonWrite({ kind, path: 'writes' })
  const lookUp = `/writes?order={operationId}${kind === 'placeholder' ? '&shop={shop}' : ''}`
  const dialect = describeApi({ options: { writes: { [kind]: { lookUp } } } })
  const shop = new Shop({ client: { dialect, invoices: undefined, onSettled: undefined, writes: [write] } })
  shop.api.search = search
  shop.api.failing.set(ID, 503)
  await shop.run((billing) => billing.write(write, { order: ID }, { operationId: ID }))

  await shop.wait(30 * HOUR_MS)

  const warnings = shop.logs.filter((line) => line.includes('.lookUp'))
  expect(warnings).toEqual(advice ? [expect.stringContaining(`writes.${kind}.lookUp ${advice}`)] : [])
})
