/** One operation keeps one key and one body, whatever the caller does with IDs, options and parameters. */
import { defineWrite, InvalidInputError, memoryJournal, OperationConflictError } from 'billonce'
import { recordEvidence } from 'billonce/admin'
import type { ChargeParams, WriteOptions } from 'billonce'
import type { JournalStore } from 'billonce/extend'
import { loseResponse, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { retryRejected } from '../../../src/admin/retry.ts'
import { expectIdenticalRequests } from '../delivery/fault-injection.ts'
import {
  advanceTime,
  coffee,
  listAllEntries,
  recordNotApplied,
  settled,
  setUp,
  virtualTime,
} from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const job = { operationId: 'job-7' }
const noRetries = { maxAttempts: 1 } as const
const invalidIdError = { code: 'ERR_INVALID_INPUT', field: 'operationId', sentByThisCall: false }

/** The first write takes effect, but its response is lost. The client does not retry, so the call returns `unknown`. */
function setUpLostResponse(): World {
  return setUp({ client: { retry: noRetries }, fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
}

/** The credentials belong to another scope, so the client stores each write and does not send it. */
function setUpDeferredWrites(): World {
  return setUp({ client: { credentials: () => ({ scope: 'another-account', headers: {} }) } })
}

/** Reads the journal's first page, which is large enough for every test in this file. */
function readJournal(journal: JournalStore) {
  const pageSize = 10
  return journal.list({}, pageSize)
}

test('rejects a blank or "undefined" operation ID, and a blank meter, scope or endpoint', async () => {
  const { billing, fakeApi, journal } = setUp()
  const unsavedOrder: { id?: string } = {}
  const zeroWidthSpace = '\u200b'

  // Two orders could share any of these IDs, and only the first would be charged.
  for (const operationId of ['   ', zeroWidthSpace, String(unsavedOrder.id), '[object Object]']) {
    await expect(billing.charge(coffee, { operationId }), operationId).rejects.toMatchObject(invalidIdError)
    await expect(billing.find({ kind: 'charge', operationId }), operationId).rejects.toMatchObject(invalidIdError)
  }

  await expect(billing.recordUsage({ meter: ' ', quantity: 1 }, job)).rejects.toMatchObject({ field: 'meter' })
  expect(() => setUp({ client: { scope: ' ' } })).toThrow(expect.objectContaining({ field: 'scope' }))
  expect(() => setUp({ client: { endpoint: ' ' } })).toThrow(expect.objectContaining({ field: 'endpoint' }))

  expect(fakeApi.ledger.requests).toEqual([])
  expect((await readJournal(journal)).entries).toEqual([])
})

test('reuses the key when the application retries the whole call', async () => {
  const { billing, anotherClient, fakeApi } = setUpLostResponse()

  const first = await settled(billing.charge({ ...coffee }, { operationId: 'order-1' }))

  expect(first).toMatchObject({ status: 'unknown', delivery: 'continues' })

  const repeated = await settled(anotherClient().charge({ ...coffee }, { operationId: 'order-1' }))

  expect(repeated).toMatchObject({ status: 'succeeded', key: first.key, markedReplay: true })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('derives the same key on another device with its own journal', async () => {
  const { billing, anotherClient, fakeApi } = setUpLostResponse()
  const first = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  const otherDevice = anotherClient({ journal: memoryJournal() })

  const repeated = await settled(otherDevice.charge(coffee, { operationId: 'order-1' }))

  expect(repeated).toMatchObject({ status: 'succeeded', key: first.key })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('allows volatile fields to differ in a repeated call, and sends their original values', async () => {
  const { billing, fakeApi } = setUpLostResponse()
  const options = { ...order, volatileFields: ['paymentMethod', 'metadata'] } as const
  const original = { ...coffee, paymentMethod: 'tok_1', metadata: { at: 1, nonce: 'a' } }
  const changed = { ...coffee, paymentMethod: 'tok_2', metadata: { at: 2, nonce: 'b' } }

  const first = await settled(billing.charge(structuredClone(original), options))
  const repeated = await settled(billing.charge(changed, options))

  expect(repeated).toMatchObject({ status: 'succeeded', key: first.key })
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: original }])
})

const withVolatileCard = { ...order, volatileFields: ['paymentMethod'] } as const

test.each([
  ['first', withVolatileCard, order],
  ['second', order, withVolatileCard],
])('treats a field as volatile if only the %s call declares it', async (_which, firstOptions, secondOptions) => {
  const { billing, fakeApi } = setUp()
  await settled(billing.charge({ ...coffee, paymentMethod: 'tok_1' }, firstOptions))

  const repeated = await settled(billing.charge({ ...coffee, paymentMethod: 'tok_2' }, secondOptions))

  expect(repeated).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('throws a conflict that names the changed fields, instead of using a second key', async () => {
  const { billing, fakeApi, journal } = setUp({
    client: { retry: noRetries },
    fakeApi: { faults: [status(503, { attempt: 1 })] },
  })
  const original = { ...coffee, paymentMethod: 'tok_secret_1', metadata: { at: 1 } }
  const changed = { ...coffee, paymentMethod: 'tok_secret_2', metadata: { at: 2 } }
  await settled(billing.charge(original, order))
  const journalBefore = await readJournal(journal)

  const call = billing.charge(changed, { ...order, volatileFields: ['description'] })
  const error = await settled(call).catch((thrown: unknown) => thrown)

  expect(error).toBeInstanceOf(OperationConflictError)
  expect(error).toMatchObject({
    code: 'ERR_OPERATION_CONFLICT',
    fields: ['metadata', 'paymentMethod'],
    sentByThisCall: false,
    entry: { state: 'sending' },
  })
  expect(String(error)).not.toMatch(/tok_secret/)
  expect(await readJournal(journal)).toEqual(journalBefore)

  const repeated = await settled(billing.charge(original, order))

  expect(repeated).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
})

test("does not allow a charge's amount to be a volatile field", async () => {
  const { billing, fakeApi } = setUp()
  const options = { ...order, volatileFields: ['amount'] } as unknown as WriteOptions<'metadata'>

  const call = billing.charge(coffee, options)

  await expect(settled(call)).rejects.toMatchObject({ field: 'volatileFields' })
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

test.each(['mutable', 'frozen'])('gives three kinds of write their own keys if they share %s options', async (mode) => {
  const { billing, fakeApi } = setUp()
  const options: WriteOptions<never> = { ...job }
  if (mode === 'frozen') Object.freeze(options)
  const optionsBefore = JSON.stringify(options)

  const charge = await settled(billing.charge(coffee, options))
  const usage = await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, options))
  const credits = await settled(billing.consumeCredits({ amount: 3 }, options))

  expect(charge.status, 'charge').toBe('succeeded')
  expect(usage.status, 'usage').toBe('succeeded')
  expect(credits.status, 'credits').toBe('succeeded')
  expect(new Set([charge.key, usage.key, credits.key]).size, 'distinct keys').toBe(3)
  expect(fakeApi.ledger.requests.map((request) => request.kind)).toEqual(['charge', 'usage', 'credits'])
  expect(fakeApi.ledger.effects).toHaveLength(3)
  expect(JSON.stringify(options)).toBe(optionsBefore)
})

test('does not carry a custom idempotency key over to the next operation', async () => {
  const { billing, fakeApi } = setUp()
  const customKey = 'legacy-1'
  await settled(billing.charge(coffee, { operationId: 'order-1', idempotencyKey: customKey }))

  const next = await settled(billing.charge(coffee, { operationId: 'order-2' }))

  expect(next.key).not.toBe(customKey)
  expect(fakeApi.ledger.requests.map((request) => request.key)).toEqual([customKey, next.key])
})

test('treats one operation ID with two meters as two operations', async () => {
  const { billing, fakeApi } = setUp()

  const exported = await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, job))
  const imported = await settled(billing.recordUsage({ meter: 'imports', quantity: 1 }, job))

  expect(exported.key).not.toBe(imported.key)
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('bills a job once when it reruns in new processes, and returns the stored outcome', async () => {
  const { anotherClient, fakeApi } = setUpLostResponse()
  const runJob = async () => {
    const billing = anotherClient()
    const outcome = await settled(billing.charge(coffee, { operationId: 'job-42:charge' }))
    await billing.close()
    return outcome
  }

  expect(await runJob(), 'first run').toMatchObject({ status: 'unknown', source: 'journal' })
  expect(await runJob(), 'second run').toMatchObject({ status: 'succeeded', source: 'receiver' })
  expect(await runJob(), 'third run').toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(await runJob(), 'fourth run').toMatchObject({ status: 'succeeded', source: 'journal' })

  expect(fakeApi.ledger.requests).toHaveLength(2)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('throws a conflict if a repeated call adds metadata, and still delivers the original', async () => {
  const { billing, fakeApi, journal } = setUpLostResponse()
  const withMetadata = { ...coffee, metadata: { note: 'very private' } }

  const first = await settled(billing.charge(coffee, order))

  expect(first.status).toBe('unknown')

  const journalBefore = await readJournal(journal)
  const error = await settled(billing.charge(withMetadata, order)).catch((thrown: unknown) => thrown)

  expect(error).toMatchObject({ code: 'ERR_OPERATION_CONFLICT', fields: ['metadata'], sentByThisCall: false })
  expect(String(error)).not.toMatch(/very private/)
  expect(fakeApi.ledger.requests).toHaveLength(1)
  expect(await readJournal(journal)).toEqual(journalBefore)

  const resumed = await settled(billing.resume())

  expect(resumed).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('sends the original body even if the caller mutates the parameters afterwards', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: { maxAttempts: 2 } },
    fakeApi: { faults: [status(503, { attempt: [1, 2] })] },
  })
  const originalAmount: number = coffee.amount
  const params = { ...coffee, amount: originalAmount, metadata: { items: ['cup'] } }

  const call = billing.charge(params, order)
  params.amount = 999_999
  params.metadata.items.push('before the first byte')
  await advanceTime(0)

  expect(fakeApi.ledger.requests).toHaveLength(1)

  params.metadata.items.push('while the backoff runs')

  expect(await settled(call)).toMatchObject({ status: 'unknown' })

  params.metadata.items.push('before the resume')
  const resumed = await settled(anotherClient().resume())

  expect(resumed).toMatchObject({ succeeded: 1 })
  expect(fakeApi.ledger.requests).toHaveLength(3)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: originalAmount, metadata: { items: ['cup'] } } }])
})

test('ignores the order of properties in a repeated call', async () => {
  const { billing, fakeApi } = setUpLostResponse()
  const original = { amount: 450, currency: 'eur', customer: 'cus_1', metadata: { a: 1, b: { c: 2, d: [1, 2] } } }
  const reordered = { metadata: { b: { d: [1, 2], c: 2 }, a: 1 }, customer: 'cus_1', currency: 'eur', amount: 450 }
  await settled(billing.charge(original, order))

  const repeated = await settled(billing.charge(reordered, order))

  expect(repeated).toMatchObject({ status: 'succeeded' })
  expectIdenticalRequests(fakeApi)
})

test('throws a conflict if a repeated call reorders an array', async () => {
  const { billing, fakeApi } = setUp()
  const original: ChargeParams = { ...coffee, metadata: { items: ['cup', 'cake'] } }
  const reordered: ChargeParams = { ...coffee, metadata: { items: ['cake', 'cup'] } }
  await settled(billing.charge(original, order))

  const call = billing.charge(reordered, order)

  await expect(settled(call)).rejects.toMatchObject({ code: 'ERR_OPERATION_CONFLICT', fields: ['metadata'] })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('sends an identical body on every attempt, even later and from another device', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: [1, 2] })] } })
  const pauseMs = 5000

  await settled(billing.recordUsage({ meter: 'exports', quantity: 3 }, job))
  await advanceTime(pauseMs)
  const otherDevice = anotherClient({ journal: memoryJournal() })
  await settled(otherDevice.recordUsage({ meter: 'exports', quantity: 3 }, job))

  expect(fakeApi.ledger.requests, 'three attempts, and one from the other device').toHaveLength(4)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.requests[0]?.body).toBe('{"meter":"exports","quantity":3}')
})

