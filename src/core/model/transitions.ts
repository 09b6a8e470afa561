/** The state machine of a journal entry. Every function returns the next version and stores nothing. */
import { UnreachableError } from '../errors.ts'
import { isCheckoutTry, isForm, isLostForm, rejectUnprocessed } from './checkout-try.ts'
import {
  findKeySpendingAttempt,
  getClockSetBackMs,
  getEntryBase,
  getKeyExpiryMs,
  getQuietAtMs,
  isCertainlyNotDone,
  isDeliverable,
  isFinal,
  isInDoubt,
  isPastSendBefore,
} from './entry.ts'
import type {
  Attempt,
  AttemptResult,
  CanceledEntry,
  Claim,
  Contradiction,
  DeliverableEntry,
  EntryBase,
  EntryDraft,
  HoldReason,
  JournalEntry,
  PendingEntry,
  PendingReason,
  SendingEntry,
  SendingReason,
  Timing,
  UnknownReason,
} from './entry.ts'
import { toEvidenceRecord } from './evidence.ts'
import type { Evidence, EvidenceRecord } from './evidence.ts'
import { isClientError } from './reply.ts'
import type { ResponseFacts } from './reply.ts'
import { DAY_MS } from './time.ts'
import type { Receipt, Rejection, Verdict } from './verdict.ts'

/**
 * A rejection, or a payment that waits for the customer, is first stored with the `unseen` flag, because the caller may
 * crash or time out before receiving it. The call that returns it clears the flag. Otherwise the flag raises an alert.
 *
 * Acknowledgments stay, because a write that a person has billed in another way must not be retried in bulk.
 */
function withUnseen(entry: EntryBase): EntryBase {
  return { ...entry, notes: { ...entry.notes, unseen: true } }
}

/** Returns the entry without its `unseen` flag. Its version stays the same. */
export function withoutUnseen<Entry extends EntryBase>(entry: Entry): Entry {
  const { unseen, ...notes } = entry.notes ?? {}
  return unseen ? { ...entry, notes: Object.keys(notes).length > 0 ? notes : undefined } : entry
}

/**
 * Replaces the body of a batch that has not been attempted yet, and optionally its due time. If another client has
 * begun an attempt meanwhile, storing the result fails on the version check.
 */
export function updateUnsentRequest(
  entry: JournalEntry,
  { request, fingerprint, expected }: Pick<EntryDraft, 'request' | 'fingerprint' | 'expected'>,
  nowMs: number,
  dueAtMs?: number,
): JournalEntry {
  if (entry.state !== 'pending' || entry.attemptsBegun > 0) return entry

  const atMs = dueAtMs ?? entry.nextAttemptAtMs
  return {
    ...entry,
    request,
    fingerprint,
    expected,
    version: entry.version + 1,
    highestWallMs: Math.max(entry.highestWallMs, nowMs),
    nextAttemptAtMs: atMs,
    notBeforeMs: atMs,
  }
}

/** Sets the retry time and the lease after an attempt, without incrementing the version. */
export function setNextAttempt(
  entry: DeliverableEntry,
  attempt: number,
  timing: Timing,
  claim: Claim | null,
): JournalEntry {
  // A late response to an earlier attempt must not reschedule the next one.
  return attempt === entry.attemptsBegun ? { ...entry, ...timing, claim } : entry
}

/** An event that may change an entry. */
export type EntryEvent =
  /**
   * Changes nothing, except that the entry's timestamps are corrected if the clock was set back (as on every event).
   */
  | { readonly kind: 'looked-at' }
  /** The client releases its lease. */
  | { readonly kind: 'released' }
  /** A repeated call passes an event time, which may be earlier than the stored one. */
  | { readonly kind: 'dated'; readonly eventAtMs: number; readonly mayPredateJournal: boolean }
  /** An attempt begins. This is stored before the request is sent, so that a crash cannot hide it. */
  | { readonly kind: 'began'; readonly claim: Claim }
  /** The attempt was stopped before its request was sent. */
  | {
      readonly kind: 'not-sent'
      readonly attempt: number
      readonly reason: HoldReason | 'not-yet-tried'
      readonly timing: Timing
      readonly claim: Claim | null
    }
  /** An attempt got its response, or failed without one. */
  | {
      readonly kind: 'replied'
      readonly attempt: number
      readonly verdict: Verdict
      /**
       * The runtime never read the request body, so nothing was sent. This overrides the verdict, which is `unclear`.
       */
      readonly isUnsent?: boolean | undefined
      /** The runtime may have sent the request twice, and this is the response to the second copy. */
      readonly mayBeSentTwice: boolean
      /** The server forgets a rejected key, so another attempt with that key may still succeed. */
      readonly freesKey: boolean
      readonly facts: ResponseFacts
      readonly timing: Timing
      readonly claim: Claim | null
    }
  /** No attempt can begin: the entry waits for credentials or for the network. */
  | { readonly kind: 'held'; readonly reason: HoldReason; readonly nextAttemptAtMs: number }
  /** Automatic delivery stops, and only evidence can settle the entry. */
  | { readonly kind: 'ended'; readonly reason: UnknownReason }
  | { readonly kind: 'canceled'; readonly by: CanceledEntry['by'] }
  /** Evidence that `judgeEvidence` has accepted. */
  | { readonly kind: 'evidence'; readonly evidence: Evidence; readonly take: 'applied' | 'not-applied' | 'miss' }
  /** A call reopens a canceled entry, with the same key and possibly a different body. */
  | { readonly kind: 'reopened'; readonly wanted: EntryDraft }

