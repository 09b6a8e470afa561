/**
 * Background delivery: sends deliverable entries at the start, when the page wakes up or comes online, and when the
 * next entry is due. A failure is reported by an event and retried later.
 *
 * The queue is in the journal, not in memory. pace.ts decides how many entries are sent at once and how long the next
 * one waits, so that clients do not flood a receiver after an outage. Processes and tabs on one journal share the pace
 * without messages: each client reads the others' attempts from the entries, counts them as its own, and skips its turn
 * if another client was faster.
 */
import { isClaimedByOther, isDeliverable, isHoldReason, isInDoubt, nextLookAtMs } from '../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry.ts'
import type { Page, Taking } from '../journal/store.ts'
import { countWaiting } from './backlog.ts'
import { guarded, pagesOf, placeOf } from './context.ts'
import type { Context } from './context.ts'
import { deliver } from './delivery.ts'
import type { Delivered, Patience } from './callers.ts'
import { lineUp } from './pace.ts'
import type { Turn } from './pace.ts'
import { askReceiver } from './evidence.ts'
import { isDue, runPass } from './pass.ts'
import { isHolderGone } from './callers.ts'

/** Read the journal this often even if nothing is due: other processes may have added entries. */
const LOOK_MS = 30_000
/** The shortest time between two reads of the journal. */
const REST_MS = 250
/** One read of the journal collects this many entries, so that a long backlog is not read again for each attempt. */
const LINE = 64

/**
 * The longest pause between two look-ups; the pause is random. A thousand clients that start together must not look up
 * everything in the first second.
 */
const BETWEEN_QUESTIONS_MS = 6000

/** One attempt, and no caller waits for it. */
const ONE_ATTEMPT: Patience = { attempts: 1, deadlineAtMs: Infinity, by: 'background' }

/** The result of one read of the journal. */
interface Looked {
  /** Wall time at which the next entry is due; `undefined` if none is known. */
  readonly nextAtMs: number | undefined
  /** Whether entries are left to deliver. */
  readonly isLeft: boolean
}

/** For example after a failed read. */
const UNKNOWN: Looked = { nextAtMs: undefined, isLeft: true }

export class Background {
  /** How many `start()` calls were not stopped. */
  #starts = 0
  /** Without `start()`, only entries named since this wall time are delivered. */
  #sinceMs = Infinity
  #isRunning = false
  /** Started or woken up, and the journal was not read since. */
  #isWoken = false
  /** After a start or wake-up, entries do not wait for their own back-off. */
  #isEager = false
  /** The journal has to be read again, such as for a queued entry that had no room. */
  #isAsked = false
  /** A round of look-ups is running. */
  #isAsking = false
  /** Entries that came straight from calls take all the room. When the next one ends, there is room again. */
  #isFull = false
  /** Entries being sent; `#direct` counts those that came straight from a call. */
  #inFlight = 0
  #direct = 0
  #halt = new AbortController()
  #wake = new AbortController()
  #stopListening: (() => void) | undefined
  readonly #line: Line
  readonly #context: Context

