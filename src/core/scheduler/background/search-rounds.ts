/**
 * Searches for a scope's `unknown` writes as soon as a success can be their control. The schedule of look-ups.ts alone
 * would leave the backlog of a long outage waiting for hours. A round sends no search for a write without controls.
 *
 * It goes by the journal and holds no client, because the success may be another process's, and a tenant's client is
 * dropped while it waits.
 */
import { forEachConcurrent } from '../../async.ts'
import { exponentialMs } from '../../backoff.ts'
import type { DeliveryContext } from '../../delivery/context.ts'
import { reconcileEntry } from '../../delivery/evidence.ts'
import { isSearchUnavailable } from '../../delivery/search/controls.ts'
import { SearchSeries } from '../../delivery/search/series.ts'
import { canBeProven, MAX_PROOF_AGE_MS } from '../../model/entry/proof.ts'
import { HOUR_MS, MINUTE_MS } from '../../util/time.ts'

/** The rest after a round, for each write that it has left `unknown`. Each round reads all of them again. */
const REST_PER_ENTRY_MS = 10
/** A round spreads the writes that it settles over this time, unless that makes the gaps longer than `MAX_GAP_MS`. */
const SPREAD_MS = 5 * MINUTE_MS
const MAX_GAP_MS = 3000
/** A success is stored a moment after its time was taken, so a round may miss the last ones. */
const MAX_COMMIT_MS = 10_000

/** How a write's turn has ended. With `impossible`, another round would find the same. */
type Turn =
  | { readonly kind: 'settled' | 'failed' | 'impossible' }
  | { readonly kind: 'no-later-success'; readonly untilMs: number }

/** A write that has had its turn. With `Infinity`, only the schedule looks it up again. */
interface Tried {
  readonly failures: number
  readonly retryAtMs: number
}

/** When the writes of one kind need their next round. All times are wall times. */
interface Watch {
  /** A success from this time on starts a round. */
  successFromMs: number
  retryAtMs: number
  restUntilMs: number
  tried: Map<string, Tried>
}

export class SearchRounds {
  readonly #watches = new Map<string, Watch>()
  /** The number of `unknown` entries at the last poll, or `undefined` if a round has changed it since. */
  #count: number | undefined
  #isRunning = false

  /**
   * Runs the rounds that are due. Never rejects: a failed read is emitted as an event, and the next poll tries again.
   *
   * @param count the number of the scope's `unknown` entries
   */
  async poll(context: DeliveryContext, count: number, signal: AbortSignal): Promise<void> {
    const { billingApi, journal } = context
    if (this.#isRunning) return

    const hasChanged = count !== this.#count
    this.#count = count
    if (count === 0) return this.#watches.clear()

    this.#isRunning = true
    for (const kind of billingApi.searchKinds) {
      const nowMs = journal.clock.nowMs()
      const watch = this.#getWatch(kind, nowMs)
      // A write that has just stopped may have its controls already. In an outage, no round reads the growing backlog.
      if (hasChanged) watch.successFromMs = Math.min(watch.successFromMs, nowMs - HOUR_MS)
      if (nowMs < watch.restUntilMs) continue

      try {
        const isDue = nowMs >= watch.retryAtMs || (await hasSuccess(context, kind, watch.successFromMs))
        if (isDue) await this.#runRound(context, kind, watch, signal)
        else watch.successFromMs = Math.max(watch.successFromMs, nowMs - MAX_COMMIT_MS)
      } catch {
        // The watch is unchanged, so the round is still due.
      }
    }
    this.#isRunning = false
  }

  #getWatch(kind: string, nowMs: number): Watch {
    const first = { successFromMs: nowMs - MAX_PROOF_AGE_MS, retryAtMs: Infinity, restUntilMs: 0, tried: new Map() }
    const watch = this.#watches.get(kind) ?? first
    this.#watches.set(kind, watch)
    return watch
  }

