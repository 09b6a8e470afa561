/** The pass of `tenants.resume()` for the command line, which chooses the scopes and reports each. */
import type { BillingClient, ResumeOptions } from '../client/api.ts'
import { readPassPlan } from '../client/call-options.ts'
import { getInternals } from '../client/internals.ts'
import { waitForCount } from '../scheduler/pass/plan.ts'
import type { SharedSlots } from '../scheduler/pass/plan.ts'
import type { ResumeSummary } from '../scheduler/pass/summary.ts'
import { runHandlersInPass } from '../settled/scan.ts'
import { toHandlerSource } from './handler-source.ts'
import { resumeScopes } from './resume-scopes.ts'
import { ScopeClients } from './scope-clients.ts'
import { Slots } from './slots.ts'
import { WriteSlots } from './write-slots.ts'

/** A write or look-up that takes longer may hang, and gives up its slot. */
const HUNG_AFTER_MS = 3000

export interface ScopeSelection {
  /** The scopes whose entries are sent and looked up. */
  readonly toSend: ReadonlySet<string>
  /** The scope whose handlers run, or `undefined` for all. */
  readonly toHandle: string | undefined
  /** From {@link createSharedSlots}. */
  readonly slots: SharedSlots
}

/**
 * Makes the client's `concurrency` a limit for several scopes and endpoints together. Look-ups have as many slots again,
 * because hundreds of abandoned payments would otherwise leave few for the writes.
 */
export function createSharedSlots(billing: BillingClient): SharedSlots {
  const { journal, settings } = getInternals(billing)
  const { maxConcurrency } = settings.throttle
  return {
    writes: new WriteSlots(journal.clock, maxConcurrency, HUNG_AFTER_MS),
    lookUps: new Slots(journal.clock, maxConcurrency, HUNG_AFTER_MS),
  }
}

/**
 * Resolves once the requests in flight have ended.
 *
 * @param billing gives its endpoint and settings to all scopes. Its fixed credentials, if any, serve only its own
 * @returns the summary of each selected scope that had an open entry
 * @throws {JournalUnavailableError} the journal cannot be read. Entries of some scopes may have been sent
 */
export async function resumeSelected(
  billing: BillingClient,
  { toSend, toHandle, slots }: ScopeSelection,
  options: ResumeOptions,
): Promise<ReadonlyMap<string, ResumeSummary>> {
  const root = getInternals(billing)
  const clients = new ScopeClients(root, () => {})
  const plan = { ...readPassPlan(root, options), sharedSlots: slots }
  const source = toHandlerSource(root, clients)
  const endpointScope = { ...source.endpointScope, ...(toHandle !== undefined && { scope: toHandle }) }
  const summaries = new Map<string, ResumeSummary>()

  try {
    await runHandlersInPass({ ...source, endpointScope }, plan, async () => {
      const open = await waitForCount(root.journal, root.journal.countOpen(), plan)
      const selected = open.filter(({ endpoint, scope }) => endpoint === root.settings.endpoint && toSend.has(scope))
      return await resumeScopes(root, clients, selected, plan, (scope, summary) => summaries.set(scope, summary))
    })
  } finally {
    await clients.close({})
  }
  return summaries
}
