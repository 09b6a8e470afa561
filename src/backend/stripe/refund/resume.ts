/** What a background run does for refunds and disputes. */
import { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry.ts'
import { HOUR_MS } from '../../../core/model/time.ts'
import { createdBetween } from '../api/api.ts'
import type { CallbackRunner } from '../callbacks/runner.ts'
import { REGISTRY_ENDPOINT } from '../entry.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import type { CheckContext, Checker, CheckResult } from '../background/resume.ts'
import { getNextPollAtMs } from '../schedule.ts'
import type { Waiting } from '../schedule.ts'
import { parseRefundEvent } from './parse.ts'
import type { Refunds } from './refunds.ts'
import { runRefundPass } from './run.ts'
import type { RefundContext } from './run.ts'
import { decodeRefund, isCallbackDue } from './state.ts'

const LATE_FAILURE_INTERVAL_MS = HOUR_MS

/** Finishes refunds whose worker has died, polls the open ones, and runs the callbacks that are due. */
export class RefundChecker implements Checker {
  readonly journal: Journal
  readonly #context: RefundContext
  readonly #callbacks: CallbackRunner

  constructor(context: RefundContext, callbacks: CallbackRunner) {
    this.journal = context.journal
    this.#context = context
    this.#callbacks = callbacks
  }

  list(): AsyncIterable<JournalEntry> {
    return this.journal.listEntries(['accepted', 'unknown'])
  }

  describe(entry: JournalEntry, nowMs: number): Waiting | undefined {
    if (entry.state !== 'accepted' && entry.state !== 'unknown') return undefined
    const refund = decodeRefund(entry)
    const { state, isOwn, uncertain } = refund
    if (state.kind === 'sending' || state.kind === 'announced')
      return { kind: 'request', keyEndsAtMs: (uncertain?.sinceMs ?? Infinity) + KEY_WINDOW_MS }
    if (isCallbackDue(refund)) return { kind: 'callback' }
    const waitsFor = isOwn && state.kind === 'made' ? 'bank' : 'person'
    return {
      kind: 'poll',
      nextAtMs: getNextPollAtMs(entry.namedAtMs, nowMs, { waitsFor, reads: 1 }),
      isOldDecline: false,
    }
  }

  async check(entry: JournalEntry, { maySend }: CheckContext): Promise<CheckResult> {
    // Run a due callback even if Stripe rejects the secret key.
    const pass = await runRefundPass(this.#context, entry, { maySend }).catch((error: unknown) =>
      this.#context.onError(error, entry.operationId),
    )
    const current = await this.journal.reread(entry)
    const isDone = await this.#callbacks.runDue([current])
    return { isClear: pass?.kind === 'done', isCallbackDue: !isDone, version: current.version }
  }
}

/**
 * Finds refunds that failed after they had succeeded, without relying on a webhook (https://docs.stripe.com/api/refunds).
 * Its schedule is stored in the entry that records the scope's callbacks, so that all processes share one request an hour.
 */
export class LateFailureChecker implements Checker {
  readonly journal: Journal
  readonly #refunds: Refunds

  constructor(refunds: Refunds) {
    const { store, events, settings, place } = refunds.context.journal
    this.journal = new Journal(store, events, { ...settings, place: { ...place, endpoint: REGISTRY_ENDPOINT } })
    this.#refunds = refunds
  }

  async *list(): AsyncGenerator<JournalEntry> {
    yield* await this.journal.findRevisions({ kind: REGISTRY_ENDPOINT, operationId: 'callbacks' })
  }

  describe(_: JournalEntry, nowMs: number): Waiting {
    return { kind: 'poll', nextAtMs: nowMs + LATE_FAILURE_INTERVAL_MS, isOldDecline: false }
  }

  async check({ version }: JournalEntry, { maySend, knownUntilMs }: CheckContext): Promise<CheckResult> {
    const { journal, stripe } = this.#refunds.context
    // Overlap with the last check, because clocks differ and an event may be listed late.
    const range = knownUntilMs > 0 ? createdBetween(knownUntilMs - HOUR_MS) : {}
    const events = await stripe.list(undefined, 'v1/events', { type: 'refund.failed', ...range })
    let isClear = events.kind !== 'unclear'
    for (const event of 'items' in events ? events.items : []) {
      const refund = parseRefundEvent(event)
      if (!refund?.key || (await journal.get(refund.key))?.state !== 'succeeded') continue
      if (!maySend() || (await this.#refunds.refresh(refund, undefined)) === 'unclear') isClear = false
    }
    return { isClear, isCallbackDue: false, version }
  }
}
