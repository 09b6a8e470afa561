/**
 * Adds up the `left-alone` counts (entries that a client does not send) of all scopes into one total per reason. With
 * one event per scope, each count would overwrite the previous one in a metrics gauge.
 */
import type { SkipReason, SkipReporter } from '../core/scheduler/skipped-entries.ts'
import { sumDeliverable } from '../core/scheduler/pass/summary.ts'
import type { OpenCount } from '../core/journal/store.ts'

export class SkippedTotals {
  readonly #byReason = new Map<SkipReason, Map<string, number>>()
  readonly #reporter: SkipReporter
  readonly #endpoint: string

  constructor(reporter: SkipReporter, endpoint: string) {
    this.#reporter = reporter
    this.#endpoint = endpoint
  }

  /** Records what the client of one scope has reported. */
  set(why: SkipReason, scope: string, count: number): void {
    const byScope = this.#byReason.get(why) ?? new Map<string, number>()
    this.#byReason.set(why, byScope.set(scope, count))
    this.#reporter.report(why, sum(byScope.values()))
  }

  /** Reports the entries of other endpoints, and forgets the scopes that have no deliverable entry left. */
  update(open: readonly OpenCount[]): void {
    const endpointScopes = sumDeliverable(open)
    const elsewhere = endpointScopes.filter(({ endpoint }) => endpoint !== this.#endpoint)
    this.#reporter.report('other-endpoint', sum(elsewhere.map(({ count }) => count)))

    const scopes = new Set(
      endpointScopes.filter(({ endpoint }) => endpoint === this.#endpoint).map(({ scope }) => scope),
    )
    for (const [why, byScope] of this.#byReason) {
      for (const scope of byScope.keys()) if (!scopes.has(scope)) byScope.delete(scope)
      this.#reporter.report(why, sum(byScope.values()))
    }
  }
}

function sum(counts: Iterable<number>): number {
  return [...counts].reduce((total, count) => total + count, 0)
}
