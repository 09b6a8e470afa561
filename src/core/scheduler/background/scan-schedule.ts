/** When background delivery reads the journal, and from which page. All times are monotonic. */
import type { Cursor } from '../../journal/store.ts'
import { HOUR_MS } from '../../util/time.ts'
import { getNextPollMs, MIN_POLL_INTERVAL_MS } from './poll.ts'

/** A scan that leaves entries in the queue delays the next by this much for each, to bound the cost of a backlog. */
const DELAY_PER_ENTRY_MS = 5

export class ScanSchedule {
  /** When a scan is wanted before the next regular poll. */
  #requestedAtMs = Infinity
  #nextPollAtMs = 0
  #notBeforeMs = 0
  #isScanning = false
  /** Where scans of a long backlog start, and from when they read all of it again. */
  #lastPage: Cursor | undefined
  #fullScanAtMs = 0

  get isScanning(): boolean {
    return this.#isScanning
  }

  /** Whether a scan is wanted apart from the regular polls. */
  get isRequested(): boolean {
    return this.#requestedAtMs < Infinity
  }

  /** When the next scan is due; `Infinity` while one runs. */
  get dueAtMs(): number {
    return this.#isScanning ? Infinity : Math.max(Math.min(this.#requestedAtMs, this.#nextPollAtMs), this.#notBeforeMs)
  }

  request(): void {
    this.#requestedAtMs = 0
  }

  requestFullScan(): void {
    this.#fullScanAtMs = 0
    this.request()
  }

  begin(): void {
    this.#isScanning = true
    this.#requestedAtMs = Infinity
  }

  /** Where a scan of a long backlog starts, or `undefined` if it has to read all of it. */
  findTail(nowMs: number): Cursor | undefined {
    return nowMs < this.#fullScanAtMs ? this.#lastPage : undefined
  }

  recordRead(nowMs: number, extent: 'full' | 'tail', lastPage: Cursor | undefined): void {
    this.#lastPage = lastPage
    if (extent === 'full') this.#fullScanAtMs = nowMs + HOUR_MS
  }

  /**
   * @param nextEntryAtMs when an entry that a shared journal has left out becomes due
   * @param queued how many of the scanned entries are still queued
   */
  end(nowMs: number, nextEntryAtMs: number, queued: number): void {
    this.#isScanning = false
    this.#requestedAtMs = Math.min(this.#requestedAtMs, nextEntryAtMs)
    this.#nextPollAtMs = getNextPollMs(nowMs)
    this.#notBeforeMs = nowMs + MIN_POLL_INTERVAL_MS + DELAY_PER_ENTRY_MS * queued
  }
}
