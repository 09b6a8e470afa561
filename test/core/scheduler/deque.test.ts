import { expect, test } from 'vitest'
import { Deque } from '../../../src/core/scheduler/deque.ts'
import { fc } from '../../support/fast-check.ts'
import { isFull } from '../../support/length.ts'

const step = fc.tuple(fc.constantFrom('push', 'pop', 'shift', 'insert', 'move'), fc.nat(20))

test('keeps the same order as an array', async () => {
  const property = fc.property(fc.array(fc.nat(20)), fc.array(step, { minLength: 30 }), (initial, steps) => {
    const array = [...initial]
    const deque = new Deque([...initial])

    for (const [action, value] of steps) {
      if (action === 'push') {
        array.push(value)
        deque.push(value)
      } else if (action === 'insert') {
        array.splice(array.findLastIndex((other) => other <= value) + 1, 0, value)
        deque.insertAfterLast(value, (other) => other <= value)
      } else if (action === 'move') {
        array.push(...array.splice(value, 1))
        deque.moveToEnd(value)
      } else expect(deque[action](), action).toBe(array[action]())

      expect(deque.toArray()).toEqual(array)
      expect(deque).toHaveLength(array.length)
      expect(deque.get(value)).toBe(array[value])
    }
  })

  await fc.assert(property, { numRuns: isFull ? 100 : 20 })
})
