/**
 * Background delivery: sends open entries on `start()`, when the page wakes up or comes online, and when an entry is
 * due. Failures are emitted as events and retried later.
 *
 * send-queue.ts sets the order, and throttle.ts the concurrency and the delays. Scans of the journal fill the queue,
 * while attempts go on.
 */
import { raceDeadline, WAIT_ENDED } from '../../async.ts'
import { exponentialMs } from '../../backoff.ts'
import { BacklogLimit } from '../../delivery/backlog-limit.ts'
import type { DeliveryContext } from '../../delivery/context.ts'
import type { DeliveryRegistry } from '../../delivery/delivery-registry.ts'
import { OVERRIDES } from '../../delivery/failure-kinds.ts'
import type { Lane } from '../../delivery/failure-kinds.ts'
import { isNetworkFailure } from '../../delivery/network-pause.ts'
import type { WaitBudget } from '../../delivery/waiters.ts'
import type { Cursor } from '../../journal/store.ts'
import { getExpiryMs, isDeliverable, isSettledByResponse, isStoppedWithoutResult } from '../../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../../model/entry.ts'
import { HOUR_MS, MINUTE_MS } from '../../model/time.ts'
import { JournalScan } from '../journal-scan.ts'
import { getOrigin } from '../outage.ts'
import { SkipReporter } from '../skipped-entries.ts'
import { LookUpQueue, LookUpSchedule } from './look-ups.ts'
import { getNextPollMs, MIN_POLL_INTERVAL_MS, POLL_INTERVAL_MS } from './poll.ts'
import { SendQueue } from './send-queue.ts'
import type { QueueItem } from './send-queue.ts'
import { StopStreak } from './stop-streak.ts'

/**
 * How long a serverless host is asked (with `waitUntil`) to keep running, so that a new entry can be retried. This
 * stays below the 30 s after which Cloudflare stops a Worker that has sent its response.
 */
const KEEP_ALIVE_MS = 25_000

/** Background delivery makes one attempt at a time per entry, without a deadline. */
const ONE_ATTEMPT: WaitBudget = { attempts: 1, deadlineAtMs: Infinity, by: 'background' }

/** Why an attempt begins: a call has just queued the entry, it is its turn, or it is about to expire. */
type AttemptCause = 'new' | 'due' | 'urgent'

export class BackgroundDelivery {
  readonly backlog: BacklogLimit
  readonly skipped: SkipReporter
  readonly stops: StopStreak
  readonly lookUps: LookUpQueue
  /** The number of `start()` calls that have not been stopped. */
  #starts = 0
  /**
   * What is sent while `start()` is not active, until none of it is left: the entries of this client's own calls, for
   * which the journal is never scanned, or all entries.
   */
  #coverage: 'nothing' | 'own' | 'all' = 'nothing'
  /** When a scan is wanted before the next regular poll, that poll, and the earliest time for any scan. All are monotonic. */
  #nextScanAtMs = Infinity
  #nextPollAtMs = 0
  #noScanBeforeMs = 0
  /** Where scans of a long backlog start, and from when they read all of it again, in monotonic time. */
  #lastPage: Cursor | undefined
  #fullScanAtMs = 0
  /** What the last full scan has found; see `JournalScan`. */
  #mayLeaseInVain = false
  #isScanning = false
  #isSendingUrgent = false
  /** The main loop, while it runs. */
  #running: Promise<void> | undefined
  /** Set by `start()`, or when the page wakes up or comes online. */
  #isWoken = false
  /** Set after a wake-up: the next scan ignores each entry's own backoff. `Retry-After` still applies. */
  #isEager = false
  #lastLane: Lane = 'first'
  /**
   * Set from a streak of stops until its pause is over and no first attempt is due. Writes that resemble the stopped ones go
   * last meanwhile, because each return to them would cost a pause.
   */
  #isWary = false
  /** How often in a row the scope had no credentials, and when to ask again, in monotonic time. */
  #credentialFailures = 0
  #credentialsAtMs = 0
  /** The number of the server's responses when credentials were last missing. */
  #responses = 0
  /** Fires when background delivery stops. */
  #halt = new AbortController()
  /** Interrupts the sleep of the main loop and of the scan. Created lazily. */
  #interrupt: AbortController | undefined
  #stopListening: (() => void) | undefined
  /** The attempts in flight, by idempotency key. */
  readonly #inFlight = new Map<string, Promise<void>>()
  #queue = new SendQueue()
  readonly #context: DeliveryContext
  readonly #deliveries: DeliveryRegistry

