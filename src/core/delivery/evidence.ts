/**
 * Settles entries that no reply has settled: takes evidence for one entry, or looks up all that need it.
 * core/model/judgement.ts judges the evidence; this file stores what follows.
 */
import { EvidenceRefusedError, refuse as refuseInput, titleOf } from '../errors.ts'
import { advance, glimpseOf } from '../model/entry.ts'
import type { JournalEntry } from '../model/entry.ts'
import { ORDER_KIND } from '../model/evidence.ts'
import type { Evidence } from '../model/evidence.ts'
import { judge } from '../model/judgement.ts'
import type { EvidenceRefusal, LookUpRules } from '../model/judgement.ts'
import type { ListFilter } from '../journal/store.ts'
import { credentialsFor, faultOf, holderOf } from './callers.ts'
import { change, dialectOf, emitAbout, guarded, pagesOf, placeOf, tryChange } from './context.ts'
import type { Context } from './context.ts'
import { forEachOf } from './pool.ts'
import { send } from './following.ts'

/** The result of a look-up. */
export type LookUpAnswer = Evidence | { readonly found: 'unclear' }

export interface ReconcileSummary {
  /** Entries that were looked up: unknown ones and accepted ones. */
  readonly total: number
  readonly succeeded: number
  /** Settled as not applied. */
  readonly rejected: number
  /** The look-up found nothing, which is no proof yet. */
  readonly misses: number
  /** The look-up was unclear, or its evidence was refused; `evidence-refused` events say why. */
  readonly unsettled: number
  /** Two answers contradict each other; a person has to decide. */
  readonly contradicted: number
  /** The look-up threw, or the journal failed. */
  readonly failed: number
}

export interface ReconcileProgress {
  readonly done: number
  readonly found: number
}

const REFUSED: Readonly<Record<EvidenceRefusal, string>> = {
  'receipt-differs': 'the receipt does not match the request',
  'being-sent': 'it is being sent now',
  'too-soon': 'an attempt may still arrive',
  pending: 'it has had no effect; cancel it instead',
}

/** If the dialect has no rules, a look-up that finds nothing never means "not applied". */
const NO_RULES: LookUpRules = { misses: Infinity, delayMs: Infinity }

/**
 * Takes evidence for an entry.
 *
 * @returns the entry afterwards
 * @throws {EvidenceRefusedError} the evidence cannot be believed, or not yet; the entry was not changed
 */
export async function takeEvidence(context: Context, of: JournalEntry, evidence: Evidence): Promise<JournalEntry> {
  const { runtime } = context
  const rules = dialectOf(context, of)?.lookUp ?? NO_RULES
  // If the clock was set back, correct the entry's times before they are compared.
  let entry = await change(context, of, (now, nowMs) => advance(now, { kind: 'looked-at' }, nowMs))
  for (;;) {
    const judgement = judge(await withoutDeadClaim(context, entry), evidence, rules, runtime.nowMs())
    if ('refuse' in judgement) {
      const { refuse, retryAfterMs } = judgement
      emitAbout(context, entry, { type: 'evidence-refused', reason: refuse })
      throw new EvidenceRefusedError(`${titleOf(entry)} refuses the evidence: ${REFUSED[refuse]}.`, {
        reason: refuse,
        retryAfterMs,
        entry: glimpseOf(entry),
      })
    }
    if (judgement.take === 'nothing') return entry
    const next = advance(entry, { kind: 'evidence', evidence, take: judgement.take }, runtime.nowMs())
    if (next === entry) return entry
    const result = await tryChange(context, entry, next)
    entry = result.entry
    if (!result.isKept) continue
    emitAbout(context, entry, { type: 'evidence', source: evidence.source, found: evidence.found })
    return entry
  }
}

/** Ignores a claim whose process or tab has ended. */
async function withoutDeadClaim(context: Context, entry: JournalEntry): Promise<JournalEntry> {
  const { claim } = entry
  if (!claim || !(await guarded(context, 'read', () => context.store.isGone(holderOf(claim))))) return entry
  return { ...entry, claim: null }
}

export interface Reconciling {
  readonly lookUp: (entry: JournalEntry) => Promise<LookUpAnswer>
  /** How many at a time. */
  readonly most: number
  readonly onProgress?: (progress: ReconcileProgress) => void
  /** `true`: no further look-ups are started. */
  readonly isOver: () => boolean
}

/** Looks up all entries that need evidence, a few at a time. A failure does not stop the others. */
export async function runReconcile(
  context: Context,
  { lookUp, most, onProgress, isOver }: Reconciling,
): Promise<ReconcileSummary> {
  const counts = { succeeded: 0, rejected: 0, misses: 0, unsettled: 0, contradicted: 0, failed: 0 }
  let found = 0
  let done = 0
  const look = async (entry: JournalEntry): Promise<void> => {
    found += 1
    counts[await lookAt(context, entry, lookUp)] += 1
    done += 1
    onProgress?.({ done, found })
  }
  await forEachOf(needingEvidence(context, isOver), () => most, look)
  return { total: found, ...counts }
}

