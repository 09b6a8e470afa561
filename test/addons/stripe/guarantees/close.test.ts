/** A script that closes `payments` while callbacks are still queued. */
import { expect, test } from 'vitest'
import { settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import { saveCard, VISA } from './actions.ts'

virtualTime()

const sleep = (ms: number): Promise<void> => new Promise((resolve) => setTimeout(resolve, ms))

async function chargeAtOnce(count: number, onPaid: (id: string) => Promise<void>) {
  const shop = openShop({ backend: { onPaid } })
  const params = { ...chairs, customer: 'cus_1', paymentMethod: saveCard(shop, VISA) }
  await settled(Promise.all(Array.from({ length: count }, (_, at) => shop.payments.charge(`rent-${at}`, params))))
  return shop
}

test('close() waits for the callbacks that their calls have left behind', { tags: 'full' }, async () => {
  const shipped: string[] = []
  const shop = await chargeAtOnce(40, (id) => sleep(1000).then(() => void shipped.push(id)))
  expect(shipped.length).toBeLessThan(30)

  await settled(shop.payments.close())

  expect(shipped).toHaveLength(40)
})

test('close() waits at most 15 seconds for callbacks that hang', async () => {
  const shop = await chargeAtOnce(5, () => new Promise(() => {}))
  const startMs = Date.now()

  await settled(shop.payments.close())

  expect(Date.now() - startMs).toBeLessThanOrEqual(15_000)
})
