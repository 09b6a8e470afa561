/** `tenants.resume()`: resumes every scope that has open entries, and adds up the results. */
import type { ResumeOptions } from '../client/api.ts'
import type { ClientInternals } from '../client/internals.ts'
import { sumDeliverable } from '../delivery/resume.ts'
import type { ResumeProgress, ResumeSummary } from '../delivery/resume.ts'
import { callListener } from '../events.ts'
import type { OpenCount } from '../journal/store.ts'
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
const NO_LOOK_UPS = { total: 0, succeeded: 0, rejected: 0, misses: 0, unsettled: 0, contradicted: 0, failed: 0 }

/** @throws the first error of any scope, after all other scopes have finished */
export async function resumeScopes(
  { journal, settings }: ClientInternals,
  clients: ScopeClients,
  open: readonly OpenCount[],
  { deadlineMs, onProgress }: ResumeOptions,
): Promise<ResumeSummary> {
  const scopes = new Set(open.filter(({ endpoint }) => endpoint === settings.endpoint).map(({ scope }) => scope))
  const stagger = new Stagger(journal.clock, clients)
  let progress: ResumeProgress = { done: 0, found: 0 }
  const resume = (scope: string): Promise<ResumeSummary> => {
    let before: ResumeProgress = { done: 0, found: 0 }
    const addProgress = (now: ResumeProgress): void => {
      progress = { done: progress.done + now.done - before.done, found: progress.found + now.found - before.found }
      before = now
      if (onProgress) callListener(onProgress, progress)
    }
    return clients.get(scope).resume({ deadlineMs, onProgress: addProgress })
  }
  const results = await Promise.allSettled([...scopes].map((scope) => stagger.run(scope, () => resume(scope))))
  const summaries = results.map((result) => {
    if (result.status === 'rejected') throw result.reason
    return result.value
  })
  const hasLookUps = settings.dialects.some((dialect) => dialect.lookUp)
  return {
    ...addUp(NO_ENTRIES, summaries),
    needEvidence: addUp(
      { accepted: 0, unknown: 0 },
      summaries.map(({ needEvidence }) => needEvidence),
    ),
    elsewhere: sumDeliverable(open).filter(({ endpoint }) => endpoint !== settings.endpoint),
    ...(hasLookUps && {
      lookUps: addUp(
        NO_LOOK_UPS,
        summaries.flatMap(({ lookUps }) => lookUps ?? []),
      ),
    }),
  }
}

/** Adds up the fields that `zero` has. */
function addUp<Field extends string>(
  zero: Record<Field, number>,
  counts: readonly Readonly<Record<NoInfer<Field>, number>>[],
): Record<Field, number> {
  const sums = { ...zero }
  for (const field in zero) for (const count of counts) sums[field] += count[field]
  return sums
}
