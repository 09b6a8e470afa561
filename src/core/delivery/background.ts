/**
 * Background delivery: sends open entries on `start()`, when the page wakes up or comes online, and when an entry is
 * due. Failures are emitted as events and retried later.
 *
 * The queue is in the journal, not in memory. throttle.ts sets the concurrency and the delays, and send-queue.ts sets
 * the order.
 */
import { forEachConcurrent, raceDeadline, WAIT_ENDED } from '../async.ts'
import type { Taking } from '../journal/store.ts'
import { getNextCheckAtMs, isDeliverable, isHoldReason } from '../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry.ts'
import { BacklogLimit } from './backlog-limit.ts'
import type { WaitBudget } from './waiters.ts'
import type { DeliveryRegistry } from './delivery-registry.ts'
import type { DeliveryContext } from './context.ts'
import { reconcileWithDialects } from './evidence.ts'
import { SendQueue } from './send-queue.ts'
import { JournalScan } from './journal-scan.ts'
import { LeftAloneReporter } from './left-alone.ts'

/** Scan the journal this often even if nothing is due, because other processes may have added entries. */
export const POLL_INTERVAL_MS = 30_000
/** The minimum time between two scans, unless the throttle sets the delay. */
const MIN_POLL_INTERVAL_MS = 250
/**
 * How long a serverless host is asked (with `waitUntil`) to keep running, so that a new entry can be retried. This
 * stays below the 30 s after which Cloudflare stops a Worker that has sent its response.
 */
const KEEP_ALIVE_MS = 25_000

/** Background delivery makes one attempt at a time per entry, without a deadline. */
const ONE_ATTEMPT: WaitBudget = { attempts: 1, deadlineAtMs: Infinity, by: 'background' }

/** Without `start()`, a client keeps this many of its own entries in memory. Beyond that, it scans the journal. */
const MAX_OWN_ENTRIES = 256

/** What background delivery sends while `start()` is not active. It ends when no such entry is left. */
type Coverage =
  | { readonly kind: 'nothing' }
  /** The entries of this client's calls, by key. The journal's other entries are not even read. */
  | { readonly kind: 'own'; readonly entries: Map<string, DeliverableEntry> }
  /** The entries that were created since this wall time. */
  | { readonly kind: 'since'; readonly sinceMs: number }

const NOTHING: Coverage = { kind: 'nothing' }

export class BackgroundDelivery {
  readonly backlog: BacklogLimit
  readonly leftAlone: LeftAloneReporter
  /** The number of `start()` calls that have not been stopped. */
  #starts = 0
  #coverage: Coverage = NOTHING
  /** The wall time of the next scan. `Infinity`: at the next regular poll. `undefined`: no open entry is known. */
  #nextScanAtMs: number | undefined
  /** The main loop, while it runs. */
  #running: Promise<void> | undefined
  /** Set by `start()`, or when the page wakes up or comes online. Cleared before the next scan. */
  #isWoken = false
  /** The number of the server's responses at the start of the last delay. */
  #responses = 0
  /** A round of look-ups is running. */
  #isLookingUp = false
  /** Fires when background delivery stops. */
  #halt = new AbortController()
  /** Interrupts the current sleep, whose owner then checks whether to go on sleeping. */
  #interrupt = new AbortController()
  #stopListening: (() => void) | undefined
  /** The attempts in flight, by idempotency key. */
  readonly #inFlight = new Map<string, Promise<unknown>>()
  readonly #queue: SendQueue
  readonly #context: DeliveryContext
  readonly #deliveries: DeliveryRegistry