test('resends the stored body after an upgrade adds a default parameter to a custom write', async () => {
  const { journal, fakeApi, anotherClient } = setUp({
    fakeApi: {
      routes: { 'v1/refunds': { kind: 'refund', idPrefix: 're_' } },
      faults: [loseResponse({ attempt: 1 })],
    },
  })
  const defineRefund = (defaults: object) =>
    defineWrite({
      kind: 'refund',
      path: 'v1/refunds',
      method: 'POST',
      readParams: (params: { charge: string }) => ({ ...defaults, ...params }),
      readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
    })
  const oldRefund = defineRefund({})
  const newRefund = defineRefund({ reason: 'requested_by_customer' })
  const options = { operationId: 'refund-1' }
  await settled(anotherClient({ retry: noRetries }).write(oldRefund, { charge: 'ch_1' }, options))

  const upgraded = anotherClient({ writes: [newRefund] })
  const resumed = await settled(upgraded.resume())
  const repeated = await settled(upgraded.write(newRefund, { charge: 'ch_1' }, options))

  expect(resumed).toMatchObject({ succeeded: 1 })
  expect(repeated).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.requests[0]?.body).toBe('{"charge":"ch_1"}')
  expect((await readJournal(journal)).entries).toHaveLength(1)
})

test('sends a custom idempotency key unchanged and remembers it', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: 1 })] } })
  const customKey = 'legacy:order-1'

  const first = await settled(billing.charge(coffee, { ...order, idempotencyKey: customKey }))

  expect(first).toMatchObject({ status: 'succeeded', key: customKey })
  expect(fakeApi.ledger.requests.map((request) => request.key)).toEqual([customKey, customKey])

  const repeatedWithoutKey = await settled(billing.charge(coffee, order))

  expect(repeatedWithoutKey).toMatchObject({ key: customKey, source: 'journal' })
})

