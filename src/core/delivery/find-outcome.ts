/** Reads an operation's outcome from the journal, without sending anything. */
import { AmbiguousReferenceError } from '../errors.ts'
import type { Journal } from '../journal/journal.ts'
import { isDeliverable } from '../model/entry.ts'
import type { JournalEntry } from '../model/entry.ts'
import { toOutcome } from '../model/outcome.ts'
import type { Outcome } from '../model/outcome.ts'
import type { WriteContext } from './evidence.ts'

/** Identifies an operation by its kind and ID, or a single revision by its idempotency key. */
export type OperationRef =
  | {
      readonly kind: string
      readonly operationId: string
      readonly subject?: string | undefined
      readonly revision?: number | undefined
    }
  | { readonly key: string }

export function isRevisionRef(ref: OperationRef): boolean {
  return 'key' in ref || ref.revision !== undefined
}

/**
 * Finds the entry for a reference: the given revision, or else the latest.
 *
 * @throws {AmbiguousReferenceError} the reference matches several subjects
 */
export async function findEntry(journal: Journal, ref: OperationRef): Promise<JournalEntry | undefined> {
  if ('key' in ref) return await journal.get(ref.key)
  const { kind, revision } = ref
  const here = await journal.findRevisions(ref)
  const subjects = [...new Set(here.map((entry) => entry.subject))]
  if (subjects.length > 1) {
    throw new AmbiguousReferenceError(
      `The journal has this ${kind} operation for ${subjects.length} subjects, such as meters. Pass one as subject.`,
      subjects,
    )
  }
  return revision === undefined ? here.at(-1) : here.find((entry) => entry.revision === revision)
}

/** The current outcome of one entry, regardless of other revisions. */
export function buildOutcome(
  { journal, receiver }: WriteContext,
  entry: JournalEntry,
  source: 'journal' | 'receiver' = 'journal',
  hint?: string,
): Outcome {
  return toOutcome(entry, {
    nowMs: journal.clock.nowMs(),
    source,
    durable: journal.store.durable,
    hint: receiver.explainMissingCredentials(entry) ?? hint,
  })
}

/**
 * Finds another revision whose outcome the caller must get instead of this one's, so that a paid operation is never
 * reported as failed. In order of precedence:
 *
 * 1. A contradicted revision.
 * 2. A succeeded revision, if this one is still deliverable, canceled, superseded, or has a rejection that
 *    applies to one payment attempt and not to the whole order (`ofOneTry`).
 * 3. A revision that may have taken effect, if this one was never sent or if its `ofOneTry` rejection does not
 *    prove that earlier payment attempts failed.
 */
export async function findDecidingRevision(journal: Journal, entry: JournalEntry): Promise<JournalEntry | undefined> {
  const revisions = await journal.findRevisions(entry)
  const isOfOneTry = entry.state === 'rejected' && entry.rejection.ofOneTry === true
  const isStopped = entry.state === 'canceled' || (entry.state === 'unknown' && entry.reason === 'superseded')
  const isUnsent = entry.state === 'pending' || entry.state === 'canceled'
  const mayHaveWorked = (other: JournalEntry): boolean =>
    other.state === 'sending' || other.state === 'unknown' || (entry.state !== 'pending' && other.state === 'accepted')
  return (
    revisions.find((other) => other.contradiction !== null) ??
    (isStopped || isOfOneTry || isDeliverable(entry)
      ? revisions.find((other) => other.state === 'succeeded')
      : undefined) ??
    (isUnsent || (isOfOneTry && !entry.rejection.behindKey) ? revisions.find(mayHaveWorked) : undefined)
  )
}

/** The outcome of an operation, taking all its revisions into account. */
export async function readOperationOutcome(ends: WriteContext, entry: JournalEntry): Promise<Outcome> {
  return buildOutcome(ends, (await findDecidingRevision(ends.journal, entry)) ?? entry)
}

/** The stored outcome for a reference, or `undefined` if the journal has no such operation. */
export async function findOutcome(ends: WriteContext, ref: OperationRef): Promise<Outcome | undefined> {
  const entry = await findEntry(ends.journal, ref)
  if (!entry) return undefined
  const deciding = await findDecidingRevision(ends.journal, entry)
  // A caller that names a revision gets the outcome of that revision, unless the operation is contradicted.
  return buildOutcome(ends, deciding && (deciding.contradiction || !isRevisionRef(ref)) ? deciding : entry)
}
