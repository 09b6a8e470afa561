/** Starts the work of many scopes gradually. */
import { raceDeadline } from '../async.ts'
import type { Clock } from '../runtime.ts'
import type { ScopeClients } from './scope-clients.ts'

const SLOTS = 8
/**
 * After this time, a scope gives its concurrency slot to the next scope and continues without one, so that a slow
 * tenant cannot hold up the others. A scope that is still waiting for its first journal queries keeps its slot, because
 * starting more scopes would only slow the journal further.
 */
const MAX_SLOT_MS = 100

/**
 * Limits how many scopes start their work at once. Otherwise a restart with thousands of backlogs would flood the
 * server, and a customer's call would wait behind all their journal queries.
 */
export class Stagger {
  readonly #clock: Clock
  readonly #clients: ScopeClients
  readonly #waiting: (() => void)[] = []
  #freeSlots = SLOTS

  constructor(clock: Clock, clients: ScopeClients) {
    this.#clients = clients
    this.#clock = clock
  }

  /** Runs `work` when a slot is free, in the order of the calls. */
  async run<T>(scope: string, work: () => Promise<T>): Promise<T> {
    if (this.#freeSlots > 0) this.#freeSlots -= 1
    else await new Promise<void>((resolve) => this.#waiting.push(resolve))

    const working = work()
    const ended = Promise.allSettled([working])
    while (!(await raceDeadline(this.#clock, ended, this.#clock.monotonicMs() + MAX_SLOT_MS)))
      if (!this.#clients.isStartingUp(scope)) break

    const next = this.#waiting.shift()
    if (next) next()
    else this.#freeSlots += 1

    return await working
  }
}
