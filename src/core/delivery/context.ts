/**
 * The context that the parts of the engine share, and the steps of the journal: read, insert, change. Each step ends in
 * time, and each change is told as an event.
 */
import { JournalUnavailableError, mustBe, UnreachableError } from '../errors.ts'
import type { Dialect } from '../receiver/dialect.ts'
import type { AboutEntry, BillingEvent, Events, StateReason } from '../events.ts'
import { advance, glimpseOf, windowEndsAtMs } from '../model/entry.ts'
import type { DeliverableEntry, JournalEntry } from '../model/entry.ts'
import { hiddenIn } from '../model/key.ts'
import type { AnyWriteDefinition } from '../model/operation.ts'
import { standingOf } from '../model/verdict.ts'
import type { Standing } from '../model/verdict.ts'
import type { InsertResult, JournalStore, Page, Seen } from '../journal/store.ts'
import type { Delivery } from './delivery.ts'
import type { Pace } from './pace.ts'
import type { Runtime } from '../runtime.ts'
import type { Settings } from './settings.ts'
import { firstOf } from '../runtime.ts'

/** A call that opens an entry. */
export interface OpeningCall {
  readonly ended: Promise<void>
  readonly end: () => void
}

/** Refuses background calls while too many entries wait. */
export interface Backlog {
  /** Counts one more entry; `false` if the limit is reached. */
  admit(context: Context): Promise<boolean>
  /** Takes one `admit` back: no entry was added. */
  release(): void
}

export interface Context {
  readonly settings: Settings
  readonly store: JournalStore
  readonly runtime: Runtime
  readonly events: Events
  /**
   * Notes this moment. The function returns its time, even if the clock is set or the machine sleeps meanwhile, or if the
   * journal's clock is read only then.
   */
  readonly moment: () => () => number
  /** The name of this client in claims: its process or tab, and its number there. */
  readonly owner: () => string
  /** Definitions by kind: the library's own, those of the options, and those of `write` calls. */
  readonly definitions: Map<string, AnyWriteDefinition>
  /** Entries that a call is opening, by key. Other parts of this client wait until the call delivers them. */
  readonly openings: Map<string, OpeningCall>
  /** Deliveries that a caller can still join, by key. */
  readonly deliveries: Map<string, Delivery>
  /** Deliveries that have not ended. */
  readonly underWay: Set<Delivery>
  /** `undefined`: there is no limit. */
  readonly backlog: Backlog | undefined
  /** How background delivery paces itself. */
  readonly pace: Pace
  /** Hands a stored entry to background delivery. */
  readonly queue: (entry: DeliverableEntry) => void
  /** Tells background delivery that a call has left something open. */
  readonly notice: () => void
  /** Fires when the client is closed. */
  readonly closing: AbortSignal
  /** Functions that drop a request in flight. `close()` calls them when its time is up. */
  readonly inFlight: Set<() => void>
}

/**
 * Contexts by client. `billonce/desk` and others offer functions that take a client, so that a page loads only the
 * functions it uses.
 */
export const contexts: WeakMap<object, Context> = /* @__PURE__ */ new WeakMap()

/**
 * The context of a client.
 *
 * @throws {InvalidInputError} `billing` is not a client
 */
export function contextOf(billing: object): Context {
  const context = contexts.get(billing)
  mustBe(context, 'billing', 'a client that createBillingClient made')
  return context
}

export function dialectOf(context: Context, entry: Pick<JournalEntry, 'dialect'>): Dialect | undefined {
  return context.settings.dialects.find(
    (dialect) => dialect.name === entry.dialect.name && dialect.version === entry.dialect.version,
  )
}

/** The fields of every event about an entry. */
export function about(context: Context, entry: JournalEntry): AboutEntry {
  const atMs = context.runtime.nowMs()
  const endsAtMs = windowEndsAtMs(entry)
  return {
    key: entry.key,
    kind: entry.kind,
    revision: entry.revision,
    atMs,
    ageMs: Math.max(0, atMs - entry.namedAtMs),
    headroomMs: endsAtMs === null ? null : Math.max(0, endsAtMs - atMs),
  }
}

/** An event about an entry, without the fields that all of them have. */
type EventOf<E = BillingEvent> = E extends AboutEntry ? Omit<E, keyof AboutEntry> : never

/** Emits an event about an entry. */
export function emitAbout(context: Context, entry: JournalEntry, event: EventOf): void {
  const { events } = context
  if (!events.isIdle) events.emit({ ...event, ...about(context, entry) })
}

