/** `tenants.resume()`: one pass over every scope that has open entries. */
import { groupBy } from '../core/util/group-by.ts'
import { getInternals } from '../core/client/internals.ts'
import type { ClientInternals } from '../core/client/internals.ts'
import { NO_LOOK_UPS } from '../core/delivery/evidence.ts'
import { callListener } from '../core/events.ts'
import type { OpenCount } from '../core/journal/store.ts'
import { PassBrake } from '../core/scheduler/pass/brake.ts'
import { PassPacer } from '../core/scheduler/pass/pacer.ts'
import { testBraked } from '../core/scheduler/pass/pass.ts'
import type { Pass } from '../core/scheduler/pass/pass.ts'
import { isPassOver } from '../core/scheduler/pass/plan.ts'
import type { PassPlan } from '../core/scheduler/pass/plan.ts'
import { addUp, sumDeliverable } from '../core/scheduler/pass/summary.ts'
import type { ResumeProgress, ResumeSummary } from '../core/scheduler/pass/summary.ts'
import type { ScopeClients } from './scope-clients.ts'
import { orderScopes } from './scope-order.ts'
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

interface ScopePass {
  readonly scope: string
  readonly pass: Pass
}

/**
 * @param onScope gets the summary of each scope that has had its turn
 * @throws the first error of any scope, after all other scopes have finished
 */
export async function resumeScopes(
  root: ClientInternals,
  clients: ScopeClients,
  open: readonly OpenCount[],
  plan: PassPlan,
  onScope?: (scope: string, summary: ResumeSummary) => void,
): Promise<ResumeSummary> {
  const { journal, settings, warnings } = root
  const checking = warnings.checkOtherEndpoints(journal, open, undefined)
  const own = open.filter(({ endpoint }) => endpoint === settings.endpoint)
  const withoutSummary = groupBy(own, ({ scope }) => scope)
  const scopes = await orderScopes(root, [...withoutSummary.keys()], plan)

  const summaries: ResumeSummary[] = []
  const end = ({ scope, pass }: ScopePass): void => {
    pass.end()
    const summary = pass.summarize(withoutSummary.get(scope) ?? [])
    withoutSummary.delete(scope)
    summaries.push(summary)
    onScope?.(scope, summary)
  }

  const errors = await runPasses(root, clients, scopes, plan, end)
  await checking
  if (errors.length > 0) throw errors[0]

  return mergeSummaries(root, open, summaries, [...withoutSummary.values()].flat())
}

/** Returns a function that creates a scope's pass. The passes share the pacer and one brake, and sum their progress. */
function createPassFactory(clients: ScopeClients, plan: PassPlan, pacer: PassPacer): (scope: string) => ScopePass {
  const brake = new PassBrake()
  let progress: ResumeProgress = { done: 0, found: 0 }

  return (scope) => {
    let before: ResumeProgress = { done: 0, found: 0 }
    const onProgress = (now: ResumeProgress): void => {
      progress = { done: progress.done + now.done - before.done, found: progress.found + now.found - before.found }
      before = now
      if (plan.onProgress) callListener(plan.onProgress, progress)
    }

    const { resuming } = getInternals(clients.get(scope))
    return { scope, pass: resuming.createPass({ ...plan, onProgress }, pacer, brake) }
  }
}

/**
 * Takes all scopes through their rounds. The clients of thousands of scopes may not fit into memory, so each pass is
 * created at its turn, and is dropped as soon as it has nothing left to do.
 *
 * @param end called once for each pass that has begun
 * @returns the errors of the scopes that have failed
 */
async function runPasses(
  { journal, billingApi }: ClientInternals,
  clients: ScopeClients,
  scopes: readonly string[],
  plan: PassPlan,
  end: (one: ScopePass) => void,
): Promise<unknown[]> {
  // A limit for each IP address or account covers all scopes.
  const pacer = new PassPacer(journal.clock, plan)
  pacer.recordEarlierSuccess(clients.successBeganAtMs)
  const createPass = createPassFactory(clients, plan, pacer)
  const unfinished = new Map<string, ScopePass>()

  // A charge's wait for `isOwed` counts towards its `deadlineMs`, so that queue has to stay short.
  const isSaturated = (): boolean => clients.questions.isFull || plan.sharedSlots?.isCrowded('writes') === true
  // After `close()`, the entries of a scope that has not had its turn count as waiting.
  const isOver = (): boolean => clients.isClosed || isPassOver(journal, plan)
  const stagger = new Stagger(journal.clock, clients, isSaturated)
  const errors: unknown[] = []
  const inTurn = (scope: string, work: () => Promise<void>): Promise<unknown> =>
    stagger
      .run(scope, async () => {
        if (!isOver()) await work()
      })
      .catch((error: unknown) => errors.push(error))

  const tryEach = async (scope: string): Promise<void> => {
    const one = createPass(scope)
    unfinished.set(scope, one)
    await one.pass.tryEach()
    if (!one.pass.isFinished) return

    unfinished.delete(scope)
    end(one)
  }
  const retry = async (scope: string, step: 'retry' | 'retryBraked'): Promise<void> => {
    const pass = unfinished.get(scope)?.pass
    if (pass) await inTurn(scope, () => pass[step]())
  }
  const listPasses = (): Pass[] => Array.from(unfinished.values(), ({ pass }) => pass)

  // No scope retries an entry before every scope has tried each of its entries. At a rate limit, that takes as long as the
  // slowest tenant needs, so each scope then waits only for its own.
  const isPaced = new Promise<void>((resolve) => (pacer.onPaced = resolve))
  const begun = scopes.map((scope) => ({ scope, tried: inTurn(scope, () => tryEach(scope)) }))
  await Promise.race([Promise.all(begun.map(({ tried }) => tried)), isPaced])

  do await Promise.all(begun.map(({ scope, tried }) => tried.then(() => retry(scope, 'retry'))))
  while (!isOver() && listPasses().some((pass) => pass.hasPacedRetries))

  while (await testBraked(listPasses(), billingApi.runtime.random))
    await Promise.all([...unfinished.keys()].reverse().map((scope) => retry(scope, 'retryBraked')))

  for (const one of unfinished.values()) end(one)
  return errors
}

/** @param unreached the open entries of the scopes that have not had their turn */
function mergeSummaries(
  { billingApi, settings }: ClientInternals,
  open: readonly OpenCount[],
  summaries: readonly ResumeSummary[],
  unreached: readonly OpenCount[],
): ResumeSummary {
  const countUnreached = (...states: OpenCount['state'][]): number =>
    unreached.reduce((sum, { state, count }) => (states.includes(state) ? sum + count : sum), 0)
  const waiting = countUnreached('pending', 'sending')
  const needEvidence = summaries.map((summary) => summary.needEvidence)
  const lookUps = summaries.flatMap((summary) => summary.lookUps ?? [])

  return {
    ...addUp({ ...NO_ENTRIES, total: waiting, waiting }, summaries),
    needEvidence: addUp({ accepted: countUnreached('accepted'), unknown: countUnreached('unknown') }, needEvidence),
    elsewhere: sumDeliverable(open).filter(({ endpoint }) => endpoint !== settings.endpoint),
    ...(billingApi.hasLookUps && { lookUps: addUp(NO_LOOK_UPS, lookUps) }),
  }
}
