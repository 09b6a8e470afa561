/**
 * The delivery of one entry. A client has one delivery for each entry: calls, background delivery and `resume()` join
 * it.
 *
 * It asks `moveOf` (core/model/move.ts) for the next move, makes it, and asks again, until the begin of an attempt is
 * stored. Then it sends the request and records the reply. A move that has to wait ends the turn. p-retry starts the next
 * one after the wait.
 *
 * If the process crashes before the begin, the entry is unchanged. If it crashes after the begin, the attempt has no
 * reply, and the next process sends again under the same key.
 */
import pRetry from 'p-retry'
import { DeliveryAbortedError, JournalUnavailableError, titleOf } from '../errors.ts'
import { advance, glimpseOf, isDeliverable, isWindowOver, spentAttemptOf, windowEndsAtMs } from '../model/entry.ts'
import type { DeliverableEntry, EntryEvent, JournalEntry } from '../model/entry.ts'
import { moveOf } from '../model/move.ts'
import type { Move, Situation } from '../model/move.ts'
import { factsOf } from '../model/verdict.ts'
import { followingOf, send, tellEnded, verdictOf } from './following.ts'
import type { Heard } from './following.ts'
import { dialectOf, emitAbout, reasonOf, reread, tryChange } from './context.ts'
import type { Context, StepDetails } from './context.ts'
import type { AtHand, Delivered, Patience } from './callers.ts'
import { settledByLookUp } from './evidence.ts'
import { claimFrom, credentialsFor, isHolderGone, situationOf, tellHeld, Waiters } from './callers.ts'
import { firstOf } from '../runtime.ts'

/** Results of opening the entry that its first attempt can use. */
export interface Prepared {
  /** Headers of the first attempt, if the commit that created the entry began it too. */
  readonly begunWith?: Readonly<Record<string, string>> | undefined
  /** Credentials that are requested already. */
  readonly credentials?: Promise<AtHand> | undefined
}

/** Pauses between reads of the entry while another client works on it. */
const POLL_MS = { first: 25, most: 500 }
/** A caller waits this long for the client or process at work on the entry, then goes on itself. The key stays the same. */
export const TAKE_OVER_MS = 3000
/** An offline page checks the network this often, because some browsers send no `online` event. */
const OFFLINE_LOOK_MS = 1000
/** An attempt must leave within this time after its begin. Later, it is taken back. */
const LEAVES_WITHIN_MS = 30_000
/** After its deadline, a caller waits at most this long to read the entry again. */
export const LAST_LOOK_MS = 250

/** Thrown by a turn that has to wait. `#wait` waits, then p-retry starts the next turn. */
class NotYet extends Error {
  declare readonly cause: Wait
}

interface Wait {
  readonly until: (Move & { kind: 'wait' })['until']
  readonly waitMs: number
  /** Ends the wait. Taken when the wait was decided, so that no caller who joins or leaves since is missed. */
  readonly nudge: AbortSignal
}

/** Joins the delivery of an entry, or starts it. */
export function deliver(context: Context, entry: DeliverableEntry, prepared: Prepared = {}): Delivery {
  const { deliveries } = context
  const delivery = deliveries.get(entry.key) ?? new Delivery(context, entry, prepared)
  deliveries.set(entry.key, delivery)
  return delivery
}

export class Delivery {
  /** Resolves when the delivery has ended, including its request in flight. Never rejects. */
  readonly ended: Promise<void>
  readonly #done: Promise<void>
  readonly #context: Context
  readonly #waiters: Waiters
  #entry: JournalEntry
  #prepared: Prepared
  #attemptsMade = 0
  /** Attempts with an `attempt-began` event, including those that never left. */
  #attemptsTold = 0
  /** Replies with a clear verdict. */
  #wordsHeard = 0
  /** The entry with its new receipt, until the journal has stored it. */
  #withReceipt: JournalEntry | undefined
  /** When the next attempt may begin, in monotonic time. `undefined`: when the receiver allows it. */
  #dueAtMonotonicMs: number | undefined
  /** The wait for another client that works on the entry. */
  #heldUp: { readonly sinceMonotonicMs: number; readonly pollMs: number } | undefined
  /** Others may have changed the entry during a wait: canceled it, or settled it. */
  #mayHaveChanged = false

