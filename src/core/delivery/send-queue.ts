/**
 * Picks the entry that background delivery sends next: normally the oldest, and by `orderQueue` while throttled.
 *
 * Processes and tabs on one journal share the throttle without messaging. Each client sees the others' attempts in the
 * entries, counts them as its own, and skips its turn if another client sent first.
 */
import type { Journal } from '../journal/journal.ts'
import { getLastChanceMs, isDeliverable, isInDoubt } from '../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry.ts'
import { orderQueue } from './throttle.ts'
import type { QueueItem, Throttle } from './throttle.ts'
import type { JournalScan } from './journal-scan.ts'
import type { LeftAloneReporter } from './left-alone.ts'

/** One scan queues this many entries, so that a long backlog is not read again for each attempt. */
const MAX_QUEUE_LENGTH = 64
/** In a long outage the queue lasts for hours, so it is refilled after this time, to see other processes' entries. */
const MAX_QUEUE_AGE_MS = 15 * 60_000

type OnRead = (key: string, entry: JournalEntry | undefined) => void

export class SendQueue {
  /** Set after an attempt by any client. The throttle's delay then applies before the next one. */
  isPauseDue = false
  #items: QueueItem[] = []
  #filledAtMs = 0
  /** For each entry that expires, the wall time at which it is attempted in spite of the throttle. */
  readonly #lastChances = new Map<string, number>()
  /** No later than the earliest of `#lastChances`. */
  nextLastChanceMs: number = Infinity
  /** Wall time of the latest known attempt by any client. */
  #lastAttemptAtMs = -Infinity
  /** The `errorDepth` of that attempt. */
  #errorDepth = 0
  readonly #journal: Journal
  readonly #throttle: Throttle
  readonly #leftAlone: LeftAloneReporter
  readonly #onRead: OnRead

  /** @param onRead gets each entry that the queue reads by its key */
  constructor(journal: Journal, throttle: Throttle, leftAlone: LeftAloneReporter, onRead: OnRead) {
    this.#onRead = onRead
    this.#journal = journal
    this.#throttle = throttle
    this.#leftAlone = leftAlone
  }

