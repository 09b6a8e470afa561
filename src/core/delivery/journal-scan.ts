/** One scan of the deliverable entries, oldest first, for `resume()` and background delivery. It sends nothing. */
import { getPageSize } from '../journal/journal.ts'
import type { Page, Taking } from '../journal/store.ts'
import { isDeliverable } from '../model/entry.ts'
import type { DeliverableEntry } from '../model/entry.ts'
import type { WriteContext } from './evidence.ts'

export class JournalScan {
  /** The number of deliverable entries read so far, whether due or not. */
  found = 0
  unreadable = 0
  /** The earliest wall time at which an entry that a shared journal has left out becomes due. */
  nextAtMs: number = Infinity
  unknownKinds = 0
  /** Whether another page follows. */
  hasMore = true
  readonly #context: WriteContext

  constructor(context: WriteContext) {
    this.#context = context
  }

  /**
   * Yields the deliverable entries page by page.
   *
   * @param lease set if the caller sends each page immediately. A shared journal then returns only due entries, and
   *   leases them to this client
   * @throws {JournalUnavailableError} the journal could not be listed
   */
  async *pages(lease?: Pick<Taking, 'due' | 'most'>): AsyncGenerator<readonly DeliverableEntry[]> {
    const { journal, receiver } = this.#context
    const kinds = [...receiver.definitions.keys()]
    const taking = lease && {
      ...lease,
      sinceMs: -Infinity,
      owner: journal.owner,
      holdMs: journal.settings.leaseMs,
      kinds,
    }
    const read = (after?: string): Promise<Page> =>
      journal.store.listDeliverable(journal.place, getPageSize(this.found), after, taking)
    for await (const { entries, left, next, unreadable } of journal.listPages('list', read)) {
      this.unknownKinds += (left?.strange ?? 0) + entries.filter(({ kind }) => !kinds.includes(kind)).length
      this.nextAtMs = Math.min(this.nextAtMs, left?.nextAtMs ?? Infinity)
      this.unreadable += unreadable
      this.hasMore = next !== undefined
      this.found += entries.length
      yield entries.filter(isDeliverable)
      if (journal.closing.aborted) return
    }
  }

  /** Whether this client is open, and has the entry's write definition. */
  canSend({ kind }: DeliverableEntry): boolean {
    return this.#context.receiver.definitions.has(kind) && !this.#context.journal.closing.aborted
  }
}
