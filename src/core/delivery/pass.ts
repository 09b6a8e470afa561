/**
 * One pass over the deliverable entries, oldest first, for `resume()` and background delivery. Stored entries go
 * through the same delivery as new ones.
 */
import { tell } from '../events.ts'
import type { BillingEvent } from '../events.ts'
import type { DeliverableEntry, EntryState } from '../model/entry.ts'
import { isDeliverable, nextLookAtMs } from '../model/entry.ts'
import { moveOf } from '../model/move.ts'
import { guarded, pagesOf, placeOf } from './context.ts'
import type { Context } from './context.ts'
import { deliver } from './delivery.ts'
import type { OpenCount, Page, Taking } from '../journal/store.ts'
import { forEachOf } from './pool.ts'
import { askReceiver } from './evidence.ts'
import type { ReconcileSummary } from './evidence.ts'
import { leaseMs, plainSituationOf } from './callers.ts'
import type { Delivered, Patience } from './callers.ts'

/** The result of a pass. The counts up to `failed` are of entries that were deliverable when it began. */
export interface ResumeSummary {
  readonly total: number
  readonly succeeded: number
  readonly accepted: number
  readonly rejected: number
  readonly canceled: number
  /** Delivery ended without an answer; evidence is needed. */
  readonly unknown: number
  /** Still deliverable: they wait for their time, a login, the network, or another process that works on them. */
  readonly waiting: number
  /** The journal failed for these; they are unchanged. */
  readonly failed: number
  /** Rows that this version cannot read; they are unchanged. */
  readonly unreadable: number
  /** Open entries of this scope and endpoint that are not sent any more, counted before the look-ups. */
  readonly needEvidence: { readonly accepted: number; readonly unknown: number }
  /** Results of looking those up; absent if the dialect has no look-up. */
  readonly lookUps?: ReconcileSummary
  /** Deliverable entries of other endpoints and scopes. Only a client for those sends them. */
  readonly elsewhere: readonly { readonly endpoint: string; readonly scope: string; readonly count: number }[]
}

export interface ResumeProgress {
  /** Entries that this pass is done with. */
  readonly done: number
  /** Deliverable entries found so far. */
  readonly found: number
}

export interface Pass {
  readonly deliver: (entry: DeliverableEntry) => Promise<Delivered>
  /** How many at a time; asked before each. */
  readonly most: () => number
  /** Which entries are taken up; the others count as waiting. */
  readonly due: Taking['due']
  /** Entries named before this wall time are not of this pass. Default: all are. */
  readonly sinceMs?: number
  /** Whether the pass may deliver an entry; `later`: there is no room for it now. Default: all. */
  readonly isMine?: ((entry: DeliverableEntry) => boolean | 'later') | undefined
  readonly onProgress?: ((progress: ResumeProgress) => void) | undefined
  readonly signal?: AbortSignal | undefined
}

const PAGE = 64

/** The summary, and when the next entry is due. */
export interface PassResult extends ResumeSummary {
  readonly nextAttemptAtMs: number | undefined
}

/**
 * Makes one pass.
 *
 * @throws {JournalUnavailableError} the journal could not be listed
 */
export async function runPass(context: Context, pass: Pass): Promise<PassResult> {
  return await new PassUnderWay(context, pass).run()
}

class PassUnderWay {
  readonly #context: Context
  readonly #pass: Pass
  readonly #counts = { succeeded: 0, accepted: 0, rejected: 0, canceled: 0, unknown: 0, waiting: 0, failed: 0 }
  #found = 0
  #done = 0
  #unreadable = 0
  #unknownKinds = 0
  #nextAttemptAtMs: number | undefined
  /** The journal gives each worker entries of its own. */
  #isHandedOut = false
  /**
   * This client has no room. Further entries from such a journal would wait here, while other workers could send them.
   */
  #isEnough = false

  constructor(context: Context, pass: Pass) {
    this.#context = context
    this.#pass = pass
  }

  async run(): Promise<PassResult> {
    const open = await guarded(this.#context, 'list', () => this.#context.store.countOpen())
    await forEachOf(this.#deliverable(), this.#pass.most, async (entry) => {
      await this.#take(entry)
      this.#done += 1
      this.#tellProgress()
    })
    return this.#resultOf(open)
  }