/**
 * Applies an event to an entry: the only way from one state to the next. An event that is not valid in the current
 * state leaves the state unchanged, but may still update `attempts` and `evidence`.
 *
 * @returns the next version, or the entry itself if nothing changed
 */
export function advance(entry: JournalEntry, event: EntryEvent, nowMs: number): JournalEntry {
  // The customer only ever gets the payment session that is stored. So a late response to another request for that
  // session cannot matter, unless it reports a payment.
  const isLateFormResponse =
    event.kind === 'replied' && event.verdict.kind !== 'succeeded' && isForm(entry) && !isDeliverable(entry)
  if (isLateFormResponse) return entry

  const setBackMs = getClockSetBackMs(entry, nowMs)
  let next = applyEvent(setBackMs > 0 ? shiftTimesBack(entry, setBackMs) : entry, event, nowMs)
  if (next === entry) return entry

  // Reject the checkout's payment in this same write, or a crash would leave it to be sent after the customer has left.
  if (isCheckoutTry(next) && isTurnedAway(next, event)) next = rejectUnprocessed(next, nowMs)

  // Once the times are shifted, forget the old clock, or every later event would shift them again.
  const highestWallMs = setBackMs > 0 ? nowMs : Math.max(entry.highestWallMs, nowMs)
  return { ...next, version: entry.version + 1, highestWallMs }
}

/**
 * Whether a checkout's payment has failed for a reason other than the card, such as a rate limit or a lost payment
 * session. It is not retried, because the customer can simply click again.
 */
function isTurnedAway(next: JournalEntry, event: EntryEvent): boolean {
  if (next.state === 'pending') return next.reason !== 'not-yet-tried'
  if (next.state === 'canceled') return next.by !== 'caller'
  if (next.state === 'rejected') {
    const isRejectedByResponse = event.kind === 'replied' && next.rejection.status > 0
    return isRejectedByResponse && (next.rejection.isShopFault ?? isForm(next))
  }
  return isLostForm(next)
}

function applyEvent(entry: JournalEntry, event: EntryEvent, nowMs: number): JournalEntry {
  switch (event.kind) {
    case 'looked-at':
      return entry
    case 'released':
      return entry.claim ? { ...entry, claim: null } : entry
    case 'dated':
      return applyEventTime(entry, event.eventAtMs, event.mayPredateJournal)
    case 'began':
      return isDeliverable(entry) ? applyAttemptStart(entry, event.claim, nowMs) : entry
    case 'not-sent':
      return setReason(endAttempt(entry, event, { result: 'not-sent', why: event.reason }, nowMs), event.reason)
    case 'replied': {
      const next = applyVerdict(entry, event, nowMs)
      return hasFailedTooLong(next) ? stopDelivery(next, 'keeps-failing', null) : next
    }
    case 'held':
      return isDeliverable(entry)
        ? { ...entry, reason: event.reason, nextAttemptAtMs: event.nextAttemptAtMs, claim: null }
        : entry
    case 'ended':
      return stopDelivery(entry, event.reason, null)
    case 'canceled':
      return applyCancel(entry, event.by, nowMs)
    case 'evidence':
      return applyEvidenceEvent(entry, event.evidence, event.take, nowMs)
    case 'reopened': {
      // An entry past its send deadline counts as canceled, even if that is not stored yet.
      const canReopen = (entry.state === 'canceled' && !entry.contradiction) || isPastSendBefore(entry, nowMs)
      return canReopen ? reopenEntry(entry, event.wanted, nowMs) : entry
    }
    default:
      throw new UnreachableError(event)
  }
}