  async #runRound(context: DeliveryContext, kind: string, watch: Watch, signal: AbortSignal): Promise<void> {
    const { billingApi, journal, throttle } = context
    const { clock } = journal
    const beganAtMs = clock.nowMs()
    const tried = new Map<string, Tried>()
    const due: { key: string; rank: number }[] = []
    let leftCount = 0

    for await (const entry of journal.listEntries(['unknown'], kind)) {
      leftCount += 1
      if (!billingApi.hasSearch(entry) || !canBeProven(entry, beganAtMs)) continue

      const earlier = watch.tried.get(entry.key)
      if (earlier && earlier.retryAtMs > beganAtMs) tried.set(entry.key, earlier)
      else due.push({ key: entry.key, rank: billingApi.runtime.random() })
    }

    // The order is random, so that the workers of a fleet do not all search for the same write at once.
    due.sort((a, b) => a.rank - b.rank)
    const series = new SearchSeries(context)
    let successFromMs = Infinity

    // These writes have waited for hours, so they can leave the API's rate limit to new sales.
    const restMs = Math.min(MAX_GAP_MS, SPREAD_MS / due.length) * throttle.maxConcurrency
    let notBegun = due.length

    await forEachConcurrent(due, throttle.maxConcurrency, async ({ key }) => {
      notBegun -= 1
      const turn = await takeTurn(context, series, key, signal).catch((): Turn => ({ kind: 'failed' }))
      if (turn.kind === 'no-later-success') successFromMs = Math.min(successFromMs, turn.untilMs)
      else if (turn.kind === 'settled') {
        leftCount -= 1
        this.#count = undefined
        if (notBegun > 0) await clock.sleep(restMs, signal, 'idle')
      } else {
        const failures = watch.tried.get(key)?.failures ?? 0
        const waitMs = turn.kind === 'failed' ? exponentialMs(MINUTE_MS, failures, HOUR_MS) : Infinity
        tried.set(key, { failures: failures + 1, retryAtMs: clock.nowMs() + waitMs })
      }
    })

    watch.successFromMs = Math.max(successFromMs, beganAtMs - MAX_COMMIT_MS)
    watch.retryAtMs = [...tried.values()].reduce((min, { retryAtMs }) => Math.min(min, retryAtMs), Infinity)
    watch.restUntilMs = clock.nowMs() + leftCount * REST_PER_ENTRY_MS
    watch.tried = tried
  }
}

/** @throws {JournalUnavailableError} the journal could not be read */
async function takeTurn(
  context: DeliveryContext,
  series: SearchSeries,
  key: string,
  signal: AbortSignal,
): Promise<Turn> {
  const { billingApi, journal } = context
  const { searchPause } = billingApi
  while (searchPause.remainingMs > 0 && !signal.aborted)
    await journal.clock.sleep(searchPause.remainingMs, signal, 'idle')
  if (signal.aborted || series.isDown) return { kind: 'failed' }

  // Another process may have settled the entry meanwhile.
  const entry = await journal.get(key)
  if (entry?.state !== 'unknown') return { kind: 'settled' }

  const check = await series.check(entry)
  if (check.kind === 'no-later-success' || check.kind === 'impossible') return check
  if (check.kind !== 'passed') return { kind: 'failed' }

  let turn: Turn = { kind: 'failed' }
  await reconcileEntry(context, entry, {
    async lookUp() {
      const finding = await series.lookUp(entry)
      if (finding.found !== 'nothing' && !isSearchUnavailable(finding)) turn = { kind: 'impossible' }
      return finding
    },
    afterEvidence(after) {
      if (after.state !== 'unknown') turn = { kind: 'settled' }
    },
  })
  return turn
}

/** A journal without an index of its successes is not read at each poll, so only this client's own successes count there. */
async function hasSuccess({ journal, throttle }: DeliveryContext, kind: string, fromMs: number): Promise<boolean> {
  if (fromMs > journal.clock.nowMs()) return false

  const filter = { ...journal.endpointScope, kind, atMs: fromMs, side: 'later' } as const
  const found = await journal.step('list', async (store) => store.listSuccesses?.(filter, 1))
  return found ? found.length > 0 : throttle.successBeganAtMs >= fromMs
}
