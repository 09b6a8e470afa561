/** The order in which background delivery retries. */
import { expect, test } from 'vitest'
import { SendQueue } from '../../../src/core/delivery/send-queue.ts'

const NOW_MS = 1000

/** The order of the retries after a number of sorts. Each retry has its attempts, and the time of its last one. */
function getOrder(retries: Record<string, [number, number]>, sorts: number, changedAtMs = NOW_MS): string[] {
  const queue = new SendQueue()
  const rest = { version: 1, notBeforeMs: 0, dueAtMs: 0, expiryMs: Infinity, urgentAtMs: Infinity }
  for (const [key, [attempts, sinceMs]] of Object.entries(retries))
    queue.put(NOW_MS, { ...rest, key, attempts, sinceMs, hasSendDeadline: false, entry: undefined })
  for (let count = 0; count < sorts; count += 1) queue.sort(NOW_MS, changedAtMs)
  return Object.keys(retries).map(() => queue.take('retry', false)!.key)
}

test('the fewest attempts go first, and every other time the longest wait gets one place', () => {
  const retries = { a: [9, 1], b: [8, 2], c: [2, 3], d: [1, 5], e: [1, 4] } satisfies Record<string, [number, number]>
  expect([1, 2, 3].map((sorts) => getOrder(retries, sorts).join(''))).toEqual(['edcba', 'aedcb', 'edcba'])
})

test('entries that were attempted since the server may have recovered go last, also by their attempts', () => {
  expect(getOrder({ a: [9, 1], b: [8, 20], c: [1, 30] }, 1, 10)).toEqual(['a', 'c', 'b'])
})
