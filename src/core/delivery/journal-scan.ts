/** One scan of the deliverable entries, oldest first, for `resume()` and background delivery. It sends nothing. */
import type { Page, Taking } from '../journal/store.ts'
import { getNextCheckAtMs, isDeliverable } from '../model/entry.ts'
import type { DeliverableEntry } from '../model/entry.ts'
import { decideNextAction } from '../model/next-action.ts'
import { getSituation } from './delivery.ts'
import type { WriteContext } from './evidence.ts'

export class JournalScan {
  /** The number of deliverable entries read so far, whether due or not. */
  found = 0
  unreadable = 0
  /**
   * Whether the journal divides the entries among workers. If so, the scan does not see entries that are not due or
   * that another worker has reserved.
   */
  isPartitioned = false
  /** The earliest wall time at which a skipped entry becomes due. */
  nextAtMs: number = Infinity
  unknownKinds = 0
  readonly #context: WriteContext
  readonly #filter: Pick<Taking, 'due' | 'most' | 'sinceMs'>

  constructor(context: WriteContext, filter: Pick<Taking, 'due' | 'most' | 'sinceMs'>) {
    this.#context = context
    this.#filter = filter
  }

  /**
   * Yields the deliverable entries page by page.
   *
   * @param isTaking whether the caller will send the entries immediately, so that a shared journal may lease them to it
   * @throws {JournalUnavailableError} the journal could not be listed
   */
  async *pages(isTaking: boolean): AsyncGenerator<readonly DeliverableEntry[]> {
    const { journal, receiver } = this.#context
    const kinds = [...receiver.definitions.keys()]
    const taking = isTaking
      ? { ...this.#filter, owner: journal.owner, holdMs: journal.settings.leaseMs, kinds }
      : undefined
    const read = (after?: string): Promise<Page> =>
      journal.store.listDeliverable(journal.place, isTaking ? 64 : 256, after, taking)
    for await (const { entries, left, unreadable } of journal.listPages('list', read)) {
      this.isPartitioned ||= left !== undefined
      this.unknownKinds += (left?.strange ?? 0) + entries.filter(({ kind }) => !kinds.includes(kind)).length
      this.nextAtMs = Math.min(this.nextAtMs, left?.nextAtMs ?? Infinity)
      this.unreadable += unreadable
      this.found += entries.length
      yield entries.filter(isDeliverable)
      if (journal.closing.aborted) return
    }
  }

  /** Whether the entry matches the filter and is due now. If it is due later, updates `nextAtMs`. */
  accept(entry: DeliverableEntry): boolean {
    const { due, sinceMs } = this.#filter
    const situation = getSituation(this.#context, entry)
    if (!situation.knows.kind || entry.namedAtMs < sinceMs || this.#context.journal.closing.aborted) return false
    const waitMs = (due === 'planned' ? entry.nextAttemptAtMs : entry.notBeforeMs) - situation.nowMs
    if (due === 'any' || decideNextAction(entry, { ...situation, waitMs, isOnline: true }).kind !== 'wait') return true
    this.nextAtMs = Math.min(this.nextAtMs, getNextCheckAtMs(entry))
    return false
  }
}
