/**
 * Random histories of an order in a fleet that crashes, loses its journal and outlives its secret key. `steps.ts` has
 * what can happen, and `invariants.ts` what has to hold.
 */
import { stripePayments } from 'billonce/stripe'
import { expect, test } from 'vitest'
import { countHistories, isFull, SEED } from '../../../support/length.ts'
import { virtualTime } from '../../../support/world.ts'
import { createHistory, simulate } from './history.ts'

virtualTime()

const HISTORIES = countHistories(isFull ? 1500 : 200)

test('the order invariants hold in random scenarios', { timeout: 120_000 + HISTORIES * 500 }, async () => {
  const histories = Array.from({ length: HISTORIES }, (_, index) => createHistory(SEED + index))
  const report = await simulate(histories, { current: stripePayments })
  expect(report === '', report).toBe(true)
})
