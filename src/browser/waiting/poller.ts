/**
 * Decides when the journal is read. Other tabs and the service worker do not announce their changes, because a
 * `BroadcastChannel` message evicts a page from the back/forward cache.
 */
import { WAIT_ENDED } from '../../core/async.ts'
import type { JournalUnavailableError } from '../../core/errors.ts'
import type { Journal } from '../../core/journal/journal.ts'
import { isPageHidden, POLL_INTERVAL_MS } from '../store.ts'
import type { WaitingList } from './list.ts'
import { WaitingReader } from './reader.ts'

/** A long list takes longer to read, so it is read less often. */
const INTERVAL_PER_ROW_MS = 10
/** Leaves time to read the list, so that every change shows within 30 seconds. */
const MAX_INTERVAL_MS = 25_000
/** A list that has not changed for this long gets the longest interval, because a row can be stuck for days. */
const QUIET_AFTER_MS = 60_000

/** All its times are monotonic. */
export class WaitingPoller {
  /** Whether a poll has run from start to end since the last `invalidate`. */
  hasReadAll = false
  /** Why the last read failed. The next complete poll clears it. */
  #readError: JournalUnavailableError | undefined
  readonly #journal: Journal
  readonly #list: WaitingList
  readonly #reader: WaitingReader
  readonly #hasListeners: () => boolean
  readonly #onRead: () => void
  #isRunning = false
  #isPollRequested = false
  #isPollOutdated = false
  #polledAtMs = 0
  #activeAtMs = 0
  #sleep: AbortController | undefined

  constructor(journal: Journal, list: WaitingList, hasListeners: () => boolean, onRead: () => void) {
    this.#journal = journal
    this.#list = list
    this.#reader = new WaitingReader(journal, list)
    this.#hasListeners = hasListeners
    this.#onRead = onRead
  }

  /** Why the list may be incomplete. */
  get error(): JournalUnavailableError | undefined {
    return this.#readError ?? this.#reader.unreadableError
  }

  /** Polls as soon as the journal may be read. */
  refresh(): void {
    this.#isPollRequested = true
    this.markActive()
    this.reschedule()
  }

  /** Records that the list may miss changes, which a poll that is already running would not find either. */
  invalidate(): void {
    this.hasReadAll = false
    this.#isPollOutdated = true
  }

  /** Returns to the short interval. */
  markActive(): void {
    this.#activeAtMs = this.#journal.clock.monotonicMs()
  }

  /** Starts or ends the loop, or has it work out again when its next read is due. */
  reschedule(): void {
    this.#sleep?.abort(WAIT_ENDED)
    if (!this.#isRunning) void this.#run()
  }

  /** A page that is being left is hidden too, and a read begun then keeps it out of the back/forward cache. */
  #canRead(): boolean {
    return this.#hasListeners() && !isPageHidden() && !this.#journal.closing.aborted
  }

  /** Makes all reads, one after the other, so that an old result never overwrites a newer one. */
  async #run(): Promise<void> {
    const { clock } = this.#journal
    this.#isRunning = true

    while (this.#canRead()) {
      const nowMs = clock.monotonicMs()
      const pollAtMs = this.#isPollRequested ? nowMs : this.#polledAtMs + this.#getIntervalMs(nowMs)
      // While the journal fails, rechecks wait for the next poll, or they would repeat without a pause.
      const rows = this.#readError ? [] : [...this.#list.rows.values()]
      const dueKeys = rows.filter((row) => row.recheckAtMs <= nowMs).map((row) => row.entry.key)

      if (pollAtMs <= nowMs) await this.#poll()
      else if (dueKeys.length > 0) await this.#runReads(this.#reader.readKeys(dueKeys))
      else {
        const wakeAtMs = rows.reduce((atMs, row) => Math.min(atMs, row.recheckAtMs), pollAtMs)
        this.#sleep = new AbortController()
        await clock.sleep(wakeAtMs - nowMs, this.#sleep.signal, 'idle')
      }
    }

    this.#isRunning = false
  }

  #getIntervalMs(nowMs: number): number {
    if (nowMs - this.#activeAtMs >= QUIET_AFTER_MS) return MAX_INTERVAL_MS
    return Math.min(Math.max(POLL_INTERVAL_MS, this.#list.rows.size * INTERVAL_PER_ROW_MS), MAX_INTERVAL_MS)
  }

  async #poll(): Promise<void> {
    this.#isPollRequested = false
    this.#isPollOutdated = false

    const isComplete = await this.#runReads(this.#reader.readAll())
    this.#polledAtMs = this.#journal.clock.monotonicMs()
    if (!isComplete || this.#isPollOutdated) return

    this.hasReadAll = true
    this.#readError = undefined
    this.#onRead()
  }

  /** @returns whether all reads were made. Never rejects */
  async #runReads(reads: AsyncGenerator<void>): Promise<boolean> {
    try {
      while (this.#canRead()) {
        if ((await reads.next()).done) return true
        this.#onRead()
      }
    } catch (thrown) {
      // `Journal.step` throws nothing else. A fault that lasts keeps its first error, so that the state stays the same.
      const error = thrown as JournalUnavailableError
      const isNewFault = !this.#readError || error.fault !== this.#readError.fault
      if (isNewFault && !this.#journal.closing.aborted) this.#readError = error
      this.#onRead()
    }

    return false
  }
}
