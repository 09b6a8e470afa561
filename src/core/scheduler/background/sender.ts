/** Takes entries from the send queue, makes one attempt for each, and puts those back that are still open. */
import type { DeliveryContext } from '../../delivery/context.ts'
import type { DeliveryRegistry } from '../../delivery/delivery-registry.ts'
import type { Lane } from '../../delivery/failure-kinds.ts'
import type { DeliveryResult, WaitBudget } from '../../delivery/waiters.ts'
import { getExpiryMs, isDeliverable, isSettledByResponse, isStoppedWithoutResult } from '../../model/entry/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../../model/entry/entry.ts'
import type { Clock } from '../../runtime.ts'
import type { Activity } from './activity.ts'
import { CredentialsWait } from './credentials-wait.ts'
import { Feedback } from './feedback.ts'
import { chooseLane, getLane } from './lanes.ts'
import { getNextPollMs, MIN_POLL_INTERVAL_MS, POLL_INTERVAL_MS } from './poll.ts'
import { SendQueue } from './send-queue.ts'
import type { QueueItem } from './send-queue.ts'
import type { StopStreak } from './stop-streak.ts'

/** Background delivery makes one attempt at a time per entry, without a deadline. */
const ONE_ATTEMPT: WaitBudget = { attempts: 1, deadlineAtMs: Infinity, by: 'background' }

/** Why an attempt begins: a call has just queued the entry, it is its turn, or it is about to expire. */
type AttemptCause = 'new' | 'due' | 'urgent'

interface SenderListener {
  onAttemptEnded(): void
  onUrgentEnded(): void
  /** An entry has ended as `unknown` without a request. */
  onExpired(entry: JournalEntry, signal: AbortSignal): void
}

export class Sender {
  readonly credentials: CredentialsWait
  #queue = new SendQueue()
  /** The attempts in flight, by idempotency key. */
  readonly #inFlight = new Map<string, Promise<void>>()
  #lastLane: Lane = 'first'
  #isSendingUrgent = false
  readonly #context: DeliveryContext
  readonly #deliveries: DeliveryRegistry
  readonly #activity: Activity
  readonly #stops: StopStreak
  readonly #listener: SenderListener
  readonly #feedback: Feedback

  constructor(
    context: DeliveryContext,
    deliveries: DeliveryRegistry,
    activity: Activity,
    stops: StopStreak,
    listener: SenderListener,
  ) {
    this.#context = context
    this.#deliveries = deliveries
    this.#activity = activity
    this.#stops = stops
    this.#listener = listener

    this.credentials = new CredentialsWait(context.journal.clock)
    this.#feedback = new Feedback(context.throttle, this.#stops, deliveries.pause)
  }

  /** Do not keep it across an `await`, because `clearQueue` replaces it. */
  get queue(): SendQueue {
    return this.#queue
  }

  /** The number of entries that are queued or in flight. */
  get size(): number {
    return this.#queue.items.size + this.#inFlight.size
  }

  /** When to call `sendUrgent`, in wall time. */
  get nextUrgentAtMs(): number {
    return this.#isSendingUrgent ? Infinity : this.#queue.nextUrgentAtMs
  }

  /** The entry's attempt, if one is in flight. */
  findAttempt(key: string): Promise<void> | undefined {
    return this.#inFlight.get(key)
  }

  clearQueue(): void {
    this.#queue = new SendQueue()
  }

  /**
   * Queues an entry that a scan has found, and which another process may have attempted since the last one.
   *
   * @returns whether it is new to the queue
   */
  addScanned(entry: DeliverableEntry, dueAtMs: number | undefined): boolean {
    const item = this.#queue.items.get(entry.key)
    this.#feedback.countOthersAttempt(entry, item)
    this.#deliveries.order.groups.observe(entry)
    this.#queue.add(entry, this.#context.journal.clock.nowMs(), dueAtMs)
    return !item
  }

  /**
   * Queues the entry of a background call, and sends it at once if the throttle allows.
   *
   * @returns `false` if it has to wait for `sendDue`
   */
  sendNew(entry: DeliverableEntry): boolean {
    const { journal, throttle } = this.#context
    const { clock } = journal
    this.#queue.add(entry, clock.nowMs())
    this.#deliveries.order.groups.observe(entry)

    // A new write asks for credentials even while they are missing, because the user may just have signed in.
    const canSend =
      entry.attemptsBegun === 0 &&
      entry.nextAttemptAtMs <= clock.nowMs() &&
      !throttle.isSlow('first') &&
      throttle.getWaitMs('first') + this.#stops.waitMs === 0
    if (!canSend) return false

    this.#deliveries.pause.reset()
    this.#begin(this.#queue.takeNewest(), 'new')
    return true
  }

