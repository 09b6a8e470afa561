/**
 * Lets the newest write of a group (group.ts) arrive last.
 *
 * Most meters only add up, and must not pay for that. So only the newest write waits, and never for a retry: it gives the
 * earlier ones an attempt each, and is then sent whatever has become of them. To a scheduler, that is a slow attempt.
 * Do not send a group one write at a time. A busy customer's backlog would then grow faster than a cron job sends it.
 */
import { runDetached } from '#async-context'
import { raceDeadline } from '../../async.ts'
import { isDevice } from '../../device.ts'
import { getExpiryMs, isDeliverable, isSettledByResponse, isStoppedWithoutResult } from '../../model/entry/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../../model/entry/entry.ts'
import type { Journal } from '../../journal/journal.ts'
import type { WriteContext } from '../context.ts'
import type { DeliveryResult, Waiters } from '../waiters.ts'
import { OpenGroups } from './open-groups.ts'
import type { Group, OpenWrite } from './open-groups.ts'

/** How long the newest write waits for one earlier write. A call waits this long for all of them. */
const MAX_WAIT_MS = 3000
/** Requests that begin this far apart seldom overtake each other. It is the wait of a caller who may leave at any time. */
const HEAD_START_MS = 200
const CANCEL_GRACE_MS = 100
/** Earlier writes that still hang after their wait do not count toward `concurrency`. With this many, nothing waits. */
const MAX_HANGING = 8
/** How long `close()` lets a write get its credentials and store its attempt, after its wait. */
const MAX_SEND_MS = 1000
const CLOSE_POLL_MS = 10

type AttemptOnce = (entry: DeliverableEntry) => Promise<Pick<DeliveryResult, 'entry' | 'hasSent'>>

/** An earlier write that has failed, was not sent, or still hangs. */
interface Obstacle {
  readonly write: OpenWrite
  /** Set if an attempt has just failed. */
  readonly failed?: JournalEntry | undefined
}

export class WriteOrder {
  readonly groups: OpenGroups
  readonly journal: Journal
  /** The writes that have had to wait, until their requests are sent. */
  readonly waits: Set<OrderWait> = new Set()
  /** How long all waits have taken together. */
  waitedMs = 0
  /** Whether the last write of any group has stopped without a result, as each does behind a broken gateway. */
  areWritesStopping = false
  /** Set by `close()`: when all waits end, in monotonic time. */
  endsAtMs: number = Infinity
  /** Since when each earlier write has been awaited, in monotonic time, oldest first. */
  readonly #awaited = new Map<string, number>()
  readonly #attemptOnce: AttemptOnce

  constructor(context: WriteContext, attemptOnce: AttemptOnce) {
    this.groups = new OpenGroups(context)
    this.journal = context.journal
    this.#attemptOnce = attemptOnce
  }