function applyCancel(entry: JournalEntry, by: CanceledEntry['by'], nowMs: number): JournalEntry {
  if (entry.state === 'pending') return { ...getEntryBase(entry), state: 'canceled', by, settledAtMs: nowMs }

  // A repeated call or `retryAll` sends an expired write, so a caller's cancel has to replace that reason.
  // `settledAtMs` stays, or `onSettled` would run again for the same outcome.
  const isNewlyWithdrawn = entry.state === 'canceled' && entry.by !== 'caller' && by === 'caller'
  return isNewlyWithdrawn ? { ...entry, by } : entry
}

/**
 * Shifts an entry's times after the clock was set back, so that every wait and window keeps its remaining length.
 * `eventAtMs` is not shifted, because it comes from the caller and not from this clock.
 */
function shiftTimesBack(entry: JournalEntry, byMs: number): JournalEntry {
  // `null` and 0 mean that a time is not set, so they must stay as they are.
  const earlier = <T extends number | null>(atMs: T): T => (atMs === null || atMs === 0 ? atMs : atMs - byMs) as T

  const { claim, eventAtMs } = entry
  const { startAtMs, marginMs } = entry.window
  const next = {
    ...entry,
    namedAtMs: earlier(entry.namedAtMs),
    window: { ...entry.window, startAtMs: startAtMs === eventAtMs ? eventAtMs : earlier(startAtMs) },
    sendBeforeAtMs: earlier(entry.sendBeforeAtMs),
    acceptUntilAtMs: eventAtMs === null ? earlier(entry.acceptUntilAtMs) : entry.acceptUntilAtMs,
    attempts: entry.attempts.map((attempt) => ({
      ...attempt,
      beganAtMs: earlier(attempt.beganAtMs),
      ...(attempt.endedAtMs !== undefined && { endedAtMs: earlier(attempt.endedAtMs) }),
    })),
    lastAmbiguousAtMs: earlier(entry.lastAmbiguousAtMs),
    claim: claim && { ...claim, untilMs: earlier(claim.untilMs) },
  }
  if (!isDeliverable(next)) return next

  // The age of a key that may have been sent is now unknown, so a retry is not safe.
  if (byMs > marginMs && isInDoubt(entry)) return stopDelivery(next, 'window-over', null)

  return { ...next, nextAttemptAtMs: earlier(next.nextAttemptAtMs), notBeforeMs: earlier(next.notBeforeMs) }
}

function trimEvidence(records: readonly EvidenceRecord[]): readonly EvidenceRecord[] {
  /** Manual decisions are kept even beyond this limit. */
  const MAX_LISTED_EVIDENCE = 20
  let surplus = records.length - MAX_LISTED_EVIDENCE
  return records.filter(({ source }) => source === 'decision' || surplus-- <= 0)
}

/**
 * Applies what a webhook, a lookup or a person says about the operation's result. An open entry becomes `succeeded` or
 * `rejected`. A result that conflicts with a final entry is stored as a contradiction, which only a person can resolve.
 */
