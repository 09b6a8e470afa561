/** A process that could store large writes must be able to list, retry and settle them, although they exceed its heap. */
// @module-tag full
import { afterAll, test, vi } from 'vitest'
import { LoadRunner } from '../../bench/run-load.ts'
import type { Load } from '../../bench/run-load.ts'

vi.setConfig({ testTimeout: 300_000 })

const runner = new LoadRunner(96)
afterAll(() => runner.close())

// Each step checks its own result. There are so many writes that `list all but one` does not scan.
test.each<[Load['step'], Load['given']]>([
  ['burst', undefined],
  ['retryAll', 'rejected'],
  ['list', 'rejected'],
  ['list all but one', 'rejected'],
  ['acknowledge keys', 'rejected'],
  ['acknowledge --all', 'rejected'],
  ['evidence', 'unknown'],
  ['reconcile', 'unknown'],
  ['look-ups of resume()', 'unknown'],
  ['prune', 'succeeded'],
])('%s covers 108 MB of writes with a heap of 96 MB', { tags: 'long' }, async (step, given) => {
  await runner.run({ step, given, count: 270, bodyBytes: 400_000 })
})

test('2,000 background calls with waitUntil and a slow handler fit into a heap of 96 MB', async () => {
  await runner.run({ step: 'burst', count: 2000, bodyBytes: 10 })
})

test('a call with a file of 20 MB, or a million rows, throws instead of exhausting the heap', async () => {
  const larger = new LoadRunner(256)

  await larger.run({ step: 'file in the parameters', count: 20_000_000, bodyBytes: 0 }).finally(() => larger.close())
})

test(
  'a pass over 4,000 scopes fits into a heap of 64 MB, although their clients do not',
  { tags: 'long' },
  async () => {
    const smaller = new LoadRunner(64)
    const load = { given: 'pending in many scopes', count: 4000, bodyBytes: 10 } as const

    await smaller.run({ ...load, step: 'tenants.resume(), a scope for each write' }).finally(() => smaller.close())
  },
)
