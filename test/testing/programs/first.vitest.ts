import { expect, test, vi } from 'vitest'
import { payOrder, fakeApi } from './shop.ts'

test('an order is charged', async () => {
  vi.useFakeTimers()
  await payOrder()
  expect(fakeApi).toHaveOneEffect({ amount: 5000 })
})
