import { InvalidInputError } from 'billonce'
import { expect, test } from 'vitest'
import { openShop, order } from './shop.ts'

const PAGE = 'https://www.shop.example'
const preflight = (origin: string): RequestInit => ({
  method: 'OPTIONS',
  headers: { origin, 'access-control-request-headers': 'authorization,content-type,idempotency-key' },
})
const listCorsHeaders = ({ headers }: Response): string[] =>
  [...headers.keys()].filter((name) => name.startsWith('access-control-'))

test.each([PAGE, 'capacitor://localhost'])(
  'responds to a CORS preflight from the allowed origin %s',
  async (origin) => {
    const shop = openShop({ backend: { allowedOrigins: ['http://localhost:5173', origin] } })

    const response = await shop.ask('charges', preflight(origin))
    expect(response.status).toBe(204)
    expect(Object.fromEntries(response.headers)).toMatchObject({
      'access-control-allow-origin': origin,
      'access-control-allow-credentials': 'true',
      'access-control-allow-headers': 'authorization,content-type,idempotency-key',
      vary: 'Origin',
    })
    expect(shop.errors).toEqual([])
  },
)

test.each([order.operationId, 'no-such-order'])(
  'sets CORS headers on the status response for the order %s',
  async (id) => {
    const shop = openShop({ backend: { allowedOrigins: [PAGE] } })
    const { headers } = await shop.ask(`charges/${id}`, { headers: { origin: PAGE } })
    expect(Object.fromEntries(headers)).toMatchObject({
      'access-control-allow-origin': PAGE,
      'access-control-allow-credentials': 'true',
      'access-control-expose-headers': 'Retry-After',
    })
  },
)

test.each([[undefined], [['https://shop.example']]])(
  'rejects an unlisted origin and points to allowedOrigins when that option is %j',
  async (allowedOrigins) => {
    const shop = openShop({ backend: { allowedOrigins } })
    const response = await shop.ask('charges', preflight(PAGE))
    expect(response.status).toBe(405)
    expect(listCorsHeaders(response)).toEqual([])
    expect(String(shop.errors[0])).toContain(`If "${PAGE}" is your page, add it to allowedOrigins`)
    expect(listCorsHeaders(await shop.ask(`charges/${order.operationId}`, { headers: { origin: PAGE } }))).toEqual([])
  },
)

test.each([
  [['*']],
  [['https://*.shop.example']],
  [['null']],
  [[`${PAGE}/`]],
  [['shop.example']],
  [[undefined]],
  [PAGE],
])('throws for the invalid allowedOrigins value %j', (allowedOrigins) => {
  expect(() => openShop({ backend: { allowedOrigins: allowedOrigins as string[] } })).toThrow(InvalidInputError)
})
