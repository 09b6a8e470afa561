/** Where an entry goes that is still open after its turn in a pass. */
import type { DeliveryResult } from '../../delivery/waiters.ts'

/**
 * What a round gives each entry: its first attempt, one more after a rate limit, or the rest of a call's attempts.
 * A `test` is one attempt in spite of the brake.
 */
export type Round = 'first' | 'paced' | 'last' | 'test'

export interface TurnFacts {
  readonly round: Round
  /** The entry's attempts before this pass. */
  readonly earlierAttempts: number
  /** Its attempts in this pass, including this turn's. */
  readonly sent: number
  /** The attempts that one call gets. */
  readonly maxAttempts: number
  /** Whether some of its `deadlineMs` is left. */
  readonly hasTime: boolean
  /** Whether it got a 429 or 503, and the pacer can fit another attempt into the pass. */
  readonly isLimited: boolean
  readonly isJournalShared: boolean
}

export type Placement =
  /** It is left for the next pass, or for background delivery. */
  | { readonly kind: 'waiting' }
  /** It gets the rest of a call's attempts, once every entry has had its first. */
  | { readonly kind: 'later' }
  /** It is sent again when the pacer allows. If the pacer gives up, `canRetry` moves it to `later`. */
  | { readonly kind: 'limited'; readonly canRetry: boolean; readonly isExpiringCharge: boolean }

export function decidePlacement(result: DeliveryResult, facts: TurnFacts): Placement {
  if (!facts.hasTime) return { kind: 'waiting' }

  const hasAttemptsLeft = facts.sent < facts.maxAttempts
  const canRetry = hasAttemptsLeft && facts.round !== 'last' && isWorthRetrying(result, facts)
  if (!facts.isLimited) return { kind: canRetry ? 'later' : 'waiting' }

  // A 429 leaves a charge `pending`, so its time limit keeps running.
  const { entry, hasSent } = result
  const isExpiringCharge = entry.kind === 'charge' && entry.state === 'pending' && hasSent && hasAttemptsLeft
  return { kind: 'limited', canRetry, isExpiringCharge }
}

function isWorthRetrying({ entry, hasSent, isBlocked, retryAtMs }: DeliveryResult, facts: TurnFacts): boolean {
  // Workers that share a journal divide its entries, and do not wait for each other.
  const isOfOtherWorker = facts.isJournalShared && entry.claim !== null
  // A pass that joins a request in flight, as right after a `background` call, has sent nothing but gets its failure.
  const wasAttempted = hasSent || retryAtMs !== undefined
  if (!wasAttempted) return isBlocked === true && !isOfOtherWorker

  // An entry that keeps failing in the same way, through a call and an earlier pass, gets one attempt a pass.
  const keepsFailing =
    facts.earlierAttempts >= 2 * facts.maxAttempts && entry.attempts.at(-1)?.status === entry.attempts.at(-2)?.status
  return retryAtMs !== undefined && !keepsFailing
}
