/** A client that Vue has wrapped in a proxy works with the functions that take a client. */
import type { BillingClient } from 'billonce'
import { meter } from 'billonce/meter'
import { expect, test } from 'vitest'
import { isProxy, reactive, readonly, ref } from 'vue'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../support/world.ts'

virtualTime()

test.for<[string, (billing: BillingClient) => BillingClient]>([
  ['a ref', (billing) => ref(billing).value],
  ['a reactive object', (billing) => reactive({ billing }).billing],
  ['a readonly object', (billing) => readonly({ billing }).billing],
])('charges, meters and lists entries with a client in %s', async ([, wrap]) => {
  await expectUsable(wrap)
})

test('charges, meters and lists entries with a client in a Pinia store', { tags: 'long' }, async () => {
  const { createPinia, defineStore } = await import('pinia')
  await expectUsable((billing) => defineStore('billing', { state: () => ({ billing }) })(createPinia()).billing)
})

async function expectUsable(wrap: (billing: BillingClient) => BillingClient): Promise<void> {
  const { billing: raw, fakeApi } = setUp()
  const billing = wrap(raw)
  expect(isProxy(billing)).toBe(true)
  await settled(billing.charge(coffee, { operationId: 'order-1' }))
  const exports = reactive(meter(billing, 'exports'))
  await settled(exports.add(2))
  await settled(exports.flush())
  await advanceTime(5000)
  expect(fakeApi.ledger.effects).toHaveLength(2)
  expect(await listAllEntries(billing)).toMatchObject([{ state: 'succeeded' }, { state: 'succeeded' }])
}