function applyEvidenceEvent(
  entry: JournalEntry,
  evidence: Evidence,
  take: 'applied' | 'not-applied' | 'miss',
  nowMs: number,
): JournalEntry {
  // Webhooks are delivered at least once. A duplicate must neither undo a manual decision nor be recorded twice.
  const record = toEvidenceRecord(evidence)
  const isKnown = (earlier: EvidenceRecord): boolean =>
    earlier.found === record.found && earlier.receiptId === record.receiptId
  const decisionIndex = entry.evidence.findLastIndex((earlier) => earlier.source === 'decision')
  const wasKnownBeforeDecision = entry.evidence.slice(0, Math.max(0, decisionIndex)).some(isKnown)
  const isOverruled = record.source !== 'decision' && take !== 'miss' && wasKnownBeforeDecision
  if (isOverruled) return entry

  const last = entry.evidence.at(-1)
  const isRepeat =
    record.found !== 'nothing' && record.source !== 'decision' && last?.source === record.source && isKnown(last)
  const records = isRepeat ? entry.evidence : trimEvidence([...entry.evidence, record])
  if (isRepeat && isFinal(entry)) return entry

  const noted = { ...entry, evidence: records, misses: take === 'miss' ? entry.misses + 1 : entry.misses }
  if (take === 'miss') return noted

  // Evidence must not silently replace a final result, and only a person's decision clears a contradiction.
  const reported = toReportedResult(evidence)
  const isPaidLater = reported.receipt !== null && mayBePaidLater(entry)
  const isContradicted = entry.contradiction
    ? evidence.source !== 'decision'
    : isFinal(entry) && !isPaidLater && !isSameResult(entry, reported)
  if (isContradicted) return addContradiction(noted, null, reported, nowMs)

  // The money is still owed after "not applied", so raise an alert. Only a webhook handler is trusted to act on a failed
  // payment by itself, and a customer whose payment at the checkout has failed owes nothing.
  const isHandled = (evidence.source === 'webhook' && entry.kind !== 'usage') || isCheckoutTry(entry)
  const confirmsFinalState = isFinal(entry) && !isPaidLater && !entry.contradiction
  if (confirmsFinalState) {
    // A look-up may find the failure seconds before its webhook comes, and the alert must not depend on which is first.
    const isAfterLookUp = isHandled && last?.source === 'look-up'
    return confirmRejection(isAfterLookUp ? withoutUnseen(noted) : noted, reported)
  }

  const base = { ...getEntryBase(noted), contradiction: null }
  let rejectedBase: EntryBase = base
  // An entry that was rejected already keeps its `unseen` flag as it is, or one failure would raise a second alert.
  if (entry.state !== 'rejected') rejectedBase = isHandled ? withoutUnseen(base) : withUnseen(base)
  const next: JournalEntry = reported.receipt
    ? { ...withoutUnseen(base), state: 'succeeded', receipt: reported.receipt, settledAtMs: nowMs }
    : { ...rejectedBase, state: 'rejected', rejection: reported.rejection, settledAtMs: nowMs }

  // Two different receipts may mean a double charge, which needs a manual decision.
  const stored = getStoredReceipt(entry)
  const isSecondEffect =
    evidence.source !== 'decision' &&
    stored !== null &&
    reported.receipt !== null &&
    isDifferentEffect(entry, stored, reported.receipt)
  return isSecondEffect
    ? addContradiction(next, null, { word: 'accepted', receipt: stored, rejection: null }, nowMs)
    : next
}

/**
 * A stored rejection may cover only this device's attempts. If evidence confirms it for the idempotency key, set
 * `behindKey`, which means that it covers the attempts of all devices.
 */
function confirmRejection(entry: JournalEntry, { rejection }: ReportedResult): JournalEntry {
  return entry.state === 'rejected' && rejection?.behindKey
    ? { ...entry, rejection: { ...entry.rejection, behindKey: true } }
    : entry
}

type ReportedResult =
  | { readonly word: 'succeeded'; readonly receipt: Receipt; readonly rejection: null }
  | { readonly word: 'refused'; readonly receipt: null; readonly rejection: Rejection }

function toReportedResult(evidence: Evidence): ReportedResult {
  if (evidence.found === 'applied') return { word: 'succeeded', receipt: evidence.receipt, rejection: null }
  // Finding nothing does not rule out that another device's request with this key still succeeds. So the rejection is
  // not marked as covering all attempts (`behindKey`).
  const rejection = evidence.found === 'nothing' ? { status: 0, behindKey: false } : evidence.rejection
  return { word: 'refused', receipt: null, rejection: { ...rejection, kind: 'not-applied' } }
}

function isSameResult(entry: JournalEntry, reported: ReportedResult): boolean {
  if (entry.state === 'succeeded')
    return reported.receipt !== null && !isDifferentEffect(entry, entry.receipt, reported.receipt)
  return reported.receipt === null
}

/**
 * Whether two receipts describe different effects, such as two charges. If the server returned no ID, a receipt has the
 * idempotency key as its ID, and it then matches any other receipt.
 */
function isDifferentEffect({ key }: JournalEntry, a: Receipt, b: Receipt): boolean {
  return a.id !== b.id && a.id !== key && b.id !== key
}

/**
 * Whether the entry's rejection applies to only one payment attempt, so that a later success does not contradict it.
 */
function mayBePaidLater(entry: JournalEntry): boolean {
  return entry.state === 'rejected' && entry.rejection.ofOneTry === true && !entry.contradiction
}

function getStoredReceipt(entry: JournalEntry): Receipt | null {
  return 'receipt' in entry ? entry.receipt : null
}

/**
 * Removes the bodies and attempts from a final entry. Keeps its IDs, state and receipt ID, so that a repeated call is
 * still deduplicated. Returns an open or contradicted entry unchanged.
 *
 * @param expected the request fields to keep for checking later receipts; replaces `entry.expected`
 */
export function pruneEntry(entry: JournalEntry, expected: JournalEntry['expected'] = {}): JournalEntry {
  if (!isFinal(entry) || entry.contradiction) return entry

  const pruned = {
    ...entry,
    version: entry.version + 1,
    request: { ...entry.request, body: null, headers: {} },
    expected,
    attempts: [],
  }

  if (pruned.state === 'succeeded') return { ...pruned, receipt: { id: pruned.receipt.id, reply: {} } }
  if (pruned.state !== 'rejected') return pruned

  const { message: _message, reply: _reply, ...rejection } = pruned.rejection
  return { ...pruned, rejection }
}

