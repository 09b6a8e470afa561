import { expect, test, vi } from 'vitest'
import { payOrder, receiver } from './shop.ts'

test('an order is charged', async () => {
  vi.useFakeTimers()
  await payOrder()
  expect(receiver).toHaveOneEffect({ amount: 5000 })
})
