/**
 * Records which callbacks the processes of a scope have. Without the record, a support script that has no `onPaid`
 * would mark a payment as done, and the merchant's `onPaid` would never run for that payment.
 */
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { REGISTRY_ENDPOINT } from '../entry.ts'
import { encodeRecord, loadRecord, openEndpoint, trySave } from '../records.ts'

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

  /** Adds this process's callbacks to the record. Once they are recorded, this does not touch the journal. */
  async register(): Promise<void> {
    const isRecorded = (): boolean => this.#own.every((name) => this.#recorded.includes(name))
    while (!isRecorded()) {
      const entry = await this.#read()
      if (isRecorded()) return
      const callbacks = [...new Set([...this.#recorded, ...this.#own])]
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
    const { callbacks } = entry.expected
    if (Array.isArray(callbacks)) this.#recorded = callbacks.map(String)
    return entry
  }
}
