/**
 * How many requests abandoned payment sessions cost a shop, under `start()` and under a cron job. It counts in virtual time, so
 * the machine does not matter. A year at the real size is 8 million look-ups for each host, so the year runs with one session a
 * day and is scaled. The first 37 days also run at the real size, where the sessions queue up.
 */
import assert from 'node:assert/strict'
import { HOSTS, HOUR_MS, simulateShop } from './sessions-shop.ts'
import { progress, report } from './report.ts'
import type { Cell } from './report.ts'
import { sized } from './size.ts'

const SESSIONS_A_DAY = 100
const RUNS = [
  { days: sized(365, 12), sessionsADay: 1 },
  { days: sized(37, 12), sessionsADay: sized(SESSIONS_A_DAY, 4) },
]
/** Sessions are closed after 34 days, so the load is steady from then on. */
const RISING_DAYS = sized(35, 0)
const PAID_AT_AGES = Array.from({ length: sized(12, 1) }, (_, index) => 10 + 2 * index)

const rows: Cell[][] = []
const details: Record<string, unknown> = {}
for (const { days, sessionsADay } of RUNS) {
  for (const host of HOSTS) {
    const name = `${host}, ${days} days, ${sessionsADay} a day`
    progress(name)
    const counts = await simulateShop({ host, days, sessionsADay, paidAtAges: PAID_AT_AGES })
    const { alerts, open, purchase, requests, shippedAfterMs } = counts
    assert.deepEqual([alerts, shippedAfterMs.length, purchase.parcels], [[], PAID_AT_AGES.length, 1])
    const scale = SESSIONS_A_DAY / sessionsADay
    const steady = requests.slice(RISING_DAYS)
    details[name] = counts
    rows.push([
      name,
      (steady.reduce((sum, count) => sum + count) / steady.length) * scale,
      Math.max(...requests) * scale,
      Math.max(...open.slice(RISING_DAYS)) * scale,
      Math.max(...shippedAfterMs) / HOUR_MS,
      purchase.posts + purchase.lookUps,
    ])
  }
}
progress()

const head = [
  '',
  'requests a day',
  'busiest day',
  'open entries',
  'hours to ship a late payment',
  'requests of a purchase',
]
report({
  name: 'sessions',
  tables: [{ title: `Scaled to ${SESSIONS_A_DAY} abandoned payment sessions a day`, head, rows }],
  details,
})