  constructor(context: DeliveryContext, deliveries: DeliveryRegistry, maxBacklog: number | undefined) {
    this.#context = context
    this.#deliveries = deliveries
    this.lookUps = new LookUpQueue(context)
    this.stops = new StopStreak(context.throttle, context.receiver.runtime)
    deliveries.takeQueued = (untilMs) => this.#handOver(untilMs)
    this.backlog = new BacklogLimit(context.journal, maxBacklog)
    this.skipped = new SkipReporter(context.journal)
    context.journal.closing.addEventListener('abort', () => this.#stopIfInactive())
  }

  /** @returns a function that stops background delivery; requests in flight still finish */
  start(): () => void {
    let isStarted = true
    this.#starts += 1
    this.#coverage = 'nothing'
    this.#isWoken = true
    this.requestScan()
    if (this.#starts === 1) void this.#repeatLookUps(this.#halt.signal)
    return () => {
      if (!isStarted) return
      isStarted = false
      this.#starts -= 1
      this.#stopIfInactive()
    }
  }

  /**
   * Begins or stops delivering all entries until none is left, even if `start()` was not called.
   *
   * @returns a promise that resolves when the main loop ends
   */
  drain(isDraining: boolean): Promise<void> | undefined {
    this.#coverage = isDraining ? 'all' : 'nothing'
    this.requestScan()
    this.#stopIfInactive()
    return this.#running
  }

  /**
   * Called when an entry was left open. Background delivery continues it, if it is running.
   *
   * @param entry saves the scan
   */
  requestScan(entry?: DeliverableEntry): void {
    const { journal } = this.#context
    if (!this.#isActive) return
    if (entry) this.#queue.add(entry, journal.clock.nowMs())
    else {
      this.#nextScanAtMs = 0
      journal.forgetCount()
    }
    this.#notify()
  }

  /** Accepts an entry from a background call, and sends it at once if the throttle allows. */
  enqueue(entry: DeliverableEntry): void {
    const { journal, keepAlive, throttle } = this.#context
    const { clock, closing } = journal
    if (closing.aborted) return
    if (!this.#isActive) this.#coverage = 'own'
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
    this.#queue.add(entry, clock.nowMs())
    // A new write asks for credentials even while they are missing, because the user may just have signed in.
    if (
      entry.attemptsBegun === 0 &&
      entry.nextAttemptAtMs <= clock.nowMs() &&
      !throttle.isSlow('first') &&
      throttle.getWaitMs('first') + this.stops.waitMs === 0
    ) {
      this.#deliveries.pause.reset()
      this.#begin(this.#queue.takeNewest(), 'new')
    } else this.#notify()
    // Keep a serverless host running for the first attempt and for any retries. A failed attempt starts the main loop
    // before it resolves, so `#running` is read only after the attempt.
    keepAlive?.(
      raceDeadline(
        clock,
        Promise.resolve(this.#inFlight.get(entry.key)).then(() => this.#running),
        clock.monotonicMs() + KEEP_ALIVE_MS,
      ),
    )
  }

  /**
   * Leaves a script's queued entries to its `resume()`. Two senders at one rate limit would get twice as many 429s. With
   * `start()`, the entries stay, as do those that must be sent by a deadline.
   *
   * @param untilMs when the pass began, in wall time. It may not find later entries
   * @returns a function that takes the entries back
   */
  #handOver(untilMs: number): () => void {
    const queued = this.#isScanningAllowed ? [] : [...this.#queue.items.values()]
    const items = queued.filter(({ createdAtMs, hasSendDeadline }) => createdAtMs <= untilMs && !hasSendDeadline)
    for (const item of items) this.#queue.remove(item)
    return () => {
      if (items.length === 0) return
      if (!this.#isActive) this.#coverage = 'own'
      for (const item of items) this.#queue.put(this.#context.journal.clock.nowMs(), { ...item, entry: undefined })
      this.#notify()
    }
  }

  /** The main loop: starts the scans and attempts that are due, and sleeps until the next one. */
  async #run(): Promise<void> {
    const { journal, throttle } = this.#context
    const { clock } = journal
    // Yield once, so that clients that start in the same tick share one query that counts the open entries.
    await Promise.resolve()
    while (this.#isActive) {
      if (this.#isWoken) await this.#wake()
      const signal = this.#getInterrupt()
      const untilScanMs =
        this.#isScanning || !this.#isScanningAllowed
          ? Infinity
          : Math.max(Math.min(this.#nextScanAtMs, this.#nextPollAtMs), this.#noScanBeforeMs) - clock.monotonicMs()
      if (untilScanMs <= 0) {
        void this.#scan()
        continue
      }
      if (this.#queue.nextUrgentAtMs <= clock.nowMs() && !this.#isSendingUrgent) void this.#sendUrgent()
      const untilAttemptMs = this.#sendDue()
      const { items, nextDueAtMs, nextUrgentAtMs } = this.#queue
      const hasScanLeft = this.#isScanning || (this.#coverage === 'all' && this.#nextScanAtMs < Infinity)
      if (!this.#isActive || (this.#starts === 0 && items.size + this.#inFlight.size === 0 && !hasScanLeft)) break
      const untilDueMs = Math.min(nextDueAtMs, this.#isSendingUrgent ? Infinity : nextUrgentAtMs) - clock.nowMs()
      const ms = Math.min(untilScanMs, untilAttemptMs, untilDueMs, POLL_INTERVAL_MS)
      // While the server is healthy, this timer keeps the process alive, so that a short script sends its queue before it
      // exits. During an outage it lets the process exit.
      const { first, retry } = throttle
      const isHealthy = first.exponent + retry.exponent + this.#credentialFailures === 0
      const isNeeded = isHealthy && (untilAttemptMs < Infinity || untilDueMs <= 2 * MIN_POLL_INTERVAL_MS)
      if (!this.#isWoken) await clock.sleep(Math.max(1, ms), signal, isNeeded ? undefined : 'idle')
    }
    this.#running = undefined
    this.#coverage = 'nothing'
    this.#stopIfInactive()
  }

  /** Ends all backoffs, because attempts may have failed only while the device was asleep or offline. */
  async #wake(): Promise<void> {
    const { journal, throttle } = this.#context
    const { clock } = journal
    // A failed read is emitted as an event, and the scan reads the journal again.
    const backlog = this.#isScanningAllowed
      ? journal.sumCounts(await journal.countOpen(true).catch(() => []), ['pending', 'sending'])
      : this.#queue.items.size
    await clock.sleep(throttle.wake(backlog), this.#halt.signal, throttle.first.exponent > 0 ? 'idle' : undefined)
    this.#isWoken = false
    this.#isEager = true
    this.#credentialFailures = 0
    this.#nextScanAtMs = 0
    this.#queue.endBackoffs()
    this.stops.endPause()
    void this.#queueLookUps(Infinity)
  }

  /** Adds the journal's deliverable entries to the queue. Never rejects. */
  async #scan(): Promise<void> {
    /** A scan that leaves entries in the queue delays the next by this much for each, to bound the cost of a backlog. */
    const REST_PER_ENTRY_MS = 5
    const MAX_REREAD_ENTRIES = 64
    const CHARGE_SCAN_INTERVAL_MS = 5 * MINUTE_MS
    const { journal, receiver, throttle } = this.#context
    const { clock } = journal
    const { first, retry } = throttle
    const isEager = this.#isEager
    const isFailing = (): boolean => first.exponent > 0 || this.#credentialFailures > 0
    const scan = new JournalScan(this.#context)
    let chargeScanAtMs = clock.monotonicMs() + CHARGE_SCAN_INTERVAL_MS
    this.#isScanning = true
    this.#isEager = false
    this.#nextScanAtMs = Infinity
    this.#deliveries.pause.reset()
    try {
      // Scan only if the count shows entries to send. Clients share that count, so an idle one makes no query of its own.
      const open = await journal.countOpen(true)
      void this.#context.warnings.checkOtherEndpoints(journal, open, journal.place.scope)

      // A shared journal leases what it returns, which only helps if the entries are sent soon.
      const getLease = () =>
        isFailing() || retry.exponent > 0 || this.#mayLeaseInVain || scan.mayLeaseInVain
          ? undefined
          : ({ due: isEager ? 'not-before' : 'planned', most: throttle.maxConcurrency } as const)
      const waiting = journal.sumCounts(open, ['pending', 'sending'])
      let known = this.#queue.items.size + this.#inFlight.size
      // Of a long backlog, only the end is read again, where new entries appear. A short one is read whole, to see the
      // attempts of other processes and tabs. A shared journal that leases returns only what is due anyway.
      const isLong = known > MAX_REREAD_ENTRIES && !(journal.store.watchDeliverable && getLease())
      const from = isLong && clock.monotonicMs() < this.#fullScanAtMs ? this.#lastPage : undefined
      if (waiting > (isLong && isFailing() ? known : 0)) {
        for await (const page of scan.pages(getLease, from)) {
          if (!this.#isScanningAllowed) break
          for (const entry of page) {
            if (!receiver.findDefinition(entry) || this.#inFlight.has(entry.key)) continue
            const item = this.#queue.items.get(entry.key)
            if (!item) known += 1
            this.#countOthersAttempt(entry, item)
            this.#queue.add(entry, clock.nowMs(), isEager ? entry.notBeforeMs : undefined)
          }
          this.#notify()
          // Read on only when this page's first attempts have begun, so that workers divide a backlog among them.
          const isWaiting = ({ key }: JournalEntry): boolean => {
            const item = this.#queue.items.get(key)
            return item?.attempts === 0 && item.dueAtMs <= clock.nowMs()
          }
          while (this.#isActive && !isFailing() && page.findLast(isWaiting)) {
            await clock.sleep(POLL_INTERVAL_MS, this.#getInterrupt(), 'idle')
            if (clock.monotonicMs() < chargeScanAtMs) continue

            await this.#queueCharges()
            chargeScanAtMs = clock.monotonicMs() + CHARGE_SCAN_INTERVAL_MS
          }
        }
        this.#lastPage = scan.lastPage
        if (!from) this.#mayLeaseInVain = scan.mayLeaseInVain
        // The count shows if an older entry was reopened, unless another process has also settled one of the queue.
        if (!from) this.#fullScanAtMs = clock.monotonicMs() + HOUR_MS
        else if (waiting > known) {
          this.#fullScanAtMs = 0
          this.#nextScanAtMs = 0
        }
      }
      if (!from || waiting <= known) this.skipped.reportScan(scan, open)
    } catch {
      // The failure was emitted as an event. Try again at the next poll.
    }
    const nowMs = clock.monotonicMs()
    this.#isScanning = false
    this.#nextScanAtMs = Math.min(this.#nextScanAtMs, nowMs + scan.nextAtMs - clock.nowMs())
    this.#nextPollAtMs = getNextPollMs(nowMs)
    this.#noScanBeforeMs =
      nowMs + MIN_POLL_INTERVAL_MS + REST_PER_ENTRY_MS * Math.min(scan.found, this.#queue.items.size)
    this.#notify()
  }

  /** Queues the charges that the scan of a long backlog would reach only after they have expired. */
  async #queueCharges(): Promise<void> {
    const { journal, receiver } = this.#context
    for await (const entry of journal.listEntries(['pending'], 'charge')) {
      if (!this.#isScanningAllowed) return

      const canSend = isDeliverable(entry) && receiver.findDefinition(entry) && !this.#inFlight.has(entry.key)
      if (canSend) this.#queue.add(entry, journal.clock.nowMs())
    }
  }

  /**
   * Begins the attempts that the throttle allows.
   *
   * @returns how long until it allows another; `Infinity` if no entry is due or no slot is free
   */
  #sendDue(): number {
    const { journal, throttle } = this.#context
    const { first, retry } = throttle
    const queue = this.#queue
    const nowMs = journal.clock.nowMs()
    // Only errors are free. Writes that hang must not go before one that has just failed by chance.
    if (queue.nextDueAtMs <= nowMs) queue.sort(nowMs, retry.failure === 'error' ? throttle.changedAtMs : Infinity)
    this.#isWary &&= queue.has('first') || this.stops.waitMs > 0
    // Any caller's response shows that there are credentials again.
    if (this.#responses < this.#deliveries.pause.responses) this.#credentialFailures = 0
    const getWaitMs = (lane: Lane): number => {
      const lacksCredentials = this.#credentialFailures > 0
      if (!this.#isActive || !queue.has(lane) || (lacksCredentials && this.#inFlight.size > 0)) return Infinity
      return Math.max(
        throttle.getWaitMs(lane),
        this.stops.waitMs,
        lacksCredentials ? this.#credentialsAtMs - journal.clock.monotonicMs() : 0,
      )
    }
    for (;;) {
      const [firstMs, retryMs] = [getWaitMs('first'), getWaitMs('retry')]
      if (firstMs > 0 && retryMs > 0) return Math.min(firstMs, retryMs)
      // The lanes take turns. But a retry may hang, so while first attempts wait, retries get one slot, and not the only
      // one, unless they have to test a failing server.
      const mayRetryLead = (throttle.maxConcurrency > 1 && retry.inFlight === 0) || first.exponent > 0
      const lane = firstMs > 0 || (retryMs === 0 && this.#lastLane === 'first' && mayRetryLead) ? 'retry' : 'first'
      this.#lastLane = lane
      // In a backoff or after a timeout, a write unlike the failed ones goes next, in case only one route or customer is
      // broken. Of those it is the newest, because older ones may be as bad as the failed ones.
      const isWary = lane === 'first' && (this.#isWary || first.serialLeft > 0 || first.failure === 'timeout')
      this.#begin(isWary ? queue.takeBest(this.stops.getSuspicion) : queue.take(lane, nowMs), 'due')
    }
  }

  /**
   * Sends the entries that are about to expire, in spite of the throttle. If the server responds to the first, all
   * follow. Otherwise only those with a `sendBeforeMs` do. Entries that have expired are ended, without a request.
   */
  async #sendUrgent(): Promise<void> {
    const { journal, throttle } = this.#context
    const { pause } = this.#deliveries
    const { responses } = pause
    let isFirst = true
    this.#isSendingUrgent = true
    pause.reset()
    for (const item of this.#queue.listUrgent(journal.clock.nowMs(), journal.clock.nowMs() + POLL_INTERVAL_MS / 2)) {
      while (this.#inFlight.size >= throttle.maxConcurrency) await Promise.race(this.#inFlight.values())
      const isExpired = item.expiryMs <= journal.clock.nowMs()
      const isWanted = isFirst || isExpired || item.hasSendDeadline || pause.responses > responses
      if (!isWanted || !this.#queue.remove(item)) continue
      this.#begin(item, 'urgent')
      if (isFirst && !isExpired) await this.#inFlight.get(item.key)
      isFirst &&= isExpired
    }
    this.#isSendingUrgent = false
    this.#notify()
  }

  /** Begins one attempt, which counts toward the concurrency limit until it ends. */
  #begin(item: QueueItem | undefined, cause: AttemptCause): void {
    if (!item || this.#inFlight.has(item.key)) return
    const { throttle } = this.#context
    const lane = getLane(item)
    // While the lane is slow, the entry is read again, to see whether another client has sent it.
    const known = throttle.isSlow(lane) ? undefined : item.entry
    throttle.begin(lane)
    this.stops.shared?.recordAttempt()
    const attempt = this.#attempt(item, known, cause).then(() => {
      throttle.end(lane)
      this.#inFlight.delete(item.key)
      if (this.#running || this.#queue.items.size > 0) this.#notify()
      else if (this.#inFlight.size === 0) this.#coverage = 'nothing'
    })
    this.#inFlight.set(item.key, attempt)
  }

  /** Makes one attempt, and returns the entry to the queue if it is still open. Never rejects. */
  async #attempt(item: QueueItem, known: DeliverableEntry | undefined, cause: AttemptCause): Promise<void> {
    const { journal, throttle } = this.#context
    const { clock } = journal
    const { pause } = this.#deliveries
    const { signal } = this.#halt
    /** Requeues an entry that could not be sent. Without the delay, that would be a busy loop. */
    const postpone = (ms: number): void => {
      const queued = this.#queue.items.get(item.key) ?? item
      const dueAtMs = Math.max(queued.dueAtMs, clock.nowMs() + ms)
      const urgentAtMs = Math.max(queued.urgentAtMs, clock.nowMs() + POLL_INTERVAL_MS / 2)
      if (!signal.aborted) this.#queue.put(clock.nowMs(), { ...queued, dueAtMs, urgentAtMs })
    }
    const requeue = (entry: JournalEntry): void => {
      if (isDeliverable(entry) && !signal.aborted) this.#queue.add(entry, clock.nowMs())
    }
    try {
      const before = known ?? (await journal.get(item.key))
      if (!before) return
      this.#countOthersAttempt(before, item)
      if (!isDeliverable(before)) return
      // Another client may have attempted the entry, and set a new backoff.
      const isDelayed = before.version > item.version && before.nextAttemptAtMs > clock.nowMs()
      // An outage may have extended the entry's time since it was queued, in this process or another.
      const isNoLongerUrgent = cause === 'urgent' && getExpiryMs(before) > item.expiryMs
      if (before.attemptsBegun > item.attempts || isDelayed || isNoLongerUrgent) return requeue(before)
      await this.#deliveries.waitUntilOpened(before)
      const beganAtMs = clock.nowMs()
      const { entry, hasSent, isHeld, lacksCredentials } = await this.#deliveries
        .getOrStart(before)
        .join({ ...ONE_ATTEMPT, signal })
      requeue(entry)
      // An entry whose key expired while the page was closed has ended only now, after the look-ups of the start.
      if (!hasSent && entry.state === 'unknown' && this.#starts > 0) this.lookUps.add([entry], true, signal)
      // The delivery has recorded a success itself.
      if (hasSent && !isSettledByResponse(entry)) this.#recordResult(entry)
      if (hasSent || !isDeliverable(entry)) return
      if (isHeld) {
        // A held entry counts as a failed attempt, so that the throttle paces the tests of the network.
        throttle.recordFailure({ beganAtMs, why: 'held' })
        pause.reset()
        // The throttle paces only held first attempts. A write that got a 429 before the network failed is a retry, and
        // would be read from the journal four times a second.
        if (entry.attemptsBegun > 0) return postpone(getNextPollMs(clock.monotonicMs()) - clock.monotonicMs())
      } else if (lacksCredentials) {
        this.#responses = pause.responses
        // Concurrent requests for credentials count once. Every poll asks again, because the user may have signed in.
        if (this.#credentialsAtMs <= clock.monotonicMs() || this.#credentialFailures === 0)
          this.#credentialsAtMs = Math.min(
            clock.monotonicMs() + exponentialMs(1000, this.#credentialFailures++),
            getNextPollMs(clock.monotonicMs()),
          )
      }
      // Otherwise the device is offline, another client has the lease, or the entry is not due.
      postpone(isHeld || lacksCredentials || entry.nextAttemptAtMs > clock.nowMs() ? 0 : POLL_INTERVAL_MS)
    } catch {
      // The failure was emitted as an event.
      postpone(cause === 'new' ? MIN_POLL_INTERVAL_MS : POLL_INTERVAL_MS)
    }
  }

  /** Processes and tabs on one journal share the backoff, by counting each other's attempts as their own. */
  #countOthersAttempt(entry: JournalEntry, item: QueueItem | undefined): void {
    if (item && entry.attemptsBegun > item.attempts && this.#context.throttle.isSlow(getLane(item)))
      this.#recordResult(entry)
  }

  /** Tells the throttle how the entry's last attempt has ended. */
  #recordResult(entry: JournalEntry): void {
    const { throttle } = this.#context
    const attempt = entry.attempts.at(-1)
    if (attempt?.endedAtMs === undefined) return
    if (isSettledByResponse(entry)) return throttle.recordSuccess(attempt.beganAtMs)
    const previous = entry.attempts.at(-2)
    const isStopped = isStoppedWithoutResult(entry)
    if (isStopped || !previous) this.stops.addSuspect(getOrigin(entry))
    if (isStopped && this.stops.recordStop(attempt.beganAtMs)) {
      this.#isWary = true
      return throttle.recordFailure({ ...attempt, why: 'stopped' }, previous)
    }
    const lane = previous ? 'retry' : 'first'
    const isOwnFault = isNetworkFailure(attempt)
      ? OVERRIDES.isOwnNetworkFailure(lane, this.#deliveries.pause.probed === 'server')
      : OVERRIDES.isOwnError(lane, attempt, entry.keyed, throttle.changedAtMs)
    if (!isOwnFault) throttle.recordFailure(attempt, previous)
  }

  /** Wakes with the polls, whose count it shares, but does not wait for the scan of a long backlog. */
  async #repeatLookUps(signal: AbortSignal): Promise<void> {
    const { journal, receiver } = this.#context
    const { clock } = journal
    const schedule = new LookUpSchedule(clock)
    while (receiver.hasLookUps && !signal.aborted) {
      await clock.sleep(getNextPollMs(clock.monotonicMs()) - clock.monotonicMs(), signal, 'idle')
      await this.#queueLookUps(schedule.takeDueAgeMs())
    }
  }

  /** Never rejects: a failed read is emitted as an event. */
  async #queueLookUps(maxAgeMs: number): Promise<void> {
    const { journal, receiver } = this.#context
    const { signal } = this.#halt
    if (!receiver.hasLookUps || maxAgeMs === 0 || this.#starts === 0 || signal.aborted) return
    const open = await journal.countOpen(true).catch(() => [])
    if (journal.sumCounts(open, receiver.lookUpStates) > 0) await this.lookUps.scan(maxAgeMs, signal)
  }

  get #isActive(): boolean {
    return !this.#context.journal.closing.aborted && (this.#starts > 0 || this.#coverage !== 'nothing')
  }

  get #isScanningAllowed(): boolean {
    return this.#isActive && (this.#starts > 0 || this.#coverage === 'all')
  }

  /** A signal that the next `#notify` aborts. */
  #getInterrupt(): AbortSignal {
    this.#interrupt ??= new AbortController()
    return this.#interrupt.signal
  }

  /** Starts the main loop, or wakes it. */
  #notify(): void {
    this.#interrupt?.abort(WAIT_ENDED)
    this.#interrupt = undefined
    if (!this.#isActive) return
    if (this.#halt.signal.aborted) this.#halt = new AbortController()
    this.#stopListening ??= this.#listen()
    this.#running ??= this.#run()
  }

  #listen(): () => void {
    const { receiver } = this.#context
    const { place, store } = this.#context.journal
    const stopWaking = receiver.runtime.onWake(() => {
      this.#isWoken = true
      this.#notify()
    })
    const kinds = (): string[] => receiver.listKinds()
    const stopWatching = store.watchDeliverable?.(place, kinds, () => this.requestScan())
    return () => {
      stopWaking()
      stopWatching?.()
    }
  }

  #stopIfInactive(): void {
    if (this.#isActive) return
    this.#stopListening?.()
    this.#stopListening = undefined
    this.#queue = new SendQueue()
    this.#halt.abort()
    this.#notify()
  }
}

function getLane({ attempts }: QueueItem): Lane {
  return attempts > 0 ? 'retry' : 'first'
}