test('throws a conflict if an operation gets a second key, or two operations get the same key', async () => {
  const { billing, fakeApi } = setUp()
  const options = { operationId: 'order-1', idempotencyKey: 'legacy-1' }
  await settled(billing.charge(coffee, options))

  const withOtherKey = billing.charge(coffee, { ...options, idempotencyKey: 'legacy-2' })
  await expect(settled(withOtherKey)).rejects.toMatchObject({ fields: ['idempotencyKey'] })

  const withOtherId = billing.charge(coffee, { ...options, operationId: 'order-2' })
  await expect(settled(withOtherId)).rejects.toMatchObject({ fields: ['operationId'] })

  const withOtherKind = billing.consumeCredits({ amount: 1 }, options)
  await expect(settled(withOtherKind)).rejects.toMatchObject({ fields: ['kind'] })

  expect(fakeApi.ledger.requests).toHaveLength(1)
})

const MAX_KEY_LENGTH = 255

test.each(['', 'has space', 'ümlaut', 'q"uote', 'back\\slash', 'x'.repeat(MAX_KEY_LENGTH + 1), 'line\nbreak'])(
  'rejects the idempotency key %j before storing anything',
  async (idempotencyKey) => {
    const { billing, fakeApi, journal } = setUp()

    const call = billing.charge(coffee, { ...order, idempotencyKey })

    await expect(settled(call)).rejects.toBeInstanceOf(InvalidInputError)
    expect(fakeApi.ledger.requests).toHaveLength(0)
    expect((await readJournal(journal)).entries).toHaveLength(0)
  },
)

