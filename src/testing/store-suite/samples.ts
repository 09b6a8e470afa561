/** Sample entries for tests of journals. */
import type { IdempotencyKey, OperationId } from 'billonce'
import type { EntryState } from 'billonce/admin'
import type { JournalEntry } from 'billonce/extend'

/** The fields that a test can set on a sample entry. `sampleEntry` adds the fields that the chosen `state` requires. */
export interface Sample {
  readonly scope?: string
  readonly kind?: string
  readonly subject?: string | null
  readonly operationId?: string
  readonly revision?: number
  readonly endpoint?: string
  readonly key?: string
  readonly version?: number
  readonly state?: EntryState
  readonly namedAtMs?: number
  readonly body?: string | null
}

/** Builds a complete entry for tests. Its key is derived from its operation ID unless one is given. */
export function sampleEntry(sample: Sample = {}): JournalEntry {
  const {
    scope = 'org_1/test',
    kind = 'charge',
    subject = null,
    operationId = 'order-1',
    revision = 1,
    endpoint = 'https://api.example.com/',
    key = `key/${JSON.stringify([scope, kind, subject, operationId, revision])}`,
    version = 1,
    state = 'pending',
    namedAtMs = 1_760_000_000_000,
    body = '{"amount":1250,"currency":"eur"}',
  } = sample

  const base = {
    version,
    key: key as IdempotencyKey,
    endpoint,
    endpointNamed: false,
    scope,
    kind,
    subject,
    operationId: operationId as OperationId,
    revision,
    request: {
      method: 'POST',
      path: 'v1/charges',
      keyHeader: { name: 'Idempotency-Key', value: key },
      contentType: 'application/json',
      headers: { 'api-version': '2026-01-01' },
      body,
    },
    fingerprint: { amount: 'a', currency: 'c' },
    expected: { amount: 1250, currency: 'eur' },
    volatileFields: [],
    dialect: { name: 'standard', version: 1 },
    keyed: true,
    longestRequestMs: 120_000,
    namedAtMs,
    eventAtMs: null,
    mayPredateJournal: false,
    window: { names: 'shared' as const, startAtMs: namedAtMs, lengthMs: 82_800_000, marginMs: 3_600_000 },
    sendBeforeAtMs: null,
    acceptUntilAtMs: null,
    attemptsBegun: 0,
    attempts: [],
    droppedInDoubt: 0,
    lastAmbiguousAtMs: null,
    claim: null,
    highestWallMs: namedAtMs,
    contradiction: null,
    evidence: [],
    misses: 0,
  }
  const receipt = { id: 'ch_1', status: 'succeeded', reply: { id: 'ch_1', amount: 1250 } }
  const settledAtMs = namedAtMs + 1000

  switch (state) {
    case 'pending':
      return { ...base, state, reason: 'not-yet-tried', nextAttemptAtMs: namedAtMs, notBeforeMs: 0 }
    case 'sending':
      return {
        ...base,
        attemptsBegun: 1,
        attempts: [{ number: 1, beganAtMs: namedAtMs }],
        lastAmbiguousAtMs: namedAtMs,
        claim: { owner: 'other-owner', untilMs: namedAtMs + 40_000 },
        state,
        reason: 'in-flight',
        nextAttemptAtMs: namedAtMs,
        notBeforeMs: 0,
      }
    case 'accepted':
      return { ...base, state, receipt, progress: 'processing', nextAction: null }
    case 'unknown':
      return { ...base, state, reason: 'window-over', receipt: null }
    case 'succeeded':
      return { ...base, state, receipt, settledAtMs }
    case 'rejected':
      return {
        ...base,
        state,
        rejection: { kind: 'declined', code: 'card_declined', status: 402, behindKey: true },
        settledAtMs,
      }
    case 'canceled':
      return { ...base, state, by: 'caller', settledAtMs }
  }
}

/** Every state that `sampleEntry` can build. */
export const SAMPLE_STATES: readonly EntryState[] = [
  'pending',
  'sending',
  'accepted',
  'unknown',
  'succeeded',
  'rejected',
  'canceled',
]