/** Moves the start of the key window back to an earlier event time. It never moves forward. */
function applyEventTime(entry: JournalEntry, eventAtMs: number, mayPredateJournal: boolean): JournalEntry {
  // Act only on a time that is earlier than the stored event time. Applying the stored time again would move back the
  // key window of a later revision, which may deliberately start after the event.
  const hasEarliestTime = entry.eventAtMs !== null && eventAtMs >= entry.eventAtMs
  if (!isDeliverable(entry) || hasEarliestTime) return entry

  const predates = entry.mayPredateJournal || mayPredateJournal
  // If the event is older than this journal, the key may have been sent from an earlier journal that was since deleted.
  // So count the key's age from the event time, even with `operationIds: 'local'`.
  const isFromEvent = entry.window.names === 'shared' || predates
  const startAtMs = isFromEvent ? getEarliest(entry.window.startAtMs, eventAtMs) : entry.window.startAtMs
  const isUnchanged = startAtMs === entry.window.startAtMs && predates === entry.mayPredateJournal
  if (isUnchanged) return entry

  const next = {
    ...entry,
    eventAtMs: getEarliest(entry.eventAtMs, eventAtMs),
    mayPredateJournal: predates,
    window: { ...entry.window, startAtMs },
  }

  // An event older than the journal may already be billed, so the entry must leave `pending`, which means "no effect".
  return predates && next.state === 'pending' ? { ...next, state: 'sending', reason: 'not-yet-tried' } : next
}

function reopenEntry(entry: JournalEntry, wanted: EntryDraft, nowMs: number): JournalEntry {
  const mayPredateJournal = entry.mayPredateJournal || wanted.mayPredateJournal
  return {
    ...getEntryBase(entry),
    ...wanted,
    namedAtMs: entry.namedAtMs,
    eventAtMs: getEarliest(entry.eventAtMs, wanted.eventAtMs),
    mayPredateJournal,
    window: { ...wanted.window, startAtMs: getEarliest(entry.window.startAtMs, wanted.window.startAtMs) },
    state: mayPredateJournal ? 'sending' : 'pending',
    reason: 'not-yet-tried',
    nextAttemptAtMs: nowMs,
    notBeforeMs: 0,
    // Clear the notes, so that an alert acknowledged before the entry was reopened does not hide a new alert.
    notes: undefined,
  }
}

/**
 * Makes an entry deliverable again under its old key, by a person's decision. Unlike a new revision, the old key is
 * still deduplicated against other devices for as long as the server remembers it. One write stores the decision and
 * the new state, so a crash cannot end the alert and leave the write unsent.
 *
 * @returns the entry itself, unless it is `canceled` or `unknown` and none of its attempts has had an effect
 */
export function reopenByDecision(
  entry: JournalEntry,
  decision: Evidence,
  renewed: Pick<EntryBase, 'window' | 'sendBeforeAtMs' | 'notes'>,
  nowMs: number,
): JournalEntry {
  const hasStopped = entry.state === 'canceled' || entry.state === 'unknown'
  if (!hasStopped || entry.contradiction || isInDoubt(entry)) return entry

  return {
    ...getEntryBase(entry),
    ...renewed,
    version: entry.version + 1,
    highestWallMs: nowMs,
    evidence: trimEvidence([...entry.evidence, toEvidenceRecord(decision)]),
    // Lookups that found nothing before the write was sent say nothing about the attempts that follow.
    misses: 0,
    state: 'pending',
    reason: 'not-yet-tried',
    nextAttemptAtMs: nowMs,
    notBeforeMs: 0,
  }
}

function getEarliest(a: number | null, b: number | null): number | null {
  return a === null ? b : Math.min(a, b ?? a)
}