/** The reason for an entry's state, for events. Never the receiver's own words. */
export function reasonOf(entry: JournalEntry): { reason?: StateReason } {
  switch (entry.state) {
    case 'pending':
    case 'sending':
    case 'unknown':
      return { reason: entry.reason }
    case 'accepted':
      return { reason: entry.progress }
    case 'rejected':
      return { reason: entry.rejection.kind }
    case 'canceled':
      return { reason: entry.by }
    case 'succeeded':
      return {}
    default:
      throw new UnreachableError(entry, 'reasonOf')
  }
}

/** Reads the status of a receipt by the words of a dialect. `undefined`: nobody knows the word. */
export function standingIn(
  context: Context,
  of: Pick<JournalEntry, 'kind'> & Partial<Pick<JournalEntry, 'dialect'>>,
  receipt: object,
): Standing | undefined {
  const { dialect = context.settings.dialect } = of
  return standingOf(receipt, of.kind, dialectOf(context, { dialect })?.statuses)
}

/** Emits the changes between two stored versions of an entry. */
export function emitChange(context: Context, before: JournalEntry | undefined, after: JournalEntry): void {
  if (context.events.isIdle) return
  if (before?.state !== after.state) {
    emitAbout(context, after, {
      type: 'state',
      ...(before ? { from: before.state } : {}),
      to: after.state,
      ...reasonOf(after),
    })
    if (after.state === 'succeeded' && !standingOf(after.receipt, after.kind, dialectOf(context, after)?.statuses)) {
      // Short and without control characters, because it comes from outside and goes into logs.
      const word = String(after.receipt.status)
        .slice(0, 40)
        .replace(/[\p{C}\p{Z}]+/gu, ' ')
      emitAbout(context, after, { type: 'unknown-status', word })
    }
  }
  const characters = before ? [] : [after.scope, after.subject ?? '', after.operationId].flatMap(hiddenIn)
  if (characters.length > 0) emitAbout(context, after, { type: 'hidden-characters', characters })
  if (after.contradiction && !before?.contradiction) {
    const { attempt, word } = after.contradiction
    emitAbout(context, after, { type: 'contradiction', attempt, word })
  }
}

/** All revisions of an operation under its endpoint, in order. */
export async function revisionsOf(
  context: Context,
  of: JournalEntry,
  details?: () => StepDetails,
): Promise<readonly JournalEntry[]> {
  const all = await guarded(context, 'read', () => context.store.history(of), details)
  return all
    .filter((other) => other.endpoint === of.endpoint && other.subject === of.subject)
    .toSorted((one, other) => one.revision - other.revision)
}

/** The part of the journal that belongs to a client. */
export function placeOf({ settings: { endpoint, scope } }: Context): { endpoint: string; scope: string } {
  return { endpoint, scope }
}

/** Lists the journal page by page. */
export async function* pagesOf<P extends Page>(
  context: Context,
  step: 'read' | 'list',
  read: (after: string | undefined) => Promise<P>,
): AsyncGenerator<P> {
  let after: string | undefined
  do {
    const cursor = after
    const page = await guarded(context, step, () => read(cursor))
    yield page
    after = page.next
  } while (after !== undefined)
}

/** Facts for the error of a failed journal step. */
export interface StepDetails {
  readonly sentByThisCall: boolean
  readonly entry?: JournalEntry | undefined
}

/**
 * Inserts a new entry, unless the entries under its name have changed since the caller read them.
 *
 * @throws {JournalUnavailableError} the write failed, or the journal refused it without a reason
 */
export async function tryInsert(context: Context, entry: JournalEntry, seen: readonly Seen[]): Promise<InsertResult> {
  const result = await begin(context, entry, () => context.store.insert(entry, seen))
  const isSeen = (one: JournalEntry): boolean =>
    seen.some(({ key, endpoint, version }) => key === one.key && endpoint === one.endpoint && version === one.version)
  if (!result.inserted && result.found.length === seen.length && result.found.every(isSeen))
    await guarded(context, 'begin', refusedForNothing)
  return result
}

/**
 * Stores an entry whose attempt may begin with that. If the journal stores it only after the caller gave up, nothing is
 * sent. So the attempt is taken back; otherwise the operation would count as perhaps done.
 */
