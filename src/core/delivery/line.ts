/**
 * Says which entry background delivery sends next. While the receiver answers, that is the oldest one. While entries go one
 * at a time, `lineUp` orders them.
 *
 * Processes and tabs on one journal share the pace without messages: each client reads the others' attempts from the entries,
 * counts them as its own, and skips its turn if another client was faster.
 */
import type { Journal } from '../journal/journal.ts'
import { isDeliverable, isInDoubt } from '../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry.ts'
import { lineUp } from './pace.ts'
import type { Pace, Turn } from './pace.ts'
import type { Pass } from './pass.ts'

/** One read of the journal collects this many entries, so that a long backlog is not read again for each attempt. */
const LINE = 64

export class Line {
  /** This client or another one made an attempt, so a wait may be due. */
  isPauseDue = false
  #turns: Turn[] = []
  /** Wall time of the latest known attempt by any client. */
  #seenAtMs = -Infinity
  readonly #journal: Journal
  readonly #pace: Pace

  constructor(journal: Journal, pace: Pace) {
    this.#journal = journal
    this.#pace = pace
  }

  /**
   * The entries that are due, until a pause is.
   *
   * @param comeBack told of entries that are left, with the wall time at which to look again
   */
  async *entries(pass: Pass, comeBack: (atMs: number) => void): AsyncGenerator<DeliverableEntry> {
    if (this.#pace.isSlow) {
      if (this.#turns.length === 0) await this.#fill(pass, comeBack)
      else comeBack(Infinity)
      if (this.#turns.length === 0) this.#pace.settle()
      for (let entry = await this.#next(); entry; entry = await this.#next()) yield entry
      if (!this.#pace.isSlow) comeBack(0)
      return
    }
    this.clear()
    const open = await this.#journal.step('list', (store) => store.countOpen())
    try {
      for await (const page of pass.pages(true)) for (const entry of page) if (pass.takes(entry)) yield entry
    } finally {
      pass.tellLeftAlone(open)
    }
  }

  clear(): void {
    this.#turns = []
  }

  /** Adds a queued entry. If the line is empty, the next read of the journal finds the entry. */
  add(entry: DeliverableEntry): void {
    if (this.#turns.length > 0) this.#turns = lineUp([...this.#turns, turnOf(entry)], LINE)
  }

  /** Remembers the latest attempt of an entry. */
  see(entry: JournalEntry): void {
    this.#seenAtMs = Math.max(this.#seenAtMs, entry.attempts.at(-1)?.beganAtMs ?? -Infinity)
  }

  /** Reads all deliverable entries, and keeps the first `LINE` of them. */
  async #fill(pass: Pass, comeBack: (atMs: number) => void): Promise<void> {
    const knownAtMs = this.#seenAtMs
    for await (const page of pass.pages(false)) {
      for (const entry of page) {
        this.see(entry)
        if (!pass.takes(entry)) continue
        comeBack(Infinity)
        if (!(await this.#journal.isHeldByOther(entry))) this.#turns.push(turnOf(entry))
      }
      this.#turns = lineUp(this.#turns, LINE)
    }
    // While a backlog is spread, attempts of other clients are no sign of an outage.
    if (!this.#pace.isSpreading && knownAtMs > -Infinity && this.#seenAtMs > knownAtMs) this.#leaveTurn('failed')
  }

  /** @returns `undefined` if another client was faster, or nothing is left */
  async #next(): Promise<DeliverableEntry | undefined> {
    if (this.isPauseDue) return undefined
    let noticed: 'failed' | 'answered' | undefined
    let isOvertaken = false
    for (let [turn] = this.#turns; turn && !this.#journal.closing.aborted; [turn] = this.#turns) {
      const { key, sinceMs } = turn
      const entry = await this.#journal.get(key)
      const isTried = entry !== undefined && turnOf(entry).sinceMs > sinceMs
      if (entry && !isTried && isDeliverable(entry) && !(await this.#journal.isHeldByOther(entry))) {
        if (isOvertaken) break
        this.#turns.shift()
        return entry
      }
      this.#turns.shift()
      if (!isTried) continue
      // Another client was faster. Its result counts like one of our own.
      isOvertaken = true
      this.see(entry)
      if (entry.attempts.at(-1)?.endedAtMs !== undefined && noticed !== 'answered')
        noticed = isDeliverable(entry) ? 'failed' : 'answered'
    }
    if (isOvertaken) this.#leaveTurn(noticed)
    return undefined
  }

  #leaveTurn(noticed: 'failed' | 'answered' | undefined): void {
    if (noticed) this.#pace.noticed(noticed, this.#journal.clock.nowMs())
    this.isPauseDue = true
  }
}

function turnOf(entry: JournalEntry): Turn {
  return { key: entry.key, isInDoubt: isInDoubt(entry), sinceMs: entry.attempts.at(-1)?.beganAtMs ?? 0 }
}