// These look the same. A keyboard types "ü" as one code point, but a file system may list it as "u" and an accent.
const composed = 'Müller.pdf'.normalize('NFC')
const decomposed = 'Müller.pdf'.normalize('NFD')
const declineFirstRequest = status(402, { request: 1, body: { error: { code: 'card_declined' } } })

test.each([
  ['NFC, then NFD', composed, decomposed],
  ['NFD, then NFC', decomposed, composed],
  ['trimmed, then padded', 'order-1', ' order-1\u00a0'],
  ['NFC, then padded NFD', composed, `${decomposed} `],
])('bills two spellings of one ID once, under the first spelling: %s', async (_spellings, firstId, secondId) => {
  const { billing, anotherClient, journal, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

  const first = await settled(billing.charge(coffee, { operationId: firstId }))
  const repeated = await settled(anotherClient().charge(coffee, { operationId: secondId }))
  const inBackground = await settled(anotherClient().charge(coffee, { operationId: secondId, background: true }))

  expect(repeated.key, 'key of the repeated call').toBe(first.key)
  expect(inBackground.key, 'key of the background call').toBe(first.key)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
  expect((await readJournal(journal)).entries).toMatchObject([{ operationId: firstId }])
})

test('sends the stored body when a repeated call uses another Unicode spelling', async () => {
  const { billing, anotherClient, fakeApi } = setUpLostResponse()
  const original = { ...coffee, metadata: { file: composed } }
  const respelled = { ...coffee, metadata: { file: decomposed } }
  await settled(billing.charge(original, { operationId: composed }))

  const repeated = await settled(anotherClient().charge(respelled, { operationId: decomposed }))

  expect(repeated).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { metadata: { file: composed } } }])
})