  /**
   * Yields the due entries, until the throttle requires a delay.
   *
   * @param scheduleScan called with the wall time of the next scan if entries remain
   */
  async *entries(scan: JournalScan, scheduleScan: (atMs: number) => void): AsyncGenerator<DeliverableEntry> {
    if (this.#throttle.isSlow) {
      const isStale = this.#journal.clock.monotonicMs() > this.#filledAtMs + MAX_QUEUE_AGE_MS
      if (this.#items.length === 0 || isStale) await this.#fill(scan, scheduleScan)
      else scheduleScan(Infinity)
      if (this.#items.length === 0) this.#throttle.stopSpreading()
      for (let entry = await this.#next(); entry; entry = await this.#next()) yield entry
      if (!this.#throttle.isSlow) scheduleScan(0)
      return
    }
    this.clear()
    // Scan only if the count shows entries to send. Clients share that count, so an idle one makes no query of its own.
    const open = scan.filter.only ? undefined : await this.#journal.countOpen(true)
    if (!open || this.#journal.sumCounts(open, ['pending', 'sending']) > 0)
      for await (const page of scan.pages(this.#throttle.maxConcurrency))
        for (const entry of page) if (scan.accept(entry)) yield entry
    if (open) this.#leftAlone.reportScan(scan, open)
  }

  /**
   * Whether a queued entry has not met the server's current failure. It was never attempted, or the latest attempt got
   * further than its own, which failed at the network, the credentials or a gateway.
   */
  get hasUntried(): boolean {
    return this.#items.some(({ sinceMs, errorDepth = 0 }) => !sinceMs || errorDepth < this.#errorDepth)
  }

  clear(): void {
    this.#items = []
    this.#lastChances.clear()
    this.nextLastChanceMs = Infinity
  }

  /** Returns the entries whose last chance has come, uncertain ones first. Each is returned once. */
  async takeExpiring(): Promise<DeliverableEntry[]> {
    const nowMs = this.#journal.clock.nowMs()
    const keys: string[] = []
    this.nextLastChanceMs = Infinity
    for (const [key, atMs] of this.#lastChances) {
      if (atMs > nowMs) this.nextLastChanceMs = Math.min(this.nextLastChanceMs, atMs)
      else if (this.#lastChances.delete(key)) keys.push(key)
    }
    const entries: DeliverableEntry[] = []
    for (const key of keys) {
      const entry = await this.#journal.get(key)
      if (entry && isDeliverable(entry) && getLastChanceMs(entry) <= nowMs) entries.push(entry)
    }
    return entries.sort((a, b) => Number(isInDoubt(b)) - Number(isInDoubt(a)))
  }

  /** Keeps the throttle from delaying an entry until it expires. */
  watchExpiry(entry: JournalEntry): void {
    const atMs = isDeliverable(entry) ? getLastChanceMs(entry) : Infinity
    if (atMs === Infinity) return void this.#lastChances.delete(entry.key)
    this.#lastChances.set(entry.key, atMs)
    this.nextLastChanceMs = Math.min(this.nextLastChanceMs, atMs)
  }

  /**
   * Adds a new entry to the queue, unless the queue is empty. In that case the next scan finds the entry, together with
   * any older ones.
   */
  add(entry: DeliverableEntry): void {
    this.watchExpiry(entry)
    if (this.#items.length > 0) this.#items = orderQueue([...this.#items, toQueueItem(entry)], MAX_QUEUE_LENGTH)
  }

  /** Remembers the latest attempt of an entry. */
  trackAttempt(entry: JournalEntry): void {
    const { errorDepth = 0, sinceMs } = toQueueItem(entry)
    if (!sinceMs || sinceMs < this.#lastAttemptAtMs) return
    this.#lastAttemptAtMs = sinceMs
    this.#errorDepth = errorDepth
  }

  /** Reads all deliverable entries and keeps the first `MAX_QUEUE_LENGTH` in send order. */
  async #fill(scan: JournalScan, scheduleScan: (atMs: number) => void): Promise<void> {
    const knownAtMs = this.#lastAttemptAtMs
    this.#items = []
    this.#filledAtMs = this.#journal.clock.monotonicMs()
    for await (const page of scan.pages()) {
      for (const entry of page) {
        this.trackAttempt(entry)
        if (entry.namedAtMs >= scan.filter.sinceMs) this.watchExpiry(entry)
        if (!scan.accept(entry)) continue
        scheduleScan(Infinity)
        if (!(await this.#journal.isHeldByOther(entry))) this.#items.push(toQueueItem(entry))
      }
      this.#items = orderQueue(this.#items, MAX_QUEUE_LENGTH)
    }
    // If another client has made an attempt since we last checked, treat it as a failure and skip our turn. This does
    // not apply while the throttle is pacing the backlog found at startup.
    if (!this.#throttle.isSpreading && knownAtMs > -Infinity && this.#lastAttemptAtMs > knownAtMs)
      this.#skipTurn('failed')
  }

  /** @returns `undefined` if a delay is due, another client sent first, or the queue is empty */
  async #next(): Promise<DeliverableEntry | undefined> {
    if (this.isPauseDue) return undefined
    let result: 'failed' | 'answered' | undefined
    let isOvertaken = false
    for (let [item] = this.#items; item && !this.#journal.closing.aborted; [item] = this.#items) {
      const { key, sinceMs } = item
      const entry = await this.#journal.get(key)
      this.#onRead(key, entry)
      const isTried = entry !== undefined && toQueueItem(entry).sinceMs > sinceMs
      if (entry && !isTried && isDeliverable(entry) && !(await this.#journal.isHeldByOther(entry))) {
        if (isOvertaken) break
        this.#items.shift()
        return entry
      }
      this.#items.shift()
      if (!isTried) continue
      // Another client sent this entry first. Count its result as our own.
      isOvertaken = true
      this.trackAttempt(entry)
      if (entry.attempts.at(-1)?.endedAtMs !== undefined && result !== 'answered')
        result = isDeliverable(entry) ? 'failed' : 'answered'
    }
    if (isOvertaken) this.#skipTurn(result)
    return undefined
  }

  #skipTurn(result: 'failed' | 'answered' | undefined): void {
    if (result) this.#throttle.recordResult(result, this.#journal.clock.nowMs())
    this.isPauseDue = true
  }
}

function toQueueItem(entry: JournalEntry): QueueItem {
  const { beganAtMs = 0, status = 0 } = entry.attempts.at(-1) ?? {}
  const errorDepth = status < 500 ? 0 : [502, 503, 504].includes(status) ? 1 : 2
  return { key: entry.key, isInDoubt: isInDoubt(entry), sinceMs: beganAtMs, errorDepth }
}
