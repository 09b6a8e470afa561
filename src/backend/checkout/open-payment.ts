/** Takes an order's open revision toward its end, because on a host without `start()` nothing else does. */
import { raceDeadline } from '../../core/async.ts'
import { tryApplyEvidence } from '../../core/client/internals.ts'
import type { ClientInternals } from '../../core/client/internals.ts'
import { isCheckoutTry, rejectUnprocessed } from '../../core/model/checkout-try.ts'
import { isDeliverable } from '../../core/model/entry.ts'
import type { AcceptedEntry, JournalEntry } from '../../core/model/entry.ts'
import { advance } from '../../core/model/transitions.ts'

const LOOK_UP_INTERVAL_MS = 3000
/** The wait for one request to the provider. A page's request may need three, and times out after 30 s. */
export const MAX_STEP_MS = 8000

/** What a look-up has shown beyond what the journal now holds. */
export type LookUpResult =
  | { readonly kind: 'no-answer' }
  | { readonly kind: 'answered' }
  /** The journal keeps the first response, but the shopper may have passed 3-D Secure since. */
  | ({ readonly kind: 'in-progress' } & Pick<AcceptedEntry, 'progress' | 'nextAction'>)
  /** The payment has ended, but that cannot be stored yet, or its receipt differs. */
  | { readonly kind: 'not-stored' }

const NO_ANSWER: LookUpResult = { kind: 'no-answer' }

/**
 * The look-ups of the last few seconds, so that polling pages do not use up the provider's rate limit. It holds results
 * and no promises, because a Cloudflare Worker cannot await the promise of another request.
 */
export class RecentLookUps {
  /** By key, oldest first. */
  readonly #recent = new Map<string, { readonly atMs: number; result: LookUpResult }>()

  /** @param isForced asks the provider even if it was just asked */
  async lookUp(client: ClientInternals, entry: JournalEntry, isForced: boolean): Promise<LookUpResult> {
    const { clock } = client.journal
    if (entry.contradiction || entry.state === 'pending' || !client.receiver.findLookUp(entry)) return NO_ANSWER
    const atMs = clock.monotonicMs()
    for (const [key, old] of this.#recent) {
      if (atMs < old.atMs + LOOK_UP_INTERVAL_MS) break
      this.#recent.delete(key)
    }
    const known = this.#recent.get(entry.key)
    if (known && !isForced) return known.result
    const current = { atMs, result: NO_ANSWER }
    this.#recent.delete(entry.key)
    this.#recent.set(entry.key, current)
    current.result = (await raceDeadline(clock, askProvider(client, entry), atMs + MAX_STEP_MS)) ?? NO_ANSWER
    return current.result
  }
}

async function askProvider(client: ClientInternals, target: JournalEntry): Promise<LookUpResult> {
  const { calls, handlers, journal, receiver } = client
  const finding = await receiver.lookUp(target)
  if (finding.found === 'unclear') {
    const verdict = finding.reply?.status === 200 ? receiver.classify(target, finding.reply) : undefined
    if (verdict?.kind !== 'accepted') return NO_ANSWER
    return { kind: 'in-progress', progress: verdict.progress, nextAction: verdict.nextAction ?? null }
  }
  // Not stored: a page's polls would add up to "not applied" for a payment whose key the provider has forgotten.
  if (finding.found === 'nothing') return { kind: 'answered' }
  const { entry, refuse } = await tryApplyEvidence(client, target, finding)
  // The failure counts once no attempt can still arrive. Each resend would restart that wait.
  if (refuse === 'too-soon')
    await journal.tryChange(entry, advance(entry, { kind: 'ended', reason: 'recorded-failure' }, journal.clock.nowMs()))
  if (refuse) return { kind: 'not-stored' }
  await handlers.runForCall(entry, calls.createBudget())
  return { kind: 'answered' }
}

/**
 * Makes one more attempt at an open try if it is due and not leased. After its hour, this ends it instead.
 *
 * @param isRepeated the page has sent this very try again. Like a repeated call, it waits neither for our backoff nor for the
 *   lease of a server that may have died
 * @returns the entry afterwards
 */
export async function resend(client: ClientInternals, entry: JournalEntry, isRepeated: boolean): Promise<JournalEntry> {
  const { background, calls, deliveries, handlers, journal } = client
  if (!isDeliverable(entry) || !isCheckoutTry(entry)) return entry
  const nowMs = journal.clock.nowMs()
  if (!isRepeated) {
    const isLeased = (entry.claim?.untilMs ?? 0) > nowMs && !(await journal.isHolderGone(entry))
    if (isLeased || entry.nextAttemptAtMs > nowMs) return entry
  }
  const budget = { ...calls.createBudget(MAX_STEP_MS), attempts: 1 }
  const { entry: after } = await deliveries.getOrStart(entry).join(budget)
  if (isDeliverable(after)) background.requestScan(after)
  return await handlers.runForCall(after, budget)
}

/** Stores a canceled revision as rejected, because it would otherwise allow no next revision. */
export async function rejectIfCanceled({ journal }: ClientInternals, target: JournalEntry): Promise<JournalEntry> {
  return await journal.change(target, (entry, nowMs) =>
    entry.state === 'canceled' && !entry.contradiction
      ? { ...rejectUnprocessed(entry, nowMs), version: entry.version + 1 }
      : entry,
  )
}
