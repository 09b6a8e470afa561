/** `tenants.resume()`: one pass over every scope that has open entries. */
import { raceDeadline } from '../async.ts'
import { getInternals } from '../client/internals.ts'
import type { ClientInternals } from '../client/internals.ts'
import { NO_LOOK_UPS } from '../delivery/evidence.ts'
import { PassBrake } from '../scheduler/pass/brake.ts'
import { PassPacer } from '../scheduler/pass/pacer.ts'
import { getWaiting, interleave, orderFairly } from '../scheduler/pass/order.ts'
import { testBraked } from '../scheduler/pass/pass.ts'
import { isPassOver } from '../scheduler/pass/plan.ts'
import { addUp, sumDeliverable } from '../scheduler/pass/summary.ts'
import type { Waiting } from '../scheduler/pass/order.ts'
import type { PassPlan } from '../scheduler/pass/plan.ts'
import type { ResumeProgress, ResumeSummary } from '../scheduler/pass/summary.ts'
import { callListener } from '../events.ts'
import type { OpenCount } from '../journal/store.ts'
import { isDeliverable } from '../model/entry.ts'
import type { JournalEntry } from '../model/entry.ts'
import type { ScopeClients } from './scope-clients.ts'
import { Stagger } from './stagger.ts'

const NO_ENTRIES = {
  total: 0,
  succeeded: 0,
  accepted: 0,
  rejected: 0,
  canceled: 0,
  unknown: 0,
  waiting: 0,
  failed: 0,
  unreadable: 0,
}

/** @throws the first error of any scope, after all other scopes have finished */
export async function resumeScopes(
  root: ClientInternals,
  clients: ScopeClients,
  open: readonly OpenCount[],
  plan: PassPlan,
): Promise<ResumeSummary> {
  const { journal, settings, warnings } = root
  const checking = warnings.checkOtherEndpoints(journal, open, undefined)
  const openByScope = new Map<string, OpenCount[]>()
  for (const count of open)
    if (count.endpoint === settings.endpoint)
      openByScope.set(count.scope, [...(openByScope.get(count.scope) ?? []), count])
  const scopes = await orderScopes(root, [...openByScope.keys()], plan)
  let progress: ResumeProgress = { done: 0, found: 0 }
  // A limit for each IP address or account covers all scopes.
  const pacer = new PassPacer(journal.clock, plan)
  pacer.recordEarlierSuccess(clients.successBeganAtMs)
  const brake = new PassBrake()
  const passes = scopes.map((scope) => {
    let before: ResumeProgress = { done: 0, found: 0 }
    const onProgress = (now: ResumeProgress): void => {
      progress = { done: progress.done + now.done - before.done, found: progress.found + now.found - before.found }
      before = now
      if (plan.onProgress) callListener(plan.onProgress, progress)
    }
    const parts = getInternals(clients.get(scope))
    return { scope, parts, pass: parts.resuming.createPass({ ...plan, onProgress }, pacer, brake) }
  })
  const stagger = new Stagger(journal.clock, clients)
  const errors: unknown[] = []
  const run = (
    { scope, parts, pass }: (typeof passes)[number],
    step: 'tryEach' | 'retry' | 'retryBraked',
  ): Promise<unknown> =>
    stagger
      .run(scope, async () => {
        if (step === 'tryEach') parts.calls.assertOpen()
        if (!isPassOver(journal, plan)) await pass[step]()
      })
      .catch((error: unknown) => errors.push(error))
  // No scope retries an entry before every scope has tried each of its entries. At a rate limit, that takes as long as the
  // slowest tenant needs, so each scope then waits only for its own.
  const isPaced = new Promise<void>((resolve) => (pacer.onPaced = resolve))
  const begun = passes.map((one) => ({ one, tried: run(one, 'tryEach') }))
  await Promise.race([Promise.all(begun.map(({ tried }) => tried)), isPaced])
  do await Promise.all(begun.map(({ one, tried }) => tried.then(() => run(one, 'retry'))))
  while (!isPassOver(journal, plan) && passes.some(({ pass }) => pass.hasPacedRetries))
  const all = passes.map(({ pass }) => pass)
  while (await testBraked(all, root.receiver.runtime.random))
    await Promise.all([...passes].reverse().map((one) => run(one, 'retryBraked')))
  for (const pass of all) pass.end()
  await checking
  if (errors.length > 0) throw errors[0]
  const summaries = passes.map(({ scope, parts, pass }) =>
    pass.summarize(openByScope.get(scope) ?? [], parts.background.skipped),
  )
  return {
    ...addUp(NO_ENTRIES, summaries),
    needEvidence: addUp(
      { accepted: 0, unknown: 0 },
      summaries.map(({ needEvidence }) => needEvidence),
    ),
    elsewhere: sumDeliverable(open).filter(({ endpoint }) => endpoint !== settings.endpoint),
    ...(root.receiver.hasLookUps && {
      lookUps: addUp(
        NO_LOOK_UPS,
        summaries.flatMap(({ lookUps }) => lookUps ?? []),
      ),
    }),
  }
}

