/** Implements `retryRejected`: opens the next revision of a rejected operation from its stored request. */
import { applyKey, decideOpeningOrEmit, resolveNames } from '../core/client/internals.ts'
import type { Opened, WriteContext } from '../core/client/internals.ts'
import type { Dialect } from '../core/receiver/dialect.ts'
import { describeOperation, RevisionRefusedError } from '../core/errors.ts'
import { getEntryBase, initEntry, isDeliverable, toEntryGlimpse } from '../core/model/entry.ts'
import type { EntryDraft, JournalEntry } from '../core/model/entry.ts'
import { deriveKey, isSameOperation } from '../core/model/key.ts'

/**
 * Opens the next revision of a rejected entry, with the same request and a new key.
 *
 * @param calledAtMs returns the time of the user's call
 * @throws {RevisionRefusedError} the entry is not rejected, no revision may be opened now, or its body was pruned
 * @throws {JournalUnavailableError} nothing was sent
 */
export async function openNextRevision(
  { journal, receiver }: WriteContext,
  rejected: JournalEntry,
  calledAtMs: () => number,
): Promise<Opened> {
  const { clock, store } = journal
  /** Entries of other operations that already use the next revision's key. */
  let others: readonly JournalEntry[] = []
  for (;;) {
    const all = await journal.step('read', () => store.history(rejected))
    const revisions = all.filter((entry) => entry.subject === rejected.subject)
    const latest = revisions
      .filter((entry) => entry.endpoint === rejected.endpoint)
      .sort((a, b) => a.revision - b.revision)
      .at(-1)
    const dialect = latest && receiver.findDialect(latest)
    // Another client has just opened the next revision: deliver that one.
    if (latest && latest.revision === rejected.revision + 1 && isDeliverable(latest))
      return { kind: 'deliver', entry: latest, prepared: {} }
    if (
      latest?.state !== 'rejected' ||
      latest.revision > rejected.revision ||
      latest.contradiction ||
      latest.request.body === null ||
      !dialect
    ) {
      const why =
        latest?.state === 'rejected'
          ? 'it is contradicted, has a later revision, or its body or dialect is gone'
          : 'it is not rejected'
      throw new RevisionRefusedError(`${describeOperation(rejected)} cannot be tried again from the journal: ${why}.`, {
        reason: 'nothing-to-retry',
        entry: toEntryGlimpse(latest ?? rejected),
      })
    }
    const revision = latest.revision + 1
    const keepsRejections = dialect.keepsRejections(latest.kind)
    // Apply the same rules as for a call with the `revision` option.
    const opening = decideOpeningOrEmit(journal, [...revisions, ...others], {
      ...latest,
      revision,
      idempotencyKey: undefined,
      names: resolveNames(receiver, latest.window.names),
      reopen: false,
      keepsRejections,
      takesByName: dialect.takesByName,
    })
    if (opening.kind !== 'open') return { kind: 'answer', entry: opening.entry }
    const draft = createNextRevisionDraft(
      latest,
      revision,
      dialect,
      calledAtMs(),
      receiver.definitions.get(latest.kind)?.sendBeforeMs,
    )
    const entry = initEntry(draft, clock.nowMs())
    const result = await journal.insert(entry, revisions)
    if (result.inserted && isDeliverable(entry)) return { kind: 'deliver', entry, prepared: {} }
    // Another client opened a revision, or another operation uses the key. Reload and decide again.
    others = result.inserted ? [] : result.found.filter((entry) => !isSameOperation(entry, rejected))
  }
}

/**
 * Copies the write under the next revision's idempotency key. The server has not seen that key, so its retention period
 * counts from now, however old the event is.
 */
function createNextRevisionDraft(
  latest: JournalEntry,
  revision: number,
  dialect: Dialect,
  nowMs: number,
  maxMs = Infinity,
): EntryDraft {
  const key = deriveKey(latest, revision)
  // Give the new revision as much time for its first attempt as the old one had, but at most `maxMs`. A reopened entry
  // would otherwise get too much, because reopening moves its deadline and keeps its creation time.
  const sendBeforeMs = Math.min(maxMs, (latest.sendBeforeAtMs ?? 0) - latest.namedAtMs)
  const { notes: _notes, ...base } = getEntryBase(latest)
  return {
    // `initEntry` resets the attempts, lease and evidence.
    ...base,
    key,
    revision,
    request: { ...latest.request, ...applyKey(latest.request.body ?? '', key, dialect) },
    namedAtMs: nowMs,
    mayPredateJournal: false,
    window: { ...latest.window, startAtMs: latest.window.names === 'shared' ? nowMs : null },
    sendBeforeAtMs: latest.sendBeforeAtMs === null ? null : nowMs + sendBeforeMs,
  }
}
