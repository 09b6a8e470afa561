import { expect, test } from 'vitest'
import { chooseLane } from '../../../src/core/scheduler/background/lanes.ts'
import type { LaneFacts } from '../../../src/core/scheduler/background/lanes.ts'

const BOTH_READY: LaneFacts = {
  firstWaitMs: 0,
  retryWaitMs: 0,
  lastLane: 'first',
  maxConcurrency: 8,
  retriesInFlight: 0,
  isFirstBackingOff: false,
}

test.each<[string, Partial<LaneFacts>, string]>([
  ['waits if neither lane is ready', { firstWaitMs: 1, retryWaitMs: Infinity }, 'wait'],
  ['first attempts go on while retries wait', { retryWaitMs: 1 }, 'first'],
  ['retries go on while first attempts wait', { firstWaitMs: 1, lastLane: 'retry', retriesInFlight: 3 }, 'retry'],
  ['a retry follows a first attempt', {}, 'retry'],
  ['a first attempt follows a retry', { lastLane: 'retry' }, 'first'],
  ['retries get no second slot', { retriesInFlight: 1 }, 'first'],
  ['retries do not get the only slot', { maxConcurrency: 1 }, 'first'],
  ['a retry gets the only slot to test a failing server', { maxConcurrency: 1, isFirstBackingOff: true }, 'retry'],
  ['the lanes also take turns in a backoff', { lastLane: 'retry', isFirstBackingOff: true }, 'first'],
])('%s', (_, facts, lane) => {
  expect(chooseLane({ ...BOTH_READY, ...facts })).toBe(lane)
})
