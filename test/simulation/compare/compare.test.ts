import { expect, test } from 'vitest'
import { describeDifference } from './compare.ts'
import { listScenarios } from './scenarios.ts'
import { tracePlan } from './trace.ts'

test.each([
  ['ab', 'ab', undefined],
  ['abc', 'axy', '  a\n- b\n+ x'],
  ['ab', 'a', '  a\n- b\n+ (end)'],
  ['a', 'ab', '  a\n- (end)\n+ b'],
])('finds the first difference between %s and %s', (before, after, expected) => {
  expect(describeDifference(before.split(''), after.split(''))).toBe(expected)
})

test('a trace has the keys of the requests, and depends only on the seed', { tags: 'full' }, async () => {
  const trace = (seed: number) => tracePlan(new Map(listScenarios(seed)).get('tenants.start(), missing credentials')!)
  const first = await trace(1)

  expect(first.filter((line) => /sends .*key "?[\da-f-]{36}/.test(line))).toHaveLength(17)
  expect(await trace(1)).toEqual(first)
  expect(await trace(2)).not.toEqual(first)
})
