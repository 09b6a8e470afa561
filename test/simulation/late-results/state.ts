/** One moment in the life of a charge: its entry, the server's payments, and the results that are still on their way. */
import { SESSION_FIELD, TRY_FIELD } from '../../../src/core/model/entry/checkout-try.ts'
import type { EntryEvent } from '../../../src/core/model/entry/entry-event.ts'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import type { Evidence } from '../../../src/core/model/response/evidence.ts'
import {
  decideHandling,
  decideNextHandlerState,
  getOutcomeId,
  withHandlerState,
} from '../../../src/core/model/entry/handler-state.ts'
import { judgeEvidence } from '../../../src/core/model/decisions/judgement.ts'
import { MINUTE_MS } from '../../../src/core/util/time.ts'
import { advance } from '../../../src/core/model/entry/transitions.ts'
import type { Classification } from '../../../src/core/model/response/classification.ts'
import { newEntry, NAMED_AT_MS, responded } from '../../core/model/fixtures.ts'
import type { Payment, Server } from './servers.ts'

/** Longer than a lease or a request. All other steps of a history take a millisecond each. */
export const PAUSE_MS = 10 * MINUTE_MS

/** A request that has not arrived, or whose response the client has not stored. */
export interface OpenRequest {
  readonly attempt: number
  /** Set once the request has arrived. */
  readonly response?: Classification
  /** The client no longer waits for it, but it can still arrive. */
  readonly hasTimedOut?: boolean
}

export interface State {
  readonly server: Server
  readonly nowMs: number
  readonly entry: JournalEntry
  readonly payments: readonly Payment[]
  readonly requests: readonly OpenRequest[]
  readonly webhooks: readonly { readonly evidence: Evidence; readonly deliveriesLeft: number }[]
  /** A history has one look-up. Between its two steps, this is what it has read. */
  readonly lookUp: 'unused' | Evidence | 'stored'
  /** The outcomes that `onSettled` has got. */
  readonly handled: readonly string[]
}

export function createState(server: Server): State {
  const entry = newEntry(server.isHosted ? { fingerprint: { [TRY_FIELD]: '1', [SESSION_FIELD]: '1' } } : {})
  return { server, nowMs: NAMED_AT_MS, entry, payments: [], requests: [], webhooks: [], lookUp: 'unused', handled: [] }
}

export function isAfterPause(atMs: number): boolean {
  return atMs >= NAMED_AT_MS + PAUSE_MS
}

/** Whether the request has been open for the whole pause. */
export function isFrozen({ entry, nowMs }: State, { attempt }: OpenRequest): boolean {
  return isAfterPause(nowMs) && !isAfterPause(entry.attempts[attempt - 1]!.beganAtMs)
}

export function hasDecision({ entry }: State): boolean {
  return entry.evidence.some(({ source }) => source === 'decision')
}

/** Stores an event as the journal does, and runs the handler if it is due. */
export function storeEvent(state: State, event: EntryEvent): State {
  const next = advance(state.entry, event, state.nowMs)
  if (next === state.entry) return state

  const handlerState = decideNextHandlerState(state.entry, next, true)
  const entry = handlerState ? withHandlerState(next, handlerState) : next
  if (decideHandling(entry, [entry]) !== 'run') return { ...state, entry }

  return {
    ...state,
    entry: withHandlerState(entry, { done: getOutcomeId(entry) }),
    handled: [...state.handled, entry.state],
  }
}

export function storeResponse(state: State, attempt: number, classification: Classification): State {
  return storeEvent(state, { ...responded(attempt, classification), freesKey: !state.server.keepsRejections })
}

/** Returns the state itself if the evidence is refused or ignored. */
export function storeEvidence(state: State, evidence: Evidence): State {
  const rules = { misses: Infinity, delayMs: Infinity, keepsRejections: state.server.keepsRejections }
  const judgement = judgeEvidence(state.entry, evidence, rules, state.nowMs)
  if ('refusal' in judgement || judgement.treatAs === 'nothing') return state

  return storeEvent(state, {
    kind: 'evidence',
    evidence: keepSessionPayable(state, evidence),
    treatAs: judgement.treatAs,
  })
}

/** As in `recordEvidence`, a failure only closes an open payment session. A later payment in it still counts. */
function keepSessionPayable({ entry, server }: State, evidence: Evidence): Evidence {
  if (!server.isHosted || entry.state !== 'accepted' || evidence.found !== 'not-applied') return evidence

  return { ...evidence, rejection: { ...evidence.rejection, ofOneTry: true } }
}

export function isClosedSession({ entry }: State): boolean {
  return entry.state === 'rejected' && entry.rejection.ofOneTry === true
}

/**
 * States with the same ID have the same future. The rules only compare times, so each is replaced by its rank and its side
 * of the pause. Fields that never change, or that no rule reads, are left out.
 */
export function identify({ server: _server, entry, ...rest }: State): string {
  const json = JSON.stringify({
    ...rest,
    nowMs: isAfterPause(rest.nowMs),
    state: entry.state,
    reason: 'reason' in entry && entry.reason,
    receipt: 'receipt' in entry && entry.receipt,
    rejection: 'rejection' in entry && entry.rejection,
    settledAtMs: 'settledAtMs' in entry && entry.settledAtMs,
    attempts: entry.attempts.map(({ beganAtMs, result }) => [beganAtMs, result]),
    evidence: entry.evidence.map(({ source, found, receiptId }) => [source, found, receiptId]),
    isLeased: entry.claim !== null,
    contradiction: entry.contradiction?.word,
    notes: entry.notes,
  })

  const TIME = /\d{13}/g
  const times = [...new Set(json.match(TIME))].sort()
  return json.replace(TIME, (time) => `${times.indexOf(time)} ${isAfterPause(Number(time))}`)
}
