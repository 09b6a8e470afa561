/** `checkServer` against searches with one fault each. */
import { apiDialect, standard } from 'billonce'
import type { ApiWrite } from 'billonce'
import { checkServer, createFakeApi } from 'billonce/testing'
import type { CheckServerOptions, Params } from 'billonce/testing'
import { beforeEach, expect, test, vi } from 'vitest'
import { casesOfRun } from '../support/length.ts'
import { BASE_URL, coffee, settled, virtualTime } from '../support/world.ts'

virtualTime()
beforeEach(() => {
  const warn = vi.spyOn(console, 'warn').mockImplementation(() => {})
  return () => warn.mockRestore()
})

interface Row extends Params {
  readonly order: string
  readonly createdAt: string
}

/** Builds the search's response, or its JSON, from the rows of the operation ID and those of the whole table. */
type Search = (rows: Row[], asked: { readonly id: string; readonly all: Row[] }) => unknown

const chargeRoute: ApiWrite = {
  lookUp: '/payments?order={operationId}',
  body: (params, { operationId }) => ({ ...params, order: operationId }),
  read({ json: { status, id, amount, total = amount, currency } }) {
    if (status === 'succeeded') return { status, id, amount: total, currency }
    if (status === 'processing') return { status, id }
    return status === 'failed' ? { status: 'rejected' } : undefined
  },
}
const createDialect = (charge: ApiWrite) =>
  apiDialect({ name: 'shop', key: { header: 'Idempotency-Key' }, writes: { charge } })
const dialect = createDialect(chargeRoute)

const openWrite: CheckServerOptions['write'] = (billing, options) =>
  billing.charge({ ...coffee, paymentMethod: 'pm_processing' }, options)

function createOptions(search: Search): CheckServerOptions {
  const api = createFakeApi()
  const fetch: typeof globalThis.fetch = async (url, init) => {
    const id = new URL(new Request(url).url).searchParams.get('order')
    if (id === null) return await api.fetch(url, init)

    const all = api.ledger.effects.map(({ receipt }) => receipt as Row)
    const rows = all.filter(({ order }) => order === id)
    const result = search(rows, { id, all })
    return result instanceof Response ? result : Response.json(result)
  }
  return {
    client: { baseUrl: BASE_URL, scope: 'test', dialect, fetch },
    write: (billing, options) => billing.charge(coffee, options),
    openWrite,
    countEffects: () => api.ledger.effects.length,
  }
}

const changeRows =
  (fields: Params): Search =>
  (rows) =>
    rows.map((row) => ({ ...row, ...fields }))
const isOld = ({ createdAt }: Row): boolean => Date.now() - Date.parse(createdAt) >= 1000
const isPaid = ({ status }: Row): boolean => status === 'succeeded'
const respondWith = (status: number): Response => Response.json({ error: 'no' }, { status })

test.each(
  casesOfRun<[string, Search, string[]]>(
    [
      ['has no fault', (rows) => ({ data: rows, has_more: false }), []],
      ['lags', (rows) => rows.filter(isOld), ['lags: it found a write only after about 1000 ms']],
      ['hides open payments', (rows) => rows.filter(isPaid), ['hides open payments']],
      ['rejects a malformed ID', (rows, { id }) => (id.length === 36 ? rows : respondWith(400)), []],
      ['lags for open payments', (rows) => rows.filter((row) => isPaid(row) || isOld(row)), ['lags']],
      [
        'lists an open payment once it is paid',
        (rows) => rows.filter((row) => isPaid(row) || isOld(row)).map((row) => ({ ...row, status: 'succeeded' })),
        ['hides open payments'],
      ],
      ['finds nothing', () => [], ['did not find a write within 5 seconds']],
      ['ignores its query', (_, { all }) => all, ['ignores its query']],
      ['matches a prefix', (_, { id, all }) => all.filter(({ order }) => order.startsWith(id)), ['matches a prefix']],
      ['has a 404 for no rows', (rows) => (rows[0] ? rows : respondWith(404)), ['unknown operation ID got a 404']],
      ['has null for no rows', (rows) => ({ data: rows[0] ? rows : null }), ['unknown operation ID returned no list']],
      ['is forbidden', () => respondWith(403), ['for a write got a 403']],
      ['drops the connection', () => expect.fail(), ['got no response']],
      ['returns one object', (rows) => rows[0] ?? null, ['for a write returned no list']],
      ['always has a next page', (rows) => ({ data: rows, next: 'cursor' }), ['reported a next page']],
      ['leaves the operation ID out', changeRows({ order: undefined }), ['a row without its operation ID']],
      ['has statuses of its own', changeRows({ status: 'SETTLED' }), ['was not understood']],
      ['calls a success failed', changeRows({ status: 'failed' }), ['read as a rejection']],
      ['calls a success open', changeRows({ status: 'processing' }), ['read as still open']],
      ['calls a success refunded', changeRows({ refunded: true }), ['refunded or not captured']],
      [
        'calls an open payment failed',
        (rows) => rows.map((row) => (isPaid(row) ? row : { ...row, status: 'failed' })),
        ['was accepted, but its row was read as a rejection'],
      ],
      ['masks the card', changeRows({ paymentMethod: 'visa 4242' }), ['differs from the request']],
      ['has a total in major units', changeRows({ total: 4.5 }), ['differs from the request']],
      ['has IDs of its own', changeRows({ id: 'row_1' }), ['another ID than the response']],
      ['lists a write twice', (rows) => [...rows, ...rows], ['2 rows for one write']],
      [
        'has several faults',
        (_, { id, all }) => {
          const rows = all.filter(({ order }) => order.startsWith(id))
          return rows[0] ? rows.map((row) => ({ ...row, status: 'SETTLED' })) : null
        },
        ['was not understood', 'returned no list', 'matches a prefix'],
      ],
    ],
    3,
  ),
)('reports a search that %s', async (_, search, expected) => {
  const { checks, advice } = await settled(checkServer(createOptions(search)))

  expect(advice).toEqual(expected.map((text) => expect.stringContaining(text)))
  expect(checks.at(-1)).toMatchObject({ name: 'search', ok: expected.length === 0 })
})

