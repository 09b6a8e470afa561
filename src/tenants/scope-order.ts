/** The order in which `tenants.resume()` begins its scopes. */
import { raceDeadline } from '../core/async.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import { isDeliverable } from '../core/model/entry/entry.ts'
import type { JournalEntry } from '../core/model/entry/entry.ts'
import { getWaitTimes, interleave, orderFairly } from '../core/scheduler/pass/order.ts'
import type { WaitTimes } from '../core/scheduler/pass/order.ts'
import { isPassOver } from '../core/scheduler/pass/plan.ts'
import type { PassPlan } from '../core/scheduler/pass/plan.ts'

/**
 * Puts the scope whose entry has waited longest first, so that a pass continues where the last one was cut off. That
 * order alternates with the scopes that have charges, which would expire behind the older usage of other tenants.
 *
 * A scope that makes no attempt, because it lacks credentials or only needs look-ups, would stay first or last forever.
 * Such scopes take every second place instead, starting from a random one. So do those that were not read in time.
 * If such a scope has charges, it also follows the other scopes with charges, because it may have credentials by now.
 *
 * @returns only scopes of `scopes`, because the caller may have no right to send the others
 */
export async function orderScopes(root: ClientInternals, scopes: readonly string[], plan: PassPlan): Promise<string[]> {
  const { journal, billingApi } = root
  if (scopes.length < 2) return [...scopes]

  const waiting = new Map<string, WaitTimes>()
  const waitingCharges = new Map<string, WaitTimes>()
  const chargesWithoutCredentials = new Map<string, WaitTimes>()
  const selected = new Set(scopes)
  const filter = { endpoint: journal.endpointScope.endpoint, states: ['pending', 'sending'] } as const
  const pages = journal.listPages('list', (after) => journal.store.list(filter, 1000, after))

  // Leave most of the time for sending, or a long backlog would never get shorter.
  const reading = { ...plan, endsAtMs: (3 * journal.clock.monotonicMs() + plan.endsAtMs) / 4 }
  while (!isPassOver(journal, reading)) {
    const page = await raceDeadline(journal.clock, pages.next(), reading.endsAtMs, plan.signal)
    if (!page || page.done) break

    for (const entry of page.value.entries) {
      if (!isDeliverable(entry) || !selected.has(entry.scope)) continue
      if (!billingApi.findDefinition(entry) || entry.notBeforeMs > journal.clock.nowMs()) continue

      const lackedCredentials = entry.reason === 'no-credentials' || entry.reason === 'other-login'
      if (!lackedCredentials) recordWaiting(waiting, entry)
      if (entry.kind === 'charge') recordWaiting(lackedCredentials ? chargesWithoutCredentials : waitingCharges, entry)
    }
  }

  const withCharges = [...orderByWaiting(waitingCharges), ...orderByWaiting(chargesWithoutCredentials)]
  const ordered = interleave(orderByWaiting(waiting), withCharges)
  const idle = scopes.filter((scope) => !waiting.has(scope))
  const start = Math.floor(billingApi.runtime.random() * idle.length)
  return interleave(ordered, [...idle.slice(start), ...idle.slice(0, start)])
}

/** Keeps the longest wait of the entry's scope. */
function recordWaiting(byScope: Map<string, WaitTimes>, entry: JournalEntry): void {
  const own = getWaitTimes(entry)
  const before = byScope.get(entry.scope) ?? own
  byScope.set(entry.scope, {
    sinceMs: Math.min(own.sinceMs, before.sinceMs),
    triedAtMs: Math.min(own.triedAtMs, before.triedAtMs),
  })
}

function orderByWaiting(byScope: ReadonlyMap<string, WaitTimes>): string[] {
  const scopes = Array.from(byScope, ([scope, waiting]) => ({ scope, ...waiting }))
  return orderFairly(scopes.sort((a, b) => a.sinceMs - b.sinceMs)).map(({ scope }) => scope)
}
