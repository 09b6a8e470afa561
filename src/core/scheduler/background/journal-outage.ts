/** Logs that background delivery cannot read its journal. A worker that only delivers has no caller to get that error. */
import { JournalUnavailableError } from '../../errors.ts'
import type { Journal } from '../../journal/journal.ts'
import type { JournalStore } from '../../journal/store.ts'
import { writeLog } from '../../util/logger.ts'
import { POLL_INTERVAL_MS } from './poll.ts'

/** Reads can follow each other within a second, so two failures alone do not show an outage. */
const MIN_OUTAGE_MS = POLL_INTERVAL_MS / 2

/** The stores whose current outage is logged, each with the `closing` signal of the client that has logged it. */
const logged = new WeakMap<JournalStore, AbortSignal>()

/** Follows the reads of one polling loop. All loops on a store, such as those of tenants, share one warning. */
export class JournalOutageLog {
  readonly #journal: Journal
  #failingSinceMs: number | undefined

  constructor(journal: Journal) {
    this.#journal = journal
  }

  recordSuccess(): void {
    const { store } = this.#journal
    // On a read-only database, an idle client's reads succeed while those that lease entries fail. So only a loop that
    // has failed ends the outage, unless the one that has logged it is gone.
    if (this.#failingSinceMs !== undefined || logged.get(store)?.aborted) logged.delete(store)
    this.#failingSinceMs = undefined
  }

  recordFailure(error: unknown): void {
    const { clock, closing, store } = this.#journal
    if (!(error instanceof JournalUnavailableError) || error.fault === 'closed' || closing.aborted) return

    const nowMs = clock.monotonicMs()
    this.#failingSinceMs ??= nowMs
    if (nowMs - this.#failingSinceMs < MIN_OUTAGE_MS || logged.has(store)) return

    logged.set(store, closing)
    writeLog(
      'warn',
      `billonce: background delivery cannot read its journal (${error.fault}), and keeps trying. See billonce/docs/troubleshooting.md. The last error: ${error.message}`,
    )
  }
}
