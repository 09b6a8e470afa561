/** What `order` returns often comes straight from a database, and what the page sends from the customer. */
import { paymentMessages } from 'billonce/browser'
import { expect, test } from 'vitest'
import { respondWith } from '../../support/providers/index.ts'
import { virtualTime } from '../../support/world.ts'
import { openShop } from './shop.ts'

virtualTime()

const PAID = '200 succeeded 5000'
const decimal = (text: string): object => ({ toString: () => text })

test.each(
  [
    undefined,
    null,
    false,
    0,
    0n,
    '',
    '0',
    '0.00',
    '-0',
    '$0.00',
    '0000-00-00 00:00:00',
    'f',
    'F',
    'false',
    'FALSE',
    'N',
    'no ',
    'off',
    Buffer.from([0]),
    Buffer.from('0'),
    decimal('0'),
    {},
    [],
    '{}',
    Object.create(null),
    { id: null, card: { id: undefined } },
  ].map((paid) => ({ paid })),
)('an order with paid: $paid can be paid', async (fields) => {
  const { ask, order, pay } = openShop()
  Object.assign(order, fields)
  expect(await ask()).toBe('200 failed not-paid')
  expect(await pay('ok')).toEqual(PAID)
})

test.each(
  [
    true,
    1,
    1n,
    '1',
    '10',
    '0.01',
    't',
    'Y',
    'pay_0',
    '0e1',
    'no-1',
    '2026-12-01',
    new Date(0),
    Buffer.from([1]),
    decimal('49'),
    { id: 1 },
    { id: null, at: new Date(0) },
    Object.assign(Object.create(null), { id: 1 }),
  ].map((paid) => ({ paid })),
)('an order with paid: $paid is paid', async (fields) => {
  const { ask, order, pay, provider } = openShop()
  Object.assign(order, fields)
  expect(await ask()).toBe('200 succeeded')
  expect(await pay('ok')).toBe('200 succeeded')
  expect(provider.posts).toEqual([])
})

test('a promise in paid is logged by its name, and the page is told nothing', async () => {
  const { ask, order, pay, provider, readLog } = openShop()
  Object.assign(order, { paid: Promise.resolve(false) })
  expect(await ask()).toBe('500 internal')
  expect(await pay('ok')).toBe('500 internal')
  expect(provider.posts).toEqual([])
  expect(readLog()).toContain('paid must be a value and not a promise')
})

test.each(['5000', 5000n])('charges the amount %o as a number', async (amount) => {
  const { order, pay, provider } = openShop()
  Object.assign(order, { amount })
  expect(await pay('ok')).toBe(PAID)
  expect(provider.charges).toMatchObject([{ amount: 5000 }])
})

test.each([
  ['50.00', 'convert it to minor units'],
  ['5e1', 'more than digits'],
  ['9007199254740993', 'whole number'],
  [decimal('50'), 'whole number'],
])('refuses the amount %o with its cause', async (amount, cause) => {
  const { order, pay, provider, readLog } = openShop()
  Object.assign(order, { amount })
  expect(await pay('ok', { amount: 50 })).toBe('422 not-possible')
  expect(provider.posts).toEqual([])
  expect(readLog()).toContain(cause)
})

test('reads a row whose fields are getters of its class', async () => {
  class Row {
    get amount() {
      return 5000
    }
    get currency() {
      return 'eur'
    }
  }

  expect(await openShop({}, { order: () => new Row() }).pay('ok')).toBe(PAID)
})

test('passes a token with accents on unchanged', async () => {
  const { pay, provider } = openShop()
  const token = `ok-${JSON.stringify({ name: 'Zoë 李 🙂', installments: 3 })}`
  expect(await pay(token)).toBe(PAID)
  expect(provider.charges).toMatchObject([{ token }])
})

test.each(['ok-\u0085', 'ok-\u007f', 'ok-\ud800', `ok-${'ë'.repeat(8191)}`])('rejects the token %#', async (token) => {
  expect(await openShop().pay(token)).toBe('400 no-card')
})

test('after a 429, the page tells the customer to try again, which works', async () => {
  const { pay, provider } = openShop()
  provider.nextPosts.push(respondWith(429))
  expect(await pay('ok-1')).toBe('422 not-possible')
  expect(await pay('ok-2')).toEqual(PAID)
  expect(paymentMessages['not-possible']).toMatch(/try again/)
})

test('a payment of another price is not reported as paid while the shop says that the order is unpaid', async () => {
  const { ask, order, pay, provider } = openShop()
  expect(await pay('ok')).toBe(PAID)

  order.amount = 7000
  expect(await ask()).toBe(PAID)

  order.paid = false
  const sent = provider.posts.length
  expect(await ask()).toBe('200 failed other-payment 5000')
  expect(await pay('ok', { key: 'again', amount: 7000 })).toBe('422 other-payment')
  expect(provider.posts).toHaveLength(sent)

  order.paid = true
  expect(await ask()).toBe(PAID)
})

test('a payment of another price is reported as paid if the handler accepts it during the request', async () => {
  const { ask, order, pay } = openShop({}, { order: () => ({ ...order, paid: paidFlags.shift() }) })
  const paidFlags = [false, false, true]
  await pay('ok')
  order.amount = 7000
  expect(await ask()).toBe(PAID)
})
