/** Chooses the open orders that a background run checks at Stripe. */
import type { Journal } from '../../../core/journal/journal.ts'
import { OPEN_STATES } from '../../../core/model/entry.ts'
import type { JournalEntry } from '../../../core/model/entry.ts'
import { forEachConcurrent } from '../../../core/async.ts'
import { DAY_MS } from '../../../core/model/time.ts'
import type { ReportError } from '../callbacks.ts'
import { isPollDue, RESUME_CONCURRENCY } from '../polling.ts'
import { MAX_DRAFT_AGE_MS } from './next-step.ts'
import type { Orders } from './orders.ts'
import type { StripeStep } from './situation.ts'
import { decodeRevision, isIn, isOrderEntry } from './state.ts'
import type { Revision } from './state.ts'

/**
 * An unpaid order counts as dormant after this long without a payment attempt. Dormant orders are checked at Stripe
 * with low priority, because only a payment made outside billonce can change them.
 */
const DORMANT_AFTER_MS = 7 * DAY_MS
/** The maximum number of Stripe requests that one background run spends on all dormant orders together. */
const MAX_DORMANT_REQUESTS = 50

export class OrderResumer {
  readonly #journal: Journal
  readonly #orders: Orders
  readonly #onError: ReportError
  /** The keys of the entries that were open in the last run. */
  #wasOpen = new Set<string>()

  constructor(journal: Journal, orders: Orders, onError: ReportError) {
    this.#journal = journal
    this.#orders = orders
    this.#onError = onError
  }

  /**
   * @param sinceMs milliseconds since the previous background run of `start()`, used to poll idle orders less often.
   *   `Infinity` turns that back-off off
   */
  async resume(sinceMs: number): Promise<void> {
    const journal = this.#journal
    const isOpen = new Set<string>()
    const checked = new Set<string>()
    const dormant: JournalEntry[] = []
    const check = async ({ operationId }: JournalEntry, maySend?: (step: StripeStep) => boolean): Promise<void> => {
      if (checked.has(operationId)) return
      checked.add(operationId)
      await this.#orders.run(operationId, { kind: 'resume' }, maySend).catch((error: unknown) => {
        this.#onError(error, operationId)
      })
    }

    await forEachConcurrent(journal.listEntries(OPEN_STATES), RESUME_CONCURRENCY, async (entry) => {
      if (!isOrderEntry(entry)) return
      isOpen.add(entry.key)
      const priority = prioritize(decodeRevision(entry), journal.clock.nowMs(), sinceMs)
      if (priority === 'now') await check(entry)
      if (priority === 'dormant') dormant.push(entry)
    })

    // Recheck entries that were open in the last run and that support has since ended by hand with version 0.1.0.
    // Stripe may report such an order as paid.
    for (const key of this.#wasOpen) {
      const entry = isOpen.has(key) || journal.closing.aborted ? undefined : await journal.get(key)
      if (entry && isIn(decodeRevision(entry), 'overruled')) await check(entry)
    }
    this.#wasOpen = isOpen

    let budget = MAX_DORMANT_REQUESTS
    // A search counts as two requests, because it also lists the newest PaymentIntents.
    const spend = ({ kind }: StripeStep): boolean => (budget -= kind === 'search' ? 2 : 1) >= 0
    const mustRotate = dormant.length > MAX_DORMANT_REQUESTS
    const oldest = dormant.sort((a, b) => a.highestWallMs - b.highestWallMs).slice(0, MAX_DORMANT_REQUESTS)
    await forEachConcurrent(oldest, RESUME_CONCURRENCY, async (entry) => {
      if (budget <= 0 || journal.closing.aborted) return
      // Store the time of this check in `highestWallMs`, by which the orders are sorted above. The next run then
      // continues with other dormant orders, even in a new process.
      const highestWallMs = Math.max(journal.clock.nowMs(), entry.highestWallMs + 1)
      const touched = mustRotate ? { ...entry, version: entry.version + 1, highestWallMs } : entry
      await journal.tryChange(entry, touched).catch((error: unknown) => this.#onError(error, entry.operationId))
      await check(entry, spend)
    })
  }
}

function prioritize(revision: Revision, nowMs: number, sinceMs: number): 'now' | 'dormant' | 'later' {
  const { entry, state, tries, failures, lastTryAtMs } = revision
  if (state.kind === 'draft') return tries.length > 0 || nowMs - entry.namedAtMs > MAX_DRAFT_AGE_MS ? 'now' : 'later'
  if (state.kind !== 'open' || failures.length > 0) return 'now'
  // Check pending attempts at once, unless they are waiting for the customer. That can take days, so those attempts
  // follow the back-off below.
  if (tries.some(({ isSent }) => !isSent || state.phase !== 'awaiting-action')) return 'now'
  const evidenceAtMs = entry.evidence.at(-1)?.atMs ?? 0
  // Support has recorded evidence since the last run, so ask Stripe now.
  if (sinceMs < Infinity && evidenceAtMs >= nowMs - sinceMs) return 'now'
  const idleMs = nowMs - Math.max(entry.namedAtMs, lastTryAtMs ?? 0, revision.lease?.untilMs ?? 0, evidenceAtMs)
  if (!isPollDue(idleMs, sinceMs)) return 'later'
  return state.phase === 'unpaid' && idleMs > DORMANT_AFTER_MS ? 'dormant' : 'now'
}
