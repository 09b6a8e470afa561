/**
 * The state of a client's operations in one page. It is kept apart from the components that show it, so it outlives
 * them: if a component starts a call and is removed, the next component for the same operation finds that call here.
 *
 * The journal is the source. It is read when a component is mounted, when the client reports a change, and when the
 * customer comes back to the page. While an open operation is shown, it is also read regularly, because other windows
 * and processes report nothing. Nothing here starts or stops a delivery. Nothing runs before a component is mounted or a
 * call begins.
 */
import type { BillingClient } from '../core/client/api.ts'
import { listEntries } from '../desk/desk.ts'
import type { EntriesFilter, EntryView } from '../desk/desk.ts'
import { InvalidInputError } from '../core/errors.ts'
import type { AnyBillingError } from '../core/errors.ts'
import type { BillingEvent } from '../core/events.ts'
import type { Outcome, Queued } from '../core/model/outcome.ts'

/**
 * An error of a call or of a read of the journal. `code` tells the kinds apart. An error without `code` does not come
 * from this library but from your own code, such as `readParams`.
 */
export type OperationError = AnyBillingError | (Error & { readonly code?: undefined })

/** The state of an operation, as the page knows it. */
export type AnyOperationState =
  | { readonly phase: 'idle'; readonly isReading: boolean }
  | { readonly phase: 'working'; readonly outcome: Outcome | Queued | undefined }
  | AnySettledState

export type AnySettledState =
  | { readonly phase: 'known'; readonly outcome: Outcome | Queued }
  | { readonly phase: 'error'; readonly error: OperationError; readonly outcome: Outcome | Queued | undefined }

export type OpenOperationsState =
  /** The journal has not answered yet. Always the state on a server. */
  | { readonly phase: 'reading'; readonly entries: readonly EntryView[] }
  | { readonly phase: 'known'; readonly entries: readonly EntryView[] }
  /** The journal could not be read. `entries` are those of the last successful read. */
  | { readonly phase: 'error'; readonly error: OperationError; readonly entries: readonly EntryView[] }

/** Names an operation. `subjectField` is the parameter with the subject, if the write has one. */
export interface Name {
  readonly kind: string
  readonly operationId: string
  readonly subject: string | undefined
  readonly subjectField: string | undefined
}

/** While an open operation is shown, the journal is read this often, but not while the page is hidden. */
const POLL_MS = 2_000
/** Time to collect more changes before a listing is read. */
const BURST_MS = 50
/** The number of operations that are kept although no component shows them: the most recent ones. */
const KEPT = 200

export const UNREAD: AnyOperationState = { phase: 'idle', isReading: true }
const EMPTY: AnyOperationState = { phase: 'idle', isReading: false }
export const UNLISTED: OpenOperationsState = { phase: 'reading', entries: [] }

/** Events after which an entry in the journal may have changed. */
const CHANGES: ReadonlySet<BillingEvent['type']> = new Set([
  'state',
  'contradiction',
  'attempt-began',
  'attempt-ended',
  'retry-scheduled',
  'held',
  'delivery-ended',
])
type ChangeEvent = Extract<BillingEvent, { readonly key: string; readonly kind: string }>

/** A state that components show, and how to read it from the journal. */
abstract class Shown<S> {
  readonly listeners: Set<() => void> = new Set()
  readonly #pauseMs: number
  #state: S
  #isReading = false
  #isStale = false

  constructor(state: S, pauseMs: number) {
    this.#state = state
    this.#pauseMs = pauseMs
  }

  get state(): S {
    return this.#state
  }

  protected show(state: S): void {
    this.#state = state
    for (const listener of Array.from(this.listeners)) listener()
  }

  /** Whether another tab may still change it. */
  abstract get isOpen(): boolean
  /** Whether the event may have changed it. */
  abstract concerns(event: ChangeEvent): boolean
  /** Reads the journal and shows the result. Never rejects. */
  protected abstract read(): Promise<void>

