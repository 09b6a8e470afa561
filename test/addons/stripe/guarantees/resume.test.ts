/** `resume()` always checks the orders that can still change, and spends little on those that were declined long ago. */
import { loseRequest } from 'billonce/testing'
import { expect, test } from 'vitest'
import { advanceTime, settled, virtualTime } from '../../../support/world.ts'
import { chairs, openShop } from '../shop.ts'
import type { Shop } from '../shop.ts'
import {
  DAY_MS,
  DEBIT,
  DECLINED,
  HOUR_MS,
  ID,
  lastIntent,
  postCharge,
  runJob,
  saveCard,
  THREE_D_SECURE,
  VISA,
} from './actions.ts'

virtualTime()

/** Declines `count` orders, and lets eight days pass. */
async function addOldDeclines(shop: Shop, count: number): Promise<void> {
  for (let index = 0; index < count; index += 1)
    await shop.payments.charge(`old-${index}`, { ...chairs, createdAt: new Date(), paymentMethod: DECLINED })
  await advanceTime(8 * DAY_MS)
}

/** Runs `resume()` in a new process, and returns the paths of its requests. */
async function resume(shop: Shop): Promise<string[]> {
  const { requests } = shop.stripe.ledger
  const before = requests.length
  await settled(shop.newBackend().resume())
  return requests.slice(before).map(({ path }) => path)
}

const UNFINISHED: Record<string, (shop: Shop) => Promise<() => unknown>> = {
  async 'awaits 3-D Secure'(shop) {
    await postCharge(shop, THREE_D_SECURE)
    const intent = lastIntent(shop)
    return () => shop.stripe.answerCheck(intent, 'yes')
  },
  async 'is processing'(shop) {
    await postCharge(shop, DEBIT)
    const intent = lastIntent(shop)
    return () => shop.stripe.settle(intent, 'succeeded')
  },
  async 'has an unfinished try'(shop) {
    shop.stripe.faults.add(loseRequest({ kind: 'create' }))
    await runJob(shop, saveCard(shop, VISA))
    shop.stripe.faults.clear()
    return () => {}
  },
  async 'has a due onPaid'(shop) {
    await runJob(
      shop,
      saveCard(shop, VISA),
      shop.newBackend({ onPaid: async () => await Promise.reject(new Error('Down.')) }),
    )
    return () => {}
  },
}

test.each(Object.entries(UNFINISHED))(
  'resume() finishes an order that %s and is less than a minute old',
  async (_, begin) => {
    const shop = openShop()
    const finish = await begin(shop)
    finish()
    await resume(shop)
    expect(shop.told).toEqual([ID])
  },
)

test.each(Object.entries(UNFINISHED))(
  'one resume() run finishes an old order that %s, among 120 declined orders',
  { tags: 'full' },
  async (_, begin) => {
    const shop = openShop()

    await addOldDeclines(shop, 60)
    const finish = await begin(shop)
    for (let index = 0; index < 60; index += 1)
      await shop.payments.charge(`later-${index}`, { ...chairs, paymentMethod: DECLINED })
    await advanceTime(8 * DAY_MS)
    finish()
    await resume(shop)
    expect(shop.told).toEqual([ID])
  },
)

test(
  'resume() detects a new 3-D Secure payment of an order that was declined weeks ago',
  { tags: 'full' },
  async () => {
    const shop = openShop()

    await postCharge(shop, DECLINED)
    const intent = lastIntent(shop)
    await addOldDeclines(shop, 200)
    await postCharge(shop, THREE_D_SECURE)
    shop.stripe.answerCheck(intent, 'yes')
    await resume(shop)
    expect(shop.told).toEqual([ID])
  },
)

test(
  'resume() checks at most 50 old declined orders per run, and eventually checks them all',
  { tags: 'full' },
  async () => {
    const shop = openShop()

    await addOldDeclines(shop, 120)
    const fetched = new Set<string>()
    for (let run = 0; run < 30; run += 1) {
      const paths = await resume(shop)
      expect(paths.length).toBeLessThanOrEqual(50)
      for (const path of paths) fetched.add(path)
      await advanceTime(HOUR_MS)
    }
    expect(fetched.size).toBe(120)
  },
)

test('start() sends at most 50 requests for old declined orders at startup', { tags: 'full' }, async () => {
  const shop = openShop()
  await addOldDeclines(shop, 120)
  const before = shop.stripe.ledger.requests.length
  shop.payments.start()
  await advanceTime(30_000)
  expect(shop.stripe.ledger.requests.length - before).toBeLessThanOrEqual(50)
  await shop.payments.close()
})

test(
  'resume() sends at most 50 requests for 10,000 old declined orders',
  { tags: ['long'], timeout: 600_000 },
  async () => {
    const shop = openShop()
    await addOldDeclines(shop, 10_000)
    expect((await resume(shop)).length).toBeLessThanOrEqual(50)
  },
)
