/**
 * Which entries may raise an alert (`ListFilter.flagged`) or have a handler due (`listUnhandled`), as SQL for the three
 * SQL journals. The conditions search the entry's JSON (codec.ts), because older versions would not keep a new column up to date.
 *
 * They are stored in the definitions of indexes, so an index needs a new name when its condition changes.
 */
import type { JournalEntry } from '../core/model/entry/entry.ts'

export interface FlaggedConditions {
  /** The entry has a result that conflicts with its stored outcome. */
  readonly isContradicted: string
  /** The entry may raise an alert by itself, or its JSON looks damaged or has a newer format. */
  readonly hasOwnCause: string
  /** The condition of the index: the entry has its own cause, or may be the second payment of its operation. */
  readonly isFlagged: string
  /** The entry is final, and `onSettled` has not handled that outcome. */
  readonly isUnhandled: string
}

/** The states in which another revision of the operation may be paid. A paid order is `accepted` until `onPaid` ran. */
export const PAID_STATES = "('succeeded', 'accepted')"

/**
 * @param find the name of the function that returns the position of a substring, or 0
 * @param settledAtMs an expression for the whole milliseconds of `prunable_from_ms`, as a string
 */
export function buildFlaggedConditions(find: 'instr' | 'strpos', settledAtMs: string): FlaggedConditions {
  const has = (text: string): string => `${find}(entry, '${text}') > 0`

  // The next two strings are sought in every write. They omit their opening quote, because a rare first character is faster.
  // A contradicted entry is never prunable, and has the field `contradiction.word`.
  const isContradicted = `prunable_from_ms IS NULL AND ${has('word":')}`
  const isExpired = `state = 'canceled' AND NOT is_lean AND (${has('"send-before"')} OR ${has('"too-late"')})`
  const isAcknowledged = `${find}(entry, '"reason":"expired","sinceMs":' || ${settledAtMs}) > 0`
  const ownCause = [
    isContradicted,
    has('unseen":true'),
    `${isExpired} AND NOT ${isAcknowledged}`,
    `entry NOT LIKE '[1,"%]'`,
  ].join(' OR ')

  // `",1,["` is revision 1, which comes between the operation ID and the request.
  const laterPayment = `state = 'succeeded' AND NOT ${has('",1,["')} AND NOT ${has('"isOnlyPayment":true')}`

  // `getOutcomeId` in model/entry/handler-state.ts. An entry that can never be pruned has no time, so only its state counts.
  const done = `'"done":"' || state || ' ' || coalesce(${settledAtMs}, '')`
  const isFinal = "(state = 'succeeded' OR state = 'rejected' OR state = 'canceled')"

  return {
    isContradicted,
    hasOwnCause: `(${ownCause})`,
    isFlagged: `(${ownCause} OR ${laterPayment})`,
    isUnhandled: `(${isFinal} AND ${has('onSettled":{')} AND ${find}(entry, ${done}) = 0)`,
  }
}

/** `FlaggedConditions.hasOwnCause`, for a journal that stores the result beside the entry. */
export function hasOwnCause(entry: JournalEntry): boolean {
  const { contradiction, notes } = entry
  if (contradiction || notes?.unseen) return true
  if (entry.state !== 'canceled' || entry.request.body === null) return false
  const isAcknowledged = notes?.acknowledged?.some(
    ({ reason, sinceMs }) => reason === 'expired' && sinceMs === entry.settledAtMs,
  )
  return (entry.by === 'send-before' || entry.by === 'too-late') && !isAcknowledged
}

export function mayBeSecondPayment({ notes, revision, state }: JournalEntry): boolean {
  return state === 'succeeded' && revision > 1 && !notes?.isOnlyPayment
}
