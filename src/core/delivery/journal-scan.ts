/** One scan of the deliverable entries, oldest first, for `resume()` and background delivery. It sends nothing. */
import { getPageSize } from '../journal/journal.ts'
import type { Page, Taking } from '../journal/store.ts'
import { getNextCheckAtMs, isDeliverable } from '../model/entry.ts'
import type { DeliverableEntry } from '../model/entry.ts'
import { decideNextAction } from '../model/next-action.ts'
import { getSituation } from './delivery.ts'
import type { WriteContext } from './evidence.ts'

interface ScanFilter extends Pick<Taking, 'due' | 'sinceMs'> {
  /** If given, the scan yields these entries and does not read the journal. */
  readonly only?: readonly DeliverableEntry[] | undefined
}

export class JournalScan {
  /** The number of deliverable entries read so far, whether due or not. */
  found = 0
  unreadable = 0
  /** The earliest wall time at which a skipped entry becomes due. */
  nextAtMs: number = Infinity
  unknownKinds = 0
  readonly filter: ScanFilter
  readonly #context: WriteContext

  constructor(context: WriteContext, filter: ScanFilter) {
    this.#context = context
    this.filter = filter
  }

  /**
   * Yields the deliverable entries page by page.
   *
   * @param leaseCount set if the caller sends each page immediately. A shared journal then returns only due entries,
   *   this many at a time, and leases them to this client
   * @throws {JournalUnavailableError} the journal could not be listed
   */
  async *pages(leaseCount?: number): AsyncGenerator<readonly DeliverableEntry[]> {
    const { journal, receiver } = this.#context
    const { due, only, sinceMs } = this.filter
    if (only) return yield only
    const kinds = [...receiver.definitions.keys()]
    const taking = leaseCount
      ? { due, sinceMs, most: leaseCount, owner: journal.owner, holdMs: journal.settings.leaseMs, kinds }
      : undefined
    const read = (after?: string): Promise<Page> =>
      journal.store.listDeliverable(journal.place, taking ? 64 : getPageSize(this.found), after, taking)
    for await (const { entries, left, unreadable } of journal.listPages('list', read)) {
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
    const { due, sinceMs } = this.filter
    const situation = getSituation(this.#context, entry)
    if (!situation.knows.kind || entry.namedAtMs < sinceMs || this.#context.journal.closing.aborted) return false
    const waitMs = (due === 'planned' ? entry.nextAttemptAtMs : entry.notBeforeMs) - situation.nowMs
    if (due === 'any' || decideNextAction(entry, { ...situation, waitMs, isOnline: true }).kind !== 'wait') return true
    this.nextAtMs = Math.min(this.nextAtMs, getNextCheckAtMs(entry))
    return false
  }
}