function applyAttemptStart(entry: DeliverableEntry, claim: Claim, nowMs: number): SendingEntry {
  const MAX_LISTED_ATTEMPTS = 32
  const number = entry.attemptsBegun + 1

  // An unfinished attempt may have succeeded: its process crashed, or is still waiting for the response.
  const before = entry.attempts.map((attempt): Attempt =>
    attempt.result === undefined ? { ...attempt, result: 'unrecorded' } : attempt,
  )
  const all = [...before, { number, beganAtMs: nowMs }]

  // Drop the oldest attempts, or a long outage would grow the entry without limit. The first one that stays records how
  // long they had failed, or the time limits on retries might never be reached.
  const dropped = all.slice(0, -MAX_LISTED_ATTEMPTS)
  const attempts = all.slice(-MAX_LISTED_ATTEMPTS).map((attempt, index) => {
    const followsDropped = index === 0 && dropped.length > 0
    return followsDropped ? { ...attempt, before: measureFailures(entry, [...dropped, attempt]) } : attempt
  })

  return {
    ...entry,
    state: 'sending',
    reason: 'in-flight',
    nextAttemptAtMs: nowMs,
    notBeforeMs: 0,
    attemptsBegun: number,
    attempts,
    droppedInDoubt: entry.droppedInDoubt + dropped.filter((attempt) => !isCertainlyNotDone(attempt)).length,
    lastAmbiguousAtMs: nowMs,
    window: { ...entry.window, startAtMs: entry.window.startAtMs ?? nowMs },
    claim,
  }
}

function applyVerdict(entry: JournalEntry, event: EntryEvent & { kind: 'replied' }, nowMs: number): JournalEntry {
  const { verdict } = event
  const recordEnd = (why?: string, result: AttemptResult = verdict.kind): JournalEntry =>
    endAttempt(entry, event, { result, ...(why && { why }) }, nowMs)

  switch (verdict.kind) {
    case 'succeeded':
    case 'accepted':
      return applyReceipt(entry, event, verdict, nowMs)
    case 'refused':
      return applyRejection(entry, event, verdict.rejection, nowMs)
    case 'not-accepted': {
      if (!event.mayBeSentTwice) return setReason(recordEnd(verdict.reason), verdict.reason)

      // The response is about the second copy of the request, and the first copy may have succeeded.
      return stopIfKeyless(setReason(recordEnd(verdict.reason, 'not-accepted-unproven'), verdict.reason))
    }
    case 'busy':
      return stopIfKeyless(setReason(recordEnd(), 'busy'))
    case 'unclear': {
      const noted = recordEnd(verdict.why, event.isUnsent ? 'not-sent' : undefined)
      return noted.state === 'pending'
        ? extendSendBefore(noted, entry)
        : stopIfKeyless(setReason(noted, 'no-clear-reply'))
    }
    case 'already-exists':
      return stopDelivery(recordEnd(), 'already-exists', null)
    case 'conflict':
      return stopDelivery(recordEnd(), 'key-conflict', null)
    case 'recorded-failure':
      return stopDelivery(recordEnd(), 'recorded-failure', null)
    case 'receipt-differs': {
      const noted = recordEnd(verdict.why)
      // A response that was not understood does not contradict the success of another attempt.
      if (verdict.why === 'not-a-receipt' && noted.state === 'succeeded') return noted

      // The server did something, such as charging another amount, and that contradicts any final state.
      return isFinal(noted)
        ? addContradiction(noted, event, { word: 'receipt-differs', receipt: verdict.receipt, rejection: null }, nowMs)
        : stopDelivery(noted, 'receipt-differs', verdict.receipt)
    }
    default:
      throw new UnreachableError(verdict)
  }
}

/**
 * Whether to stop retrying although the key is still valid. Some servers keep keys forever, so retries would otherwise
 * never end.
 */
function hasFailedTooLong(entry: JournalEntry): boolean {
  /** Longer than any finite key retention of the built-in usage dialects, so that their retries do not end early. */
  const MAX_FAILING_MS = 35 * DAY_MS
  const MAX_REJECTED_MS = DAY_MS

  const last = entry.attempts.at(-1)
  if (entry.state !== 'sending' || !last?.result) return false

  const { failingMs, rejectedMs } = measureFailures(entry, entry.attempts)
  return failingMs >= MAX_FAILING_MS || (isRejectedAttempt(last) && rejectedMs >= MAX_REJECTED_MS)
}

/** Sums the times between consecutive attempts of the current key window: all of them, and those after a 4xx. */
function measureFailures(entry: JournalEntry, attempts: readonly Attempt[]): NonNullable<Attempt['before']> {
  /** A longer pause does not count: no client was running, as over a weekend, and the server may have been healthy. */
  const MAX_PAUSE_MS = 2 * DAY_MS

  const sinceMs = Math.max(entry.namedAtMs, entry.window.startAtMs ?? 0)
  const counted = attempts.filter(({ beganAtMs }) => beganAtMs >= sinceMs)

  let { failingMs = 0, rejectedMs = 0 } = counted[0]?.before ?? {}
  for (const [index, attempt] of counted.entries()) {
    const pauseMs = (counted[index + 1] ?? attempt).beganAtMs - attempt.beganAtMs
    if (pauseMs > MAX_PAUSE_MS) continue
    failingMs += pauseMs
    if (isRejectedAttempt(attempt)) rejectedMs += pauseMs
  }

  return { failingMs, rejectedMs }
}