test('keeps the stored spelling of the ID and the meter in the next revision', async () => {
  const { billing, fakeApi, journal } = setUp({
    client: { operationIds: 'local' },
    fakeApi: { faults: [declineFirstRequest] },
  })
  const usage = { quantity: 1, customer: 'cus_1' }
  await settled(billing.recordUsage({ ...usage, meter: composed }, { operationId: composed }))

  const nextRevision = billing.recordUsage({ ...usage, meter: decomposed }, { operationId: decomposed, revision: 2 })

  expect(await settled(nextRevision)).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { meter: composed } }])
  expect((await readJournal(journal)).entries).toMatchObject([
    { operationId: composed, subject: composed },
    { operationId: composed, subject: composed, revision: 2 },
  ])
})

test('bills once if one client gets several spellings of an ID concurrently', async () => {
  const { billing, fakeApi } = setUp()
  const spellings = [composed, decomposed, `${composed} `]

  const outcomes = await settled(Promise.all(spellings.map((operationId) => billing.charge(coffee, { operationId }))))

  expect(new Set(outcomes.map(({ key }) => key)).size, 'distinct keys').toBe(1)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('treats two Unicode spellings of an ID as separate operations once both are stored', async () => {
  const { billing, anotherClient, fakeApi } = setUp()

  // Two processes check at the same moment, so neither sees the other's entry.
  const [composedOutcome, decomposedOutcome] = await settled(
    Promise.all([
      billing.charge(coffee, { operationId: composed }),
      anotherClient().charge(coffee, { operationId: decomposed }),
    ]),
  )

  expect(composedOutcome.key).not.toBe(decomposedOutcome.key)
  expect(fakeApi.ledger.effects).toHaveLength(2)

  for (const { operationId, key } of [
    { operationId: composed, key: composedOutcome.key },
    { operationId: decomposed, key: decomposedOutcome.key },
  ]) {
    expect(await settled(billing.charge(coffee, { operationId }))).toMatchObject({ key })
    expect(await settled(billing.find({ kind: 'charge', operationId }))).toMatchObject({ key })
  }
  expect(fakeApi.ledger.effects, 'charges after repeating both calls').toHaveLength(2)
})

test('finds and retries a rejected operation by another spelling of its ID', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [declineFirstRequest] } })
  const respelledRef = { kind: 'charge', operationId: `${decomposed} ` }

  const { key } = await settled(billing.charge(coffee, { operationId: composed }))

  expect(await settled(billing.find(respelledRef))).toMatchObject({ key, status: 'rejected' })
  expect(await listAllEntries(billing, { operationId: decomposed })).toMatchObject([{ key }])

  await recordNotApplied(billing, respelledRef)
  const retried = await settled(retryRejected(billing, respelledRef))

  expect(retried).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('cancels a deferred operation by another spelling of its ID', async () => {
  const { billing } = setUpDeferredWrites()
  await settled(billing.charge(coffee, { operationId: composed }))

  const outcome = await settled(billing.cancel({ kind: 'charge', operationId: `${decomposed} ` }))

  expect(outcome).toMatchObject({ status: 'canceled' })
})

