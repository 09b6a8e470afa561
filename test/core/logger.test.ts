import { InvalidInputError, setLogger } from 'billonce'
import { stripePayments } from 'billonce/stripe'
import { afterEach, expect, test, vi } from 'vitest'
import { writeLog } from '../../src/core/util/logger.ts'
import { warnOnce } from '../../src/core/util/warn-once.ts'
import { loadBundled } from '../support/load-bundled.ts'
import { advanceTime, coffee, settled, virtualTime } from '../support/world.ts'
import { fail, MINUTE_MS, order, setUpShop } from './settled/shop.ts'

virtualTime()
afterEach(() => setLogger(undefined))

function recordLogs() {
  const logger = { warn: vi.fn(), error: vi.fn() }
  setLogger(logger)
  return logger
}

test("sends a handler's failure to the logger, and not to the console", async () => {
  const { billing, shop } = setUpShop()
  const logger = recordLogs()
  shop.work = fail

  await settled(billing.charge(coffee, order))

  const text = /^billonce: onSettled.charge failed .* Error: The database is away\.\n +at /
  expect(logger.error.mock.calls).toEqual([[expect.stringMatching(text)]])
  expect(logger.warn).not.toHaveBeenCalled()
  expect(shop.logged).not.toHaveBeenCalled()
})

test('sends a warning to warn', () => {
  const logger = recordLogs()
  warnOnce('a warning for the logger')
  expect(logger.warn.mock.calls).toEqual([['billonce: a warning for the logger']])
})

test('gives the console the error object once the logger is removed', async () => {
  const { billing, shop } = setUpShop()
  recordLogs()
  setLogger(undefined)
  shop.work = fail

  await settled(billing.charge(coffee, order))

  expect(shop.logged.mock.calls).toEqual([[expect.stringContaining('onSettled.charge'), expect.any(Error)]])
})

test.each([
  ['throws', fail],
  ['rejects', () => Promise.reject(new Error('The log server is away.'))],
])('charges and ships once if the logger %s', async (_, write) => {
  const { billing, shop, fakeApi } = setUpShop()
  setLogger({ warn: write, error: write })
  shop.work = vi.fn().mockImplementationOnce(fail)
  billing.start()

  expect((await settled(billing.charge(coffee, order))).status).toBe('succeeded')
  await advanceTime(2 * MINUTE_MS)

  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(shop.handled).toEqual(['order-1 succeeded'])
  expect(shop.logged.mock.calls).toEqual([[expect.stringContaining('onSettled.charge'), expect.any(Error)]])
})

test('applies to another copy of the package', async () => {
  const copy = await loadBundled<{ writeLog: typeof writeLog }>('../../src/core/util/logger.ts')
  const logger = recordLogs()
  copy.writeLog('error', 'from the copy')
  expect(logger.error.mock.calls).toEqual([['from the copy']])
})

test.each([true, false])('logs an error only without an onError (given: %s)', async (hasOnError) => {
  const { journal } = setUpShop()
  const logger = recordLogs()
  const onError = vi.fn()
  const payments = stripePayments({
    scope: 'shop/test',
    secretKey: 'sk_test_1',
    returnUrl: 'https://shop.test/thanks',
    journal,
    fetch: () => Promise.resolve(Response.json({ error: { type: 'invalid_request_error' } }, { status: 401 })),
    onError: hasOnError ? onError : undefined,
  })

  await settled(payments.charge('order-1', { amount: 500, currency: 'usd', customer: 'cus_1', paymentMethod: 'pm_1' }))

  expect(onError.mock.calls.length > 0).toBe(hasOnError)
  expect(logger.error.mock.calls.length > 0).toBe(!hasOnError)
})

test.each([
  ['a string', 'no stock', 'no stock'],
  ['null', null, 'null'],
  ['an object, without its other fields', { message: 'no row', code: 'P1', token: 'x' }, 'Error: no row\nCode: P1'],
  ["Safari's stack", { name: 'TypeError', message: 'no row', stack: 'ship@a.js' }, 'TypeError: no row\nship@a.js'],
  ['a cause', { message: 'no row', cause: { message: 'reset' } }, 'Error: no row\nCaused by: Error: reset'],
  [
    "an SDK's rejection, without its other fields",
    { statusCode: 400, headers: { cookie: 'x' }, error: { code: 'E1', description: 'no stock', metadata: 'x' } },
    'Error: no stock\nStatus: 400\nCode: E1',
  ],
  [
    'a Response, without its body and headers',
    new Response('x', { status: 503, headers: { token: 'x' } }),
    'Error: \nStatus: 503',
  ],
  ['nested fields of other types', { status: 'x', error: { code: ['x'], description: ['x'] } }, 'Error: '],
  [
    'a message, without the response',
    { message: 'no row', error: { description: 'x' }, errors: ['x'] },
    'Error: no row',
  ],
])('formats %s', (_, error, text) => {
  const logger = recordLogs()
  writeLog('error', 'billonce:', error)
  expect(logger.error.mock.calls).toEqual([[`billonce: ${text}`]])
})

test('logs the cause and the first five errors of an AggregateError', () => {
  const logger = recordLogs()
  const errors = [{ message: 'reset', token: 'x' }, 2, 3, 4, 5, 6]
  writeLog('error', new AggregateError(errors, 'all failed', { cause: 'offline' }))

  const [, ...causes] = String(logger.error.mock.lastCall).split('\nCaused by: ')
  expect(causes).toEqual(['offline', 'Error: reset', '2', '3', '4', '5'])
})

test('logs an error that is its own cause', () => {
  const logger = recordLogs()
  const error = new Error('again')
  error.cause = error
  writeLog('error', error)
  expect(logger.error).toHaveBeenCalledOnce()
})

test.each([null, { warn() {} }, { error() {} }])('rejects %o, and keeps the previous logger', (invalid) => {
  const logger = recordLogs()
  expect(() => setLogger(invalid as never)).toThrow(InvalidInputError)
  writeLog('warn', 'still here')
  expect(logger.warn).toHaveBeenCalledOnce()
})