/** Whether the server objected to the write itself, so that more retries are unlikely to help. */
function isRejectedAttempt(attempt: Attempt): boolean {
  // A dialect can read a rejection in any status, even in a 200.
  if (attempt.result === 'refused-unproven') return true

  // A missing route says nothing about this write, and the deploy that restores it may take days.
  if (attempt.why === 'misrouted') return false

  // "Busy", 425 Too Early and 429 invite a retry, and new credentials fix a 401, 403 or 407.
  const TEMPORARY_STATUSES = [401, 403, 407, 425, 429]
  return isClientError(attempt) && attempt.result !== 'busy' && !TEMPORARY_STATUSES.includes(attempt.status ?? 0)
}

/**
 * Called when no connection could be opened. Extends a shorter send deadline to the time at which the key expires, so
 * that an unreachable server is retried for as long as a server whose responses get lost.
 */
function extendSendBefore(entry: PendingEntry, duringAttempt: JournalEntry): PendingEntry {
  const endsBeforeKeyWindow = (entry.sendBeforeAtMs ?? Infinity) < entry.namedAtMs + entry.window.lengthMs
  return endsBeforeKeyWindow ? { ...entry, sendBeforeAtMs: getKeyExpiryMs(duringAttempt) } : entry
}

/** Applies a `succeeded` or `accepted` verdict. */
function applyReceipt(
  entry: JournalEntry,
  event: EntryEvent & { kind: 'replied' },
  verdict: Verdict & { kind: 'succeeded' | 'accepted' },
  nowMs: number,
): JournalEntry {
  const { kind: word, receipt } = verdict
  const noted = endAttempt(entry, event, { result: word }, nowMs)
  const stored = getStoredReceipt(noted)

  // Keep the stored receipt if the new one has only the idempotency key as its ID, as after "already exists".
  const wouldLoseServerId = stored && stored.id !== receipt.id && receipt.id === entry.key
  if (wouldLoseServerId) return noted

  // Ignore an `accepted` response that arrives after the payment was declined, because it is out of date.
  if (word === 'accepted' && mayBePaidLater(noted)) return noted

  // The caller may have acted on the final state, so a different result must not silently replace it.
  if (isFinal(noted) && !mayBePaidLater(noted)) {
    const isSame = noted.state === 'succeeded' && !isDifferentEffect(entry, noted.receipt, receipt)
    return isSame ? noted : addContradiction(noted, event, { word, receipt, rejection: null }, nowMs)
  }

  const needsAction = verdict.kind === 'accepted' && verdict.progress === 'requires_action'
  const base = needsAction ? withUnseen(getEntryBase(noted)) : getEntryBase(noted)
  let next = noted
  if (verdict.kind === 'succeeded') {
    next = { ...withoutUnseen(base), state: 'succeeded', receipt, settledAtMs: nowMs }
  } else if (noted.state !== 'accepted') {
    next = { ...base, state: 'accepted', receipt, progress: verdict.progress, nextAction: verdict.nextAction ?? null }
  }

  const isSecondEffect = stored && isDifferentEffect(entry, stored, receipt)
  if (!isSecondEffect) return next

  // Two different receipts under one key may mean a double charge. Keep both, for the person who has to resolve it.
  const otherReceipt = next === noted ? receipt : stored
  return addContradiction(next, event, { word, receipt: otherReceipt, rejection: null }, nowMs)
}

/**
 * Applies a rejection. It is final only if no other attempt can have succeeded, or if it is the server's result for the
 * idempotency key (`behindKey`) and so applies to all attempts with that key.
 */
function applyRejection(
  entry: JournalEntry,
  event: EntryEvent & { kind: 'replied' },
  reported: Rejection,
  nowMs: number,
): JournalEntry {
  // In two cases the rejection applies only to this attempt. The server does not store rejections under the key, and an
  // earlier attempt that is still in flight could succeed. Or earlier attempts had a different key in the header.
  const mayOtherAttemptSucceed = event.freesKey && nowMs < getQuietAtMs(entry, event.attempt)
  const coversOnlyThisAttempt = mayOtherAttemptSucceed || findKeySpendingAttempt(entry)
  const rejection = coversOnlyThisAttempt ? { ...reported, behindKey: false } : reported

  // A caller who gets `rejected` although an earlier attempt has succeeded would charge again.
  const isProven = rejection.behindKey || !isInDoubt(entry, event.attempt)
  if (!isProven) {
    const end = { result: 'refused-unproven', ...toAttemptCode(rejection) } as const
    return setReason(endAttempt(entry, event, end, nowMs), 'refused-unproven')
  }

  const noted = endAttempt(entry, event, { result: 'refused' }, nowMs)
  const contradictsSuccess = noted.state === 'succeeded' && rejection.behindKey && !rejection.ofOneTry
  if (contradictsSuccess) {
    return addContradiction(noted, event, { word: 'refused', receipt: null, rejection }, nowMs)
  }

  // An entry that has a receipt does not become `rejected`: even a mismatched receipt proves that there was an effect.
  const canBeRejected = isDeliverable(noted) || (noted.state === 'unknown' && !noted.receipt)
  return canBeRejected
    ? { ...withUnseen(getEntryBase(noted)), state: 'rejected', rejection, settledAtMs: nowMs }
    : noted
}

