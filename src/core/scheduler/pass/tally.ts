/** Counts the entries of one pass by their result, and reports its progress. */
import { callListener } from '../../events.ts'
import type { DeliverableEntry, JournalEntry } from '../../model/entry/entry.ts'
import type { PassPlan } from './plan.ts'

type Result = Exclude<JournalEntry['state'], DeliverableEntry['state']> | 'waiting' | 'failed'

export class Tally {
  readonly #counts = { succeeded: 0, accepted: 0, rejected: 0, canceled: 0, unknown: 0, waiting: 0, failed: 0 }
  #found = 0
  #done = 0
  readonly #onProgress: PassPlan['onProgress']

  constructor(onProgress: PassPlan['onProgress']) {
    this.#onProgress = onProgress
  }

  get needingEvidence(): number {
    return this.#counts.accepted + this.#counts.unknown
  }

  get succeeded(): number {
    return this.#counts.succeeded
  }

  /** The entries whose result shows that the server works. */
  get settledByResponse(): number {
    return this.#counts.succeeded + this.#counts.accepted + this.#counts.rejected
  }

  addFound(count: number): void {
    this.#found += count
    if (count > 0) this.#reportProgress()
  }

  finish(result: Result, count = 1): void {
    this.#counts[result] += count
    this.#done += count
    this.#reportProgress()
  }

  /** Entries without a result count as waiting, including those of `minTotal` that the pass has not read. */
  sum(minTotal: number): Record<Result | 'total', number> {
    const total = Math.max(this.#found, minTotal)
    return { total, ...this.#counts, waiting: this.#counts.waiting + total - this.#done }
  }

  #reportProgress(): void {
    if (this.#onProgress) callListener(this.#onProgress, { done: this.#done, found: this.#found })
  }
}