  get areManyHanging(): boolean {
    const sinceMs = [...this.#awaited.values()][MAX_HANGING - 1] ?? Infinity
    return this.journal.clock.monotonicMs() >= sinceMs + MAX_WAIT_MS
  }

  /** @returns `undefined` if the entry belongs to no group */
  createWait(entry: JournalEntry, waiters: Waiters): OrderWait | undefined {
    const groupId = this.groups.getId(entry)
    return groupId === undefined ? undefined : new OrderWait(this, groupId, waiters)
  }

  /** Call it when `close()` begins. All waits then end within `ms`. */
  shortenWaits(ms: number): void {
    const endsAtMs = this.journal.clock.monotonicMs() + Math.min(MAX_WAIT_MS, ms)
    this.endsAtMs = Math.min(this.endsAtMs, endsAtMs)
    for (const wait of this.waits) wait.interrupt()
  }

  /**
   * Call it after `shortenWaits`. Without their waits, the newest writes would be in flight by now, and so would the queued
   * writes whose slots they have held. So this lets the client go on until those are sent.
   *
   * @param isSending whether background delivery is still working through its queue
   * @returns `undefined` if there is nothing to wait for
   */
  catchUp(withinMs: number, isSending: () => boolean): Promise<void> | undefined {
    const { clock, closing } = this.journal
    const beganAtMs = clock.monotonicMs()
    const untilMs = Math.min(this.endsAtMs + MAX_SEND_MS, beganAtMs + withinMs / 2)

    const isBehind = (): boolean => {
      const nowMs = clock.monotonicMs()
      if (nowMs >= untilMs || closing.aborted) return false
      return this.waits.size > 0 || (nowMs < beganAtMs + this.waitedMs && isSending())
    }
    const poll = async (): Promise<void> => {
      while (isBehind()) await clock.sleep(CLOSE_POLL_MS, closing)
    }
    return isBehind() ? poll() : undefined
  }

  /** Gives an earlier write one attempt, or waits for the one that it has in flight. */
  async send(write: OpenWrite): Promise<Obstacle | 'ended'> {
    const { clock, closing, owner } = this.journal
    const before = await this.journal.get(write.key)
    if (before) this.groups.observe(before)
    else write.isPassed = true
    if (!before || !isDeliverable(before)) return 'ended'

    // A device's user may leave at any moment, so the last value does not wait for a response.
    const last = before.attempts.at(-1)
    if (isDevice() && last && !last.result && before.claim?.owner === owner) {
      const sentAtMs = Math.max(last.beganAtMs, write.waitedUntilMs ?? 0)
      const leftMs = Math.min(HEAD_START_MS, sentAtMs + HEAD_START_MS - clock.nowMs())
      if (leftMs > 0) await clock.sleep(leftMs, closing)
      return 'ended'
    }

    // A caller who has just got `deferred` may be canceling the write, which fails once it is in flight.
    const graceMs = before.state === 'pending' ? (last?.endedAtMs ?? 0) + CANCEL_GRACE_MS - clock.nowMs() : 0
    if (graceMs > 0) await clock.sleep(Math.min(graceMs, CANCEL_GRACE_MS), closing)
    if (closing.aborted) return 'ended'

    if (!this.#awaited.has(write.key)) this.#awaited.set(write.key, clock.monotonicMs())
    const { entry, hasSent } = await this.#attemptOnce(before).finally(() => this.#awaited.delete(write.key))

    // A write that stops without a result may mean an outage, which would stop the others too.
    const hasEnded = hasSent ? isSettledByResponse(entry) : !isDeliverable(entry) && !isStoppedWithoutResult(entry)
    return hasEnded ? 'ended' : { write, failed: hasSent ? entry : undefined }
  }
}

/** One delivery's wait for the earlier writes of its group. */
export class OrderWait {
  /** Whether to call `sendEarlier` before the next attempt. */
  isDue = true
  #obstacle: Obstacle | undefined
  /** How long earlier calls of `sendEarlier` have taken. */
  #spentMs = 0
  /** When the current wait ends, in monotonic time. */
  #untilMs = Infinity
  readonly #order: WriteOrder
  readonly #groupId: string
  readonly #waiters: Waiters

  constructor(order: WriteOrder, groupId: string, waiters: Waiters) {
    this.#order = order
    this.#groupId = groupId
    this.#waiters = waiters
  }

  /**
   * If the entry is its group's newest, sends the earlier writes, one at a time, until one fails. Never rejects.
   *
   * @returns `undefined` if there is nothing to wait for, and otherwise the earlier write whose attempt has failed, if any
   */
  sendEarlier(entry: JournalEntry): Promise<JournalEntry | undefined> | undefined {
    const { groups, journal, waits } = this.#order
    this.isDue = false
    if (!groups.reading && this.#listEarlier(entry).length === 0) return undefined

    const beganAtMs = journal.clock.monotonicMs()
    this.#untilMs = Infinity
    waits.add(this)

    return this.#sendEach(entry).then((obstacle) => {
      const ms = journal.clock.monotonicMs() - beganAtMs
      this.#spentMs += ms
      this.#order.waitedMs += ms
      this.#obstacle = obstacle
      return obstacle?.failed
    })
  }

  /** Makes the wait check its end again. */
  interrupt(): void {
    this.#waiters.notifyChanged()
  }

  /** Call it when the entry's request is sent. */
  markSent(): void {
    this.#order.waits.delete(this)
  }

  /** Call it when the delivery has ended. */
  end(entry: JournalEntry): void {
    if (this.#obstacle && isSettledByResponse(entry)) this.#obstacle.write.isPassed = true
    if (!isDeliverable(entry) && entry.attemptsBegun > 0) this.#order.areWritesStopping = isStoppedWithoutResult(entry)
    this.#order.groups.observe(entry)
    this.markSent()
  }

  /** Returns the writes that the entry has to wait for. There are none unless it is the newest. */
  #listEarlier(entry: JournalEntry): OpenWrite[] {
    const writes = this.#order.groups.find(this.#groupId)?.writes ?? []
    const last = writes.at(-1)
    // The schedulers hold their backlog back while writes are stopping, and calls must not feed it into that outage.
    if (!last || (this.#order.areWritesStopping && this.#waiters.hasCall)) return []

    const isNewCall = this.#waiters.hasCall && writes.every(({ key }) => key !== entry.key)
    const isNewest = isNewCall ? last.namedAtMs <= entry.namedAtMs : last.key === entry.key
    return isNewest ? writes.filter(({ key, isPassed }) => key !== entry.key && !isPassed) : []
  }

  async #sendEach(entry: JournalEntry): Promise<Obstacle | undefined> {
    const order = this.#order
    const { groups } = order
    if (groups.reading) {
      groups.observe(entry)
      await this.#waitFor(groups.reading, entry)
    }

    const earlier = this.#listEarlier(entry)
    if (earlier.length === 0) return undefined

    // A call joins its group once it waits. Otherwise all calls behind one write would be released together, and race.
    groups.observe(entry)
    const group = groups.find(this.#groupId) as Group
    const own = group.writes.at(-1) as OpenWrite
    let isNewest = true as boolean
    const stopWaiting = (): void => {
      group.onNewer = undefined
      own.waitedUntilMs = order.journal.clock.nowMs()
    }
    group.onNewer = () => {
      stopWaiting()
      isNewest = false
      this.#untilMs = 0
      this.interrupt()
    }

    try {
      for (const write of earlier) {
        if (this.#getLeftMs(entry) <= 0 || order.areManyHanging) break

        // The earlier write's `credentials` and `onSettled` must not see this caller's tenant or transaction.
        const sending = runDetached(() => order.send(write)).catch(() => ({ write }))
        const result = await this.#waitFor(sending, entry)
        if (result !== 'ended' && isNewest) return result ?? { write }
      }
      return undefined
    } finally {
      if (isNewest) stopWaiting()
    }
  }

  /** @returns `undefined` if the work has taken too long */
  async #waitFor<T extends string | object>(work: Promise<T>, entry: JournalEntry): Promise<T | undefined> {
    const { clock } = this.#order.journal
    const stepEndsAtMs = clock.monotonicMs() + MAX_WAIT_MS

    for (;;) {
      const untilMs = Math.min(stepEndsAtMs, clock.monotonicMs() + this.#getLeftMs(entry))
      const { changed } = this.#waiters
      const result = await raceDeadline(clock, work, untilMs, changed)
      if (result !== undefined || !changed.aborted) return result
    }
  }

  /** The write keeps half of its time for itself, and a call nine tenths. A repeated call can join at any moment. */
  #getLeftMs(entry: JournalEntry): number {
    const { endsAtMs, journal } = this.#order
    const waiters = this.#waiters
    const nowMs = journal.clock.monotonicMs()
    if (!waiters.hasAny) return 0

    const ownMs = Math.min(waiters.deadlineAtMs - nowMs, getExpiryMs(entry) - journal.clock.nowMs())
    const callMs = Math.min(ownMs / 10, waiters.hasCallWithSignal ? HEAD_START_MS : MAX_WAIT_MS) - this.#spentMs
    this.#untilMs = Math.min(this.#untilMs, endsAtMs, nowMs + (waiters.hasCall ? callMs : ownMs / 2))
    return this.#untilMs - nowMs
  }
}