function createStandardOptions(lookUp: Record<string, string>) {
  const api = createFakeApi()
  const client = { baseUrl: BASE_URL, scope: 'test', fetch: api.fetch, dialect: standard({ lookUp }) }
  return { api, options: { client, countEffects: () => api.ledger.effects.length } }
}

test("passes the fake's own search, also if write adds to the operation ID", { tags: 'full' }, async () => {
  const { api, options } = createStandardOptions({ charge: 'v1/charges?order={operationId}' })
  const pay =
    (paymentMethod: string): CheckServerOptions['write'] =>
    (billing, { operationId }) => {
      const order = `order/${operationId}:1`
      return billing.charge({ ...coffee, paymentMethod, metadata: { order } }, { operationId: order })
    }

  const report = await settled(checkServer({ ...options, write: pay('pm_card'), openWrite: pay('pm_requires_action') }))

  expect(report.advice).toEqual([])
  expect(api.ledger.effects).toHaveLength(9)
})

test('searches for an open payment even if the route has a statusPath', { tags: 'full' }, async () => {
  const api = createFakeApi({ routes: { 'v1/charges': { statusPath: 'v1/charges/{id}' } } })
  const charge = { ...chargeRoute, lookUp: 'v1/charges?order={operationId}', statusPath: 'v1/charges/{id}' }
  const client = { baseUrl: BASE_URL, scope: 'test', fetch: api.fetch, dialect: createDialect(charge) }
  const options = { ...createOptions(() => []), client, countEffects: () => api.ledger.effects.length }

  expect((await settled(checkServer(options))).advice).toEqual([])
  expect(api.ledger.lookUps.at(-1)?.sent?.body).toMatch(/^\[.*"processing"/)
})

test('says so if the request does not contain the operation ID', { tags: 'full' }, async () => {
  const { options } = createStandardOptions({ charge: 'v1/charges?order={operationId}' })
  const report = await settled(checkServer({ ...options, write: (billing, call) => billing.charge(coffee, call) }))

  expect(report.advice).toEqual([expect.stringContaining('does not contain its operation ID')])
})

test('sends no search and no further write for a kind without a search', async () => {
  const { api, options } = createStandardOptions({ usage: 'v1/usage?order={operationId}' })
  const report = await settled(checkServer({ ...options, write: (billing, call) => billing.charge(coffee, call) }))

  expect(report.checks.map(({ name }) => name)).toEqual(['success', 'repeat', 'new-key', 'concurrent'])
  expect(api.ledger.effects).toHaveLength(7)
  expect(api.ledger.lookUps).toEqual([])
})

test.each(
  casesOfRun<[string, (options: CheckServerOptions) => Partial<CheckServerOptions>]>([
    ['has no search to test', ({ client }) => ({ client: { ...client, dialect: standard() } })],
    ['is no function', () => ({ openWrite: true as never })],
    ['does not stay open', ({ write }) => ({ openWrite: write })],
    ['ignores the operation ID', () => ({ openWrite: (billing) => openWrite(billing, { operationId: 'fixed' }) })],
  ]),
)('throws for an openWrite that %s', async (_, change) => {
  const options = createOptions((rows) => rows)

  await expect(settled(checkServer({ ...options, ...change(options) }))).rejects.toMatchObject({ field: 'openWrite' })
})
