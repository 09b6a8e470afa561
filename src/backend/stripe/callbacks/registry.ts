/**
 * Records which callbacks the processes of a scope have. Without the record, a support script that has no `onPaid`
 * would mark a payment as done, and the merchant's `onPaid` would never run for that payment.
 */
import { Journal } from '../../../core/journal/journal.ts'
import { getEntryBase } from '../../../core/model/entry.ts'
import type { JournalEntry } from '../../../core/model/entry.ts'
import { readOperationId } from '../../../core/model/key.ts'
import { createEntry, REGISTRY_ENDPOINT } from '../entry.ts'

export class CallbackRegistry {
  readonly #journal: Journal
  readonly #own: readonly string[]
  /** The callback names that we last read or wrote. Names are never removed from the record, so caching is safe. */
  #recorded: readonly string[] = []

  /** @param own the names of this process's callbacks */
  constructor(journal: Journal, own: readonly string[]) {
    const place = { ...journal.place, endpoint: REGISTRY_ENDPOINT }
    this.#journal = new Journal(journal.store, journal.events, { ...journal.settings, place })
    this.#own = own
  }

  /** Adds this process's callbacks to the record. Once they are recorded, this does not touch the journal. */
  async register(): Promise<void> {
    const isRecorded = (): boolean => this.#own.every((name) => this.#recorded.includes(name))
    while (!isRecorded()) {
      const entry = await this.#read()
      if (isRecorded()) return
      const callbacks = [...new Set([...this.#recorded, ...this.#own])]
      // Store the record as a canceled entry without a body, so that no version sends it, counts it as money, or prunes
      // it.
      const final = { state: 'canceled', by: 'caller', settledAtMs: entry.namedAtMs } as const
      const next = { ...getEntryBase(entry), ...final, version: entry.version + 1, expected: { callbacks } }
      const isWritten =
        entry.version === 0
          ? (await this.#journal.insert(next, [])).inserted
          : (await this.#journal.tryChange(entry, next)) === next
      if (isWritten) this.#recorded = callbacks
    }
  }

  /** Whether any process of this scope has ever had the callback. */
  async has(name: string): Promise<boolean> {
    if (!this.#recorded.includes(name)) await this.#read()
    return this.#recorded.includes(name)
  }

  async #read(): Promise<JournalEntry> {
    const { place, clock } = this.#journal
    const name = {
      scope: place.scope,
      kind: REGISTRY_ENDPOINT,
      subject: null,
      operationId: readOperationId('callbacks'),
    }
    const empty = createEntry({ name, endpoint: REGISTRY_ENDPOINT, path: 'none' }, clock.nowMs())
    const entry = (await this.#journal.get(empty.key)) ?? empty
    const { callbacks } = entry.expected
    if (Array.isArray(callbacks)) this.#recorded = callbacks.map(String)
    return entry
  }
}
