/**
 * What abandoned payment sessions cost, in virtual time. These tests abandon one a day, and multiply by 100.
 * `./dev bench sessions` also runs 100 a day, to check that the count scales.
 */
// @module-tag full
import { describe, expect, test } from 'vitest'
import { HOSTS, HOUR_MS, simulateShop } from '../../../bench/sessions-shop.ts'
import type { Counts, Host } from '../../../bench/sessions-shop.ts'

const MAX_HOURS_TO_SHIP: Record<Host, number> = { 'start()': 6, 'cron job': 4.1 }

async function expectLowCost(host: Host, days: number): Promise<Counts> {
  const counts = await simulateShop({ host, days, sessionsADay: 1 })
  expect(Math.max(...counts.requests) * 100).toBeLessThan(25_000)
  expect(counts.alerts).toEqual([])
  expect(Math.max(...counts.open)).toBeLessThanOrEqual(35)
  return counts
}

function expectNoGrowth({ open }: Counts): void {
  expect(Math.max(...open.slice(60))).toBeLessThanOrEqual(Math.max(...open.slice(30, 60)))
}

describe.each(HOSTS)('%s', (host) => {
  test('a purchase in a session makes one POST and at most three look-ups', async () => {
    const { purchase } = await simulateShop({ host, days: 1, sessionsADay: 1 })
    expect(purchase).toMatchObject({ posts: 1, parcels: 1 })
    expect(purchase.lookUps).toBeLessThanOrEqual(3)
  })

  test(`ships a ten-day-old session within ${MAX_HOURS_TO_SHIP[host]} hours of its payment`, async () => {
    const { alerts, shippedAfterMs } = await simulateShop({ host, days: 12, sessionsADay: 1, paidAtAges: [10, 10, 10] })
    expect(shippedAfterMs).toHaveLength(3)
    expect(alerts).toEqual([])
    expect(Math.max(...shippedAfterMs) / HOUR_MS).toBeLessThan(MAX_HOURS_TO_SHIP[host])
  })

  test(
    'abandoned sessions stay cheap, and the third month has no more open ones than the second',
    { tags: 'long' },
    async () => {
      expectNoGrowth(await expectLowCost(host, 90))
    },
  )

  test('abandoned sessions stay cheap for a year', { tags: 'long' }, async () => {
    expectNoGrowth(await expectLowCost(host, 365))
  })
})

test('100 abandoned sessions a day cost a cron job under 25,000 requests a day, and raise no alert', async () => {
  await expectLowCost('cron job', 37)
})