  constructor(context: Context, entry: DeliverableEntry, prepared: Prepared) {
    this.#context = context
    this.#entry = entry
    this.#prepared = prepared
    this.#waiters = new Waiters(context.runtime, context.closing)
    this.#done = this.#run()
    this.ended = this.#end()
  }

  /** Ends the current wait, so that the delivery notices `close()`. */
  nudge(): void {
    this.#waiters.nudgeAll()
  }

  /**
   * Waits for the delivery, as long as the caller allows. A caller that leaves does not stop it for the others.
   *
   * @throws {DeliveryAbortedError} the signal fired
   * @throws {JournalUnavailableError} the journal failed
   */
  async join(patience: Patience): Promise<Delivered> {
    const { signal } = patience
    const before = { made: this.#attemptsMade, heard: this.#wordsHeard }
    const hasSent = (): boolean => this.#attemptsMade > before.made
    await this.#waiters.wait(this.#done, patience, this.#attemptsMade)
    if (signal?.aborted) throw abortedError(this.#entry, hasSent(), signal)
    // Another client may have sent, settled or canceled the entry meanwhile. "May have been sent" stays true, but "certainly
    // not sent" needs a fresh read.
    const isUnsure = this.#entry.state === 'pending' || (isDeliverable(this.#entry) && !hasSent())
    if (isUnsure && !this.#withReceipt) await this.#lookAgain(hasSent(), signal)
    return {
      entry: this.#withReceipt ?? this.#entry,
      isOnRecord: this.#withReceipt === undefined,
      hasSent: hasSent(),
      heardReceiver: this.#wordsHeard > before.heard,
    }
  }

  async #lookAgain(sentByThisCall: boolean, signal: AbortSignal | undefined): Promise<void> {
    const { runtime } = this.#context
    const looked = this.#reload().then(() => true)
    const isSeen = await firstOf(runtime, looked, runtime.monotonicMs() + LAST_LOOK_MS, signal)
    if (isSeen || this.#entry.state !== 'pending') return
    throw silentJournal(this.#entry, sentByThisCall)
  }

  // ------------------------------------------------------------------------------------------------------- the loop

  async #run(): Promise<void> {
    // Start a moment later, so that the first caller has joined before the delivery looks for callers.
    await Promise.resolve()
    await pRetry(() => this.#turn(), {
      // The callers limit the attempts.
      retries: Infinity,
      minTimeout: 0,
      shouldRetry: ({ error }) => error instanceof NotYet && this.#wait(error.cause),
    })
  }

  /**
   * Goes on until the delivery is over.
   *
   * @throws {NotYet} it has to wait first
   */
  async #turn(): Promise<void> {
    try {
      if (this.#mayHaveChanged && this.#waiters.isWanted) await this.#reload()
      this.#mayHaveChanged = false
      let goesOn = true
      while (goesOn) goesOn = await this.#attemptOnce()
      this.#leave()
    } catch (error) {
      if (!(error instanceof NotYet)) this.#leave()
      throw error
    }
  }

  /** @returns whether the delivery goes on */
  async #attemptOnce(): Promise<boolean> {
    const { arrivals } = this.#waiters
    const { begunWith } = this.#prepared
    this.#prepared = { credentials: this.#prepared.credentials }
    const headers = begunWith ?? (await this.#begin())
    const sent = headers && isDeliverable(this.#entry) ? await this.#attempt(this.#entry, headers) : 'not-sent'
    if (sent !== 'not-sent') return sent === 'again'
    // A caller joined during a turn that sent nothing, or has opened the canceled entry again. Go on for it.
    const isCanceled = this.#entry.state === 'canceled'
    if (isCanceled) await this.#reload()
    const hasJoined = isCanceled || this.#waiters.arrivals > arrivals
    const goesOn = hasJoined && isDeliverable(this.#entry) && this.#waiters.allows(this.#attemptsMade, 0)
    this.#dueAtMonotonicMs = undefined
    this.#heldUp = undefined
    if (!goesOn) this.#leave()
    return goesOn
  }

  /**
   * Nobody can join any more. Called in the tick in which the delivery decides to end, so that the next caller starts a
   * new one.
   */
  #leave(): void {
    const { deliveries } = this.#context
    const entry = this.#withReceipt ?? this.#entry
    if (deliveries.get(entry.key) !== this) return
    deliveries.delete(entry.key)
    if (this.#attemptsTold === 0) return
    emitAbout(this.#context, entry, {
      type: 'delivery-ended',
      state: entry.state,
      ...reasonOf(entry),
      attempts: this.#attemptsTold,
    })
  }

  async #end(): Promise<void> {
    const { underWay } = this.#context
    underWay.add(this)
    try {
      await this.#done
      // Release our claim. Otherwise others would wait until it expires.
      const isOurs = isDeliverable(this.#entry) && this.#entry.claim?.owner === this.#context.owner()
      if (isOurs) await this.#commit('record', { kind: 'released' })
    } catch {
      // The callers got the error, and an event reported it.
    }
    underWay.delete(this)
  }

  // --------------------------------------------------------------------------------------------- before the attempt

  /**
   * Makes all moves before an attempt, up to its stored begin.
   *
   * @returns the fresh headers of the attempt; `undefined` if none may begin now
   * @throws {NotYet} a wait comes first
   */
  async #begin(): Promise<Readonly<Record<string, string>> | undefined> {
    const { runtime } = this.#context
    let login: AtHand | undefined
    for (;;) {
      const at = await this.#situation(login)
      if (!this.#waiters.isWanted) return undefined
      const move = moveOf(this.#entry, at)
      switch (move.kind) {
        case 'rest':
          return undefined
        case 'change':
          await this.#change(move.event)
          break
        case 'wait':
          if (move.until !== 'due' && !this.#waiters.isAnyPatient) return undefined
          // The next turn asks for credentials again, because they may expire during the wait.
          throw new NotYet('', {
            cause: { until: move.until, waitMs: at.waitMs, nudge: this.#waiters.nudge } satisfies Wait,
          })
        case 'ask-for-credentials':
          login = await (this.#prepared.credentials ?? credentialsFor(this.#context, this.#entry))
          this.#prepared = {}
          break
        case 'send': {
          const claim = claimFrom(this.#context, runtime.nowMs())
          const isBegun = await this.#commit('begin', { kind: 'began', claim })
          this.#heldUp = undefined
          if (isBegun && login && 'headers' in login) return login.headers
          // Another client has changed the entry.
          login = undefined
        }
      }
    }
  }

  async #situation(login: AtHand | undefined): Promise<Situation> {
    const { runtime } = this.#context
    const isClaimVoid = this.#isTakenOver() || (await isHolderGone(this.#context, this.#entry, this.#details))
    const at = await situationOf(this.#context, this.#entry, this.#details)
    const dueMs = (this.#dueAtMonotonicMs ?? 0) - runtime.monotonicMs()
    // Another client may have heard a longer `Retry-After`.
    const waitMs = Math.max(0, dueMs, isDeliverable(this.#entry) ? this.#entry.notBeforeMs - at.nowMs : 0)
    return {
      ...at,
      isClaimVoid,
      waitMs,
      isWanted: this.#waiters.allows(this.#attemptsMade, waitMs),
      login: login && ('held' in login ? login.held : 'at-hand'),
    }
  }

  /**
   * Whether a caller has waited long enough for the client that claims the entry. That client may have crashed, and a
   * second request under the same key is harmless. Without a key, the claim has to expire first.
   */
  #isTakenOver(): boolean {
    if (!this.#heldUp || !this.#entry.keyed || !this.#waiters.isAnyCall) return false
    return this.#context.runtime.monotonicMs() >= this.#heldUp.sinceMonotonicMs + TAKE_OVER_MS
  }

  /**
   * Waits between two turns, until the time has come or the callers change.
   *
   * @returns `true`: the next turn may start
   */
  async #wait({ until, waitMs, nudge }: Wait): Promise<true> {
    const { runtime } = this.#context
    let ms = OFFLINE_LOOK_MS
    this.#mayHaveChanged = true
    if (until !== 'free') this.#heldUp = undefined
    if (until === 'due') {
      this.#dueAtMonotonicMs ??= runtime.monotonicMs() + waitMs
      // Another client's attempt may still be answered, so read the entry again during the wait.
      this.#mayHaveChanged = this.#entry.attempts.some((attempt) => attempt.result === 'unrecorded')
      ms = this.#mayHaveChanged ? Math.min(waitMs, POLL_MS.most) : waitMs
    } else if (until === 'free') {
      const { sinceMonotonicMs = runtime.monotonicMs(), pollMs = POLL_MS.first } = this.#heldUp ?? {}
      this.#heldUp = { sinceMonotonicMs, pollMs: Math.min(pollMs * 2, POLL_MS.most) }
      ms = pollMs
    }
    // A page that wakes up or comes online looks again.
    const stop = runtime.onWake(() => this.nudge())
    await runtime.sleep(ms, nudge)
    stop()
    return true
  }

  /** Ends the entry if it has expired. */
  async #endIfOver(): Promise<void> {
    for (;;) {
      const move = moveOf(this.#entry, { ...(await this.#situation(undefined)), isWanted: false })
      if (move.kind !== 'change') return
      await this.#change(move.event)
    }
  }

  // ---------------------------------------------------------------------------------------------------- the attempt

  async #attempt(
    of: DeliverableEntry,
    freshHeaders: Readonly<Record<string, string>>,
  ): Promise<'again' | 'over' | 'not-sent'> {
    const { runtime, definitions } = this.#context
    const dialect = dialectOf(this.#context, of)
    const definition = definitions.get(of.kind)
    if (!dialect || !definition || of.request.body === null) return 'not-sent'
    const attempt = of.attemptsBegun
    const beganAtMs = runtime.monotonicMs()
    this.#attemptsTold += 1
    // Counted now, so that this attempt is none of a caller that joins later.
    this.#attemptsMade += 1
    emitAbout(this.#context, of, { type: 'attempt-began', attempt, windowEndsAtMs: windowEndsAtMs(of) })
    // Browsers limit the bytes of `keepalive` requests, and other scripts share the limit. A request beyond it fails like a
    // lost connection. So after a lost connection, the next attempt does without `keepalive`.
    const mayOutlive = of.attempts.at(-2)?.why !== 'network'
    const mayLeave = (): boolean => this.#mayLeave(of)
    const spent = spentAttemptOf(of)
    const keyHeader = spent ? dialect.keyHeader(`${of.key}.${spent}`) : of.request.keyHeader
    const request = { ...of.request, keyHeader: of.keyed ? keyHeader : null }
    const reply = await send(this.#context, { request, freshHeaders, mayOutlive, mayLeave })
    if (reply === 'not-sent') {
      await this.#takeBack(attempt, runtime.monotonicMs() - beganAtMs)
      return 'not-sent'
    }
    const verdict = verdictOf(reply, dialect, definition, of)
    const next = await this.#record({ attempt, reply, verdict }, runtime.monotonicMs() - beganAtMs)
    if (this.#entry.state === 'unknown' && this.#entry.reason === 'already-exists' && dialect.lookUp) {
      // The receiver knows the operation, but did not send its result. If the look-up fails, `resume()` asks again.
      this.#entry = await settledByLookUp(this.#context, this.#entry).catch(() => this.#entry)
    }
    return next
  }

  /**
   * Asked just before the first byte leaves. The page or process may have been frozen since the begin, and another
   * client may have sent or settled the entry meanwhile. Then the attempt is taken back.
   */
  #mayLeave(of: DeliverableEntry): boolean {
    const nowMs = this.#context.runtime.nowMs()
    const isFresh = nowMs < (of.attempts.at(-1)?.beganAtMs ?? 0) + LEAVES_WITHIN_MS
    return this.#waiters.isWanted && isFresh && of.claim !== null && !isWindowOver(of, nowMs)
  }

  async #takeBack(attempt: number, durationMs: number): Promise<void> {
    this.#attemptsMade -= 1
    const timing = { nextAttemptAtMs: this.#context.runtime.nowMs(), notBeforeMs: 0 }
    try {
      await this.#write({ kind: 'not-sent', attempt, reason: 'not-yet-tried', timing, claim: null })
    } finally {
      tellEnded(this.#context, this.#entry, attempt, {}, durationMs)
    }
    await this.#endIfOver()
  }

  /** Records the reply to an attempt and the next step. */
  async #record(heard: Heard, durationMs: number): Promise<'again' | 'over'> {
    const { runtime } = this.#context
    const { attempt, reply, verdict } = heard
    const next = followingOf(this.#context, this.#entry, heard, this.#attemptsMade)
    const waitMs = next.nextAttemptAtMs - runtime.nowMs()
    const isAnother = (): boolean => next.mayGoOn && this.#waiters.allows(this.#attemptsMade, waitMs)
    if (verdict.kind !== 'unclear') this.#wordsHeard += 1
    // A receipt stays true even if the journal fails. So the caller gets it, and `resume()` sends again under the same
    // key. Any other verdict may change by that, so the caller gets the journal's error instead.
    this.#withReceipt = next.withReceipt
    try {
      await this.#write(next.eventOf(isAnother()))
      this.#withReceipt = undefined
    } catch (fault) {
      if (next.withReceipt) return 'over'
      throw fault
    } finally {
      tellEnded(this.#context, this.#entry, attempt, factsOf(reply), durationMs)
    }
    if (!isDeliverable(this.#entry)) return 'over'
    const { nextAttemptAtMs } = this.#entry
    const goesOn = isAnother()
    const by = goesOn ? 'call' : 'background'
    emitAbout(this.#context, this.#entry, { type: 'retry-scheduled', by, nextAttemptAtMs })
    if (goesOn) this.#dueAtMonotonicMs = runtime.monotonicMs() + waitMs
    else this.#leave()
    return goesOn ? 'again' : 'over'
  }

  // ---------------------------------------------------------------------------------------------------- the journal

  readonly #details = (): StepDetails => ({ sentByThisCall: this.#attemptsMade > 0, entry: this.#entry })

  /** Reads the entry as others left it. */
  async #reload(): Promise<void> {
    const read = await reread(this.#context, this.#entry, this.#details)
    // A slow read may arrive after a later change.
    if (read.version > this.#entry.version) this.#entry = read
  }

  /** Changes the entry. If another client was faster, writes nothing and takes over its version. */
  async #commit(name: 'begin' | 'record', event: EntryEvent): Promise<boolean> {
    const next = advance(this.#entry, event, this.#context.runtime.nowMs())
    const result = await tryChange(this.#context, this.#entry, next, name, this.#details)
    this.#entry = result.entry
    return result.isKept
  }

  /** Records an event. If another client was faster, tries again on its version. */
  async #write(event: EntryEvent): Promise<void> {
    while (!(await this.#commit('record', event))) {
      // Each failed commit means that another client's change succeeded, so this loop ends.
    }
  }

  async #change(event: EntryEvent): Promise<void> {
    const isKept = await this.#commit('record', event)
    // Emitted after the commit, so that a listener finds the change in the journal.
    if (isKept && event.kind === 'held') tellHeld(this.#context, this.#entry)
  }
}

/** The journal is silent, and another client may have sent the entry meanwhile. */
export function silentJournal(entry: JournalEntry, sentByThisCall: boolean): JournalUnavailableError {
  const why = 'The journal did not answer in time. Call again for the outcome.'
  return new JournalUnavailableError(why, { fault: 'timeout', sentByThisCall, entry: glimpseOf(entry) })
}

export function abortedError(
  of: JournalEntry | 'opening' | undefined,
  sentByThisCall: boolean,
  signal: AbortSignal,
): DeliveryAbortedError {
  const entry = typeof of === 'object' ? of : undefined
  return new DeliveryAbortedError(
    entry
      ? `${titleOf(entry)} is not canceled, only the wait was aborted; it is ${entry.state}.`
      : of
        ? 'The call was aborted. It sent nothing; the operation may be stored, and sent later.'
        : 'The call was aborted; it wrote and sent nothing.',
    { sentByThisCall, entry: entry && glimpseOf(entry), cause: signal.reason },
  )
}