/** Every retry stores the code again, and some servers put a whole message there. */
const MAX_CODE_LENGTH = 100

function toAttemptCode({ code }: Rejection): Pick<Attempt, 'code'> {
  // A dialect in plain JavaScript may pass on whatever the server sent.
  if (typeof code !== 'string') return {}

  // Do not end in half a surrogate pair, which PostgreSQL's `jsonb` would reject in an uploaded alert.
  return { code: code.slice(0, MAX_CODE_LENGTH).replace(/[\uD800-\uDBFF]$/, '') }
}

/** Records the first result that contradicts the entry's state. The state itself does not change. */
function addContradiction(
  entry: JournalEntry,
  event: { readonly attempt: number } | null,
  details: Pick<Contradiction, 'word' | 'receipt' | 'rejection'>,
  nowMs: number,
): JournalEntry {
  return entry.contradiction
    ? entry
    : { ...entry, contradiction: { atMs: nowMs, attempt: event?.attempt ?? null, ...details } }
}

/** Records the end of an attempt. The entry returns to `pending` only if no attempt can have had an effect. */
function endAttempt(
  entry: JournalEntry,
  event: {
    readonly attempt: number
    readonly facts?: ResponseFacts
    readonly timing: Timing
    readonly claim: Claim | null
  },
  end: { readonly result: AttemptResult; readonly why?: string; readonly code?: string },
  nowMs: number,
): JournalEntry {
  const attempts = entry.attempts.map((attempt) => {
    const hasNoResult = attempt.result === undefined || attempt.result === 'unrecorded'
    const isEnding = attempt.number === event.attempt && hasNoResult
    return isEnding ? { ...attempt, ...event.facts, ...end, endedAtMs: nowMs } : attempt
  })

  const lastInDoubt = attempts.findLast((attempt) => !isCertainlyNotDone(attempt))
  const lastAmbiguousAtMs = lastInDoubt?.beganAtMs ?? (entry.droppedInDoubt > 0 ? entry.lastAmbiguousAtMs : null)
  const noted = { ...entry, attempts, lastAmbiguousAtMs }
  if (!isDeliverable(noted)) return noted

  // A late response to an earlier attempt must not reschedule the next one.
  const isLatest = event.attempt === entry.attemptsBegun
  const timing = isLatest && { ...event.timing, claim: event.claim }
  if (isInDoubt(noted))
    return {
      ...noted,
      state: 'sending',
      reason: noted.state === 'sending' ? noted.reason : 'in-flight',
      ...timing,
    }

  // No attempt has had an effect, so the key must not expire while the entry waits. With shared operation IDs, the
  // window keeps running, because another device may have sent the key.
  const window = noted.window.names === 'shared' ? noted.window : { ...noted.window, startAtMs: null }
  return { ...noted, window, state: 'pending', reason: 'not-sent', ...timing }
}

function setReason(entry: JournalEntry, reason: SendingReason): JournalEntry {
  if (entry.state === 'sending') {
    // A late response to an earlier attempt must not hide that the latest one is still in flight.
    const isInFlight = entry.attempts.at(-1)?.result === undefined
    return isInFlight ? entry : { ...entry, reason }
  }

  // The cast is safe: only verdicts that prove "no effect" leave an entry pending.
  return entry.state === 'pending' ? { ...entry, reason: reason as PendingReason } : entry
}

/** Without an idempotency key, a retry could take effect a second time. */
function stopIfKeyless(entry: JournalEntry): JournalEntry {
  return entry.keyed ? entry : stopDelivery(entry, 'takes-no-key', null)
}

function stopDelivery(entry: JournalEntry, reason: UnknownReason, receipt: Receipt | null): JournalEntry {
  return isDeliverable(entry) ? { ...getEntryBase(entry), state: 'unknown', reason, receipt } : entry
}