/**
 * Puts the scope whose entry has waited longest first, so that a pass continues where the last one was cut off. That
 * order alternates with the scopes that have charges, which would expire behind the older usage of other tenants.
 *
 * A scope that makes no attempt, because it lacks credentials or only needs look-ups, would stay first or last forever.
 * Such scopes take every second place instead, starting from a random one. So do those that were not read in time.
 */
async function orderScopes(root: ClientInternals, scopes: readonly string[], plan: PassPlan): Promise<string[]> {
  const { journal, receiver } = root
  if (scopes.length < 2) return [...scopes]
  const waiting = new Map<string, Waiting>()
  const waitingCharges = new Map<string, Waiting>()
  const filter = { endpoint: journal.place.endpoint, states: ['pending', 'sending'] } as const
  const pages = journal.listPages('list', (after) => journal.store.list(filter, 1000, after))
  // Leave most of the time for sending, or a long backlog would never get shorter.
  const reading = { ...plan, endsAtMs: (3 * journal.clock.monotonicMs() + plan.endsAtMs) / 4 }
  while (!isPassOver(journal, reading)) {
    const page = await raceDeadline(journal.clock, pages.next(), reading.endsAtMs, plan.signal)
    if (!page || page.done) break
    for (const entry of page.value.entries) {
      if (!isDeliverable(entry) || entry.reason === 'no-credentials' || entry.reason === 'other-login') continue
      if (!receiver.findDefinition(entry) || entry.notBeforeMs > journal.clock.nowMs()) continue
      recordWaiting(waiting, entry)
      if (entry.kind === 'charge') recordWaiting(waitingCharges, entry)
    }
  }

  const ordered = interleave(orderByWaiting(waiting), orderByWaiting(waitingCharges))
  const idle = scopes.filter((scope) => !waiting.has(scope))
  const start = Math.floor(receiver.runtime.random() * idle.length)
  return interleave(ordered, [...idle.slice(start), ...idle.slice(0, start)])
}

/** Keeps the longest wait of the entry's scope. */
function recordWaiting(byScope: Map<string, Waiting>, entry: JournalEntry): void {
  const own = getWaiting(entry)
  const before = byScope.get(entry.scope) ?? own
  byScope.set(entry.scope, {
    sinceMs: Math.min(own.sinceMs, before.sinceMs),
    triedAtMs: Math.min(own.triedAtMs, before.triedAtMs),
  })
}

function orderByWaiting(byScope: ReadonlyMap<string, Waiting>): string[] {
  const scopes = Array.from(byScope, ([scope, waiting]) => ({ scope, ...waiting }))
  return orderFairly(scopes.sort((a, b) => a.sinceMs - b.sinceMs)).map(({ scope }) => scope)
}
