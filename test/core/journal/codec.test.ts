/** The encoding of entries: the stored format never changes, and unreadable entries are rejected. */
import { memoryJournal } from 'billonce'
import { prune, recordEvidence } from 'billonce/admin'
import { describe, expect, test } from 'vitest'
import type { JournalEntry } from '../../../src/core/model/entry/entry.ts'
import { decodeEntry, encodeEntry } from '../../../src/core/journal/codec.ts'
import { SAMPLE_STATES, sampleEntry } from '../../../src/testing/store-suite.ts'
import { casesOfRun } from '../../support/length.ts'
import { BASE_URL, coffee, SCOPE, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

describe('format 1', () => {
  // Users have these strings on disk, so never change them. A new format gets its own fixtures.
  const HEAD =
    '3,"charge-key","https://api.example.com/",true,"org_1/test","charge",null,"order-1 🧾",2,' +
    '["POST","v1/charges","application/json","{\\"amount\\":1250}",{"api-version":"2026-01-01"},"Idempotency-Key","\\"charge-key\\""],' +
    '{"amount":"a"},{"amount":1250},["paymentMethod"],["standard",1],true,120000,1000.5,900,false,["shared",900,82800000,3600000],' +
    '5000,6000,[{"atMs":8,"source":"webhook","found":"nothing"}],1,2,[{"number":2,"beganAtMs":7,"result":"unclear"}],1,7,' +
    '{"owner":"1/0/2-3/host#1","untilMs":9000},1001,' +
    '{"atMs":9,"attempt":null,"word":"refused","receipt":null,"rejection":{"kind":"declined","status":402,"behindKey":true}}'
  const shared = {
    version: 3,
    key: 'charge-key',
    endpoint: 'https://api.example.com/',
    endpointNamed: true,
    scope: 'org_1/test',
    kind: 'charge',
    subject: null,
    operationId: 'order-1 🧾',
    revision: 2,
    request: {
      method: 'POST',
      path: 'v1/charges',
      contentType: 'application/json',
      body: '{"amount":1250}',
      headers: { 'api-version': '2026-01-01' },
      keyHeader: { name: 'Idempotency-Key', value: '"charge-key"' },
    },
    fingerprint: { amount: 'a' },
    expected: { amount: 1250 },
    volatileFields: ['paymentMethod'],
    dialect: { name: 'standard', version: 1 },
    keyed: true,
    longestRequestMs: 120_000,
    namedAtMs: 1000.5,
    eventAtMs: 900,
    mayPredateJournal: false,
    window: { names: 'shared', startAtMs: 900, lengthMs: 82_800_000, marginMs: 3_600_000 },
    sendBeforeAtMs: 5000,
    acceptUntilAtMs: 6000,
    evidence: [{ atMs: 8, source: 'webhook', found: 'nothing' }],
    misses: 1,
    attemptsBegun: 2,
    attempts: [{ number: 2, beganAtMs: 7, result: 'unclear' }],
    droppedInDoubt: 1,
    lastAmbiguousAtMs: 7,
    claim: { owner: '1/0/2-3/host#1', untilMs: 9000 },
    highestWallMs: 1001,
    contradiction: {
      atMs: 9,
      attempt: null,
      word: 'refused',
      receipt: null,
      rejection: { kind: 'declined', status: 402, behindKey: true },
    },
  }
  const receipt = { id: 'ch_1', reply: { id: 'ch_1' } }
  const rejection = { kind: 'declined', status: 402, behindKey: true }
  const nextAction = { url: 'https://bank.example.com' }
  const STATES: Readonly<Record<JournalEntry['state'], readonly [text: string, fields: object]>> = {
    pending: ['"offline",2000,3000', { reason: 'offline', nextAttemptAtMs: 2000, notBeforeMs: 3000 }],
    sending: ['"busy",2000,0', { reason: 'busy', nextAttemptAtMs: 2000, notBeforeMs: 0 }],
    accepted: [
      '{"id":"ch_1","reply":{"id":"ch_1"}},"requires_action",{"url":"https://bank.example.com"}',
      { receipt, progress: 'requires_action', nextAction },
    ],
    unknown: ['"window-over",null', { reason: 'window-over', receipt: null }],
    succeeded: ['{"id":"ch_1","reply":{"id":"ch_1"}},4000', { receipt, settledAtMs: 4000 }],
    rejected: ['{"kind":"declined","status":402,"behindKey":true},4000', { rejection, settledAtMs: 4000 }],
    canceled: ['"caller",4000', { by: 'caller', settledAtMs: 4000 }],
  }

  test.each(Object.entries(STATES))('encodes and decodes a %s entry in the released format', (state, [end, fields]) => {
    const text = `[1,"${state}",${HEAD},${end}]`
    const entry = { ...shared, state, ...fields }
    expect(decodeEntry(text)).toEqual(entry)
    expect(encodeEntry(entry as unknown as JournalEntry)).toBe(text)
  })

  test('stores the key only once if the header value equals it', () => {
    const entry = sampleEntry({ key: 'only-once' })
    const text = encodeEntry(entry)
    expect(text.split('only-once')).toHaveLength(2)
    expect(decodeEntry(text)).toEqual(entry)
  })
})

test.each(['', 'null', '{', '{}', '{"format":1}', '[', '[]', '[0]', '["1"]', '[1]', '[1,"pending"]', '[1.5]', '[[1]]'])(
  'rejects %j as damaged',
  (text) => {
    expect(() => decodeEntry(text)).toThrow(expect.objectContaining({ fault: 'damaged' }))
  },
)

test.each(['[2]', '[2,{"what":"ever"}]'])('rejects %s as a newer format', (text) => {
  expect(() => decodeEntry(text)).toThrow(expect.objectContaining({ fault: 'newer-format' }))
})

test.each(SAMPLE_STATES)('rejects a truncated %s entry as damaged', (state) => {
  const list = JSON.parse(encodeEntry(sampleEntry({ state }))) as unknown[]
  // The last field of an accepted entry, `nextAction`, is optional.
  for (let length = 1; length < list.length - (state === 'accepted' ? 1 : 0); length += 1) {
    const text = JSON.stringify(list.slice(0, length))
    expect(() => decodeEntry(text), String(length)).toThrow(expect.objectContaining({ fault: 'damaged' }))
  }
})

test('rejects an entry that differs from its columns, naming the key but no values', () => {
  const entry = sampleEntry({ operationId: 'ann@example.com', key: 'key-1' })
  const { key, operationId, version } = entry

  expect(decodeEntry(encodeEntry(entry), { key, operationId, version })).toEqual(entry)
  for (const columns of [{ version: 2 }, { operationId: 'bob@example.com' }, { subject: 'exports' }]) {
    const read = (): JournalEntry => decodeEntry(encodeEntry(entry), { key, ...columns })
    expect(read).toThrow(expect.objectContaining({ fault: 'damaged', message: expect.stringContaining(key) as string }))
    expect(read).not.toThrow(/ann@|bob@|exports/)
  }
})

/** Yields the path of every nested property. */
function* partsOf(value: unknown, way: readonly string[] = []): Generator<readonly string[]> {
  if (way.length > 0) yield way
  if (typeof value !== 'object' || value === null) return
  for (const [name, part] of Object.entries(value)) yield* partsOf(part, [...way, name])
}

test.each(casesOfRun(['pending', 'unknown', 'rejected'] as const))(
  'corrupting any field of a %s entry never causes an untyped error',
  { tags: 'full', timeout: 60_000 },
  async (state) => {
    const rejection = { kind: 'not-applied', status: 0, behindKey: true } as const
    const entry: JournalEntry = {
      ...sampleEntry({ state, scope: SCOPE, endpoint: BASE_URL }),
      volatileFields: ['description'],
      attempts: [{ number: 1, beganAtMs: 1, endedAtMs: 2, result: 'unclear', why: 'timeout' }],
      evidence: [{ atMs: 1, source: 'decision', found: 'applied', by: 'Ann', why: 'seen', receiptId: 'ch_1' }],
      contradiction: { atMs: 3, attempt: null, word: 'refused', receipt: null, rejection },
    }

    for (const way of partsOf(entry)) {
      for (const value of [null, [null]]) {
        const broken = structuredClone(entry) as unknown as Record<string, unknown>
        const last = way.slice(0, -1).reduce((part, name) => part[name] as Record<string, unknown>, broken)
        last[way.at(-1) ?? ''] = value
        const journal = memoryJournal()
        // Encoding runs the same validation as decoding, so an invalid entry is rejected here.
        const isWhole = await journal.insert(broken as unknown as JournalEntry, []).catch(() => false)
        if (!isWhole) continue
        const { billing } = setUp({ journal })
        const ref = { key: entry.key }
        const evidence = { source: 'webhook', found: 'applied', receipt: { id: 'ch_2' } } as const
        const calls: readonly (() => Promise<unknown>)[] = [
          () => billing.find(ref),
          () => billing.charge(coffee, { operationId: entry.operationId, deadlineMs: 1000 }),
          () => recordEvidence(billing, ref, evidence),
          () => billing.cancel(ref),
          () => prune(billing),
        ]
        for (const call of calls) {
          const error: unknown = await settled(call()).then(
            () => undefined,
            (reason: unknown) => reason,
          )
          if (error) expect(error, way.join('.')).toMatchObject({ code: expect.stringMatching(/^ERR_/) as string })
        }
      }
    }
  },
)
