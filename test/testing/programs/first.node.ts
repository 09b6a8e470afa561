import assert from 'node:assert/strict'
import { test } from 'node:test'
import { payOrder, fakeApi } from './shop.ts'

void test('an order is charged', async () => {
  await payOrder()
  assert.equal(fakeApi.ledger.effects.length, 1)
})
