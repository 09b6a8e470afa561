/** What a background run does for refunds and disputes. */
import type { Journal } from '../../../core/journal/journal.ts'
import type { JournalEntry } from '../../../core/model/entry/entry.ts'
import type { CallbackRunner } from '../callbacks/runner.ts'
import { KEY_WINDOW_MS } from '../polling.ts'
import type { CheckContext, Checker, CheckResult } from '../checker.ts'
import { getNextPollAtMs } from '../schedule.ts'
import type { Waiting } from '../schedule.ts'
import { runRefundPass } from './run.ts'
import type { RefundContext } from './run.ts'
import { decodeRefund, isCallbackDue } from './state.ts'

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
