/** Random histories of the sign-up for a subscription, under every setting of the fake Stripe. */
import { stripePayments } from 'billonce/stripe'
import { expect, test } from 'vitest'
import { countHistories, isFull, SEED } from '../../../support/length.ts'
import { virtualTime } from '../../../support/world.ts'
import { createSubscriptionHistory, simulate } from './history.ts'

virtualTime()

const HISTORIES = countHistories(isFull ? 400 : 100)

test(
  'the order invariants hold in random scenarios with subscriptions',
  { timeout: 120_000 + HISTORIES * 500 },
  async () => {
    const histories = Array.from({ length: HISTORIES }, (_, index) => createSubscriptionHistory(SEED + index))
    const report = await simulate(histories, { current: stripePayments })
    expect(report === '', report).toBe(true)
  },
)
