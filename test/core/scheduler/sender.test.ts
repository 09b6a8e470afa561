import { expect, test } from 'vitest'
import { getUnsentDelayMs } from '../../../src/core/scheduler/background/sender.ts'

const clock = { nowMs: () => 1000, monotonicMs: () => 10_000 }

test.each([
  ['a held first attempt is left to the throttle', {}, { isHeld: true }, 0],
  ['a held retry waits for the next poll', { attemptsBegun: 1 }, { isHeld: true }, 20_000],
  ['an entry without credentials is left to their backoff', { attemptsBegun: 1 }, { lacksCredentials: true }, 0],
  ['an entry that is not due keeps its time', { nextAttemptAtMs: 1001 }, {}, 0],
  ['a due entry that is blocked waits for a whole poll interval', {}, {}, 30_000],
])('%s', (_, entry, result, delayMs) => {
  expect(getUnsentDelayMs({ attemptsBegun: 0, nextAttemptAtMs: 1000, ...entry }, result, clock)).toBe(delayMs)
})
