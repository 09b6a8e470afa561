/**
 * Each look-up or handler that waits for a shared slot keeps its scope's client in memory. Writes can expire, so further
 * scopes must not wait for that queue to shorten. They send their writes, and their other work waits here, without a client.
 */
import { raceDeadline } from '../../core/async.ts'
import { getInternals } from '../../core/client/internals.ts'
import type { ClientInternals } from '../../core/client/internals.ts'
import { isPassOver } from '../../core/scheduler/pass/plan.ts'
import type { PassPlan, SharedSlots } from '../../core/scheduler/pass/plan.ts'
import type { ResumeSummary } from '../../core/scheduler/pass/summary.ts'
import type { Run } from '../../core/settled/run.ts'
import type { ScanSource } from '../../core/settled/scan.ts'
import { toHandlerSource } from '../handler-source.ts'
import type { ScopeClients } from '../scope-clients.ts'
import { Stagger } from '../stagger.ts'

export class PostponedWork {
  /** The counts of the look-ups that were postponed, by scope. They are `undefined` until the scope's turn has ended. */
  readonly lookUps: Map<string, ResumeSummary['lookUps']> = new Map()
  /** Visits the scopes only as fast as their handlers get slots. */
  readonly handlerSource: ScanSource
  /** The scopes whose handlers have had to wait for a visit, and must not be postponed again. */
  readonly #visited = new Set<string>()
  readonly #lookingUp: Promise<void>[] = []
  readonly #visits: Promise<void>[] = []
  #isEnding = false
  readonly #root: ClientInternals
  readonly #clients: ScopeClients
  readonly #plan: PassPlan
  readonly #slots: SharedSlots
  readonly #lookUpTurns: Stagger

  constructor(root: ClientInternals, clients: ScopeClients, plan: PassPlan, slots: SharedSlots) {
    this.#root = root
    this.#clients = clients
    this.#plan = plan
    this.#slots = slots
    this.#lookUpTurns = new Stagger(root.journal.clock, clients, () => slots.isCrowded('lookUps'))

    const source = toHandlerSource(root, clients, () => slots.isCrowded('handlers'))
    this.handlerSource = {
      ...source,
      visit: (scope, request) =>
        source.visit(scope, (runner) => {
          this.#visited.add(scope)
          return request(runner)
        }),
    }
  }

  /** @returns whether the scope's look-ups are made later */
  postponeLookUps(scope: string): boolean {
    if (this.lookUps.has(scope)) return this.lookUps.get(scope) === undefined
    if (!this.#slots.isCrowded('lookUps')) return false

    const lookUp = async (): Promise<void> => {
      if (this.#isOver) return
      this.lookUps.set(scope, await getInternals(this.#clients.get(scope)).resuming.lookUp(this.#plan))
    }
    const lookingUp = this.#lookUpTurns.run(scope, lookUp)
    // `finish` throws the error.
    lookingUp.catch(() => {})
    this.lookUps.set(scope, undefined)
    this.#lookingUp.push(lookingUp)
    return true
  }

  /** @returns whether this run must end without its handler. The outcome then stays due, and gets a new run later */
  postponeHandler({ identity, ended }: Run): boolean {
    if (this.#isEnding || this.#visited.has(identity.scope) || !this.#slots.isCrowded('handlers')) return false

    const visit = (): Promise<void> =>
      this.handlerSource.visit(identity.scope, async (runner) => {
        if (!this.#isOver) await runner.request(identity, { isTried: false, skipsBackoff: true }).ended.promise
      })
    // Until this run has ended, `request` would return it instead of a new one.
    this.#visits.push(ended.promise.then(visit))
    return true
  }

  /** Resolves when the look-ups have ended and the handlers are queued, or when the pass is over. */
  async finish(): Promise<void> {
    const { endsAtMs, signal } = this.#plan
    const { clock } = this.#root.journal

    await raceDeadline(clock, Promise.all(this.#lookingUp), endsAtMs, signal)
    this.#isEnding = true
    await raceDeadline(clock, Promise.all(this.#visits), endsAtMs, signal)
  }

  get #isOver(): boolean {
    return this.#clients.isClosed || isPassOver(this.#root.journal, this.#plan)
  }
}