test.each([
  ['①', '1'],
  ['ﬁle', 'file'],
  ['order-1', 'Order-1'],
  ['a b', 'a  b'],
  // Here the joiner changes the rendering: one emoji or two, and Persian with or without a break.
  ['👩💻', '👩\u200d💻'],
  ['میخواهم', 'می\u200cخواهم'],
])('treats the IDs %s and %s as two operations', async (firstId, secondId) => {
  const { billing, fakeApi } = setUp()

  await settled(billing.charge(coffee, { operationId: firstId }))
  await settled(billing.charge(coffee, { operationId: secondId }))

  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('emits an event that lists the invisible characters in a new ID', async () => {
  const { billing, events } = setUp()
  const operationIds = [
    'order-1\u200b', // A zero-width space.
    'order\u00a02', // A no-break space.
    'order 3', // No event: this space is visible.
    'order-4 ', // A trailing space.
    composed, // No event: an accent is visible.
    'order-1\u200b', // No event: this ID is not new.
  ]

  for (const operationId of operationIds) await settled(billing.charge(coffee, { operationId }))

  const warnings = events.filter((event) => event.type === 'hidden-characters')
  expect(warnings.map(({ characters }) => characters)).toEqual([['U+200B'], ['U+00A0'], ['U+0020']])
})

test('rejects a new ID like "order-undefined", which two orders could share', async () => {
  const { billing, fakeApi, journal } = setUp()
  const unsavedOrder: { number?: number } = {}

  for (const operationId of [`order-${unsavedOrder.number}`, 'None', 'invoice:null:3', '#N/A']) {
    for (const background of [false, true]) {
      const call = billing.charge(coffee, { operationId, background })
      await expect(settled(call), `${operationId}, background: ${background}`).rejects.toMatchObject(invalidIdError)
    }
    expect(await settled(billing.find({ kind: 'charge', operationId })), operationId).toBeUndefined()
  }

  const withUndefinedMeter = billing.recordUsage({ meter: 'undefined', quantity: 1 }, job)

  await expect(settled(withUndefinedMeter)).rejects.toMatchObject({ field: 'meter' })
  expect(fakeApi.ledger.requests).toEqual([])
  expect((await readJournal(journal)).entries).toEqual([])

  // The error message suggests quoting the word if it is real data.
  const quoted = await settled(billing.charge(coffee, { operationId: "customer:'null'" }))

  expect(quoted.status).toBe('succeeded')
})

describe('an operation that an older version stored with an ID like "order-undefined"', () => {
  const operationId = 'order-undefined'
  const ref = { kind: 'charge', operationId }

  /** Inserts an unsent charge directly, because the client no longer accepts its ID. Returns its key. */
  async function insertLegacyEntry(journal: JournalStore): Promise<string> {
    const template = setUpDeferredWrites()
    await settled(template.billing.charge(coffee, order))
    const [entry] = (await readJournal(template.journal)).entries
    if (!entry) return expect.fail('There is no entry.')

    await journal.insert({ ...entry, operationId: operationId as typeof entry.operationId }, [])
    return entry.key
  }

  test('can still be found and delivered', async () => {
    const { billing, fakeApi, journal } = setUp()
    const key = await insertLegacyEntry(journal)

    const found = await settled(billing.find(ref))
    const outcome = await settled(billing.charge(coffee, { operationId }))

    expect(found).toMatchObject({ key })
    expect(outcome).toMatchObject({ key, status: 'succeeded' })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('can still be canceled', async () => {
    const { billing, journal } = setUp()
    await insertLegacyEntry(journal)

    const outcome = await settled(billing.cancel(ref))

    expect(outcome).toMatchObject({ status: 'canceled' })
  })

  test('can still be settled by evidence', async () => {
    const { billing, journal } = setUp({ client: { retry: noRetries }, fakeApi: { faults: [status(503)] } })
    const evidence = { source: 'webhook', found: 'applied', receipt: { id: 'ch_1' } } as const
    await insertLegacyEntry(journal)
    await settled(billing.charge(coffee, { operationId }))

    const outcome = await settled(recordEvidence(billing, ref, evidence))

    expect(outcome).toMatchObject({ status: 'succeeded' })
  })
})

test('treats eur and EUR, or 1 and "1", as equal and sends the stored body', async () => {
  const { billing, anotherClient, fakeApi } = setUpLostResponse()
  await settled(billing.charge(coffee, order))

  const inUpperCase = await settled(anotherClient().charge({ ...coffee, currency: 'EUR' }, order))

  expect(inUpperCase).toMatchObject({ status: 'succeeded' })
  expectIdenticalRequests(fakeApi)

  const equalQuantities = [1, '1', '1.0', '1.000', 1]
  for (const quantity of equalQuantities) await settled(billing.recordUsage({ meter: 'pages', quantity }, job))

  expect(fakeApi.ledger.effects, 'the charge and one usage event').toHaveLength(2)

  const withOtherQuantity = billing.recordUsage({ meter: 'pages', quantity: '1.001' }, job)

  await expect(settled(withOtherQuantity)).rejects.toMatchObject({ fields: ['quantity'] })
})

describe('two meters under one operation ID, with a credentials function', () => {
  const client = { credentials: ({ scope }: { scope: string }) => ({ scope, headers: {} }) }

  test('are each billed once', async () => {
    const { billing, fakeApi } = setUp({ client })

    for (const meter of ['input', 'output', 'input', 'output'])
      await settled(billing.recordUsage({ meter, quantity: 3 }, { operationId: 'job-7' }))

    expect(fakeApi.ledger.effects).toMatchObject([{ params: { meter: 'input' } }, { params: { meter: 'output' } }])
  })

  test('conflict if the caller gives both the same key', async () => {
    const { billing, fakeApi } = setUp({ client })
    const record = (meter: string) =>
      settled(billing.recordUsage({ meter, quantity: 3 }, { operationId: 'job-7', idempotencyKey: 'key-7' }))
    await record('input')

    await expect(record('output')).rejects.toMatchObject({ fields: ['subject'] })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })
})
