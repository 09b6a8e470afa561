/**
 * The faults that we accept, each with the histories to which it is confined. docs/reference/limits.md says what a
 * user can do.
 */
import { getInFlightUntilMs } from '../../../src/core/model/entry/entry.ts'
import type { Fault } from './invariants.ts'
import { hasDecision, isFrozen } from './state.ts'
import type { State } from './state.ts'
import type { Step } from './steps.ts'

interface Limit {
  readonly faults: readonly Fault[]
  /** Gets the last step of the history, and the state before it. */
  readonly applies: (step: Step, before: State) => boolean
}

export const LIMITS: Readonly<Record<string, Limit>> = {
  'without distinct IDs, an old failure rejects or contradicts its retry': {
    faults: ['a false "no"', 'a false contradiction'],
    applies: ({ evidence }, { payments, server }) =>
      evidence?.source === 'webhook' &&
      evidence.found === 'not-applied' &&
      payments.length === 2 &&
      server.ids !== 'distinct',
  },

  'so does a look-up, which names no payment': {
    faults: ['a false "no"', 'a false contradiction'],
    applies: ({ evidence }, { payments }) =>
      evidence?.source === 'look-up' && evidence.found === 'not-applied' && payments.length === 2,
  },

  'without IDs, a second payment passes for the first': {
    faults: ['another payment is missed'],
    applies: ({ after }) => after.server.ids === 'none' && after.entry.state === 'succeeded',
  },

  "a payment session's early reversal passes for a failed card": {
    faults: ['a reversal before the success was stored is missed'],
    applies: ({ after }) => after.server.isHosted === true,
  },

  'after a decision, a second failure passes for a duplicate': {
    faults: ['a reversal is missed', 'a reversal before the success was stored is missed'],
    applies: ({ after }) => hasDecision(after) && after.entry.evidence.some(({ found }) => found === 'not-applied'),
  },

  'so does a reversal, if only a slow response has reported the payment in a closed payment session': {
    faults: ['a reversal is missed'],
    applies: ({ after: { entry, handled, server } }) =>
      server.isHosted === true && handled[0] === 'rejected' && entry.evidence.at(-1)?.found === 'not-applied',
  },

  'a decision that ends a contradiction runs the handler again': {
    faults: ['the outcome is not handled once'],
    applies: ({ after, evidence }, { entry }) =>
      evidence?.source === 'decision' && entry.contradiction !== null && after.handled.length === 2,
  },

  '`accepted` contradicts a failure whose ID was not stored': {
    faults: ['a false contradiction'],
    applies: ({ response }, { entry }) =>
      response?.kind === 'accepted' &&
      entry.state === 'rejected' &&
      entry.rejection.reply?.['id'] !== response.receipt.id &&
      !entry.attempts.some(({ result }) => result === 'accepted'),
  },

  'a late 200 with `paid: false` or `failed` contradicts': {
    faults: ['a false contradiction'],
    applies: ({ response }) => response?.kind === 'receipt-differs',
  },

  'a stale conclusive look-up rejects a payment that has begun since': {
    faults: ['a false "no"'],
    applies: ({ evidence }, { entry }) => evidence?.found === 'nothing' && entry.state === 'accepted',
  },

  'a process that was frozen for minutes pays after a "no"': {
    faults: ['a false "no"'],
    applies: (_, state) =>
      state.payments.some(({ isFromFrozenRequest }) => isFromFrozenRequest) ||
      state.requests.some((request) => isFrozen(state, request)),
  },

  'a failure that a request could still have followed needs a look-up': {
    faults: ['the last webhook does not settle'],
    applies({ after: { entry, webhooks } }) {
      const { found, atMs } = webhooks.at(-1)!.evidence
      const hasClearResponses = entry.state === 'accepted' && getInFlightUntilMs(entry) === 0
      return (
        found === 'not-applied' &&
        !hasClearResponses &&
        atMs < entry.attempts.at(-1)!.beganAtMs + entry.longestRequestMs
      )
    },
  },

  'a decline after a receipt, or an unproven one as the key expires, needs a look-up': {
    faults: ['a decline neither settles the entry nor is retried'],
    applies: ({ after: { entry, nowMs } }) =>
      ('receipt' in entry && entry.receipt !== null) || nowMs < getInFlightUntilMs(entry),
  },

  'after an empty look-up, the next card needs a decision': {
    faults: ['a rejection blocks the next card'],
    applies: ({ after }) => after.entry.evidence.at(-1)?.found === 'nothing',
  },
}
