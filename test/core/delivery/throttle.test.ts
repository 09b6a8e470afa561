/** The throttle that slows background delivery down in an outage and speeds it up again. */
import { describe, expect, test } from 'vitest'
import { orderQueue, Throttle } from '../../../src/core/delivery/throttle.ts'

const policy = { baseMs: 1000, capMs: 30_000, longestMs: 300_000, maxConcurrency: 8 } as const
const LAST = 1 - 2 ** -53
const longestWaitMs = (throttle: Throttle): number => throttle.waitMs(() => LAST)

function createThrottle(): { throttle: Throttle; fails: (key?: string) => void; answers: (times?: number) => void } {
  const throttle = new Throttle(policy)
  let nowMs = 0
  let number = 0
  const make = (key: string, result: 'failed' | 'answered'): void => {
    throttle.begin(key, nowMs)
    throttle.end(key, result, (nowMs += 1))
  }
  return {
    throttle,
    fails: (key = `failed-${(number += 1)}`) => make(key, 'failed'),
    answers(times = 1) {
      for (let time = 0; time < times; time += 1) make(`answered-${(number += 1)}`, 'answered')
    },
  }
}

test('each failure doubles the maximum delay up to the cap, and each response halves it', () => {
  const { throttle, fails, answers } = createThrottle()
  const waits = [1, 2, 3, 4, 5, 6].map(() => (fails(), longestWaitMs(throttle)))
  expect(waits).toEqual([2000, 4000, 8000, 16_000, 30_000, 30_000])
  expect([1, 2, 3, 4].map(() => (answers(), longestWaitMs(throttle)))).toEqual([16_000, 8000, 4000, 2000])
  expect(throttle.waitMs(() => 0)).toBe(0)
})

test('delays grow slowly past the cap in a long outage, and drop below it on the first response', () => {
  const { throttle, fails, answers } = createThrottle()
  for (let time = 0; time < 12; time += 1) fails()
  expect(longestWaitMs(throttle)).toBe(30_000)
  for (let time = 0; time < 100; time += 1) fails()
  expect(longestWaitMs(throttle)).toBe(300_000)
  answers()
  expect(longestWaitMs(throttle)).toBe(16_000)
})

test('counts concurrent failures once', () => {
  const throttle = new Throttle(policy)
  for (const key of ['a', 'b', 'c']) throttle.begin(key, undefined)
  for (const key of ['a', 'b', 'c']) throttle.end(key, 'failed', 1)
  expect(longestWaitMs(throttle)).toBe(2000)
})

test('after an outage, sends serially until 24 responses in a row, then raises concurrency by one per response', () => {
  const { throttle, fails, answers } = createThrottle()
  for (let time = 0; time < 5; time += 1) fails()
  answers(23)
  expect(throttle.concurrency).toBe(1)
  expect(longestWaitMs(throttle)).toBe(1000)
  answers()
  expect([throttle.concurrency, longestWaitMs(throttle)]).toEqual([2, 0])
  answers(20)
  expect(throttle.concurrency).toBe(8)
})

test('does not throttle for occasional failures of up to one in ten', () => {
  const { throttle, fails, answers } = createThrottle()
  answers(20)
  for (let time = 0; time < 100; time += 1) {
    fails()
    expect(throttle.isSlow).toBe(false)
    answers(10)
  }
  expect(throttle.concurrency).toBe(8)
})

test('detects an outage by the third failure, however long the server was healthy', () => {
  const { throttle, fails, answers } = createThrottle()
  answers(1000)
  const rooms = [1, 2, 3].map(() => (fails(), throttle.concurrency))
  expect([rooms, longestWaitMs(throttle)]).toEqual([[4, 2, 1], 2000])
  // Responses during the recovery earn no credit.
  answers(8)
  expect(throttle.isSlow).toBe(false)
  fails()
  expect(throttle.isSlow).toBe(true)
})

describe('after a start or a wake-up', () => {
  const firstWaitMs = (throttle: Throttle, waiting: number): number => throttle.wake(waiting, 0, () => LAST)

  test('delays the first entry by up to two seconds, and sends the others one at a time', () => {
    const { throttle, answers } = createThrottle()
    expect(firstWaitMs(throttle, 20)).toBe(2000)
    expect([throttle.concurrency, longestWaitMs(throttle)]).toEqual([1, 1000])
    answers(19)
    expect([throttle.isSpreading, longestWaitMs(throttle)]).toEqual([true, 1000])
    answers()
    expect([throttle.isSlow, longestWaitMs(throttle)]).toEqual([false, 0])
    // Responses received meanwhile count toward the concurrency.
    expect(throttle.concurrency).toBe(8)
  })

  test('staggers a longer backlog with shorter delays, and a very large one not at all', () => {
    const throttle = new Throttle(policy)
    firstWaitMs(throttle, 200)
    expect(longestWaitMs(throttle)).toBe(100)
    expect(firstWaitMs(throttle, 100_000)).toBe(2000)
    expect([throttle.isSlow, longestWaitMs(throttle)]).toEqual([false, 0])
  })

  test('adds no delay if the backlog is empty', () => {
    const throttle = new Throttle(policy)
    expect(firstWaitMs(throttle, 0)).toBe(0)
    expect(throttle.isSlow).toBe(false)
  })

  test('a slow server extends the staggered sending of the backlog by only a few seconds', () => {
    const throttle = new Throttle(policy)
    firstWaitMs(throttle, 200)
    throttle.recordResult('answered', 11_999)
    expect(throttle.isSpreading).toBe(true)
    throttle.recordResult('answered', 12_000)
    expect(throttle.isSlow).toBe(false)
  })

  test('switches to the outage back-off if the server fails', () => {
    const { throttle, fails, answers } = createThrottle()
    firstWaitMs(throttle, 200)
    fails()
    expect([throttle.isSpreading, longestWaitMs(throttle)]).toEqual([false, 2000])
    firstWaitMs(throttle, 200)
    expect([throttle.isSpreading, longestWaitMs(throttle)]).toEqual([false, 2000])
    answers(8)
    expect(throttle.isSlow).toBe(false)
  })
})

describe('per-entry back-off', () => {
  test('counts a failure against an entry only while other entries succeed', () => {
    const throttle = new Throttle(policy)
    throttle.begin('a', undefined)
    expect(throttle.countFailures('a')).toBe(1)
    throttle.end('a', 'failed', 1)
    // No other entry has got through since, so this failure is the server's.
    throttle.begin('a', 1)
    expect(throttle.countFailures('a')).toBe(0)
    throttle.end('a', 'failed', 2)
    throttle.recordResult('answered', 3)
    throttle.begin('a', 2)
    expect(throttle.countFailures('a')).toBe(2)
    throttle.end('a', 'failed', 4)
    expect(throttle.countFailures('another')).toBeUndefined()
  })

  test('does not throttle other entries because one entry keeps failing', () => {
    const { throttle, fails, answers } = createThrottle()
    for (let time = 0; time < 10; time += 1) {
      answers(30)
      fails('bad')
    }
    answers(7)
    expect(throttle.concurrency).toBe(8)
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
