/** `resume()`: delivers every open entry in the journal and counts the results. */
import { callListener } from '../events.ts'
import type { OpenCount } from '../journal/store.ts'
import { isDeliverable } from '../model/entry.ts'
import type { DeliverableEntry } from '../model/entry.ts'
import { forEachConcurrent } from '../async.ts'
import type { DeliveryRegistry } from './delivery-registry.ts'
import type { DeliveryContext } from './context.ts'
import { reconcileWithDialects } from './evidence.ts'
import type { ReconcileSummary } from './evidence.ts'
import { JournalScan } from './journal-scan.ts'
import type { LeftAloneReporter } from './left-alone.ts'

/**
 * The result of `resume()`. The fields from `total` to `failed` count the entries that were waiting to be sent or
 * retried when it started.
 */
export interface ResumeSummary {
  readonly total: number
  readonly succeeded: number
  readonly accepted: number
  readonly rejected: number
  readonly canceled: number
  /** Delivery ended without a clear result. These entries need evidence. */
  readonly unknown: number
  /** Still deliverable: waiting for a retry, credentials, the network, or another process that holds the lease. */
  readonly waiting: number
  /** The journal failed for these entries. Call `resume()` again. */
  readonly failed: number
  /** Rows that this version cannot read; they are unchanged. */
  readonly unreadable: number
  /**
   * The `accepted` and `unknown` entries of this scope and endpoint, which are not resent and need evidence to be
   * settled. Counted before the look-ups ran.
   */
  readonly needEvidence: { readonly accepted: number; readonly unknown: number }
  /** The results of looking up the entries in `needEvidence`. Absent if the dialect has no look-up. */
  readonly lookUps?: ReconcileSummary
  /** Deliverable entries of other endpoints and scopes. Sending them needs a client with that endpoint and scope. */
  readonly elsewhere: readonly { readonly endpoint: string; readonly scope: string; readonly count: number }[]
}

export interface ResumeProgress {
  /** The number of entries processed so far. */
  readonly done: number
  /** Deliverable entries found so far. */
  readonly found: number
}

/** Runs `resume()`. Concurrent calls share one run. */
export class ResumeRunner {
  readonly #context: DeliveryContext
  readonly #deliveries: DeliveryRegistry
  readonly #leftAlone: LeftAloneReporter
  #running: Promise<ResumeSummary> | undefined
  readonly #listeners = new Set<(progress: ResumeProgress) => void>()

  constructor(context: DeliveryContext, deliveries: DeliveryRegistry, leftAlone: LeftAloneReporter) {
    this.#context = context
    this.#leftAlone = leftAlone
    this.#deliveries = deliveries
  }

  /** @param deadlineMs the time limit for each entry, and separately for all look-ups together */
  async run(deadlineMs: number, onProgress: ((progress: ResumeProgress) => void) | undefined): Promise<ResumeSummary> {
    if (onProgress) this.#listeners.add(onProgress)
    this.#running ??= this.#resume(deadlineMs).finally(() => {
      this.#running = undefined
      this.#listeners.clear()
    })
    return await this.#running
  }

  async #resume(deadlineMs: number): Promise<ResumeSummary> {
    const { journal, pace, policy } = this.#context
    const { clock, place } = journal
    const { maxConcurrency: most } = pace
    const open = await journal.countOpen()
    const scan = new JournalScan(this.#context, { due: 'any', most, sinceMs: -Infinity })
    const counts = { succeeded: 0, accepted: 0, rejected: 0, canceled: 0, unknown: 0, waiting: 0, failed: 0 }
    let done = 0
    const reportProgress = (): void => {
      for (const listener of this.#listeners) callListener(listener, { done, found: scan.found })
    }
    async function* entries(): AsyncGenerator<DeliverableEntry> {
      for await (const page of scan.pages(true)) {
        reportProgress()
        yield* page
      }
    }
    const deliver = async (entry: DeliverableEntry): Promise<void> => {
      try {
        await this.#deliveries.waitUntilOpened(entry)
        const budget = {
          attempts: policy.maxAttempts,
          deadlineAtMs: clock.monotonicMs() + deadlineMs,
          by: 'resume',
        } as const
        const after = scan.accept(entry) ? (await this.#deliveries.getOrStart(entry).join(budget)).entry : entry
        counts[isDeliverable(after) ? 'waiting' : after.state] += 1
      } catch {
        // The failure was emitted as an event. Continue with the other entries.
        counts.failed += 1
      }
      done += 1
      reportProgress()
    }
    await forEachConcurrent(entries(), most, deliver)
    this.#leftAlone.reportScan(scan, open)
    const untilMs = clock.monotonicMs() + deadlineMs
    const lookUps = await reconcileWithDialects(this.#context, { most, isOver: () => clock.monotonicMs() >= untilMs })
    const before = (...states: OpenCount['state'][]): number => journal.sumCounts(open, states)
    // A shared journal does not return entries that are not due or that another worker has reserved. Count them as
    // waiting too.
    const withheld = scan.isPartitioned ? Math.max(0, before('pending', 'sending') - scan.found) : 0
    return {
      total: scan.found + withheld,
      ...counts,
      waiting: counts.waiting + withheld,
      unreadable: scan.unreadable,
      needEvidence: { accepted: before('accepted') + counts.accepted, unknown: before('unknown') + counts.unknown },
      elsewhere: sumDeliverable(open).filter(
        ({ endpoint, scope }) => endpoint !== place.endpoint || scope !== place.scope,
      ),
      ...(lookUps && { lookUps }),
    }
  }
}

/** Sums the `pending` and `sending` entries of each endpoint and scope. */
export function sumDeliverable(open: readonly OpenCount[]): ResumeSummary['elsewhere'] {
  const sums = new Map<string, ResumeSummary['elsewhere'][number]>()
  for (const { endpoint, scope, state, count } of open) {
    if (state !== 'pending' && state !== 'sending') continue
    const id = JSON.stringify([endpoint, scope])
    sums.set(id, { endpoint, scope, count: (sums.get(id)?.count ?? 0) + count })
  }
  return [...sums.values()]
}
