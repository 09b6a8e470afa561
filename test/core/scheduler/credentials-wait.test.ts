import { expect, test } from 'vitest'
import { CredentialsWait } from '../../../src/core/scheduler/background/credentials-wait.ts'

test('doubles the delay up to the next poll, and counts concurrent failures once', () => {
  let nowMs = 0
  const wait = new CredentialsWait({ monotonicMs: () => nowMs })

  for (const delayMs of [1000, 2000, 4000, 8000, 15_000, 30_000]) {
    wait.recordMissing(0)
    wait.recordMissing(0)
    expect(wait.getWaitMs(0)).toBe(delayMs)
    nowMs += delayMs
  }
})

test('lets one entry ask at a time, until the server responds again', () => {
  const wait = new CredentialsWait({ monotonicMs: () => 0 })
  wait.recordMissing(5)

  wait.endIfResponded(5)
  expect(wait.getWaitMs(1)).toBe(Infinity)

  wait.endIfResponded(6)
  expect(wait.getWaitMs(1)).toBe(0)
})