  constructor(context: DeliveryContext, deliveries: DeliveryRegistry, maxBacklog: number | undefined) {
    this.#context = context
    this.#deliveries = deliveries
    this.backlog = new BacklogLimit(context.journal, maxBacklog)
    this.leftAlone = new LeftAloneReporter(context.journal)
    this.#queue = new SendQueue(context.journal, context.throttle, this.leftAlone, this.#updateOwn)
    context.journal.closing.addEventListener('abort', () => this.#stopIfInactive())
  }

  /** @returns a function that stops background delivery; requests in flight still finish */
  start(): () => void {
    let isStarted = true
    this.#starts += 1
    this.#coverage = NOTHING
    this.#isWoken = true
    this.#scheduleScan(0)
    return () => {
      if (!isStarted) return
      isStarted = false
      this.#starts -= 1
      this.#stopIfInactive()
    }
  }

  /**
   * Delivers all entries until none is left, even if `start()` was not called.
   *
   * @returns a promise that resolves when the main loop ends
   */
  drain(): Promise<void> | undefined {
    this.#coverage = { kind: 'since', sinceMs: -Infinity }
    this.#scheduleScan(0)
    return this.#running
  }

  stopDraining(): void {
    this.#coverage = NOTHING
    this.#stopIfInactive()
  }

  /** Called when a call leaves its entry open. Background delivery continues it, if it is running. */
  requestScan(entry?: DeliverableEntry): void {
    if (!this.#isActive) return
    if (entry) {
      this.#cover(entry)
      if (this.#context.throttle.isSlow) this.#queue.watchExpiry(entry)
    }
    this.#scheduleScan(0)
  }

  /** Accepts an entry from a background call, and sends it at once if the throttle allows. */
  enqueue(entry: DeliverableEntry): void {
    const { journal, keepAlive, throttle } = this.#context
    const { clock, closing } = journal
    if (closing.aborted) return
    this.#cover(entry)
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
    let attempt: Promise<unknown> | undefined
    if (throttle.isSlow || this.#inFlight.size >= throttle.concurrency) {
      this.#queue.add(entry)
      this.#scheduleScan(0)
    } else {
      this.#deliveries.pause.beginRound('turn')
      attempt = this.#attempt(entry, 0)
    }
    // Keep a serverless host running for the first attempt and for any retries. A failed attempt starts the main loop
    // before it resolves, so `#running` is read only after the attempt.
    keepAlive?.(
      raceDeadline(
        clock,
        Promise.resolve(attempt).then(() => this.#running),
        clock.monotonicMs() + KEEP_ALIVE_MS,
      ),
    )
  }

  /** Makes background delivery send this entry even without `start()`. */
  #cover(entry: DeliverableEntry): void {
    if (this.#starts > 0) return
    const coverage = this.#coverage
    if (coverage.kind === 'since') {
      this.#coverage = { kind: 'since', sinceMs: Math.min(coverage.sinceMs, entry.namedAtMs) }
      return
    }
    const entries = (coverage.kind === 'own' ? coverage.entries : new Map<string, DeliverableEntry>()).set(
      entry.key,
      entry,
    )
    this.#coverage =
      entries.size <= MAX_OWN_ENTRIES
        ? { kind: 'own', entries }
        : { kind: 'since', sinceMs: Math.min(...Array.from(entries.values(), ({ namedAtMs }) => namedAtMs)) }
  }

  /** Keeps the copy of an own entry up to date. `entry` is absent if the journal no longer has it. */
  readonly #updateOwn = (key: string, entry: JournalEntry | undefined): void => {
    if (this.#coverage.kind !== 'own') return
    const { entries } = this.#coverage
    if (entry && entry.version < (entries.get(key)?.version ?? Infinity)) return
    if (entry && isDeliverable(entry)) entries.set(key, entry)
    else entries.delete(key)
  }

  /** The main loop: applies the throttle's delay, sends what is due, and sleeps until the next scan. */
  async #run(): Promise<void> {
    const { throttle, receiver } = this.#context
    const { runtime } = receiver
    let isEager = false
    // Yield once, so that clients that start in the same tick share one query that counts the open entries.
    await Promise.resolve()
    while (this.#isActive) {
      await this.#pause()
      if (!this.#isActive) break
      if (this.#isWoken) {
        this.#isWoken = false
        this.#queue.clear()
        void this.#runLookUps()
        // After a start or wake-up, ignore each entry's own back-off. `Retry-After` still applies.
        isEager = true
      }
      const { isSpreading } = throttle
      this.#deliveries.pause.beginRound('turn')
      // A failed read is emitted as an event. Try again at the next poll.
      await this.#sendDue(isEager ? 'not-before' : 'planned').catch(() => this.#scheduleScan(Infinity))
      isEager &&= isSpreading && throttle.exponent === 0
      if (this.#queue.isPauseDue && throttle.isSlow) continue
      if (this.#starts === 0 && this.#nextScanAtMs === undefined && this.#inFlight.size === 0) break
      // This timer keeps the process alive, so that a short script does not exit before its queue is sent.
      await runtime.sleep(MIN_POLL_INTERVAL_MS, this.#halt.signal)
      this.#interrupt = new AbortController()
      // Idle clients align their polls to the same moment, so that they share one query that counts the open entries.
      const untilDueMs =
        this.#nextScanAtMs === undefined
          ? POLL_INTERVAL_MS - (runtime.monotonicMs() % POLL_INTERVAL_MS)
          : Math.min(
              POLL_INTERVAL_MS - MIN_POLL_INTERVAL_MS,
              Math.min(this.#nextScanAtMs, this.#queue.nextLastChanceMs) - runtime.nowMs(),
            )
      if (this.#isActive && !this.#isWoken) await runtime.sleep(untilDueMs, this.#interrupt.signal, 'idle')
    }
    this.#running = undefined
    this.#coverage = NOTHING
    this.#queue.clear()
    this.#stopIfInactive()
  }

  /**
   * Applies the throttle's delay between attempts, and its random delay after a start or wake-up. A new entry does not
   * shorten the delay between attempts. A page wake-up does, because the attempts may have failed only because the
   * device was asleep or offline.
   */
  async #pause(): Promise<void> {
    const { journal, throttle, receiver } = this.#context
    const { runtime } = receiver
    // While the server is healthy, this timer keeps the process alive, so that a short script sends its queue before it
    // exits. During an outage it lets the process exit.
    const sleep = (ms: number, signal: AbortSignal): Promise<void> =>
      runtime.sleep(ms, signal, throttle.exponent > 0 ? 'idle' : undefined)
    const { isPauseDue } = this.#queue
    this.#queue.isPauseDue = false
    // If the server responds, the failures may be those of bad entries, with good ones behind them that it has not seen.
    const mayBeHealthy = this.#deliveries.pause.responses > this.#responses && this.#queue.hasUntried
    this.#responses = this.#deliveries.pause.responses
    const untilMs =
      runtime.monotonicMs() + (isPauseDue && !this.#isWoken ? throttle.waitMs(runtime.random, mayBeHealthy) : 0)
    while (this.#isActive && !this.#isWoken) {
      const untilLastChanceMs = this.#queue.nextLastChanceMs - runtime.nowMs()
      // A failed read is emitted as an event.
      if (untilLastChanceMs <= 0) await this.#sendExpiring().catch(() => {})
      else {
        const leftMs = untilMs - runtime.monotonicMs()
        this.#interrupt = new AbortController()
        const { signal } = this.#interrupt
        await sleep(Math.min(leftMs, untilLastChanceMs), signal)
        if (!signal.aborted && leftMs <= untilLastChanceMs) break
      }
    }
    if (this.#isWoken && this.#isActive) {
      // A failed read is emitted as an event, and `#sendDue` reads the journal again.
      const waiting =
        this.#coverage.kind === 'own'
          ? this.#coverage.entries.size
          : journal.sumCounts(await journal.countOpen(true).catch(() => []), ['pending', 'sending'])
      await sleep(throttle.wake(waiting, runtime.nowMs(), runtime.random), this.#halt.signal)
    }
  }

  /**
   * Sends the entries that would expire during the throttle's delay. If the server responds to the first, all follow.
   * Otherwise only those with a `sendBeforeMs` do, because even a failed attempt keeps them from being canceled.
   */
  async #sendExpiring(): Promise<void> {
    const { throttle } = this.#context
    const [first, ...others] = await this.#queue.takeExpiring()
    if (!first) return
    const send = async (entry: DeliverableEntry): Promise<boolean> =>
      this.#isActive && !this.#inFlight.has(entry.key) && (await this.#attempt(entry, Infinity))
    this.#deliveries.pause.beginRound('turn')
    const { responses } = this.#deliveries.pause
    const isUp = (await send(first)) || this.#deliveries.pause.responses > responses
    const following = others.filter(
      ({ state, sendBeforeAtMs }) => isUp || (state === 'pending' && sendBeforeAtMs !== null),
    )
    await forEachConcurrent(following, throttle.maxConcurrency, send)
  }

  /** Sends the due entries within the concurrency limit, until the throttle requires a delay. */
  async #sendDue(due: Taking['due']): Promise<void> {
    const { throttle } = this.#context
    const { isSlow } = throttle
    const { signal } = this.#halt
    // A shared journal reserves the entries that it returns, so wait for a free slot before reading.
    while (this.#inFlight.size >= throttle.concurrency) await Promise.race(this.#inFlight.values())
    if (signal.aborted || throttle.isSlow !== isSlow) return this.#scheduleScan(0)
    this.#nextScanAtMs = undefined
    const coverage = this.#starts > 0 ? NOTHING : this.#coverage
    const scan = new JournalScan(this.#context, {
      due,
      sinceMs: coverage.kind === 'since' ? coverage.sinceMs : -Infinity,
      only: coverage.kind === 'own' ? [...coverage.entries.values()] : undefined,
    })
    const attempts = new Set<Promise<unknown>>()
    for await (const entry of this.#queue.entries(scan, this.#scheduleScan)) {
      await this.#deliveries.waitUntilOpened(entry)
      if (this.#inFlight.has(entry.key)) continue
      while (this.#inFlight.size >= throttle.concurrency) await Promise.race(this.#inFlight.values())
      // The server has started to fail, which changes the send order. Scan again.
      if (signal.aborted || (throttle.isSlow && !isSlow)) return this.#scheduleScan(0)
      const mayContinue: Promise<boolean> = this.#attempt(entry, Infinity).finally(() => attempts.delete(mayContinue))
      attempts.add(mayContinue)
      if (isSlow && !(await mayContinue)) break
    }
    await Promise.all(attempts)
    if (scan.nextAtMs < Infinity) this.#scheduleScan(scan.nextAtMs)
  }

  /**
   * Makes one attempt, which counts toward the concurrency limit until it ends. Never rejects.
   *
   * @param untriedAtMs when to scan again if the entry is due but cannot be sent (offline, no credentials, leased, or a
   *   journal failure). A scan passes `Infinity`, to avoid a busy loop
   * @returns whether to continue with the next entry without a delay
   */
  async #attempt(queued: DeliverableEntry, untriedAtMs: number): Promise<boolean> {
    const { journal, throttle } = this.#context
    throttle.begin(queued.key, queued.attempts.at(-1)?.beganAtMs)
    const joined = this.#deliveries.getOrStart(queued).join({ ...ONE_ATTEMPT, signal: this.#halt.signal })
    // Failures are emitted as events.
    const attempt = joined.catch(() => undefined)
    this.#inFlight.set(queued.key, attempt)
    const delivered = await attempt
    const { entry = queued } = delivered ?? {}
    // A held entry counts as a failed attempt, so that the throttle paces the tests of the network.
    const hasSent = delivered !== undefined && (delivered.hasSent || delivered.isHeld === true)
    this.#inFlight.delete(queued.key)
    this.#updateOwn(queued.key, entry)
    const nowMs = journal.clock.nowMs()
    throttle.end(queued.key, hasSent ? (isDeliverable(entry) ? 'failed' : 'answered') : 'none', nowMs)
    if (hasSent) this.#queue.trackAttempt(entry)
    // The queue must not take the pause's attempt for another client's.
    if (delivered?.isHeld) this.#queue.trackAttempt(this.#deliveries.pause.retried?.entry ?? entry)
    if (delivered?.hasSent && throttle.isSlow) this.#queue.watchExpiry(entry)
    this.#queue.isPauseDue ||= hasSent
    if (!isDeliverable(entry)) {
      if (throttle.isSlow) this.#scheduleScan(0)
      else if (!this.#running && this.#inFlight.size === 0) this.#coverage = NOTHING
      return true
    }
    this.#scheduleScan(hasSent || entry.nextAttemptAtMs > nowMs ? getNextCheckAtMs(entry) : untriedAtMs)
    // Without a network or credentials, the other entries cannot be sent either. Any other failure does not hold up the
    // rest of a startup backlog.
    return throttle.isSpreading && !(delivered && isHoldReason(entry.reason))
  }

  /** Asks the server for the status of the `accepted` and `unknown` entries. Never rejects. */
  async #runLookUps(): Promise<void> {
    /** The maximum random delay between two look-ups, so that clients that start together do not flood the server. */
    const MAX_LOOK_UP_GAP_MS = 6000
    if (this.#isLookingUp || this.#starts === 0) return
    this.#isLookingUp = true
    const { journal, receiver } = this.#context
    const { runtime } = receiver
    const { signal } = this.#halt
    let isFirst = true
    const pause = async (): Promise<void> => {
      if (!isFirst) await runtime.sleep(runtime.random() * MAX_LOOK_UP_GAP_MS, signal, 'idle')
      isFirst = false
    }
    try {
      if (journal.sumCounts(await journal.countOpen(true), ['accepted', 'unknown']) > 0)
        await reconcileWithDialects(this.#context, { concurrency: 1, isOver: () => signal.aborted, pause })
    } catch {
      // Failures are emitted as events.
    }
    this.#isLookingUp = false
  }

  get #isActive(): boolean {
    return !this.#context.journal.closing.aborted && (this.#starts > 0 || this.#coverage.kind !== 'nothing')
  }

  /** Requests a scan no later than this wall time. Starts the loop, or wakes it if it is idle. */
  readonly #scheduleScan = (atMs: number): void => {
    if (!this.#isActive) return
    this.#nextScanAtMs = Math.min(this.#nextScanAtMs ?? Infinity, atMs)
    this.#context.journal.forgetCount()
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
    this.#stopListening ??= this.#listen()
    this.#interrupt.abort(WAIT_ENDED)
    this.#running ??= this.#run()
  }

  #listen(): () => void {
    const { definitions, runtime } = this.#context.receiver
    const { place, store } = this.#context.journal
    const stopWaking = runtime.onWake(() => {
      this.#isWoken = true
      this.#interrupt.abort()
    })
    const kinds = (): string[] => [...definitions.keys()]
    const stopWatching = store.watchDeliverable?.(place, kinds, () => this.#scheduleScan(0))
    return () => {
      stopWaking()
      stopWatching?.()
    }
  }

  #stopIfInactive(): void {
    if (this.#isActive) return
    this.#stopListening?.()
    this.#stopListening = undefined
    this.#halt.abort()
    this.#interrupt.abort()
  }
}
