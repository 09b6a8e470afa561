/** Random histories of an order that can be paid on the hosted page, under every setting of the fake Stripe. */
import { stripePayments } from 'billonce/stripe'
import { expect, test } from 'vitest'
import { countHistories, isFull, SEED } from '../../../support/length.ts'
import { virtualTime } from '../../../support/world.ts'
import { createAbandonedHistory, createCheckoutHistory, simulate } from './history.ts'

virtualTime()

const HISTORIES = countHistories(isFull ? 500 : 100)

test(
  'the order invariants hold in random scenarios with Checkout Sessions',
  { timeout: 120_000 + HISTORIES * 500 },
  async () => {
    const histories = Array.from({ length: HISTORIES }, (_, index) => createCheckoutHistory(SEED + index))
    const report = await simulate(histories, { current: stripePayments })
    expect(report === '', report).toBe(true)
  },
)

test(
  'the order invariants hold after an abandoned 3-D Secure',
  { tags: 'full', timeout: 120_000 + HISTORIES * 500 },
  async () => {
    const histories = Array.from({ length: Math.ceil(HISTORIES / 4) }, (_, index) =>
      createAbandonedHistory(SEED + index),
    )
    const report = await simulate(histories, { current: stripePayments })
    expect(report === '', report).toBe(true)
  },
)
