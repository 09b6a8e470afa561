/** The outcome for each entry state, and the data that error messages must not leak. */
import { describe, expect, test } from 'vitest'
import { OperationConflictError } from '../../../src/core/errors.ts'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import type { EntryEvent } from '../../../src/core/model/entry/entry-event.ts'
import { decideOpening } from '../../../src/core/model/decisions/opening.ts'
import { toOutcome, toQueuedOutcome, unwrap } from '../../../src/core/model/outcome/outcome.ts'
import type { Outcome, OutcomeContext } from '../../../src/core/model/outcome/outcome.ts'
import {
  after,
  began,
  canceled,
  classifications,
  draft,
  ended,
  HOUR_MS,
  newEntry,
  NAMED_AT_MS,
  notSent,
  receipt,
  rejection,
  responded,
} from './fixtures.ts'

const context: OutcomeContext = { nowMs: NAMED_AT_MS + 10_000, source: 'receiver', durable: true }
const outcome = (entry: JournalEntry, changes: Partial<OutcomeContext> = {}): Outcome =>
  toOutcome(entry, { ...context, ...changes })
const base = (attempts: number): object => ({
  key: draft().key,
  kind: 'charge',
  operationId: 'order-991',
  revision: 1,
  amount: 5000,
  currency: 'usd',
  attempts,
  source: 'receiver',
  durable: true,
})
const waiting = (event: EntryEvent, nextAttemptAtMs: number): EntryEvent =>
  ({ ...event, timing: { nextAttemptAtMs, notBeforeMs: 0 } }) as EntryEvent

describe('outcomes', () => {
  test.each<[string, JournalEntry, object]>([
    [
      'new',
      newEntry(),
      { ...base(0), status: 'deferred', reason: 'not-yet-tried', sendBeforeAtMs: NAMED_AT_MS + HOUR_MS },
    ],
    [
      'pending and rate-limited',
      after(newEntry({ sendBeforeAtMs: null }), began, waiting(responded(1, 'not-accepted'), context.nowMs + 7000)),
      { ...base(1), status: 'deferred', reason: 'rate-limited', retryAfterMs: 7000 },
    ],
    [
      'pending and due',
      after(newEntry({ sendBeforeAtMs: null }), began, waiting(notSent(1), context.nowMs)),
      { ...base(1), status: 'deferred', reason: 'not-yet-tried' },
    ],
    [
      'sending',
      after(newEntry(), began),
      { ...base(1), status: 'unknown', delivery: 'continues', reason: 'in-flight' },
    ],
    [
      'sending and waiting',
      after(newEntry(), began, waiting(responded(1, 'busy'), context.nowMs + 1)),
      { ...base(1), status: 'unknown', delivery: 'continues', reason: 'busy', retryAfterMs: 1 },
    ],
    [
      'unknown',
      after(newEntry(), began, ended),
      { ...base(1), status: 'unknown', delivery: 'ended', reason: 'window-over' },
    ],
    [
      'unknown with a mismatched receipt',
      after(newEntry(), began, responded(1, 'receipt-differs')),
      {
        ...base(1),
        status: 'unknown',
        delivery: 'ended',
        reason: 'receipt-differs',
        receipt: receipt('ch_other'),
        hint: expect.any(String),
      },
    ],
    [
      'accepted and needs customer action',
      after(newEntry(), began, responded(1, 'accepted')),
      {
        ...base(1),
        status: 'accepted',
        progress: 'requires_action',
        receipt: classifications.accepted.receipt,
        nextAction: { url: 'https://bank.example' },
        hint: expect.stringContaining('requires_action'),
      },
    ],
    [
      'accepted and processing',
      after(newEntry(), began, responded(1, { kind: 'accepted', progress: 'processing', receipt: receipt() })),
      { ...base(1), status: 'accepted', progress: 'processing', receipt: receipt(), hint: expect.any(String) },
    ],
    [
      'succeeded',
      after(newEntry(), began, responded(1, 'succeeded')),
      { ...base(1), status: 'succeeded', receipt: receipt() },
    ],
    [
      'rejected',
      after(newEntry(), began, responded(1, 'refused')),
      { ...base(1), status: 'rejected', rejection: rejection(), isDecline: true },
    ],
    ['canceled by the caller', after(newEntry(), canceled()), { ...base(0), status: 'canceled', by: 'caller' }],
    [
      'canceled by its send deadline',
      after(newEntry(), canceled('send-before')),
      { ...base(0), status: 'canceled', by: 'send-before' },
    ],
  ])('reports an entry that is %s', (_, entry, expected) => {
    expect(outcome(entry)).toEqual(expected)
  })

  test.each<[string, JournalEntry, object]>([
    [
      'rejected',
      after(newEntry(), began, began, responded(2, 'refused behind the key'), responded(1, 'succeeded')),
      { state: 'rejected', rejection: rejection({ behindKey: true }) },
    ],
    [
      'succeeded',
      after(
        newEntry(),
        began,
        began,
        responded(2, 'succeeded'),
        responded(1, { kind: 'succeeded', receipt: receipt('ch_2') }),
      ),
      { state: 'succeeded', receipt: receipt('ch_1') },
    ],
    ['canceled', after(newEntry(), began, notSent(1), canceled(), responded(1, 'succeeded')), { state: 'canceled' }],
  ])('reports a contradicted %s entry as unknown, with both results', (_, entry, settled) => {
    expect(outcome(entry)).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'contradicted',
      settled,
      contradiction: { word: 'succeeded', attempt: 1, receipt: { id: expect.any(String) as string } },
    })
  })

  test('reports markedReplay from the response and from the journal', () => {
    const event = { ...responded(1, 'succeeded'), facts: { status: 200, markedReplay: true } } as EntryEvent
    for (const source of ['receiver', 'journal'] as const)
      expect(outcome(after(newEntry(), began, event), { source })).toMatchObject({ markedReplay: true, source })
    expect(outcome(after(newEntry(), began, responded(1, 'succeeded')))).not.toHaveProperty('markedReplay')
  })

  test('reports durable: false for a non-durable journal', () => {
    expect(outcome(newEntry(), { durable: false }).durable).toBe(false)
  })

  test('a queued outcome has only the common fields', () => {
    expect(toQueuedOutcome(newEntry(), { ...context, source: 'journal' })).toEqual({
      ...base(0),
      source: 'journal',
      status: 'queued',
    })
  })
})