async function begin<T extends InsertResult | boolean>(
  context: Context,
  entry: JournalEntry,
  store: () => Promise<T>,
  details?: () => StepDetails,
): Promise<T> {
  let storing: Promise<T> | undefined
  try {
    return await guarded(context, 'begin', () => (storing = store()), details)
  } catch (error) {
    const attempt = entry.attempts.at(-1)
    const takeBack = async (stored: T): Promise<void> => {
      const isStored = typeof stored === 'object' ? stored.inserted : stored
      if (!isStored || !attempt || attempt.result !== undefined) return
      await change(context, entry, (now, nowMs) => {
        const timing = { nextAttemptAtMs: nowMs, notBeforeMs: 0 }
        const reason = 'not-yet-tried'
        return advance(now, { kind: 'not-sent', attempt: attempt.number, reason, timing, claim: null }, nowMs)
      })
    }
    // An event reports a failure of this too.
    storing?.then(takeBack).catch(() => {})
    throw error
  }
}

/** The journal refused a change although nobody else changed the entry. A retry would loop for ever. */
const refusedForNothing = (): Promise<never> =>
  Promise.reject(new JournalUnavailableError('The journal refused a change without a reason.', { fault: 'damaged' }))

/**
 * Writes the next version of an entry, unless another client changed it first.
 *
 * @returns the entry as the journal holds it now, and whether that is the version given
 * @throws {JournalUnavailableError} the write failed, or the entry is gone or damaged
 */
export async function tryChange(
  context: Context,
  before: JournalEntry,
  next: JournalEntry,
  step: 'begin' | 'record' = 'record',
  details: () => StepDetails = () => ({ sentByThisCall: false, entry: before }),
): Promise<{ readonly entry: JournalEntry; readonly isKept: boolean }> {
  if (next === before) return { entry: before, isKept: true }
  const replace = (): Promise<boolean> => context.store.replace(next)
  if (await (step === 'begin' ? begin(context, next, replace, details) : guarded(context, step, replace, details))) {
    emitChange(context, before, next)
    return { entry: next, isKept: true }
  }
  const entry = await reread(context, before, details)
  if (entry.version === before.version) await guarded(context, step, refusedForNothing, details)
  return { entry, isKept: false }
}

/** Reads the entry again. */
export async function reread(
  context: Context,
  entry: JournalEntry,
  details: () => StepDetails = () => ({ sentByThisCall: false, entry }),
): Promise<JournalEntry> {
  return await guarded(
    context,
    'read',
    async () => {
      const stored = await context.store.get(entry.endpoint, entry.key)
      if (stored) return stored
      throw new JournalUnavailableError('The entry was cleared from the journal.', { fault: 'damaged' })
    },
    details,
  )
}

/** Changes an entry. If another client was faster, `decide` runs again on its version. */
export async function change(
  context: Context,
  of: JournalEntry,
  decide: (entry: JournalEntry, nowMs: number) => JournalEntry,
): Promise<JournalEntry> {
  for (let entry = of; ;) {
    const result = await tryChange(context, entry, decide(entry, context.runtime.nowMs()))
    if (result.isKept) return result.entry
    entry = result.entry
  }
}

/**
 * Runs one step of the journal, within the client's `deadlineMs`. A failure emits `storage-fault` and becomes a
 * `JournalUnavailableError`, whatever the journal threw.
 */
export async function guarded<T>(
  context: Context,
  step: 'read' | 'begin' | 'record' | 'list',
  action: () => Promise<T>,
  details: () => StepDetails = () => ({ sentByThisCall: false }),
): Promise<T> {
  try {
    const answered = await firstOf(
      context.runtime,
      (async () => ({ value: await action() }))(),
      context.runtime.monotonicMs() + context.settings.policy.deadlineMs,
      undefined,
    )
    if (answered) return answered.value
    throw new JournalUnavailableError('The journal did not answer in time.', { fault: 'timeout' })
  } catch (error) {
    const { sentByThisCall, entry } = details()
    const known = error instanceof JournalUnavailableError ? error : undefined
    const fault = known?.fault ?? 'unavailable'
    const message = known?.message ?? 'The journal failed.'
    context.events.emit({
      type: 'storage-fault',
      step,
      fault,
      atMs: context.runtime.nowMs(),
      ...(entry ? about(context, entry) : {}),
    })
    throw new JournalUnavailableError(
      `${message} This call ${sentByThisCall ? 'had sent an attempt before' : 'sent nothing'}.`,
      { fault, sentByThisCall, entry: entry && glimpseOf(entry), cause: known?.cause ?? error },
    )
  }
}