/**
 * Looks up all entries whose dialect has look-ups.
 *
 * @param pause runs before each look-up
 * @returns `undefined` if no dialect has look-ups
 */
export async function askReceiver(
  context: Context,
  { pause, ...how }: Pick<Reconciling, 'most' | 'isOver'> & { readonly pause?: () => Promise<void> },
): Promise<ReconcileSummary | undefined> {
  if (!context.settings.dialects.some((dialect) => dialect.lookUp)) return undefined
  const lookUp = async (entry: JournalEntry): Promise<LookUpAnswer> => {
    if (!dialectOf(context, entry)?.lookUp) return { found: 'unclear' }
    await pause?.()
    return how.isOver() ? { found: 'unclear' } : await lookUpByDialect(context, entry)
  }
  return await runReconcile(context, { ...how, lookUp })
}

async function lookAt(
  context: Context,
  entry: JournalEntry,
  lookUp: (entry: JournalEntry) => Promise<LookUpAnswer>,
): Promise<'succeeded' | 'rejected' | 'misses' | 'unsettled' | 'contradicted' | 'failed'> {
  // The answer is true for the moment of the question: another request may have arrived since.
  const askedAtMs = context.moment()
  try {
    const answer = await lookUp(entry)
    if (answer.found === 'unclear') return 'unsettled'
    const after = await takeEvidence(context, entry, { ...answer, atMs: askedAtMs() })
    if (after.contradiction) return 'contradicted'
    if (after.state === 'succeeded' || after.state === 'rejected') return after.state
    return after.misses > entry.misses ? 'misses' : 'unsettled'
  } catch (error) {
    if (error instanceof EvidenceRefusedError) return 'unsettled'
    emitAbout(context, entry, { type: 'look-up-failed', hint: faultOf('lookUp', error) })
    return 'failed'
  }
}

/** Looks up an entry and takes the answer as evidence. */
export async function settledByLookUp(context: Context, entry: JournalEntry): Promise<JournalEntry> {
  const answer = await lookUpByDialect(context, entry)
  return answer.found === 'unclear' ? entry : await takeEvidence(context, entry, answer)
}

/**
 * The entry that answers a call if it exists already. An accepted entry is looked up again if the receiver goes by the
 * name: the customer may have finished the bank's check since, on this device or another.
 */
export async function answerOf(context: Context, entry: JournalEntry): Promise<JournalEntry> {
  if (entry.state !== 'accepted' || !dialectOf(context, entry)?.takesByName) return entry
  try {
    return await settledByLookUp(context, entry)
  } catch (error) {
    if (error instanceof EvidenceRefusedError) return entry
    throw error
  }
}

async function* needingEvidence(context: Context, isOver: () => boolean): AsyncGenerator<JournalEntry> {
  const { store } = context
  const filter: ListFilter = { ...placeOf(context), states: ['unknown', 'accepted'] }
  for await (const page of pagesOf(context, 'list', (after) => store.list(filter, 64, after))) {
    for (const entry of page.entries) {
      if (context.closing.aborted || isOver()) return
      if (!entry.contradiction && entry.kind !== ORDER_KIND) yield entry
    }
  }
}

export function refuseNoLookUp(): never {
  return refuseInput('lookUp', 'must be given: the dialect has no look-up')
}

/**
 * Looks up an entry by its dialect.
 *
 * @throws {InvalidInputError} the dialect has no look-up
 */
export async function lookUpByDialect(context: Context, entry: JournalEntry, askAt?: string): Promise<LookUpAnswer> {
  const dialect = dialectOf(context, entry)
  const definition = context.definitions.get(entry.kind)
  if (!dialect?.lookUp || !definition) return refuseNoLookUp()
  // The receiver took no key for this write, so it cannot be found by its key.
  if (!entry.keyed) return { found: 'unclear' }
  const path = askAt ?? dialect.lookUp.path({ ...entry, path: entry.request.path })
  if (path === undefined) return { found: 'unclear' }
  const at = await credentialsFor(context, entry)
  if ('held' in at) return { found: 'unclear' }
  const askedAtMs = context.moment()
  const { headers } = entry.request
  const request = { method: 'GET', path, body: null, contentType: null, keyHeader: null, headers }
  const reply = await send(context, { request, freshHeaders: at.headers })
  if (reply === 'not-sent' || reply.kind === 'lost') return { found: 'unclear' }
  const { key, expected, operationId } = entry
  const finding = dialect.lookUp.read(reply, { definition, key, expected, operationId })
  if (finding.found !== 'unclear') return { source: 'look-up', atMs: askedAtMs(), ...finding }
  return finding.askAt && !askAt ? await lookUpByDialect(context, entry, finding.askAt) : finding
}