  /** Reads the journal again. Only one read runs at a time; all changes during it lead to one more read. */
  refresh(): void {
    this.#isStale = true
    if (!this.#isReading) void this.#catchUp()
  }

  async #catchUp(): Promise<void> {
    this.#isReading = true
    while (this.#isStale && this.listeners.size > 0) {
      // Waits a moment, so that changes that happen together are read together.
      if (this.#pauseMs > 0) await new Promise((resolve) => setTimeout(resolve, this.#pauseMs))
      if (this.listeners.size === 0) break
      this.#isStale = false
      await this.read()
    }
    this.#isReading = false
  }
}

/** An operation, and its running calls in this page. */
export class ShownOperation extends Shown<AnyOperationState> {
  readonly #page: PageOf
  readonly #name: Name
  /** `undefined` until the journal was read; `null` if it does not have the operation. */
  #known: Outcome | Queued | null | undefined
  #running = 0
  /** The number of finished calls. A read that began before the last of them has older data. */
  #ended = 0
  #callError: OperationError | undefined
  #readError: OperationError | undefined
  /**
   * `false` after a call threw: the first read after it only shows the present state, and must not replace the error.
   */
  #isNews = true

  constructor(page: PageOf, name: Name) {
    super(UNREAD, 0)
    this.#page = page
    this.#name = name
  }

  get isRunning(): boolean {
    return this.#running > 0
  }

