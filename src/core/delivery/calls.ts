/**
 * Handles a call: opens its entry (open.ts), delivers it (delivery.ts) and returns the outcome, within the caller's
 * deadline. Below that stand the answers that the journal gives by itself.
 */
import {
  AmbiguousReferenceError,
  ClientClosedError,
  JournalUnavailableError,
  NotCancelableError,
  titleOf,
} from '../errors.ts'
import { advance, glimpseOf, isDeliverable } from '../model/entry.ts'
import type { JournalEntry } from '../model/entry.ts'
import { outcomeOf, queuedOf } from '../model/outcome.ts'
import type { Outcome, Queued } from '../model/outcome.ts'
import { dialectOf, guarded, revisionsOf, tryChange } from './context.ts'
import type { Context } from './context.ts'
import { abortedError, deliver, LAST_LOOK_MS, silentJournal, TAKE_OVER_MS } from './delivery.ts'
import { historyOf, openEntry } from './open.ts'
import type { Call, Opened } from './open.ts'
import { answerOf } from './evidence.ts'
import { firstOf, refuseIncompleteRuntime } from '../runtime.ts'
import { loginHint } from './callers.ts'
import type { Delivered, Patience } from './callers.ts'

/** @throws {ClientClosedError} */
export function refuseIfClosed({ closing, settings }: Context): void {
  if (closing.aborted) throw new ClientClosedError('The client was closed; this call wrote and sent nothing.')
  refuseIncompleteRuntime(settings.fetch)
}

/** @throws {DeliveryAbortedError} the signal has fired already; nothing was done */
export function patienceOf(
  { runtime, settings: { policy } }: Context,
  deadlineMs: number | undefined,
  signal?: AbortSignal,
): Patience {
  if (signal?.aborted) throw abortedError(undefined, false, signal)
  const deadlineAtMs = runtime.monotonicMs() + (deadlineMs ?? policy.deadlineMs)
  return { attempts: policy.maxAttempts, deadlineAtMs, signal, by: 'call' }
}

export class Calls {
  readonly #context: Context
  /** The last call of each name, until it is opened. The next one waits, so that both get one entry and one delivery. */
  readonly #lastOfName = new Map<string, Promise<unknown>>()

  constructor(context: Context) {
    this.#context = context
  }

