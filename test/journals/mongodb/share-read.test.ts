import { expect, test, vi } from 'vitest'
import { shareRead } from '../../../src/journals/mongodb/share-read.ts'
import { flushPending } from '../../support/world.ts'

test('the calls of one tick share a read, but no call joins a read that has started', async () => {
  const responses: ((value: string) => void)[] = []
  const read = shareRead(() => new Promise<string>((resolve) => responses.push(resolve)))

  const early = [read(), read()]
  await flushPending()
  const late = read()
  await flushPending()
  responses[0]?.('before the prune')
  responses[1]?.('after the prune')

  expect(responses).toHaveLength(2)
  expect(await Promise.all([...early, late])).toEqual(['before the prune', 'before the prune', 'after the prune'])
})

test('a failed read is not kept', async () => {
  const read = shareRead(vi.fn().mockRejectedValueOnce(new Error('No primary.')).mockResolvedValue('header'))

  await expect(read()).rejects.toThrow('No primary.')
  expect(await read()).toBe('header')
})