const SECRET = 'sk_live_4242'
const secretReply = { id: SECRET, reply: { id: SECRET, card: SECRET } }
const secretEntry = (classification: Parameters<typeof responded>[1]): JournalEntry =>
  after(
    newEntry({
      request: { ...draft().request, body: SECRET, headers: { 'x-version': SECRET } },
      fingerprint: { amount: SECRET },
    }),
    began,
    responded(1, classification),
  )

describe('unwrap', () => {
  test('returns the receipt of a success', () => {
    expect(unwrap(outcome(after(newEntry(), began, responded(1, 'succeeded'))))).toEqual(receipt())
  })

  const others: [string, Outcome][] = [
    ['deferred', outcome(newEntry())],
    ['unknown', outcome(after(newEntry(), began), { hint: 'Look at the headers.' })],
    ['unknown', outcome(after(newEntry(), began, ended))],
    ['accepted', outcome(secretEntry({ kind: 'accepted', progress: 'processing', receipt: secretReply }))],
    [
      'rejected',
      outcome(
        secretEntry({ kind: 'refused', rejection: rejection({ code: SECRET, message: SECRET, reply: { a: SECRET } }) }),
      ),
    ],
    ['unknown', outcome(secretEntry({ kind: 'receipt-differs', receipt: secretReply }))],
    [
      'unknown',
      outcome(
        after(
          secretEntry({ kind: 'refused', rejection: rejection({ message: SECRET }) }),
          responded(1, { kind: 'succeeded', receipt: secretReply }),
        ),
      ),
    ],
    ['canceled', outcome(after(newEntry(), canceled()))],
    ['queued', toQueuedOutcome(newEntry(), context) as never],
  ]

  const meanings: Record<string, string> = {
    deferred: 'is not done yet',
    unknown: 'may have taken effect',
    accepted: 'is not complete',
    rejected: 'was rejected',
    canceled: 'was canceled before it had any effect',
    queued: 'is queued',
  }

  test.each(others)('throws for %s, with the outcome and key but no body data (%#)', (status, of) => {
    expect(of.status).toBe(status)
    const error = thrownBy(() => unwrap(of)) as Error & { outcome: unknown }
    expect(error).toMatchObject({ name: 'NotSucceededError', code: 'ERR_NOT_SUCCEEDED', outcome: of })
    expect(error.message).toContain(draft().key)
    expect(error.message).not.toContain(SECRET)
    expect(error.message).toContain(meanings[status])
  })

  test('puts the reason into the error message', () => {
    const messageOf = (of: Outcome): string => (thrownBy(() => unwrap(of)) as Error).message
    expect(
      messageOf(outcome(after(newEntry(), { kind: 'held', reason: 'no-credentials', nextAttemptAtMs: 0 }))),
    ).toContain('Reason: no-credentials.')
    expect(messageOf(outcome(after(newEntry(), began, responded(1, 'refused'))))).toMatch(/Reason: \w+ \(\d+\)\./)
  })

  test('puts the hint into the error message', () => {
    expect((thrownBy(() => unwrap(others[1]![1])) as Error).message).toContain('Look at the headers.')
  })
})

test('a conflict error leaks no body, header or digest', () => {
  const { scope, kind, subject, operationId, endpoint, endpointNamed } = draft()
  const entry = secretEntry('unclear')
  const error = thrownBy(() =>
    decideOpening(
      [entry],
      {
        scope,
        kind,
        subject,
        operationId,
        endpoint,
        endpointNamed,
        revision: undefined,
        idempotencyKey: undefined,
        fingerprint: { amount: 'other' },
        volatileFields: [],
        mayHaveHiddenEffect: true,
        reopen: false,
        keepsRejections: true,
      },
      NAMED_AT_MS,
    ),
  )

  expect(error).toBeInstanceOf(OperationConflictError)
  expect(JSON.stringify([error, String(error)])).not.toContain(SECRET)
})

function thrownBy(action: () => unknown): unknown {
  try {
    action()
  } catch (error) {
    return error
  }
  throw new Error('Nothing was thrown.')
}
