/**
 * A proof is a search that has found nothing, although it finds successes from before and after the entry's attempts
 * (delivery/search/). This file says for which entries a proof counts, and what becomes of them.
 */
import { getEntryBase, getInFlightUntilMs, getWaitingSinceMs, hasAttemptInDoubt, isCertainlyNotDone } from './entry.ts'
import type { Attempt, JournalEntry } from './entry.ts'
import { CHARGE_SEND_BEFORE_MS } from '../operation/builtin-writes.ts'
import type { Rejection } from '../response/classification.ts'
import { toEvidenceRecord } from '../response/evidence.ts'
import type { Evidence } from '../response/evidence.ts'
import { DAY_MS } from '../../util/time.ts'

/** Support may have billed an older write by hand, without acknowledging its alert. */
export const MAX_PROOF_AGE_MS: number = 7 * DAY_MS

/** Why an empty search can never end an entry's doubt. */
export type ProofObstacle =
  /** Its doubt is not about a lost request: it has no key, has a receipt, or may be in another journal. */
  | 'other-doubt'
  /** It has a contradiction or an acknowledged alert. */
  | 'with-person'
  | 'too-old'
  /** It has been sent again after a proof, and has stopped for the same reason. So the write itself may be at fault. */
  | 'repeated'
  | 'may-be-rolled-back'

export function findProofObstacle(entry: JournalEntry, nowMs: number): ProofObstacle | undefined {
  const isStopped =
    entry.state === 'unknown' && ['window-over', 'keeps-failing', 'superseded'].includes(entry.reason) && !entry.receipt
  const isStuck = entry.state === 'sending' && findLastRejection(entry) !== undefined
  if (!(isStopped || isStuck) || !entry.keyed || entry.mayPredateJournal) return 'other-doubt'

  if (entry.contradiction || entry.notes?.acknowledged?.length) return 'with-person'
  if (nowMs > getWaitingSinceMs(entry) + MAX_PROOF_AGE_MS) return 'too-old'
  if (entry.evidence.some(({ source, why }) => source === 'look-up' && why === entry.reason)) return 'repeated'
  return mayBeRolledBack(entry) ? 'may-be-rolled-back' : undefined
}

/** Whether a proof would end the entry's doubt. */
export function canBeProven(entry: JournalEntry, nowMs: number): boolean {
  return !findProofObstacle(entry, nowMs)
}

/** Usage and credits are only rows. Any other route may move money, and then roll its row back. */
export function canRollBack({ kind }: JournalEntry): boolean {
  return kind !== 'usage' && kind !== 'credits'
}

/** Whether such a route has run, and has ended without a result. */
export function mayBeRolledBack(entry: JournalEntry): boolean {
  const { attempts, droppedInDoubt } = entry
  const mayBeDropped = droppedInDoubt > 0 && !attempts[0]?.before?.hadNoRollback
  const hasFailedInRoute = (attempt: Attempt): boolean =>
    attempt.status === 500 ||
    attempt.result === 'busy' ||
    (attempt.result === 'refused-unproven' && !isDecline(attempt))
  return canRollBack(entry) && (mayBeDropped || attempts.some(hasFailedInRoute))
}

/** The period in which the write may have taken effect. One control has to come before it, and one after it. */
export function getDoubtPeriod(
  entry: JournalEntry,
  nowMs: number,
): { readonly fromMs: number; readonly untilMs: number } {
  const { names, startAtMs, lengthMs } = entry.window
  const firstAtMs = entry.attempts.find((attempt) => !isCertainlyNotDone(attempt))?.beganAtMs ?? Infinity

  // Another device may have sent a shared key at any time. The key's new window starts where the proof ends, so that has
  // to be recent. Without an attempt of our own, that device is the only doubt.
  const needsRecentControl = names === 'shared' && (mayGoOn(entry) || !hasAttemptInDoubt(entry))
  return {
    // Many lists of usage show only the last days, by the time of the event.
    fromMs: Math.min(startAtMs ?? entry.namedAtMs, firstAtMs, entry.eventAtMs ?? Infinity),
    untilMs: Math.max(getAttemptsEndMs(entry), needsRecentControl ? nowMs - lengthMs / 2 : 0),
  }
}

/** The time by which every unclear attempt has ended. One that was dropped began before all that are listed. */
export function getAttemptsEndMs(entry: JournalEntry): number {
  const droppedAtMs = entry.droppedInDoubt > 0 ? (entry.attempts[0]?.beganAtMs ?? Infinity) : -Infinity
  return Math.max(getInFlightUntilMs(entry), droppedAtMs + entry.longestRequestMs)
}

