import { expect, test } from 'vitest'
import type { Clock } from '../../../src/core/runtime.ts'
import { MAX_GAP_MS, RequestSpacing } from '../../../src/core/scheduler/pass/request-spacing.ts'

test('a rate limit widens the gap up to its cap, and a success narrows it', async () => {
  const nowMs = 60_000
  const spacing = new RequestSpacing({ monotonicMs: () => nowMs } as Clock, 0)
  const takeTurn = async (): Promise<number> => {
    let waitMs = 0
    await spacing.waitForTurn(async (atMs) => {
      waitMs = Math.max(0, atMs - nowMs)
      return false
    })
    return waitMs
  }
  expect(await takeTurn()).toBe(0)
  expect(await takeTurn()).toBe(0)

  for (let count = 0; count < 50; count += 1) spacing.slowDown(false)
  expect(await takeTurn()).toBe(MAX_GAP_MS)

  spacing.speedUp()
  expect(await takeTurn()).toBeLessThan(MAX_GAP_MS)
})
