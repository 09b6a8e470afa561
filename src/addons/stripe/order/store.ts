/**
 * Reads and writes the journal entries of one order, for one run of the state machine. Consecutive updates of a
 * revision are stored in a single write. Every write compares versions, so a run never acts on a state that another
 * process has changed.
 */
import { throwInvalid } from '../../../core/errors.ts'
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import { findMissingValue } from '../../../core/model/operation/identifiers.ts'
import type { Payment } from '../answer.ts'
import { ORDER_KIND } from '../entry.ts'
import { addUnexpectedPayment, decodeRevision, encodeRevision, isIn } from './state.ts'
import type { Revision } from './state.ts'

/** `stale`: the revisions in memory may differ from the journal, so they have to be loaded again. */
export type WriteResult = 'current' | 'stale'

export class StoredOrder {
  /** Oldest first, including an update that has not been written yet. */
  revisions: readonly Revision[] = []
  /** Whether this run has written anything. */
  hasWritten = false
  /** `false` until the order is loaded or inserted. Until then, it is only assumed to have no revisions. */
  isVerified = false
  /** Whether updates are only kept in memory. A later run gets the same responses from Stripe, and stores them. */
  isReadOnly = false
  readonly #journal: Journal
  readonly #operationId: string
  #entries: readonly JournalEntry[] = []
  #staged: Revision | undefined

  constructor(journal: Journal, operationId: string) {
    this.#journal = journal
    this.#operationId = operationId
  }

  /** The order ID as stored. It may differ from the caller's ID in Unicode normalization. */
  get operationId(): string {
    return this.#entries[0]?.operationId ?? this.#operationId
  }

  get hasStagedUpdate(): boolean {
    return this.#staged !== undefined
  }

  /** Reads the order, and drops an update that has not been written. */
  async load(): Promise<void> {
    this.#entries = await this.#read()
    this.isVerified = true
    this.discard()
  }

  /** Drops an update that has not been written. */
  discard(): void {
    this.#staged = undefined
    this.revisions = this.#entries.map(decodeRevision)
  }

  /** Checks that no other process has written since the last `load`. */
  async verify(): Promise<WriteResult> {
    const versions = (entries: readonly JournalEntry[]): string =>
      entries.map((entry) => entry.key + entry.version).join()
    return versions(await this.#read()) === versions(this.#entries) ? 'current' : 'stale'
  }

  /** Changes or adds a revision in memory. An earlier update of another revision is written first. */
  async stage(revision: Revision): Promise<WriteResult> {
    if (this.#staged?.entry.key !== revision.entry.key && (await this.flush()) === 'stale') return 'stale'
    this.#staged = revision
    this.#put(revision)
    return 'current'
  }

  /** Makes the staged update durable. */
  async flush(): Promise<WriteResult> {
    const revision = this.#staged
    this.#staged = undefined
    if (!revision || this.isReadOnly) return 'current'

    const before = revision.entry
    const next = encodeRevision(revision, this.#journal.clock.nowMs())
    const missing = this.#entries.length === 0 ? findMissingValue(next.operationId) : undefined
    if (missing !== undefined) throwInvalid('operationId', `contains '${missing}': a value is missing`)

    const isWritten =
      before.version === 0
        ? (await this.#journal.insert(next, this.#entries)).inserted
        : (await this.#journal.tryChange(before, next)) === next
    if (!isWritten) return 'stale'

    this.hasWritten = true
    this.isVerified = true
    this.#entries = insertInOrder(this.#entries, next, (entry) => entry)
    this.#put(decodeRevision(next))

    // Reload the order after reopening a revision that had ended. Another process may have inserted a later revision,
    // which the version check on this entry cannot detect.
    const isRevived =
      before.version > 0 && isIn(revision, 'draft', 'open') && !isIn(decodeRevision(before), 'draft', 'open')
    return isRevived ? 'stale' : 'current'
  }

  /**
   * Records a payment that does not count as paying the order, on the latest revision. Reload the order afterwards.
   *
   * @returns whether the payment was recorded; `false` if another process changed the order first
   */
  async noteUnexpected(payment: Payment): Promise<boolean> {
    const entry = (await this.flush()) === 'current' ? this.#entries.at(-1) : undefined
    if (!entry) return false
    const next = addUnexpectedPayment(entry, payment, this.#journal.clock.nowMs())
    return (await this.#journal.tryChange(entry, next)) === next
  }

  async #read(): Promise<readonly JournalEntry[]> {
    return await this.#journal.findRevisions({ kind: ORDER_KIND, operationId: this.#operationId })
  }

  #put(revision: Revision): void {
    this.revisions = insertInOrder(this.revisions, revision, ({ entry }) => entry)
  }
}

function insertInOrder<T>(items: readonly T[], item: T, getEntry: (item: T) => JournalEntry): T[] {
  const others = items.filter((other) => getEntry(other).key !== getEntry(item).key)
  return [...others, item].sort((a, b) => getEntry(a).revision - getEntry(b).revision)
}
