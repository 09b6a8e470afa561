import { expect, test } from 'vitest'
import { HOUR_MS } from '../../../src/core/util/time.ts'
import { ScanSchedule } from '../../../src/core/scheduler/background/scan-schedule.ts'

test.each([
  ['at the next poll', false, Infinity, 0, 30_000],
  ['when an entry that was left out is due', false, 5000, 0, 5000],
  ['soon if one was requested during the last', true, Infinity, 0, 1250],
  ['later while a long backlog is queued', true, Infinity, 10_000, 51_250],
])('the next scan begins %s', (_, isRequested, nextEntryAtMs, queued, dueAtMs) => {
  const schedule = new ScanSchedule()
  schedule.begin()
  if (isRequested) schedule.request()
  expect(schedule.dueAtMs).toBe(Infinity)

  schedule.end(1000, nextEntryAtMs, queued)
  expect(schedule.dueAtMs).toBe(dueAtMs)
})

test('reads only the tail for an hour after a full scan, unless another is requested', () => {
  const schedule = new ScanSchedule()
  schedule.recordRead(0, 'full', 'page-3')
  schedule.recordRead(1000, 'tail', 'page-4')
  expect(schedule.findTail(HOUR_MS - 1)).toBe('page-4')
  expect(schedule.findTail(HOUR_MS)).toBeUndefined()

  schedule.requestFullScan()
  expect(schedule.findTail(2000)).toBeUndefined()
  expect(schedule.isRequested).toBe(true)
})
