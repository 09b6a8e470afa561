import { expect, test } from 'vitest'
import { orderRetries } from '../../../src/core/scheduler/pass/order.ts'

test.each([
  ['the longest wait goes first', {}, 'abcd'],
  ['the fewest attempts get the second place', { attempts: 1 }, 'adbc'],
  ['so does the longest wait for a real attempt', { triedAtMs: -1 }, 'adbc'],
])('%s', (_, newest, expected) => {
  const items = ['a', 'b', 'c', 'd'].map((key, atMs) => {
    return { key, sinceMs: atMs, triedAtMs: atMs, attempts: 2, ...(key === 'd' && newest) }
  })

  expect(orderRetries(items.reverse()).map(({ key }) => key)).toEqual(expected.split(''))
})