  get isOpen(): boolean {
    if (this.#running > 0 || !this.#known) return false
    const { status } = this.#known
    return status === 'queued' || status === 'deferred' || status === 'accepted' || status === 'unknown'
  }

  /**
   * No component shows it any more. "Not in the journal" is forgotten, because another tab may begin the operation
   * meanwhile.
   */
  leave(): void {
    if (this.#known !== null) return
    this.#known = undefined
    this.#showNow()
  }

  concerns(event: ChangeEvent): boolean {
    if (event.kind !== this.#name.kind) return false
    if (!this.#known || event.key === this.#known.key || event.type === 'contradiction') return true
    // A new entry may be the next revision of this operation.
    return event.type === 'state' && event.from === undefined
  }

  /** Makes a call, and resolves with its result. The call continues if the component is removed. Never rejects. */
  async run(call: () => Promise<Outcome | Queued>): Promise<AnySettledState> {
    this.#running += 1
    this.#callError = undefined
    this.#showNow()
    let result: AnySettledState
    try {
      const outcome = await call()
      this.#known = outcome
      this.#callError = undefined
      this.#readError = undefined
      this.#isNews = true
      result = { phase: 'known', outcome }
    } catch (thrown) {
      this.#callError = asError(thrown)
      this.#isNews = false
      result = { phase: 'error', error: this.#callError, outcome: this.#known ?? undefined }
    }
    this.#running -= 1
    this.#ended += 1
    this.#showNow()
    // The journal may know more: the state after an error, progress of an open operation, or a later try of another tab
    // after a rejection.
    if (result.phase === 'error' || this.isOpen || result.outcome.status === 'rejected') this.refresh()
    this.#page.changed()
    return result
  }

  protected async read(): Promise<void> {
    const ended = this.#ended
    try {
      const outcome = await this.#find()
      if (ended !== this.#ended) return this.refresh()
      this.#readError = undefined
      this.#take(outcome)
    } catch (thrown) {
      if (ended !== this.#ended) return this.refresh()
      this.#readError = asError(thrown)
    }
    this.#showNow()
    this.#page.changed()
  }

  async #find(): Promise<Outcome | undefined> {
    const { kind, operationId, subject } = this.#name
    refuseStraySubject(this.#name)
    return await this.#page.client.find({ kind, operationId, ...(subject === undefined ? {} : { subject }) })
  }

  #take(outcome: Outcome | undefined): void {
    const before = this.#known
    const isNews = this.#isNews
    this.#isNews = true
    if (!outcome) {
      // If the journal was cleared, a known outcome stays true. If no component is left, "nothing found" is not kept.
      if (this.listeners.size > 0) this.#known ??= null
      return
    }
    if (before && JSON.stringify(lasting(before)) === JSON.stringify(lasting(outcome))) return
    if (before && isBehind(outcome, before)) return
    this.#known = outcome
    if (isNews) this.#callError = undefined
  }

  #showNow(): void {
    const outcome = this.#known ?? undefined
    const error = this.#callError ?? this.#readError
    let next = this.#known === undefined ? UNREAD : EMPTY
    if (this.#running > 0) next = { phase: 'working', outcome }
    else if (error) next = { phase: 'error', error, outcome }
    else if (outcome) next = { phase: 'known', outcome }
    if (!isSameState(this.state, next)) this.show(next)
  }
}

/** The open operations that match a filter. */
export class ShownList extends Shown<OpenOperationsState> {
  readonly #page: PageOf
  readonly #filter: EntriesFilter
  #text = ''

  constructor(page: PageOf, filter: EntriesFilter) {
    super(UNLISTED, BURST_MS)
    this.#page = page
    this.#filter = filter
  }

  get isOpen(): boolean {
    return this.state.entries.length > 0
  }

  concerns(event: ChangeEvent): boolean {
    return this.#filter.kind === undefined || event.kind === this.#filter.kind
  }

  protected async read(): Promise<void> {
    try {
      const entries: EntryView[] = []
      for await (const entry of listEntries(this.#page.client, this.#filter)) entries.push(entry)
      const text = JSON.stringify(entries.map((entry) => ({ ...entry, outcome: lasting(entry.outcome) })))
      if (this.state.phase !== 'known' || text !== this.#text) {
        this.#text = text
        this.show({ phase: 'known', entries })
      }
    } catch (thrown) {
      this.show({ phase: 'error', error: asError(thrown), entries: this.state.entries })
    }
    this.#page.changed()
  }
}

/** All operations and lists of one client that are shown. */
export class PageOf {
  readonly client: BillingClient
  readonly #operations: Map<string, ShownOperation> = new Map()
  readonly #lists: Map<string, ShownList> = new Map()
  readonly #mounted: Set<ShownOperation | ShownList> = new Set()
  #stopListening: (() => void) | undefined
  #timer: ReturnType<typeof setTimeout> | undefined

  constructor(client: BillingClient) {
    this.client = client
  }

  peekOperation(name: Name): ShownOperation | undefined {
    return this.#operations.get(nameText(name))
  }

  operation(name: Name): ShownOperation {
    const text = nameText(name)
    const operation = this.#operations.get(text) ?? new ShownOperation(this, name)
    // Moved to the end, because it was used last.
    this.#operations.delete(text)
    this.#operations.set(text, operation)
    return operation
  }

  peekList(text: string): ShownList | undefined {
    return this.#lists.get(text)
  }

  list(text: string, filter: EntriesFilter): ShownList {
    const list = this.#lists.get(text) ?? new ShownList(this, filter)
    this.#lists.set(text, list)
    return list
  }

  /** Registers a component. @returns a function that removes it */
  mount(shown: ShownOperation | ShownList, onChange: () => void): () => void {
    // A new function, because the same `onChange` may be passed twice.
    const listener = (): void => onChange()
    const isFirst = shown.listeners.size === 0
    shown.listeners.add(listener)
    this.#mounted.add(shown)
    this.#stopListening ??= this.#listen()
    // If another component already shows it, it is up to date.
    if (isFirst || shown.state.phase === 'error') shown.refresh()
    return () => {
      if (!shown.listeners.delete(listener)) return
      if (shown.listeners.size === 0) {
        this.#mounted.delete(shown)
        if (shown instanceof ShownOperation) shown.leave()
      }
      if (this.#mounted.size === 0) {
        this.#stopListening?.()
        this.#stopListening = undefined
      }
      this.changed()
    }
  }

  /** Called after each change. Starts or stops the regular reads, and frees memory. */
  changed(): void {
    const isWanted = !isHidden() && [...this.#mounted].some((shown) => shown.isOpen)
    if (!isWanted) {
      clearTimeout(this.#timer)
      this.#timer = undefined
    } else {
      this.#timer ??= setTimeout(() => {
        this.#timer = undefined
        for (const shown of this.#mounted) if (shown.isOpen) shown.refresh()
        this.changed()
      }, POLL_MS)
    }

    // Forgets operations that no component shows, except the most recent ones, and all such lists. The journal has them.
    for (const [text, list] of this.#lists) if (!this.#mounted.has(list)) this.#lists.delete(text)
    let tooMany = this.#operations.size - KEPT
    for (const [text, operation] of this.#operations) {
      if (tooMany <= 0) return
      if (this.#mounted.has(operation) || operation.isRunning) continue
      this.#operations.delete(text)
      tooMany -= 1
    }
  }

  #listen(): () => void {
    const look = (): void => {
      this.changed()
      if (!isHidden()) for (const shown of this.#mounted) shown.refresh()
    }
    const page = typeof document === 'undefined' ? undefined : document
    const view = page?.defaultView
    const stop = this.client.subscribe((event) => {
      if (!CHANGES.has(event.type) || !('key' in event) || event.key === undefined) return
      for (const shown of this.#mounted) if (shown.concerns(event as ChangeEvent)) shown.refresh()
    })
    page?.addEventListener('visibilitychange', look)
    view?.addEventListener('pageshow', look)
    // Another window may have changed the journal.
    view?.addEventListener('focus', look)
    return () => {
      stop()
      page?.removeEventListener('visibilitychange', look)
      view?.removeEventListener('pageshow', look)
      view?.removeEventListener('focus', look)
    }
  }
}

const pages: WeakMap<BillingClient, PageOf> = /* @__PURE__ */ new WeakMap()

export function pageOf(client: BillingClient): PageOf {
  const page = pages.get(client) ?? new PageOf(client)
  pages.set(client, page)
  return page
}

/** Like `pageOf`, but creates nothing. For use during rendering. */
export function peekPageOf(client: BillingClient): PageOf | undefined {
  return pages.get(client)
}

/**
 * Refuses a name with a missing or unexpected subject. The subject is part of the name of some writes only.
 *
 * @throws {InvalidInputError}
 */
export function refuseStraySubject({ kind, subject, subjectField }: Name): void {
  if (subjectField !== undefined && subject === undefined) {
    throw new InvalidInputError('subject', `A ${kind} is named with its subject. Pass its ${subjectField}.`)
  }
  if (subjectField === undefined && subject !== undefined) {
    throw new InvalidInputError('subject', `A ${kind} has no subject. Leave it out.`)
  }
}

export function nameText({ kind, operationId, subject }: Name): string {
  return JSON.stringify([kind, operationId, subject ?? null])
}

function isHidden(): boolean {
  return typeof document !== 'undefined' && document.visibilityState === 'hidden'
}

function asError(thrown: unknown): OperationError {
  // Checks members and not the class, because a page may contain two copies of this library.
  const isKnown = thrown instanceof Error && 'code' in thrown && 'sentByThisCall' in thrown
  if (isKnown) return thrown as AnyBillingError
  if (thrown instanceof Error && !('code' in thrown)) return thrown
  return new Error('Your own code threw an error. See `cause`.', { cause: thrown })
}

/** The outcome without the fields that depend on when and by whom the journal was read. */
function lasting(outcome: Outcome | Queued): object {
  return { ...outcome, source: undefined, retryAfterMs: undefined, hint: undefined }
}

/** Whether the journal is older than a known receipt. That happens if the receipt could not be written to it. */
function isBehind(read: Outcome, known: Outcome | Queued): boolean {
  if (read.key !== known.key || (known.status !== 'succeeded' && known.status !== 'accepted')) return false
  return read.status === 'deferred' || (read.status === 'unknown' && read.reason !== 'contradicted')
}

function isSameState(one: AnyOperationState, other: AnyOperationState): boolean {
  if (one.phase === 'idle' || other.phase === 'idle') return one === other
  const error = 'error' in one ? one.error : undefined
  const otherError = 'error' in other ? other.error : undefined
  return one.phase === other.phase && one.outcome === other.outcome && error === otherError
}
