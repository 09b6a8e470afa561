/**
 * Records which callbacks the processes of a scope have. Without the record, a support script that has no `onPaid`
 * would mark a payment as done, and the merchant's `onPaid` would never run for that payment. The record also says
 * whether the scope has ever made a refund.
 */
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { REGISTRY_ENDPOINT } from '../entry.ts'
import { encodeRecord, loadRecord, openEndpoint, trySave } from '../records.ts'

/**
 * Listed among the callbacks once the scope has made a refund, because no index could find a settled refund. Older
 * releases keep the name, but never add it. While it is missing, only `onRefundFailed` starts the check for late
 * failures.
 */
export const HAS_REFUNDED = 'refund'

export function decodeNames({ expected: { callbacks } }: JournalEntry): readonly string[] | undefined {
  return Array.isArray(callbacks) ? callbacks.map(String) : undefined
}

export class CallbackRegistry {
  readonly #journal: Journal
  readonly #own: readonly string[]
  /** The callback names that we last read or wrote. Names are never removed from the record, so caching is safe. */
  #recorded: readonly string[] = []

  /** @param own the names of this process's callbacks */
  constructor(journal: Journal, own: readonly string[]) {
    this.#journal = openEndpoint(journal, REGISTRY_ENDPOINT)
    this.#own = own
  }

  /** Records names, by default this process's callbacks. Once they are recorded, this does not touch the journal. */
  async register(names: readonly string[] = this.#own): Promise<void> {
    const isRecorded = (): boolean => names.every((name) => this.#recorded.includes(name))
    while (!isRecorded()) {
      const entry = await this.#read()
      if (isRecorded()) return
      const callbacks = [...new Set([...this.#recorded, ...names])]
      if (await trySave(this.#journal, entry, encodeRecord(entry, { callbacks }))) this.#recorded = callbacks
    }
  }

  /** Whether any process of this scope has ever had the callback. */
  async has(name: string): Promise<boolean> {
    if (!this.#recorded.includes(name)) await this.#read()
    return this.#recorded.includes(name)
  }

  async list(): Promise<readonly string[]> {
    await this.#read()
    return this.#recorded
  }

  async #read(): Promise<JournalEntry> {
    const entry = await loadRecord(this.#journal, 'callbacks')
    this.#recorded = decodeNames(entry) ?? this.#recorded
    return entry
  }
}
