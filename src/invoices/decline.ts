/** Tells `onDeclined` that an open invoice needs another card. */
import type { JournalEntry, RejectedEntry } from '../core/model/entry/entry.ts'
import { deriveKey } from '../core/model/operation/key.ts'
import type { OperationId } from '../core/model/operation/key.ts'
import { MINUTE_MS } from '../core/util/time.ts'
import type { Collector } from './invoice.ts'
import { mayBeDecline } from './next-step.ts'
import type { InvoiceDecline } from './options.ts'

/** The second call is not yet a loop. It may be for a card that the customer has just added, which `onDeclined` finds. */
const MAX_CALLS_IN_A_ROW = 2
/** Longer than a queue usually takes to run a job, and shorter than the time between two scheduled runs. */
const MAX_LOOP_GAP_MS = 10 * MINUTE_MS
/** How long a notice is left out after that. One call of `onDeclined` may have queued several jobs. */
const LOOP_PAUSE_MS = 10_000
/** A failing `onDeclined` has to run again. But it may queue a job before it throws, so its calls are limited too. */
const MAX_FAILED_CALLS_IN_A_ROW = 5
const FAILURE_PAUSE_MS = MINUTE_MS

interface RecentNotice {
  calls: number
  /** In monotonic time. */
  untilMs: number
  /** Set if the last call that has ended has thrown. */
  failure?: { readonly error: unknown } | undefined
}

/**
 * The notices that `collect` has just given in this process, by their ID, oldest first. They are not in the journal,
 * because an invoice that has never had a card has no entry.
 */
const recentNotices = new WeakMap<object, Map<string, RecentNotice>>()

/** @param rejected the revision whose card the invoice still has, or `undefined` if it has no card */
export function describeDecline(
  { client }: Collector,
  operationId: OperationId,
  rejected: RejectedEntry | undefined,
  revisions: readonly JournalEntry[],
): InvoiceDecline {
  const { scope } = client.settings
  if (!rejected) {
    // The notice is new once another card has been tried. A charge that had no effect keeps its key for the next card.
    const latest = revisions.at(-1)
    const key = latest?.key ?? deriveKey({ scope, kind: 'charge', subject: null, operationId }, 1)
    return { scope, code: 'no-card', declines: 0, noticeId: `no-card/${key}/${latest?.attemptsBegun ?? 0}` }
  }

  const { attempts, fingerprint, key, rejection } = rejected
  // After a 5xx, a person has had to confirm the decline. Only the attempt has its code, which may say "stolen".
  const code = rejection.code ?? attempts.findLast((attempt) => attempt.code !== undefined)?.code ?? 'declined'
  const withCard = revisions.filter((other) => other.fingerprint['paymentMethod'] === fingerprint['paymentMethod'])
  return { scope, code, declines: withCard.filter(mayBeDecline).length, noticeId: `declined/${key}` }
}

/**
 * Runs `onDeclined` for `collect`. An `onDeclined` that has no other card stores `null`, and collects again or queues the
 * job. If each such call repeated the notice, the two would never end.
 *
 * @throws what `onDeclined` throws
 */
export async function notifyUnlessLooping(collector: Collector, id: string, decline: InvoiceDecline): Promise<void> {
  const { noticeId } = decline
  const nowMs = collector.client.journal.clock.monotonicMs()
  const recent = getRecentNotices(collector, nowMs)
  const known = recent.get(noticeId)
  const notice: RecentNotice = known && nowMs < known.untilMs ? known : { calls: 0, untilMs: 0 }

  const { calls, failure } = notice
  if (calls >= (failure ? MAX_FAILED_CALLS_IN_A_ROW : MAX_CALLS_IN_A_ROW)) {
    notice.untilMs = Math.min(notice.untilMs, nowMs + (failure ? FAILURE_PAUSE_MS : LOOP_PAUSE_MS))
    // The notice has not been given, so the job has to run again.
    if (failure) throw failure.error
    return
  }

  notice.calls += 1
  notice.untilMs = nowMs + MAX_LOOP_GAP_MS
  recent.delete(noticeId)
  recent.set(noticeId, notice)

  try {
    await collector.table.onDeclined?.(id, decline)
    notice.failure = undefined
  } catch (error) {
    notice.failure = { error }
    throw error
  }
}

function getRecentNotices({ client: { journal }, table }: Collector, nowMs: number): Map<string, RecentNotice> {
  // A job may open its own client and journal. But tests reuse their IDs, each with a new journal in memory.
  const owner = journal.store.durable ? table : journal.store
  const recent = recentNotices.get(owner) ?? new Map<string, RecentNotice>()
  recentNotices.set(owner, recent)

  for (const [noticeId, { untilMs }] of recent) {
    if (nowMs < untilMs) break
    recent.delete(noticeId)
  }
  return recent
}
