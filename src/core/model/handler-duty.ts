/**
 * A duty is the record that `onSettled` has to run for an entry's final outcome. It is stored in `notes.onSettled`, in the
 * same write as the entry. Otherwise a crash between two writes could leave a paid order whose handler never runs.
 */
import { isFinal } from './entry.ts'
import type { EntryNotes, JournalEntry } from './entry.ts'
import { chooseDecidingRevision } from './revisions.ts'

export type Duty = NonNullable<EntryNotes['onSettled']>

export function getDuty(entry: JournalEntry | undefined): Duty | undefined {
  return entry?.notes?.onSettled
}

/** Returns the entry with this duty. Its version stays the same. */
export function withDuty(entry: JournalEntry, duty: Duty): JournalEntry {
  return { ...entry, notes: { ...entry.notes, onSettled: duty } }
}

/**
 * Names an entry's final outcome, for `done`. An entry can have several in turn: it may be canceled, reopened, and then
 * succeed. journal/flagged.ts builds the same string in SQL.
 */
export function getOutcomeId(entry: JournalEntry): string | undefined {
  return isFinal(entry) ? `${entry.state} ${Math.floor(entry.settledAtMs)}` : undefined
}

/** Whether the entry has a duty, and a final outcome that was neither handled nor dropped. */
export function isUnhandled(entry: JournalEntry): boolean {
  const duty = getDuty(entry)
  return duty !== undefined && isFinal(entry) && duty.done !== getOutcomeId(entry)
}

/**
 * Returns the duty with which the next version of an entry has to be stored, or `undefined` if that version is right as
 * it is. An entry that is final already gets no duty, so that adding a handler replays no history.
 *
 * @param before the stored version, or `undefined` for a new entry
 * @param isWanted this client has a handler for the kind, or an earlier revision has a duty
 */
export function decideNextDuty(
  before: JournalEntry | undefined,
  next: JournalEntry,
  isWanted: boolean,
): Duty | undefined {
  const duty = getDuty(before)
  if (!before || !duty) {
    const staysFinal = before && isFinal(before) && isFinal(next)
    return isWanted && !staysFinal ? { unseen: true } : undefined
  }

  const isDutyCurrent = getDuty(next) && getOutcomeId(before) === getOutcomeId(next)
  if (isDutyCurrent) return undefined

  // The lease stays, because the handler may still be running for the previous outcome.
  return { unseen: true, ...(duty.lease && { lease: duty.lease }) }
}

/**
 * Decides whether an entry's handler runs. It gets a rejection or cancellation only if `find` reports that for the whole
 * operation, because the application may then release the goods or charge again.
 *
 * @param revisions all revisions of the operation
 */
export function decideHandling(
  entry: JournalEntry,
  revisions: readonly JournalEntry[],
): 'nothing' | 'wait' | 'drop' | 'run' {
  if (!isUnhandled(entry)) return 'nothing'

  const isContradicted = [entry, ...revisions].some(({ contradiction }) => contradiction)
  if (isContradicted) return 'wait'
  if (entry.state === 'succeeded') return 'run'

  // A late "declined" must not mark the order as unpaid after another card has paid it, or while one is being charged.
  const isOutdated = revisions.some(({ revision, state }) => revision > entry.revision || state === 'succeeded')
  if (isOutdated) return 'drop'

  return chooseDecidingRevision(entry, revisions) ? 'wait' : 'run'
}