  constructor(context: Context) {
    this.#context = context
    this.#line = new Line(context, (entry) => this.#isMine(entry))
    context.closing.addEventListener('abort', () => this.#leave())
  }

  /**
   * @returns a function that stops it; requests in flight still finish
   */
  start(): () => void {
    let isStarted = true
    this.#starts += 1
    this.#sinceMs = Infinity
    this.#isWoken = true
    this.#go()
    return () => {
      if (!isStarted) return
      isStarted = false
      this.#starts -= 1
      this.#leave()
    }
  }

  /** A call left an entry open. After `start()`, the journal is read again. */
  notice(): void {
    if (this.#starts > 0) this.#ask()
  }

  /**
   * Takes over an entry that a call queued. It is sent at once if there is room, else when its turn comes. Without
   * `start()`, nothing older than the first such entry is delivered.
   */
  take(entry: DeliverableEntry): void {
    const { closing, pace } = this.#context
    if (closing.aborted) return
    if (this.#starts === 0) this.#sinceMs = Math.min(this.#sinceMs, entry.namedAtMs)
    if (pace.isSlow || this.#inFlight >= pace.room) {
      this.#isAsked = true
      this.#line.add(entry)
      this.#go()
    } else void this.#sendNow(entry)
  }

  async #sendNow(entry: DeliverableEntry): Promise<void> {
    this.#direct += 1
    // Events report failures; no caller waits for this promise.
    const delivered = await this.#attempt(entry).catch(() => undefined)
    this.#direct -= 1
    const isLeft = !delivered || isDeliverable(delivered.entry)
    this.#isAsked ||= isLeft
    if (isLeft || this.#isFull) this.#go()
    else if (this.#starts === 0 && this.#direct === 0 && !this.#isRunning) this.#sinceMs = Infinity
  }

  async #attempt(entry: DeliverableEntry): Promise<Delivered> {
    const { pace, runtime } = this.#context
    const { key } = entry
    this.#inFlight += 1
    pace.begin(key, begunAtMs(entry))
    let result: 'failed' | 'answered' | 'none' = 'none'
    try {
      const delivered = await deliver(this.#context, entry).join({ ...ONE_ATTEMPT, signal: this.#halt.signal })
      if (delivered.hasSent) {
        result = isDeliverable(delivered.entry) ? 'failed' : 'answered'
        this.#line.see(delivered.entry)
        this.#line.isPauseDue = true
      }
      return delivered
    } finally {
      this.#inFlight -= 1
      pace.end(key, result, runtime.nowMs())
    }
  }

  get #isWanted(): boolean {
    return !this.#context.closing.aborted && (this.#starts > 0 || this.#sinceMs < Infinity)
  }

  #isMine(entry: DeliverableEntry): boolean {
    return this.#context.definitions.has(entry.kind) && (this.#starts > 0 || entry.namedAtMs >= this.#sinceMs)
  }

  // --------------------------------------------------------------------------------------------------------- the loop

  async #run(): Promise<void> {
    const { runtime } = this.#context
    while (this.#isWanted) {
      await this.#pause()
      if (!this.#isWanted) break
      this.#wake = new AbortController()
      this.#isAsked = false
      const { nextAtMs, isLeft } = await this.#look()
      if (this.#line.isPauseDue && this.#context.pace.isSlow) continue
      if (this.#starts === 0 && !isLeft && !this.#isAsked && this.#direct === 0) break
      const untilDueMs = nextAtMs === undefined ? LOOK_MS : Math.min(LOOK_MS, nextAtMs - runtime.nowMs())
      // This timer keeps the process alive, so that a short script does not exit before its queue is sent.
      await runtime.sleep(REST_MS, this.#halt.signal)
      if (!this.#isAsked && !this.#isWoken) await runtime.sleep(untilDueMs - REST_MS, this.#wake.signal, 'idle')
    }
    this.#isRunning = false
    this.#sinceMs = Infinity
    this.#line.clear()
    this.#leave()
  }

  /** Waits between attempts, and after a start or wake-up. A new entry does not shorten the wait. */
  async #pause(): Promise<void> {
    const { pace, runtime } = this.#context
    let waitMs = 0
    if (this.#isWoken) {
      // An event reports a failed read, and `#look` reads again.
      const waiting = await countWaiting(this.#context).catch(() => 0)
      waitMs = pace.wake(waiting, runtime.nowMs(), runtime.random)
    }
    if (this.#line.isPauseDue) waitMs = Math.max(waitMs, pace.waitMs(runtime.random))
    this.#line.isPauseDue = false
    // During an outage this timer does not keep the process alive. Otherwise it does, so that a short script sends its
    // queue before it exits.
    if (waitMs > 0) await runtime.sleep(waitMs, this.#halt.signal, pace.exponent > 0 ? 'idle' : undefined)
  }

  /** Reads the journal once and sends what is due. Never rejects. */
  async #look(): Promise<Looked> {
    const { pace } = this.#context
    if (this.#isWoken) {
      this.#isWoken = false
      this.#isEager = true
      this.#line.clear()
      void this.#askReceiver()
    }
    const { isSlow, isSpreading } = pace
    this.#isFull = !isSlow && this.#direct >= pace.room
    if (this.#isFull) return UNKNOWN
    const due = this.#isEager ? 'not-before' : 'planned'
    // An event reports a failed read.
    const looked = await (isSlow ? this.#sendOne(due) : this.#sendAll(due)).catch(() => UNKNOWN)
    this.#isEager &&= isSpreading && pace.exponent === 0
    return looked
  }

  /** Looks up the entries that are accepted or unknown. Never rejects. */
  async #askReceiver(): Promise<void> {
    if (this.#isAsking || this.#starts === 0) return
    this.#isAsking = true
    const { runtime } = this.#context
    const { signal } = this.#halt
    let isFirst = true
    const pause = async (): Promise<void> => {
      if (!isFirst) await runtime.sleep(runtime.random() * BETWEEN_QUESTIONS_MS, signal, 'idle')
      isFirst = false
    }
    // Events report failures.
    await askReceiver(this.#context, { most: 1, isOver: () => signal.aborted, pause }).catch(() => {})
    this.#isAsking = false
  }

  async #sendAll(due: Taking['due']): Promise<Looked> {
    const { pace } = this.#context
    let isLeft = false
    const { nextAttemptAtMs } = await runPass(this.#context, {
      deliver: (entry) => this.#attempt(entry),
      most: () => pace.room - this.#direct,
      due,
      sinceMs: this.#starts > 0 ? -Infinity : this.#sinceMs,
      isMine: (entry) => {
        if (!this.#isMine(entry)) return false
        isLeft = true
        return pace.isSlow || this.#inFlight >= pace.room ? 'later' : true
      },
      signal: this.#halt.signal,
    })
    return { nextAtMs: nextAttemptAtMs, isLeft }
  }

  async #sendOne(due: Taking['due']): Promise<Looked> {
    const { openings, pace } = this.#context
    const looked = this.#line.isEmpty ? await this.#line.find(due) : UNKNOWN
    if (this.#line.isEmpty) {
      pace.settle()
      // A pass over the whole journal reports what it has to leave alone.
      if (!pace.isSlow) return { ...looked, nextAtMs: 0 }
    }
    for (;;) {
      const entry = await this.#line.next(this.#halt.signal)
      if (!entry) return looked
      await openings.get(entry.key)?.ended
      // Events report failures.
      const delivered = await this.#attempt(entry).catch(() => undefined)
      const after = delivered?.entry
      if (after && (delivered.hasSent || !isDeliverable(after))) return { nextAtMs: 0, isLeft: true }
      // Without a network or a login the other entries cannot be sent either: stop here. While a backlog is spread, an
      // entry that fails for its own reasons does not hold up the rest.
      if (!pace.isSpreading || (after && isHoldReason(after.reason))) return looked
    }
  }

  // ------------------------------------------------------------------------------------------------ start, wake, stop

  #go(): void {
    if (!this.#isWanted) return
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
    this.#stopListening ??= this.#listen()
    this.#wake.abort()
    if (this.#isRunning) return
    this.#isRunning = true
    void this.#run()
  }

  #ask(): void {
    this.#isAsked = true
    this.#wake.abort()
  }

  #listen(): () => void {
    const { definitions, runtime, store } = this.#context
    const stopWaking = runtime.onWake(() => {
      this.#isWoken = true
      this.#wake.abort()
    })
    const kinds = (): string[] => [...definitions.keys()]
    const stopWatching = store.watchDeliverable?.(placeOf(this.#context), kinds, () => this.#ask())
    return () => {
      stopWaking()
      stopWatching?.()
    }
  }

  #leave(): void {
    if (this.#isWanted) return
    this.#stopListening?.()
    this.#stopListening = undefined
    this.#halt.abort()
    this.#wake.abort()
  }
}

/** The queue while entries are sent one at a time. It also notices attempts of other clients on the same journal. */
class Line {
  /** This client or another one made an attempt, so a wait may be due. */
  isPauseDue = false
  #turns: Turn[] = []
  /** Wall time of the latest known attempt by any client. */
  #seenAtMs = -Infinity
  readonly #context: Context
  readonly #isMine: (entry: DeliverableEntry) => boolean

  constructor(context: Context, isMine: (entry: DeliverableEntry) => boolean) {
    this.#context = context
    this.#isMine = isMine
  }

  get isEmpty(): boolean {
    return this.#turns.length === 0
  }

  clear(): void {
    this.#turns = []
  }

  /** Adds a queued entry. If the line is empty, the next read of the journal finds the entry. */
  add(entry: DeliverableEntry): void {
    if (!this.isEmpty) this.#turns = lineUp([...this.#turns, turnOf(entry)], LINE)
  }

  /** Remembers the latest attempt of an entry. */
  see(entry: JournalEntry): void {
    this.#seenAtMs = Math.max(this.#seenAtMs, begunAtMs(entry) ?? -Infinity)
  }

  /** Reads the deliverable entries page by page and keeps the first `LINE` of them. */
  async find(due: Taking['due']): Promise<Looked> {
    const { pace, store } = this.#context
    let nextAtMs: number | undefined
    let isLeft = false
    const knownAtMs = this.#seenAtMs
    const read = (after?: string): Promise<Page> => store.listDeliverable(placeOf(this.#context), 256, after)
    for await (const { entries } of pagesOf(this.#context, 'list', read)) {
      for (const entry of entries) {
        if (!isDeliverable(entry)) continue
        this.see(entry)
        if (!this.#isMine(entry)) continue
        isLeft = true
        if (await isAtWork(this.#context, entry)) continue
        if (isDue(this.#context, entry, due)) this.#turns.push(turnOf(entry))
        else nextAtMs = Math.min(nextAtMs ?? Infinity, nextLookAtMs(entry))
      }
      this.#turns = lineUp(this.#turns, LINE)
    }
    // While a backlog is spread, attempts of other clients are no sign of an outage.
    if (!pace.isSpreading && knownAtMs > -Infinity && this.#seenAtMs > knownAtMs) this.#leaveTurn('failed')
    return { nextAtMs, isLeft }
  }

  /**
   * @returns `undefined` if another client was faster, or nothing is left
   */
  async next(signal: AbortSignal): Promise<DeliverableEntry | undefined> {
    if (this.isPauseDue) return undefined
    const { settings, store } = this.#context
    let noticed: 'failed' | 'answered' | undefined
    let isOvertaken = false
    for (let [turn] = this.#turns; turn && !signal.aborted; [turn] = this.#turns) {
      const { key, sinceMs } = turn
      const entry = await guarded(this.#context, 'read', () => store.get(settings.endpoint, key))
      const isTried = entry !== undefined && turnOf(entry).sinceMs > sinceMs
      if (entry && !isTried && isDeliverable(entry) && !(await isAtWork(this.#context, entry))) {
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
    if (noticed) this.#context.pace.noticed(noticed, this.#context.runtime.nowMs())
    this.isPauseDue = true
  }
}

function begunAtMs(entry: JournalEntry): number | undefined {
  return entry.attempts.at(-1)?.beganAtMs
}

function turnOf(entry: JournalEntry): Turn {
  return { key: entry.key, isInDoubt: isInDoubt(entry), sinceMs: begunAtMs(entry) ?? 0 }
}

/** Whether another process or tab works on the entry and still runs. */
async function isAtWork(context: Context, entry: DeliverableEntry): Promise<boolean> {
  const isOthers = isClaimedByOther(entry, context.owner(), context.runtime.nowMs())
  return isOthers && !(await isHolderGone(context, entry))
}
