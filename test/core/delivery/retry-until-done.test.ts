import { expect, test, vi } from 'vitest'
import { retryUntilDone } from '../../../src/core/retry.ts'

const unclear = async (): Promise<{ kind: 'unclear' }> => ({ kind: 'unclear' })

test('waits and then asks shouldRetry after each unfinished attempt', async () => {
  const log: string[] = []
  const kinds = ['unclear', 'unclear', 'done']

  const result = await retryUntilDone(async () => ({ kind: kinds.shift() ?? 'extra' }), {
    wait: async (_, attemptNumber) => void log.push(`wait ${attemptNumber}`),
    shouldRetry: () => log.push('ask') > 0,
  })
  expect(result).toEqual({ kind: 'done' })
  expect(log).toEqual(['wait 1', 'ask', 'wait 2', 'ask'])
})

test.each([
  ['the retries are used up', { retries: 2 }, 3],
  ['shouldRetry returns false', { shouldRetry: async () => false }, 1],
])('returns the last result when %s', async (_, hooks, attempts) => {
  const attempt = vi.fn<typeof unclear>(unclear)
  expect(await retryUntilDone(attempt, { wait: () => undefined, ...hooks })).toEqual({ kind: 'unclear' })
  expect(attempt).toHaveBeenCalledTimes(attempts)
})

test.each([new Error('broken'), new TypeError('fetch failed'), { code: '40001' }, 'a string'])(
  'rethrows %o unchanged, without a retry',
  async (thrown) => {
    const attempt = vi.fn<typeof unclear>().mockRejectedValueOnce(thrown).mockImplementation(unclear)
    await expect(retryUntilDone(attempt, { retries: 2, wait: () => undefined })).rejects.toBe(thrown)
    expect(attempt).toHaveBeenCalledTimes(1)
  },
)
