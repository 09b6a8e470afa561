/** The orders in the journal: reads them, and writes what `orderAfter` decides. Nothing else writes an order. */
import { change, guarded, pagesOf, tryInsert } from '../../core/delivery/context.ts'
import type { Context } from '../../core/delivery/context.ts'
import { historyOf } from '../../core/delivery/open.ts'
import type { JournalEntry } from '../../core/model/entry.ts'
import { ORDER_KIND } from '../../core/model/evidence.ts'
import type { Page } from '../../core/journal/store.ts'
import { ENDPOINT, orderAfter } from './order.ts'
import type { OrderEvent } from './order.ts'

export class Orders {
  readonly #context: Context
  #sinceMs: number | undefined

  constructor(context: Context) {
    this.#context = context
  }

  /** All revisions of an order, the latest last; also if its name was written in another Unicode form before. */
  async revisions(operationId: string): Promise<readonly JournalEntry[]> {
    const all = await historyOf(this.#context, { kind: ORDER_KIND, operationId })
    return all.toSorted((one, other) => one.revision - other.revision)
  }

  /** The entry with this key, if it is an order of this shop. */
  async get(key: string): Promise<JournalEntry | undefined> {
    const { store, settings } = this.#context
    const entry = await guarded(this.#context, 'read', () => store.get(ENDPOINT, key))
    return entry?.scope === settings.scope ? entry : undefined
  }

  /** Since when the journal has kept every order, in wall time. The names of orders are never removed. */
  async knownSinceMs(): Promise<number> {
    this.#sinceMs ??= await guarded(this.#context, 'read', () => this.#context.store.knowsSinceMs(ORDER_KIND))
    return this.#sinceMs
  }

  /** Orders that are open, or whose `onPaid` or `onFailed` is due. */
  async *open(): AsyncGenerator<JournalEntry> {
    const { store, settings, closing } = this.#context
    const filter = { endpoint: ENDPOINT, scope: settings.scope, states: ['accepted', 'pending'] } as const
    const page = (after?: string): Promise<Page> => store.list(filter, 64, after)
    for await (const { entries } of pagesOf(this.#context, 'list', page)) {
      for (const entry of entries) {
        if (closing.aborted) return
        yield entry
      }
    }
  }

  /** Writes the next revision. `false`: another process was faster, and the next look at the journal finds its entry. */
  async insert(entry: JournalEntry, revisions: readonly JournalEntry[]): Promise<boolean> {
    return (await tryInsert(this.#context, entry, revisions)).inserted
  }

  async write(entry: JournalEntry, event: OrderEvent): Promise<JournalEntry> {
    return await change(this.#context, entry, (now, nowMs) => orderAfter(now, event, nowMs))
  }
}
