/**
 * Pruning removes the bodies and receipts of old final entries, and later whole operations. The journal records how far
 * each kind has been pruned, so that a replayed old event is not mistaken for a new revision.
 */
import { isChangedByPruning } from '../backend/stripe/order/state.ts'
import type { Journal } from '../core/journal/journal.ts'
import { isFinal, isWindowOver } from '../core/model/entry.ts'
import { pruneEntry } from '../core/model/transitions.ts'
import type { JournalEntry } from '../core/model/entry.ts'
import type { Page, Prunable } from '../core/journal/store.ts'
import { dependsOnRevisions, findProblem, skipIfUnreadable } from './alert-rules.ts'
import { keepAmounts } from './amounts.ts'

export interface PruneSummary {
  /** The number of entries whose body and receipt were removed. These entries still prevent duplicates. */
  readonly bodies: number
  /** The number of operations that were deleted entirely. */
  readonly operations: number
}

/** How long entries are kept after they became final, in milliseconds. */
export interface Retention {
  readonly finalMs: number
  /** How long an operation is kept before it is deleted entirely, per kind. Unlisted kinds are kept forever. */
  readonly namesMs: Readonly<Record<string, number>>
}

/** Prunes one scope and endpoint, in pages so that other journal work is not blocked. A dry run only counts. */
export async function runPrune(
  journal: Journal,
  retention: Retention,
  isDryRun: boolean,
  onProgress: (done: number) => void,
): Promise<PruneSummary> {
  const { clock, place, store } = journal
  const nowMs = clock.nowMs()
  const namesAtMs = Object.fromEntries(Object.entries(retention.namesMs).map(([kind, ms]) => [kind, nowMs - ms]))
  const due: Prunable = { bodiesAtMs: nowMs - retention.finalMs, namesAtMs }
  const pageAfter = (after: string | undefined): Promise<Page> =>
    store.listPrunable
      ? store.listPrunable(place, due, PAGE_SIZE, after)
      : store.list({ ...place, states: ['succeeded', 'rejected', 'canceled'] }, PAGE_SIZE, after)
  let bodies = 0
  let operations = 0
  let done = 0
  for await (const { entries } of journal.listPages('list', pageAfter)) {
    // Prune the entries of a page concurrently, so that the journal can batch them into one commit.
    await Promise.all(
      entries.map(async (entry) => {
        if (journal.closing.aborted) return
        const step = await planPruneStep(journal, entry, due)
        if (!step) return
        const write = (): Promise<boolean> => ('lean' in step ? store.replace(step.lean) : store.remove(step.revisions))
        if (!isDryRun && !(await journal.step('record', write))) return
        if ('lean' in step) bodies += 1
        else operations += 1
      }),
    )
    if (journal.closing.aborted) break
    done += entries.length
    onProgress(done)
  }
  return { bodies, operations }
}

const PAGE_SIZE = 100

/** Either an entry to store without its body and receipt, or all revisions of an operation to delete. */
type PruneStep = { readonly lean: JournalEntry } | { readonly revisions: readonly JournalEntry[] }

/** Decides how an entry is pruned, and writes nothing. */
async function planPruneStep(journal: Journal, entry: JournalEntry, due: Prunable): Promise<PruneStep | undefined> {
  const nowMs = journal.clock.nowMs()
  const namesAtMs = due.namesAtMs[entry.kind] ?? -Infinity
  // Never delete an operation that was written with the client option `names: 'own'`. Its key's age counts from the
  // first attempt, so a repeated call with the same operation ID would look new and be billed again.
  const isOld = (revision: JournalEntry): boolean =>
    revision.window.names !== 'own' && isFinal(revision) && !revision.contradiction && revision.settledAtMs <= namesAtMs
  let revisions: readonly JournalEntry[] = []
  if (isOld(entry)) revisions = await journal.findRevisions(entry)
  else if (dependsOnRevisions(entry)) revisions = await journal.findRevisions(entry).catch(skipIfUnreadable)
  // Do not prune an entry that has an alert: the person who handles it needs the entry, and `retryRejected` needs its
  // body.
  const hasAlert = (revision: JournalEntry): boolean => findProblem(revision, revisions, nowMs, 0) !== undefined
  if (hasAlert(entry)) return undefined
  if (isOld(entry) && !revisions.some(hasAlert)) {
    // Delete an operation with several revisions only once their keys are too old to be sent. Otherwise a repeated call
    // would start again at revision 1, and could bill again although a later revision has succeeded.
    const isRemoved = revisions.every(
      (revision) => isOld(revision) && (revisions.length === 1 || isWindowOver(revision, nowMs)),
    )
    // Delete all revisions together when the scan reaches the first one, and skip the others. Pruning a later revision
    // separately would change its version and make that delete fail.
    if (isRemoved) return entry.revision === revisions[0]?.revision ? { revisions } : undefined
  }
  if (!isFinal(entry) || entry.request.body === null || entry.settledAtMs > due.bodiesAtMs) return undefined
  const lean = isChangedByPruning(entry) ? entry : pruneEntry(entry, keepAmounts(entry))
  return lean === entry ? undefined : { lean }
}