  async *#deliverable(): AsyncGenerator<DeliverableEntry> {
    const { definitions, owner, settings, store } = this.#context
    const taking: Taking = {
      owner: owner(),
      most: settings.concurrency,
      holdMs: leaseMs(this.#context),
      kinds: [...definitions.keys()],
      due: this.#pass.due,
      sinceMs: this.#pass.sinceMs ?? -Infinity,
    }
    const read = (after?: string): Promise<Page> => store.listDeliverable(placeOf(this.#context), PAGE, after, taking)
    for await (const page of pagesOf(this.#context, 'list', read)) {
      if (page.left) {
        this.#isHandedOut = true
        this.#unknownKinds += page.left.strange
        this.#comeBackAt(page.left.nextAtMs ?? Infinity)
      }
      this.#unreadable += page.unreadable
      this.#found += page.entries.length
      this.#tellProgress()
      yield* page.entries.filter(isDeliverable)
      if (this.#isOver || this.#isEnough) return
    }
  }

  async #take(entry: DeliverableEntry): Promise<void> {
    const { definitions, openings, runtime, store } = this.#context
    const counts = this.#counts
    const isKnown = definitions.has(entry.kind)
    if (!isKnown) this.#unknownKinds += 1
    const isMine = isKnown && !this.#isOver && (this.#pass.isMine?.(entry) ?? true)
    if (isMine === 'later') this.#isEnough = store.watchDeliverable !== undefined
    if (isMine !== true || !isDue(this.#context, entry, this.#pass.due)) {
      counts.waiting += 1
      if (isMine) this.#comeBackAt(nextLookAtMs(entry))
      return
    }
    try {
      // A call that is opening the entry delivers it first; then this joins.
      await openings.get(entry.key)?.ended
      const { entry: after, hasSent } = await this.#pass.deliver(entry)
      counts[isDeliverable(after) ? 'waiting' : after.state] += 1
      // A due entry that could not be tried (offline, no login, another's claim) sets no time to come back: that would
      // be a hot loop.
      if (isDeliverable(after) && (hasSent || after.nextAttemptAtMs > runtime.nowMs()))
        this.#comeBackAt(nextLookAtMs(after))
    } catch {
      // An event has reported it. The entry is unchanged, and the pass goes on.
      counts.failed += 1
    }
  }

  #resultOf(open: readonly OpenCount[]): PassResult {
    const { endpoint, scope } = this.#context.settings
    const counts = this.#counts
    const isHere = (one: OpenCount): boolean => one.endpoint === endpoint && one.scope === scope
    const countHere = (state: EntryState): number => open.find((one) => isHere(one) && one.state === state)?.count ?? 0
    // The journal does not hand out entries that are not due or that others work on. They count as waiting too.
    const others = this.#isHandedOut ? Math.max(0, countHere('pending') + countHere('sending') - this.#found) : 0
    const elsewhere = deliverableElsewhere(open.filter((one) => !isHere(one)))
    for (const one of elsewhere)
      this.#leaveAlone(one.endpoint === endpoint ? 'other-scope' : 'other-endpoint', one.count)
    this.#leaveAlone('unknown-kind', this.#unknownKinds)
    this.#leaveAlone('unreadable', this.#unreadable)
    return {
      total: this.#found + others,
      ...counts,
      waiting: counts.waiting + others,
      unreadable: this.#unreadable,
      needEvidence: {
        accepted: countHere('accepted') + counts.accepted,
        unknown: countHere('unknown') + counts.unknown,
      },
      elsewhere,
      nextAttemptAtMs: this.#nextAttemptAtMs,
    }
  }

  get #isOver(): boolean {
    return this.#context.closing.aborted || this.#pass.signal?.aborted === true
  }

  #comeBackAt(atMs: number): void {
    this.#nextAttemptAtMs = Math.min(this.#nextAttemptAtMs ?? Infinity, atMs)
  }

  #tellProgress(): void {
    this.#pass.onProgress?.({ done: this.#done, found: this.#found })
  }

  #leaveAlone(why: Extract<BillingEvent, { type: 'left-alone' }>['why'], count: number): void {
    const { events, runtime } = this.#context
    if (count > 0) events.emit({ type: 'left-alone', why, count, atMs: runtime.nowMs() })
  }
}

/** The passes of `resume()`. A call during a pass joins it. */
export class Resuming {
  readonly #context: Context
  #pass: Promise<ResumeSummary> | undefined
  readonly #watchers = new Set<(progress: ResumeProgress) => void>()

  constructor(context: Context) {
    this.#context = context
  }

  async run(patience: Patience, onProgress: ((progress: ResumeProgress) => void) | undefined): Promise<ResumeSummary> {
    if (onProgress) this.#watchers.add(onProgress)
    this.#pass ??= this.#resume(patience).finally(() => {
      this.#pass = undefined
      this.#watchers.clear()
    })
    return await this.#pass
  }

  async #resume(patience: Patience): Promise<ResumeSummary> {
    const { runtime, settings } = this.#context
    const deadlineMs = patience.deadlineAtMs - runtime.monotonicMs()
    const { nextAttemptAtMs: _next, ...summary } = await runPass(this.#context, {
      // Each entry gets the whole deadline.
      deliver: (entry) => {
        const deadlineAtMs = runtime.monotonicMs() + deadlineMs
        return deliver(this.#context, entry).join({ ...patience, deadlineAtMs, by: 'resume' })
      },
      most: () => settings.concurrency,
      due: 'any',
      onProgress: (progress) => {
        for (const watcher of this.#watchers) tell(watcher, progress)
      },
    })
    const untilMs = runtime.monotonicMs() + deadlineMs
    const isOver = (): boolean => runtime.monotonicMs() >= untilMs
    const lookUps = await askReceiver(this.#context, { most: settings.concurrency, isOver })
    return lookUps ? { ...summary, lookUps } : summary
  }
}

/** Whether an entry is due now. `planned`: by our own back-off. `not-before`: as soon as the receiver allows it. */
export function isDue(context: Context, entry: DeliverableEntry, due: Taking['due']): boolean {
  if (due === 'any') return true
  const at = plainSituationOf(context, entry)
  const waitMs = (due === 'planned' ? entry.nextAttemptAtMs : entry.notBeforeMs) - at.nowMs
  return moveOf(entry, { ...at, waitMs, isOnline: true }).kind !== 'wait'
}

function deliverableElsewhere(others: readonly OpenCount[]): { endpoint: string; scope: string; count: number }[] {
  const sums = new Map<string, { endpoint: string; scope: string; count: number }>()
  for (const { endpoint, scope, state, count } of others) {
    if (state !== 'pending' && state !== 'sending') continue
    const id = JSON.stringify([endpoint, scope])
    sums.set(id, { endpoint, scope, count: (sums.get(id)?.count ?? 0) + count })
  }
  return [...sums.values()]
}