/** An invoice says whether it is still owed, and usage has already happened. The caller may have given up any other write. */
export function isOwedLater({ kind, notes }: JournalEntry): boolean {
  return kind === 'usage' || notes?.isCollected === true
}

/** Marks a write that a client with a search has just stopped. The version stays the same. */
export function markAwaitingProof(entry: JournalEntry, nowMs: number): JournalEntry {
  const isAwaited = entry.state === 'unknown' && isOwedLater(entry) && canBeProven(entry, nowMs)
  return isAwaited ? { ...entry, notes: { ...entry.notes, awaitsProof: true } } : entry
}

/** Whether a proof makes the write unsent again. Otherwise it ends as `rejected`. */
export function mayGoOn(entry: JournalEntry): boolean {
  const { awaitsProof, isWithdrawn } = entry.notes ?? {}
  return entry.state === 'unknown' && entry.reason !== 'keeps-failing' && awaitsProof === true && !isWithdrawn
}

/** Keeps a proof from making the write unsent again. Its retries go on, because the caller of `cancel` may count on them. */
export function noteWithdrawal(entry: JournalEntry): JournalEntry {
  const isInDoubt = entry.state === 'sending' || entry.state === 'unknown'
  if (!isInDoubt || !isOwedLater(entry) || entry.notes?.isWithdrawn) return entry
  return { ...entry, version: entry.version + 1, notes: { ...entry.notes, isWithdrawn: true } }
}

/** The decline that only the doubt about an earlier attempt has kept from being final. */
export function findUnprovenDecline(entry: JournalEntry): Rejection | undefined {
  const attempt = findLastRejection(entry)
  // After a decline, an invoice's next card is charged at once. That is going on too.
  const mustStop = entry.notes?.isCollected && (entry.state === 'unknown' ? !mayGoOn(entry) : entry.notes.isWithdrawn)
  if (!attempt || !isDecline(attempt) || mustStop) return undefined

  const { code = 'declined', status = 402 } = attempt
  return { kind: 'not-applied', code, status, behindKey: true }
}

function findLastRejection({ attempts }: JournalEntry): Attempt | undefined {
  const last = attempts.findLast((attempt) => !isCertainlyNotDone(attempt))
  return last?.result === 'refused-unproven' ? last : undefined
}

/** Some APIs decline a card with a 2xx. */
export function isDecline({ status = 0 }: Attempt): boolean {
  return status === 402 || status < 300
}

/**
 * Makes the entry unsent again, so that every rule for an unsent write applies. It keeps its key, so a server that has
 * the write after all replays it. The previous release knows every value that is stored here.
 */
export function clearDoubt(entry: JournalEntry, proof: Evidence & { found: 'nothing' }, nowMs: number): JournalEntry {
  const { attempts, notes } = entry
  const cause = 'reason' in entry ? entry.reason : null
  const startAtMs = entry.window.names === 'shared' ? (proof.provenUntilMs ?? 0) : null
  const limitAtMs = Math.min(
    nowMs + (notes?.sendBeforeMs ?? CHARGE_SEND_BEFORE_MS),
    (startAtMs ?? nowMs) + entry.window.lengthMs,
  )

  const base = {
    ...getEntryBase(entry),
    attempts: attempts.map((one): Attempt =>
      isCertainlyNotDone(one) ? one : { ...one, result: 'not-accepted', why: 'not-found' },
    ),
    droppedInDoubt: 0,
    lastAmbiguousAtMs: null,
    evidence: [...entry.evidence, { ...toEvidenceRecord(proof), why: cause }],
    // Look-ups that have found nothing say nothing about the attempts that follow.
    misses: 0,
    notes: { ...notes, awaitsProof: undefined },
    window: { ...entry.window, startAtMs },
    sendBeforeAtMs: notes?.isCollected ? limitAtMs : entry.sendBeforeAtMs,
  }

  if (cause !== 'superseded')
    return { ...base, state: 'pending', reason: 'not-sent', nextAttemptAtMs: nowMs, notBeforeMs: 0 }
  if (!proof.hasFailures) return { ...base, state: 'canceled', by: cause, settledAtMs: nowMs }

  // The server may replay a decline under this key, so an invoice's new card or price needs the next revision.
  const rejection = { kind: 'not-applied', code: cause, status: 0, behindKey: true } as const
  return { ...base, state: 'rejected', rejection, settledAtMs: nowMs }
}

/** Whether the entry's latest evidence is a proof that has made it unsent again. */
export function wasCleared({ evidence }: JournalEntry): boolean {
  const last = evidence.at(-1)
  return last?.source === 'look-up' && last.why !== null
}