  /**
   * Begins the attempts that the throttle allows.
   *
   * @returns how long until it allows another; `Infinity` if no entry is due or no slot is free
   */
  sendDue(): number {
    const { journal, throttle } = this.#context
    const { first, retry } = throttle
    const queue = this.#queue
    const nowMs = journal.clock.nowMs()

    // While retries get error responses, writes that have just failed go last, because one more error of an older write
    // does not lengthen the backoff (`isFreeRetry`). A timeout does, so then they must not wait behind writes that hang.
    if (queue.nextDueAtMs <= nowMs) queue.sort(nowMs, retry.failure === 'error' ? throttle.recoveredAtMs : Infinity)
    if (this.#stops.isAvoidingSuspects) this.#stops.updateAvoidance(queue.has('first'))
    this.credentials.endIfResponded(this.#deliveries.pause.responses)

    for (;;) {
      const firstWaitMs = this.#getWaitMs(queue, 'first')
      const retryWaitMs = this.#getWaitMs(queue, 'retry')
      const lane = chooseLane({
        firstWaitMs,
        retryWaitMs,
        lastLane: this.#lastLane,
        maxConcurrency: throttle.maxConcurrency,
        retriesInFlight: retry.inFlight,
        isFirstBackingOff: throttle.isBackingOff('first'),
      })
      if (lane === 'wait') return Math.min(firstWaitMs, retryWaitMs)
      this.#lastLane = lane

      // In a backoff or after a timeout, only one route, meter or customer may be broken. So send a write of another
      // one next. Take the newest, because older writes may share the fault of those that have failed.
      const isAvoidingSuspects =
        lane === 'first' &&
        (this.#stops.isAvoidingSuspects || throttle.isSerial('first') || first.failure === 'timeout')
      this.#begin(isAvoidingSuspects ? queue.takeBest(this.#stops.getSuspicion) : queue.take(lane, nowMs), 'due')
    }
  }

  /** The longest wait of the mechanisms that can hold a lane back. Only `sendDue` obeys all of them. */
  #getWaitMs(queue: SendQueue, lane: Lane): number {
    if (!this.#activity.isActive || !queue.has(lane)) return Infinity

    const { throttle } = this.#context
    return Math.max(throttle.getWaitMs(lane), this.#stops.waitMs, this.credentials.getWaitMs(this.#inFlight.size))
  }

  /**
   * Sends the entries that are about to expire, in spite of the throttle. The first one tests the server. If it gets a
   * response, all the others are sent, and otherwise only those with a `sendBeforeMs`. Entries that have already expired
   * are ended without a request.
   */
  async sendUrgent(): Promise<void> {
    const { journal, throttle } = this.#context
    const { pause } = this.#deliveries
    const { responses } = pause
    let isFirst = true
    this.#isSendingUrgent = true
    pause.reset()

    for (const item of this.#queue.listUrgent(journal.clock.nowMs(), journal.clock.nowMs() + POLL_INTERVAL_MS / 2)) {
      while (this.#inFlight.size >= throttle.maxConcurrency) await Promise.race(this.#inFlight.values())

      const isExpired = item.expiryMs <= journal.clock.nowMs()
      const shouldRelease = isFirst || isExpired || item.hasSendDeadline || pause.responses > responses
      if (!shouldRelease || !this.#queue.remove(item)) continue

      this.#begin(item, 'urgent')
      if (isFirst && !isExpired) await this.#inFlight.get(item.key)
      isFirst &&= isExpired
    }

    this.#isSendingUrgent = false
    this.#listener.onUrgentEnded()
  }

  /** Begins one attempt, which counts toward the concurrency limit until it ends. */
  #begin(item: QueueItem | undefined, cause: AttemptCause): void {
    if (!item || this.#inFlight.has(item.key)) return

    const { throttle } = this.#context
    const lane = getLane(item)
    // While the lane is slow, the entry is read again, to see whether another client has sent it.
    const known = throttle.isSlow(lane) ? undefined : item.entry

    throttle.begin(lane)
    this.#stops.recordAttempt()
    const attempt = this.#attempt(item, known, cause).then(() => {
      throttle.end(lane)
      this.#inFlight.delete(item.key)
      this.#listener.onAttemptEnded()
    })
    this.#inFlight.set(item.key, attempt)
  }

  /** Makes one attempt, and returns the entry to the queue if it is still open. Never rejects. */
  async #attempt(item: QueueItem, known: DeliverableEntry | undefined, cause: AttemptCause): Promise<void> {
    const { journal } = this.#context
    const { clock } = journal
    const { signal } = this.#activity

    try {
      const before = known ?? (await journal.get(item.key))
      if (!before) return
      this.#feedback.countOthersAttempt(before, item)
      if (!isDeliverable(before)) return this.#deliveries.order.groups.observe(before)

      // Another client may have attempted the entry, and set a new backoff.
      const isDelayed = before.version > item.version && before.nextAttemptAtMs > clock.nowMs()
      // An outage may have extended the entry's time since it was queued, in this process or another.
      const isNoLongerUrgent = cause === 'urgent' && getExpiryMs(before) > item.expiryMs
      if (before.attemptsBegun > item.attempts || isDelayed || isNoLongerUrgent) return this.#requeue(before, signal)

      await this.#deliveries.waitUntilOpened(before)
      const beganAtMs = clock.nowMs()
      let isTurnUsed = false as boolean
      const endsTurn = (earlier: JournalEntry): boolean =>
        (isTurnUsed = cause !== 'urgent' && this.#countAsResult(earlier))
      const result = await this.#deliveries.getOrStart(before, { endsTurn }).join({ ...ONE_ATTEMPT, signal })

      const { entry, hasSent } = result
      this.#requeue(entry, signal)
      if (!hasSent && entry.state === 'unknown') this.#listener.onExpired(entry, signal)
      // The delivery has recorded a success itself.
      if (hasSent && !isSettledByResponse(entry)) this.#feedback.recordResult(entry)
      if (hasSent || isTurnUsed || !isDeliverable(entry)) return

      this.#recordUnsent(result, beganAtMs)
      this.#postpone(item, getUnsentDelayMs(entry, result, clock), signal)
    } catch {
      // The failure was emitted as an event.
      this.#postpone(item, cause === 'new' ? MIN_POLL_INTERVAL_MS : POLL_INTERVAL_MS, signal)
    }
  }

  /**
   * In an outage, each write that is tried may be lost, or outlive its key. So a turn tries only one new write.
   *
   * @param earlier a write of the same group, which has just failed in this turn
   * @returns whether that has used the turn
   */
  #countAsResult(earlier: JournalEntry): boolean {
    const isNewDoubt = earlier.attemptsBegun === 1 && this.#context.throttle.isBackingOff('first')
    if (!isNewDoubt && !isStoppedWithoutResult(earlier)) return false

    this.#feedback.recordResult(earlier)
    return true
  }

  #recordUnsent({ isHeld, lacksCredentials }: DeliveryResult, beganAtMs: number): void {
    const { pause } = this.#deliveries
    if (isHeld) {
      // A held entry counts as a failed attempt, so that the throttle paces the tests of the network.
      this.#context.throttle.recordFailure({ beganAtMs, why: 'held' })
      pause.reset()
    } else if (lacksCredentials) this.credentials.recordMissing(pause.responses)
  }

  #requeue(entry: JournalEntry, signal: AbortSignal): void {
    if (isDeliverable(entry) && !signal.aborted) this.#queue.add(entry, this.#context.journal.clock.nowMs())
  }

  /** Requeues an entry that could not be sent. Without the delay, that would be a busy loop. */
  #postpone(item: QueueItem, ms: number, signal: AbortSignal): void {
    const { clock } = this.#context.journal
    const queued = this.#queue.items.get(item.key) ?? item
    const dueAtMs = Math.max(queued.dueAtMs, clock.nowMs() + ms)
    const urgentAtMs = Math.max(queued.urgentAtMs, clock.nowMs() + POLL_INTERVAL_MS / 2)
    if (!signal.aborted) this.#queue.put(clock.nowMs(), { ...queued, dueAtMs, urgentAtMs })
  }
}

/** How long an entry is postponed after its turn has sent nothing. It is 0 if another mechanism already delays it. */
export function getUnsentDelayMs(
  entry: Pick<DeliverableEntry, 'attemptsBegun' | 'nextAttemptAtMs'>,
  { isHeld, lacksCredentials }: Pick<DeliveryResult, 'isHeld' | 'lacksCredentials'>,
  clock: Pick<Clock, 'nowMs' | 'monotonicMs'>,
): number {
  // The throttle paces only held first attempts. A write that got a 429 before the network failed is a retry, and
  // would be read from the journal four times a second.
  if (isHeld && entry.attemptsBegun > 0) return getNextPollMs(clock.monotonicMs()) - clock.monotonicMs()
  if (isHeld || lacksCredentials || entry.nextAttemptAtMs > clock.nowMs()) return 0

  // The device is offline, or another client has the lease.
  return POLL_INTERVAL_MS
}
