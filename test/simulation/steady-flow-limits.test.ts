/** Rate limits, hanging requests and a backlog of bad writes are not outages. */
// @module-tag long
import { describe, expect, test } from 'vitest'
import { expectAllBilled, flow, getDelayMs } from './liveness/flows.ts'
import { MINUTE_MS } from './liveness/plan.ts'
import type { Setting } from './liveness/plan.ts'
import { set, write } from './liveness/steps.ts'

describe('background delivery', { timeout: 900_000 }, () => {
  test.each<Partial<Setting>>([{}, { limitStatus: 503 }, { retryAfterSeconds: 1, tenants: 2 }])(
    'keeps up with a server that takes one event of a customer at a time (%j)',
    async (setting) => {
      const steps = [flow(4 * MINUTE_MS, 500, 0, { burst: 5, everyMs: 1667 })]
      const world = await expectAllBilled({ rateLimit: 'per-customer', ...setting }, steps)
      expect(getDelayMs(world, 0.99)).toBeLessThan(30_000)
    },
  )

  test.each([
    [1000, 25, 0],
    [1000, 10, 2],
    [200, 2, 0],
    [100, 10, 0],
  ])('sends %i events near a limit of %i a second (Retry-After: %i)', async (count, rateLimit, retryAfterSeconds) => {
    const world = await expectAllBilled({ rateLimit, retryAfterSeconds }, write(count))
    expect(count / (getDelayMs(world) / 1000)).toBeGreaterThan(0.7 * rateLimit)
    expect(world.requests.length - count).toBeLessThan(2 * count)
    const gaps = [...world.writes.values()].flatMap(({ entry }) =>
      entry!.attempts.slice(1).map(({ beganAtMs }, index) => beganAtMs - entry!.attempts[index]!.endedAtMs!),
    )
    expect(Math.min(...gaps)).toBeGreaterThanOrEqual(retryAfterSeconds * 1000)
  })

  test.each([
    [0.05, 10, 1.2],
    [0.1, 1, 1.2],
    [0.1, 1, 2],
  ])('bills the good writes while %d hang, in bursts of %i, at %d a second', async (share, burst, perSecond) => {
    const steps = [flow(30 * MINUTE_MS, 'hang', share, { burst, everyMs: Math.round((burst * 1000) / perSecond) })]
    await expectAllBilled({}, steps)
  })

  test('bills the writes after a burst that hangs within a minute', async () => {
    const steps = [flow(MINUTE_MS, 500, 0, { everyMs: 5000 }), ...write(20, { poison: 'hang' }), ...write(5)]
    expect(getDelayMs(await expectAllBilled({}, steps))).toBeLessThan(MINUTE_MS)
  })

  test.each([5, 20])('still holds new writes when all requests time out for %i minutes', async (minutes) => {
    const outage = [set({ network: 'silent' }), flow(minutes * MINUTE_MS, 500, 0, { everyMs: 5000 })]
    await expectAllBilled({}, [flow(MINUTE_MS, 500, 0), ...outage])
  })

  test.each([1, 2])('reads what is due, and not all bad writes (%i workers)', async (workers) => {
    const steps = [...write(600, { poison: 500 }), flow(30 * MINUTE_MS, 500, 0.1, { everyMs: 2000 })]
    const { requests } = await expectAllBilled({ workers }, steps)
    const last = requests.at(-1)!
    const recent = requests.filter(({ atMs }) => atMs > last.atMs - 10 * MINUTE_MS)
    const first = recent.find(({ from }) => from === last.from)!
    expect(last.rows - first.rows).toBeLessThan(2 * recent.length)
  })
})
