/** The throttle that slows background delivery down in an outage and speeds it up again. */
import { describe, expect, test } from 'vitest'
import { orderQueue, Throttle } from '../../../src/core/delivery/throttle.ts'

const policy = { baseMs: 1000, capMs: 30_000, longestMs: 300_000, most: 8 } as const
const LAST = 1 - 2 ** -53
const longestWaitMs = (pace: Throttle): number => pace.waitMs(() => LAST)

function paceOf(): { pace: Throttle; fails: (key?: string) => void; answers: (times?: number) => void } {
  const pace = new Throttle(policy)
  let nowMs = 0
  let number = 0
  const make = (key: string, result: 'failed' | 'answered'): void => {
    pace.begin(key, nowMs)
    pace.end(key, result, (nowMs += 1))
  }
  return {
    pace,
    fails: (key = `failed-${(number += 1)}`) => make(key, 'failed'),
    answers(times = 1) {
      for (let time = 0; time < times; time += 1) make(`answered-${(number += 1)}`, 'answered')
    },
  }
}

test('each failure doubles the maximum delay up to the cap, and each response halves it', () => {
  const { pace, fails, answers } = paceOf()
  const waits = [1, 2, 3, 4, 5, 6].map(() => (fails(), longestWaitMs(pace)))
  expect(waits).toEqual([2000, 4000, 8000, 16_000, 30_000, 30_000])
  expect([1, 2, 3, 4].map(() => (answers(), longestWaitMs(pace)))).toEqual([16_000, 8000, 4000, 2000])
  expect(pace.waitMs(() => 0)).toBe(0)
})

test('delays grow slowly past the cap in a long outage, and drop below it on the first response', () => {
  const { pace, fails, answers } = paceOf()
  for (let time = 0; time < 12; time += 1) fails()
  expect(longestWaitMs(pace)).toBe(30_000)
  for (let time = 0; time < 100; time += 1) fails()
  expect(longestWaitMs(pace)).toBe(300_000)
  answers()
  expect(longestWaitMs(pace)).toBe(16_000)
})

test('counts concurrent failures once', () => {
  const pace = new Throttle(policy)
  for (const key of ['a', 'b', 'c']) pace.begin(key, undefined)
  for (const key of ['a', 'b', 'c']) pace.end(key, 'failed', 1)
  expect(longestWaitMs(pace)).toBe(2000)
})

test('after an outage, sends serially until 24 responses in a row, then raises concurrency by one per response', () => {
  const { pace, fails, answers } = paceOf()
  for (let time = 0; time < 5; time += 1) fails()
  answers(23)
  expect(pace.concurrency).toBe(1)
  expect(longestWaitMs(pace)).toBe(1000)
  answers()
  expect([pace.concurrency, longestWaitMs(pace)]).toEqual([2, 0])
  answers(20)
  expect(pace.concurrency).toBe(8)
})

test('does not throttle for occasional failures of up to one in ten', () => {
  const { pace, fails, answers } = paceOf()
  answers(20)
  for (let time = 0; time < 100; time += 1) {
    fails()
    expect(pace.isSlow).toBe(false)
    answers(10)
  }
  expect(pace.concurrency).toBe(8)
})

test('detects an outage by the third failure, however long the server was healthy', () => {
  const { pace, fails, answers } = paceOf()
  answers(1000)
  const rooms = [1, 2, 3].map(() => (fails(), pace.concurrency))
  expect([rooms, longestWaitMs(pace)]).toEqual([[4, 2, 1], 2000])
  // Responses during the recovery earn no credit.
  answers(8)
  expect(pace.isSlow).toBe(false)
  fails()
  expect(pace.isSlow).toBe(true)
})

describe('after a start or a wake-up', () => {
  const firstWaitMs = (pace: Throttle, waiting: number): number => pace.wake(waiting, 0, () => LAST)

  test('delays the first entry by up to two seconds, and sends the others one at a time', () => {
    const { pace, answers } = paceOf()
    expect(firstWaitMs(pace, 20)).toBe(2000)
    expect([pace.concurrency, longestWaitMs(pace)]).toEqual([1, 1000])
    answers(19)
    expect([pace.isSpreading, longestWaitMs(pace)]).toEqual([true, 1000])
    answers()
    expect([pace.isSlow, longestWaitMs(pace)]).toEqual([false, 0])
    // Responses received meanwhile count toward the concurrency.
    expect(pace.concurrency).toBe(8)
  })

  test('staggers a longer backlog with shorter delays, and a very large one not at all', () => {
    const pace = new Throttle(policy)
    firstWaitMs(pace, 200)
    expect(longestWaitMs(pace)).toBe(100)
    expect(firstWaitMs(pace, 100_000)).toBe(2000)
    expect([pace.isSlow, longestWaitMs(pace)]).toEqual([false, 0])
  })

  test('adds no delay if the backlog is empty', () => {
    const pace = new Throttle(policy)
    expect(firstWaitMs(pace, 0)).toBe(0)
    expect(pace.isSlow).toBe(false)
  })

  test('a slow server extends the staggered sending of the backlog by only a few seconds', () => {
    const pace = new Throttle(policy)
    firstWaitMs(pace, 200)
    pace.recordResult('answered', 11_999)
    expect(pace.isSpreading).toBe(true)
    pace.recordResult('answered', 12_000)
    expect(pace.isSlow).toBe(false)
  })

  test('switches to the outage back-off if the server fails', () => {
    const { pace, fails, answers } = paceOf()
    firstWaitMs(pace, 200)
    fails()
    expect([pace.isSpreading, longestWaitMs(pace)]).toEqual([false, 2000])
    firstWaitMs(pace, 200)
    expect([pace.isSpreading, longestWaitMs(pace)]).toEqual([false, 2000])
    answers(8)
    expect(pace.isSlow).toBe(false)
  })
})

describe('per-entry back-off', () => {
  test('counts a failure against an entry only while other entries succeed', () => {
    const pace = new Throttle(policy)
    pace.begin('a', undefined)
    expect(pace.countFailures('a')).toBe(1)
    pace.end('a', 'failed', 1)
    // No other entry has got through since, so this failure is the server's.
    pace.begin('a', 1)
    expect(pace.countFailures('a')).toBe(0)
    pace.end('a', 'failed', 2)
    pace.recordResult('answered', 3)
    pace.begin('a', 2)
    expect(pace.countFailures('a')).toBe(2)
    pace.end('a', 'failed', 4)
    expect(pace.countFailures('another')).toBeUndefined()
  })

  test('does not throttle other entries because one entry keeps failing', () => {
    const { pace, fails, answers } = paceOf()
    for (let time = 0; time < 10; time += 1) {
      answers(30)
      fails('bad')
    }
    answers(7)
    expect(pace.concurrency).toBe(8)
  })
})

test('alternates possibly applied entries with the others, of which never-sent ones go first', () => {
  const line = [
    { key: 'refused', isInDoubt: false, sinceMs: 3 },
    ...[1, 2, 4].map((sinceMs) => ({ key: `maybe ${sinceMs}`, isInDoubt: true, sinceMs })),
    { key: 'new', isInDoubt: false, sinceMs: 0 },
  ]
  expect(orderQueue(line, 9).map(({ key }) => key)).toEqual(['maybe 1', 'new', 'maybe 2', 'refused', 'maybe 4'])
  expect(orderQueue(line, 2).map(({ key }) => key)).toEqual(['maybe 1', 'new'])
})
