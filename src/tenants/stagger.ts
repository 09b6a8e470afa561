/** Starts the work of many scopes gradually. */
import type { Clock } from '../core/runtime.ts'
import type { ScopeClients } from './scope-clients.ts'
import { Slots } from './slots.ts'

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
  readonly #clients: ScopeClients
  readonly #slots: Slots
  readonly #isSaturated: (() => boolean) | undefined

  /** @param isSaturated while it returns `true`, a scope starts only when another has ended */
  constructor(clock: Clock, clients: ScopeClients, isSaturated?: () => boolean) {
    this.#isSaturated = isSaturated
    this.#clients = clients
    this.#slots = new Slots(clock, SLOTS, MAX_SLOT_MS)
  }

  /** Runs `work` when a slot is free, in the order of the calls. */
  run<T>(scope: string, work: () => Promise<T>): Promise<T> {
    return this.#slots.run(work, () => this.#clients.isStartingUp(scope) || this.#isSaturated?.() === true)
  }
}
