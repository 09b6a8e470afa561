/** The pass of `tenants.resume()` for the command line, which chooses the scopes and reports each. */
import type { BillingClient, ResumeOptions } from '../../core/client/api.ts'
import { readPassPlan } from '../../core/client/call-options.ts'
import { getInternals } from '../../core/client/internals.ts'
import type { Settings } from '../../core/client/options.ts'
import { waitForCount } from '../../core/scheduler/pass/plan.ts'
import type { PassPlan, SharedSlots } from '../../core/scheduler/pass/plan.ts'
import { addUp } from '../../core/scheduler/pass/summary.ts'
import type { ResumeSummary } from '../../core/scheduler/pass/summary.ts'
import { runHandlersInPass } from '../../core/settled/scan.ts'
import { PatientSlots } from './patient-slots.ts'
import { PostponedWork } from './postponed-work.ts'
import { resumeScopes } from '../resume-scopes.ts'
import { ScopeClients } from '../scope-clients.ts'
import { ScopeShares } from './scope-shares.ts'
import { WriteSlots } from './write-slots.ts'

/** How long one handler that hangs may hold up the others of its scope. */
const MAX_FIRST_HANDLER_MS = 10_000
/** Each write, look-up or handler that waits for a slot keeps its scope's client in memory, and a write also its page. */
const MAX_WAITING = 1000

export interface ScopeSelection {
  /** The scopes whose entries are sent and looked up. */
  readonly toSend: ReadonlySet<string>
  /** The scope whose handlers run, or `undefined` for all. */
  readonly toHandle: string | undefined
  /** From {@link createSharedSlots}. */
  readonly slots: SharedSlots
  readonly onCleared?: PassPlan['onCleared']
}

/**
 * Makes the client's `concurrency` a limit for several scopes and endpoints together. Look-ups and handlers each have as
 * many slots again, because hundreds of abandoned payments or a slow handler would otherwise leave few for the writes.
 *
 * @param scopeCount how many scopes have writes or handlers
 */
export function createSharedSlots(billing: BillingClient, scopeCount: number): SharedSlots {
  const { journal, settings } = getInternals(billing)
  const { maxConcurrency } = settings.throttle
  const share = Math.ceil(maxConcurrency / Math.max(1, scopeCount))
  const writes = new WriteSlots(journal.clock, maxConcurrency, share)
  const handlers = new PatientSlots(journal.clock, maxConcurrency)
  const lookUps = new PatientSlots(journal.clock, maxConcurrency)
  const shares = new ScopeShares(journal.clock, share, MAX_FIRST_HANDLER_MS)

  return {
    isCrowded: (work) => ({ writes, lookUps, handlers })[work].waitingCount > MAX_WAITING,
    writes,
    lookUps: { run: (work) => lookUps.runTimed(work) },
    handlers: {
      run: (work, scope) => shares.run(scope, () => handlers.runTimed(work).then(() => shares.recordSuccess(scope))),
    },
  }
}

/**
 * Resolves once the requests in flight have ended.
 *
 * @param billing gives its endpoint and settings to all scopes. Its fixed credentials, if any, serve only its own
 * @returns the summary of each selected scope that had an open entry, and was reached in time
 * @throws {JournalUnavailableError} the journal cannot be read. Entries of some scopes may have been sent
 */
export async function resumeSelected(
  billing: BillingClient,
  { toSend, toHandle, slots, onCleared }: ScopeSelection,
  options: ResumeOptions,
): Promise<ReadonlyMap<string, ResumeSummary>> {
  const root = getInternals(billing)
  const handlerSlots: Settings['handlerSlots'] = {
    async run(work, run) {
      if (!postponed.postponeHandler(run)) await slots.handlers.run(work, run.identity.scope)
    },
  }
  const clients = new ScopeClients({ ...root, settings: { ...root.settings, handlerSlots } }, () => {})
  const plan = { ...readPassPlan(root, options), sharedSlots: slots, onCleared }
  /** The scopes in which a postponed search has cleared a write, after their pass had ended. */
  const clearedLate = new Set<string>()
  const onClearedLate: PassPlan['onCleared'] = (entry) => {
    onCleared?.(entry)
    clearedLate.add(entry.scope)
  }
  const postponed = new PostponedWork(root, clients, { ...plan, onCleared: onClearedLate }, slots)
  const source = postponed.handlerSource
  const endpointScope = { ...source.endpointScope, ...(toHandle !== undefined && { scope: toHandle }) }
  const summaries = new Map<string, ResumeSummary>()

  try {
    await runHandlersInPass({ ...source, endpointScope }, plan, async () => {
      const open = await waitForCount(root.journal, root.journal.countOpen(), plan)
      const selected = open.filter(({ endpoint, scope }) => endpoint === root.settings.endpoint && toSend.has(scope))
      const sending = { ...plan, postponeLookUps: (scope: string) => postponed.postponeLookUps(scope) }

      const total = await resumeScopes(root, clients, selected, sending, (scope, one) => summaries.set(scope, one))
      await postponed.finish()

      const again = selected.filter(({ scope }) => clearedLate.has(scope))
      if (again.length > 0) await resumeScopes(root, clients, again, { ...plan, postponeLookUps: () => true })
      return total
    })
  } finally {
    await clients.close({})
  }

  for (const [scope, late] of postponed.lookUps) {
    const summary = summaries.get(scope)
    if (summary?.lookUps && late) summaries.set(scope, { ...summary, lookUps: addUp(summary.lookUps, [late]) })
  }
  return summaries
}