  /** Delivers a call and waits for its outcome. */
  async answer(call: Call, patience: Patience): Promise<Outcome> {
    const context = this.#context
    const opening = this.#exclusively(call, (opened) => {
      // Join before the next call of this name is opened, so that it finds this delivery.
      const joined =
        opened.kind === 'deliver' ? deliver(context, opened.entry, opened.prepared).join(patience) : undefined
      // The caller may have left. Then nobody else handles a rejection.
      joined?.catch(() => {})
      return { opened, joined }
    })
    const { opened, joined } = await inTime(context, opening, patience)
    const delivered = await joined
    if (delivered) return await outcomeOfDelivered(context, delivered, patience)
    const { entry } = opened
    const looking = answerOf(context, entry)
    const looked = await firstOf(context.runtime, looking, patience.deadlineAtMs, patience.signal)
    if (patience.signal?.aborted) throw abortedError(entry, false, patience.signal)
    return outcomeNow(context, looked ?? entry)
  }

  /** Writes a call down and leaves its delivery to the background. */
  async queue(call: Call, patience: Patience): Promise<Outcome | Queued> {
    const { runtime, settings } = this.#context
    const opening = this.#exclusively(call, (it) => {
      // A caller that left was told that this call sends nothing. A later pass delivers the entry.
      const isThere = !patience.signal?.aborted && runtime.monotonicMs() < patience.deadlineAtMs
      if (it.kind === 'deliver' && isThere) this.#context.queue(it.entry)
      return it
    })
    const { kind, entry } = await inTime(this.#context, opening, patience)
    if (kind === 'answer') return outcomeNow(this.#context, entry)
    return queuedOf(entry, { nowMs: runtime.nowMs(), source: 'journal', durable: settings.store.durable })
  }

  /** Resolves when the openings under way have ended. */
  async opened(): Promise<void> {
    await Promise.all(this.#lastOfName.values())
  }

  /**
   * Opens one call of a name at a time. `then` runs before the next call is opened. If the journal hangs, the next call
   * does not wait for ever.
   */
  async #exclusively<T>(call: Call, then: (opened: Opened) => T): Promise<T> {
    const context = this.#context
    const { runtime } = context
    const { kind, subject } = call.operation
    const name = [kind, subject, call.operationId].map((part) => part?.trim().normalize()).join('\n')
    const before = this.#lastOfName.get(name)
    const mine = (async () => {
      if (before) await firstOf(runtime, before, runtime.monotonicMs() + TAKE_OVER_MS, undefined)
      refuseIfClosed(context)
      const opened = await openEntry(context, call)
      const result = then(opened)
      context.openings.get(opened.entry.key)?.end()
      return result
    })()
    const all = Promise.allSettled([before, mine])
    this.#lastOfName.set(name, all)
    void all.then(() => {
      if (this.#lastOfName.get(name) === all) this.#lastOfName.delete(name)
    })
    return await mine
  }
}

/**
 * Cancels a pending entry.
 *
 * @throws {NotCancelableError} the entry is not pending, or the journal does not hold it
 */
export async function cancelEntry(context: Context, ref: OperationRef): Promise<Outcome> {
  for (;;) {
    const entry = await entryOf(context, ref)
    if (!entry) throw new NotCancelableError('The journal holds no such operation.')
    if (entry.state === 'canceled') return outcomeNow(context, entry)
    if (entry.state !== 'pending') {
      const why = `${titleOf(entry)} is ${entry.state}; only a pending one can be canceled.`
      throw new NotCancelableError(why, { entry: glimpseOf(entry) })
    }
    const canceled = advance(entry, { kind: 'canceled', by: 'caller' }, context.runtime.nowMs())
    if ((await tryChange(context, entry, canceled)).isKept) return outcomeNow(context, canceled)
  }
}

/**
 * Waits for a step of the journal, within the caller's deadline. If the journal answers later, this call still sends
 * nothing.
 *
 * @throws {JournalUnavailableError} the deadline passed
 * @throws {DeliveryAbortedError} the signal fired
 */
export async function inTime<T extends object>(
  context: Context,
  opening: Promise<T>,
  { deadlineAtMs, signal }: Patience,
): Promise<T> {
  const opened = await firstOf(context.runtime, opening, deadlineAtMs, signal)
  if (opened) return opened
  // Events report a later failure; no caller waits for it any more.
  opening.catch(() => {})
  if (signal?.aborted) throw abortedError('opening', false, signal)
  context.events.emit({ type: 'storage-fault', step: 'begin', fault: 'timeout', atMs: context.runtime.nowMs() })
  throw new JournalUnavailableError(
    'The journal did not answer in time. This call sent nothing; the operation may be stored, and sent later.',
    { fault: 'timeout' },
  )
}

/** The outcome for a caller after a delivery. */
export async function outcomeOfDelivered(
  context: Context,
  { entry, hasSent, heardReceiver, isOnRecord }: Delivered,
  { deadlineAtMs }: Patience,
): Promise<Outcome> {
  const { runtime } = context
  if (isDeliverable(entry)) context.notice()
  // Another revision may answer for this one: it was contradicted meanwhile, or another try has paid. If the journal
  // does not answer in time, the caller gets the state known here. A receipt stays true; others may be out of date.
  const isReceipt = entry.state === 'succeeded' || entry.state === 'accepted'
  const soonMs = runtime.monotonicMs() + LAST_LOOK_MS
  const untilMs = isReceipt ? Math.max(deadlineAtMs, soonMs) : soonMs
  if (entry.revision > 1 || (!isReceipt && dialectOf(context, entry)?.takesByName)) {
    const looking = decidingRevision(context, entry).catch(() => undefined)
    const looked = await firstOf(
      runtime,
      looking.then((deciding) => ({ deciding })),
      untilMs,
      undefined,
    )
    if (looked?.deciding) return outcomeNow(context, looked.deciding)
    // Another process may have begun to send it, so "not sent" is not certain.
    if (!looked && entry.state === 'pending') throw silentJournal(entry, hasSent)
  }
  const said = outcomeNow(context, entry, heardReceiver ? 'receiver' : 'journal', hintOf(context, entry))
  return isOnRecord ? said : { ...said, durable: false }
}

// -------------------------------------------------------------------------------------------- answers from the journal

/** Names an operation, or one revision of it by its key. */
export type OperationRef =
  | {
      readonly kind: string
      readonly operationId: string
      readonly subject?: string | undefined
      readonly revision?: number | undefined
    }
  | { readonly key: string }

/**
 * The entry that a reference means; without `revision` the latest.
 *
 * @throws {AmbiguousReferenceError} the reference fits several subjects
 */
export async function entryOf(context: Context, ref: OperationRef): Promise<JournalEntry | undefined> {
  const { settings, store } = context
  if ('key' in ref) {
    const entry = await guarded(context, 'read', () => store.get(settings.endpoint, ref.key))
    return entry?.scope === settings.scope ? entry : undefined
  }
  const { kind, revision } = ref
  const here = await historyOf(context, ref)
  const subjects = [...new Set(here.map((entry) => entry.subject))]
  if (subjects.length > 1) {
    throw new AmbiguousReferenceError(
      `The journal holds this ${kind} for ${subjects.length} subjects; pass one as subject.`,
      subjects,
    )
  }
  return revision === undefined
    ? here.toSorted((one, other) => one.revision - other.revision).at(-1)
    : here.find((entry) => entry.revision === revision)
}

/** The outcome of an entry at this moment. */
export function outcomeNow(
  context: Context,
  entry: JournalEntry,
  source: 'journal' | 'receiver' = 'journal',
  hint?: string,
): Outcome {
  const { runtime, settings } = context
  return outcomeOf(entry, {
    nowMs: runtime.nowMs(),
    source,
    durable: settings.store.durable,
    hint: loginHint(context, entry) ?? hint,
  })
}

/**
 * The revision that answers for the whole operation instead of this one, if any. A contradicted revision comes first. A
 * succeeded one answers for an entry that is still deliverable, that was stopped by this success, or whose refusal was
 * about one try only. If such a refusal says nothing about earlier tries, or this one was not sent yet, an earlier try that
 * may have worked answers.
 */
export async function decidingRevision(context: Context, of: JournalEntry): Promise<JournalEntry | undefined> {
  const revisions = await revisionsOf(context, of)
  const isOfOneTry = of.state === 'rejected' && of.rejection.ofOneTry === true
  const isStopped =
    (of.state === 'canceled' && of.by === 'superseded') || (of.state === 'unknown' && of.reason === 'superseded')
  const mayHaveWorked = (other: JournalEntry): boolean =>
    other.state === 'sending' || other.state === 'unknown' || (isOfOneTry && other.state === 'accepted')
  return (
    revisions.find((other) => other.contradiction !== null) ??
    (isStopped || isOfOneTry || isDeliverable(of)
      ? revisions.find((other) => other.state === 'succeeded')
      : undefined) ??
    (of.state === 'pending' || (isOfOneTry && !of.rejection.behindKey) ? revisions.find(mayHaveWorked) : undefined)
  )
}

/** The outcome of an operation, over all its revisions. */
export async function outcomeOfAll(context: Context, entry: JournalEntry): Promise<Outcome> {
  return outcomeNow(context, (await decidingRevision(context, entry)) ?? entry)
}

/** The outcome that the journal holds for a reference; `undefined` if it holds none. */
export async function outcomeFound(context: Context, ref: OperationRef): Promise<Outcome | undefined> {
  const entry = await entryOf(context, ref)
  if (!entry) return undefined
  const deciding = await decidingRevision(context, entry)
  // A caller that names a revision gets the outcome of that revision, unless the operation is contradicted.
  const isCertain = 'key' in ref || ref.revision !== undefined
  return outcomeNow(context, deciding && (deciding.contradiction || !isCertain) ? deciding : entry)
}

/** A hint for the developer when an entry has no reply yet. */
export function hintOf({ runtime, settings }: Context, entry: JournalEntry): string | undefined {
  const { networkCode, status, why } = entry.attempts.at(-1) ?? {}
  if (why === 'redirect') {
    return `The server answered with a redirect${status ? ` (${status})` : ''}, which is never followed: check baseUrl.`
  }
  if (networkCode) return `The last attempt had no reply: ${networkCode}.`
  if (why && status) return `The last reply was not clear: ${why} (${status}).`
  const origin = runtime.origin()
  const isNetworkOnly = entry.attempts.length > 1 && entry.attempts.every((attempt) => attempt.why === 'network')
  if (origin === undefined || !isNetworkOnly || settings.baseUrl.startsWith(`${origin}/`)) return undefined
  return `No attempt had a reply. Check with probeReceiver that the receiver allows this page, and ${entry.request.keyHeader.name} in Access-Control-Allow-Headers.`
}
