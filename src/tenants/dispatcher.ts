/**
 * `tenants.start()`: finds the scopes that have entries to send, and runs the background delivery of each until it has
 * none left. Each scope has its own throttle, so one tenant's failures delay no other.
 */
import { runDetached } from '#async-context'
import { getInternals } from '../core/client/internals.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import { JournalOutageLog } from '../core/scheduler/background/journal-outage.ts'
import { POLL_INTERVAL_MS } from '../core/scheduler/background/poll.ts'
import type { BackgroundDelivery } from '../core/scheduler/background/loop.ts'
import { LookUpSchedule } from '../core/scheduler/background/look-ups.ts'
import { SearchRounds } from '../core/scheduler/background/search-rounds.ts'
import { reconcileWithDialects } from '../core/delivery/evidence.ts'
import type { OpenCount } from '../core/journal/store.ts'
import type { ScopeClients } from './scope-clients.ts'
import { Stagger } from './stagger.ts'

export class Dispatcher {
  readonly #root: ClientInternals
  readonly #clients: ScopeClients
  readonly #stagger: Stagger
  readonly #halt = new AbortController()
  /** Scopes that are waiting for `Stagger` to start their delivery. */
  readonly #queued = new Set<string>()
  /** The running deliveries, by scope. */
  readonly #active = new Map<string, { background: BackgroundDelivery; running: Promise<void> | undefined }>()
  /** For each scope that has `unknown` entries, if a dialect has a search. */
  #searchRounds = new Map<string, SearchRounds>()
  readonly #stopWatching: (() => void) | undefined

  /**
   * Starts at once.
   *
   * @param countOpen counts the open entries of all endpoints and scopes
   */
  constructor(root: ClientInternals, clients: ScopeClients, countOpen: () => Promise<readonly OpenCount[]>) {
    const { journal, billingApi } = root
    this.#root = root
    this.#clients = clients
    this.#stagger = new Stagger(journal.clock, clients)

    const kinds = (): string[] => billingApi.listKinds()
    this.#stopWatching = journal.store.watchScopes?.(journal.endpointScope.endpoint, kinds, (scope) => this.wake(scope))
    void runDetached(() => this.#poll(countOpen))
  }

  /** Makes sure that the scope's entries are scanned. */
  wake(scope: string): void {
    if (this.#halt.signal.aborted || this.#queued.has(scope)) return
    if (this.#active.has(scope)) return void this.#deliver(scope)

    this.#queued.add(scope)
    void this.#stagger.run(scope, async () => {
      this.#queued.delete(scope)
      if (!this.#halt.signal.aborted) await this.#deliver(scope)
    })
  }

  /** Stops background delivery for all scopes. Requests in flight still finish. */
  stop(): void {
    this.#halt.abort()
    this.#stopWatching?.()
    for (const { background } of this.#active.values()) void background.drain({ isDraining: false })
  }

  async #deliver(scope: string): Promise<void> {
    const { background } = getInternals(this.#clients.get(scope))
    const running = background.drain({ isDraining: true })
    if (this.#active.get(scope)?.running === running) return

    this.#active.set(scope, { background, running })
    await running
    if (this.#active.get(scope)?.running === running) this.#active.delete(scope)
  }

  /**
   * Polls for entries that `watchScopes` does not report: those that are not due yet, or are leased by a process that
   * has died.
   */
  async #poll(countOpen: () => Promise<readonly OpenCount[]>): Promise<void> {
    const { clock, endpointScope } = this.#root.journal
    const { signal } = this.#halt
    const { hasLookUps, lookUpStates, searchKinds } = this.#root.billingApi
    const schedule = new LookUpSchedule(clock)
    const outageLog = new JournalOutageLog(this.#root.journal)
    let isFirst = true

    while (!signal.aborted) {
      try {
        const counts = await countOpen()
        void this.#root.warnings.checkOtherEndpoints(this.#root.journal, counts, undefined)

        const open = counts.filter(({ endpoint }) => endpoint === endpointScope.endpoint)
        for (const scope of listScopes(open, ['pending', 'sending'])) this.wake(scope)

        const maxAgeMs = isFirst ? Infinity : schedule.takeDueAgeMs()
        if (hasLookUps && maxAgeMs > 0) this.#runLookUps(listScopes(open, lookUpStates), maxAgeMs)
        if (searchKinds.length > 0 && maxAgeMs > 0 && !isFirst) this.#pollSearches(open)
        isFirst = false
        outageLog.recordSuccess()
      } catch (error) {
        // The next poll tries again.
        outageLog.recordFailure(error)
      }

      await clock.sleep(POLL_INTERVAL_MS, signal, 'idle')
    }
  }

  /** Asks the server for the status of the `accepted` and `unknown` entries up to this age. Deliveries do not wait. */
  #runLookUps(scopes: Iterable<string>, maxAgeMs: number): void {
    const stagger = new Stagger(this.#root.journal.clock, this.#clients)
    const isOver = (): boolean => this.#halt.signal.aborted
    const lookUp = async (scope: string): Promise<void> => {
      if (isOver()) return
      const client = getInternals(this.#clients.get(scope))
      if (maxAgeMs === Infinity) await reconcileWithDialects(client, { concurrency: 1, isOver })
      else await client.background.lookUps.scan(maxAgeMs, this.#halt.signal)
    }

    // Failures are emitted as events.
    for (const scope of scopes) stagger.run(scope, () => lookUp(scope)).catch(() => {})
  }

  /** Runs the searches whose controls have come. The next poll sends the writes that they clear. */
  #pollSearches(open: readonly OpenCount[]): void {
    const stagger = new Stagger(this.#root.journal.clock, this.#clients)
    const { signal } = this.#halt
    const known = this.#searchRounds
    this.#searchRounds = new Map()

    for (const { scope, count } of open.filter(({ state }) => state === 'unknown')) {
      const rounds = known.get(scope) ?? new SearchRounds()
      this.#searchRounds.set(scope, rounds)
      void stagger.run(scope, async () => {
        if (!signal.aborted) await getInternals(this.#clients.get(scope)).background.pollSearches(rounds, count, signal)
      })
    }
  }
}

function listScopes(open: readonly OpenCount[], states: readonly OpenCount['state'][]): Set<string> {
  return new Set(open.filter(({ state }) => states.includes(state)).map(({ scope }) => scope))
}
