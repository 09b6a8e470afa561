import { once } from 'node:events'
import type { AddressInfo } from 'node:net'
import { backend, createBillingClient, memoryJournal } from 'billonce'
import express from 'express'
import { describe, expect, onTestFinished, test, vi } from 'vitest'
import { DAY_MS } from '../../../src/core/util/time.ts'
import { cardDialect } from '../../support/card-provider.ts'
import { findFreePort } from '../../support/free-port.ts'
import { advanceTime, listAllEntries, settled, virtualTime } from '../../support/world.ts'
import { CHARGES_URL, createTry, openShop, ORDER, ref, summarize } from './shop.ts'

const alter = (init: RequestInit): Request => new Request(createTry('ok'), init)

test.each<[string, () => Request]>([
  ['415 not-json', () => alter({ headers: { 'idempotency-key': 'click', 'content-type': 'text/plain' } })],
  ['400 no-key', () => alter({ headers: { 'content-type': 'application/json' } })],
  ['400 not-an-object', () => alter({ body: '[' })],
  ['413 body-too-long', () => alter({ body: ' '.repeat(100_001) })],
  ['405 wrong-method', () => alter({ method: 'PUT' })],
  ['404 unknown-path', () => new Request('https://shop.test/billing/webhook', createTry('ok'))],
  ['404 unknown-order', () => createTry('ok', { operationId: 'foreign' })],
  ['404 unknown-order', () => new Request(`${CHARGES_URL}/foreign`)],
  ['400 no-operation-id', () => createTry('ok', { operationId: '' })],
  ['422 not-possible', () => createTry('ok', { operationId: 'order-undefined' })],
  ['400 no-card', () => createTry(undefined)],
  ['400 no-card', () => createTry({ id: 'ok' })],
  ['400 no-card', () => createTry('ok\n')],
  ['400 no-card', () => createTry('x'.repeat(16_385))],
  ['400 no-price', () => createTry('ok', { amount: '5000' })],
  ['400 no-price', () => createTry('ok', { amount: 49.99 })],
  ['400 no-price', () => createTry('ok', { currency: undefined })],
])('responds with %s to a bad request, and stores nothing (%#)', async (answer, createRequest) => {
  const { billing, routes } = openShop()
  expect(await summarize(routes.handle(createRequest()))).toBe(answer)
  expect(await listAllEntries(billing)).toEqual([])
})

test("takes a wallet's token of 16 kB", async () => {
  const { provider, routes } = openShop()
  const token = 'ok-{"data": "a+b/c=="}'.padEnd(16_384, '~')
  await routes.handle(createTry(token))
  expect(provider.charges).toMatchObject([{ token }])
})

test.each<[string, object, object]>([
  ['order', {}, { order: undefined }],
  ['cancel', {}, { cancel: true }],
  ['onPaid', {}, { onPaid: () => {} }],
  ['allowedOrigins', {}, { allowedOrigins: ['*'] }],
  ['dialect', { dialect: backend() }, {}],
  ['dialect', { dialect: cardDialect({ writes: {} }) }, {}],
  ['lookUp.path', { dialect: cardDialect({ lookUp: { path: ({ operationId }) => `orders/${operationId}` } }) }, {}],
])('throws at once for a wrong %s', (field, client, options) => {
  expect(() => openShop(client, options)).toThrow(expect.objectContaining({ name: 'InvalidInputError', field }))
})

test('echoes try, and allows the listed origins', async () => {
  const origin = 'https://www.shop.test'
  const { routes } = openShop({}, { allowedOrigins: [origin] })
  const response = await routes.handle(new Request(`${CHARGES_URL}/${ORDER}?try=7`, { headers: { origin } }))
  expect(await response.json()).toEqual({ id: ORDER, status: 'failed', code: 'not-paid', try: '7' })
  expect(response.headers.get('access-control-allow-origin')).toBe(origin)
})

test('says no "no" if the journal or order() fails', async () => {
  const journal = memoryJournal()
  await journal.close()
  expect(await summarize(openShop({ journal }).routes.handle(createTry('ok')))).toBe('503 journal-unavailable')
  const order = () => Promise.reject(new Error('The database is away.'))
  expect(await summarize(openShop({}, { order }).routes.handle(createTry('ok')))).toBe('500 internal')
})

test('ends each try at once if no connection opens', async () => {
  const { billing, routes } = openShop({ baseUrl: `http://127.0.0.1:${await findFreePort()}`, fetch: undefined })
  for (const key of [1, 2]) expect(await summarize(routes.handle(createTry('ok', { key })))).toBe('422 not-possible')
  expect(await billing.find(ref)).toMatchObject({ revision: 2, attempts: 1, rejection: { code: 'not-sent' } })
})

test.each([false, true])('serves Express, whose request order() gets (after express.json(): %s)', async (isParsed) => {
  const { routes } = openShop({}, { order: (_id, _request, from) => from.app.locals.order })
  const app = express()
  app.locals['order'] = { amount: 5000, currency: 'eur' }
  if (isParsed) app.use(express.json())
  const server = app.use('/billing', routes.handleNode).listen(0, '127.0.0.1')
  onTestFinished(() => void server.close())

  await once(server, 'listening')
  const url = `http://127.0.0.1:${(server.address() as AddressInfo).port}/billing/charges`
  expect(await summarize(fetch(new Request(url, createTry('ok'))))).toBe('200 succeeded 5000')
})

describe('a client with backend()', () => {
  virtualTime()

  test('that was closed in flight learns of its payment the next day, and sends nothing', async () => {
    const { routes } = openShop()
    const send = vi.fn<typeof fetch>((url, init) => routes.handle(new Request(url, init)))
    const options = {
      baseUrl: 'https://shop.test/billing',
      scope: 'guest',
      dialect: backend(),
      journal: memoryJournal(),
    }
    const tab = createBillingClient({ ...options, fetch: (...args) => send(...args).then(() => new Promise(() => {})) })
    void tab.charge({ amount: 5000, currency: 'eur', paymentMethod: 'ok' }, { operationId: ORDER })
    await advanceTime(100)
    await settled(tab.close({ withinMs: 0 }))
    await advanceTime(DAY_MS)

    const charge = vi.fn()
    const stop = createBillingClient({ ...options, fetch: send, onSettled: { charge } }).start()
    // A start with open entries waits for up to 2 s.
    await advanceTime(2000)
    stop()
    expect(charge.mock.lastCall?.[0]).toMatchObject({ status: 'succeeded' })
    expect(send.mock.calls.map(([, init]) => init?.method)).toEqual(['POST', 'GET'])
  })
})
