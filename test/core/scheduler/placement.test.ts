import { expect, test } from 'vitest'
import type { DeliveryResult } from '../../../src/core/delivery/waiters.ts'
import { decidePlacement } from '../../../src/core/scheduler/pass/placement.ts'
import type { Placement, TurnFacts } from '../../../src/core/scheduler/pass/placement.ts'
import { after, began, newEntry, responded } from '../model/fixtures.ts'

const failedOnce = after(newEntry(), began, responded(1, 'unclear'))
const failedTwice = after(failedOnce, began, responded(2, 'unclear'))
const unsent = { hasSent: false, retryAtMs: undefined }
const blocked = { ...unsent, isBlocked: true }
const leased = { ...blocked, entry: after(newEntry(), began) }
const pending = { entry: newEntry() }

const FAILED: DeliveryResult = {
  entry: failedOnce,
  isStored: true,
  hasSent: true,
  gotClearResponse: false,
  retryAtMs: 0,
}
const FACTS: TurnFacts = {
  round: 'first',
  earlierAttempts: 0,
  sent: 1,
  maxAttempts: 3,
  hasTime: true,
  isLimited: false,
  isJournalShared: false,
}

test.each<[string, Placement['kind'], Partial<DeliveryResult>, Partial<TurnFacts>]>([
  ['a failed attempt', 'later', {}, {}],
  ['the failure of a request that was already in flight', 'later', { hasSent: false }, {}],
  ['a failure that a call would not retry', 'waiting', { retryAtMs: undefined }, {}],
  ['the last attempt', 'waiting', {}, { sent: 3 }],
  ['the last round', 'waiting', {}, { round: 'last' }],
  ['a rate limit after the deadline', 'waiting', {}, { hasTime: false, isLimited: true }],
  ['the same failure after five attempts', 'later', { entry: failedTwice }, { earlierAttempts: 5 }],
  ['the same failure after six attempts', 'waiting', { entry: failedTwice }, { earlierAttempts: 6 }],
  ['a new failure after six attempts', 'later', {}, { earlierAttempts: 6 }],
  ['missing credentials', 'waiting', { ...unsent, lacksCredentials: true }, {}],
  ['an entry that is not due', 'later', blocked, { isJournalShared: true }],
  ['the lease of another tab', 'later', leased, {}],
  ['the lease of another worker', 'waiting', leased, { isJournalShared: true }],
])('%s gives %s', (_, kind, result, facts) => {
  expect(decidePlacement({ ...FAILED, ...result }, { ...FACTS, ...facts })).toEqual({ kind })
})

test.each<[string, Partial<DeliveryResult>, Partial<TurnFacts>, canRetry: boolean, isExpiringCharge: boolean]>([
  ['a pending charge', pending, {}, true, true],
  ['a pending charge without attempts left', pending, { sent: 3 }, false, false],
  ['a pending charge that was not sent', { ...pending, ...blocked }, {}, true, false],
  ['a charge that may have arrived', {}, {}, true, false],
  ['usage', { entry: newEntry({ kind: 'usage' }) }, {}, true, false],
])('at a rate limit, %s stays in the pass', (_, result, facts, canRetry, isExpiringCharge) => {
  const placement = decidePlacement({ ...FAILED, ...result }, { ...FACTS, ...facts, isLimited: true })
  expect(placement).toEqual({ kind: 'limited', canRetry, isExpiringCharge })
})
