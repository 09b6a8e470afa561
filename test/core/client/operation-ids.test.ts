/** One operation keeps one key and one body, whatever the caller does with IDs, options and parameters. */
import { defineWrite, InvalidInputError, memoryJournal, OperationConflictError } from 'billonce'
import { recordEvidence, retryRejected } from 'billonce/admin'
import type { ChargeParams, WriteOptions } from 'billonce'
import { loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { expectIdenticalRequests } from '../delivery/fault-injection.ts'
import { coffee, advanceTime, settled, setUp, listAllEntries, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const once = { maxAttempts: 1 } as const

test('rejects a blank or "undefined" ID, which two orders could share', async () => {
  const { billing, fakeApi, journal } = setUp()
  const order: { id?: string } = {}

  for (const operationId of ['   ', '\u200b', String(order.id), '[object Object]']) {
    const refusal = { code: 'ERR_INVALID_INPUT', field: 'operationId', sentByThisCall: false }
    await expect(billing.charge(coffee, { operationId })).rejects.toMatchObject(refusal)
    await expect(billing.find({ kind: 'charge', operationId })).rejects.toMatchObject(refusal)
  }
  await expect(billing.recordUsage({ meter: ' ', quantity: 1 }, { operationId: 'job-1' })).rejects.toMatchObject({
    field: 'meter',
  })
  expect(() => setUp({ client: { scope: ' ' } })).toThrow(expect.objectContaining({ field: 'scope' }))
  expect(() => setUp({ client: { endpoint: ' ' } })).toThrow(expect.objectContaining({ field: 'endpoint' }))
  expect(fakeApi.ledger.requests).toEqual([])
  expect((await journal.list({}, 1)).entries).toEqual([])
})

test('reuses the key when the application retries the whole call', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: once },
    fakeApi: { faults: [loseResponse({ attempt: 1 })] },
  })

  const first = await settled(billing.charge({ ...coffee }, { operationId: 'order-1' }))
  expect(first).toMatchObject({ status: 'unknown', delivery: 'continues' })

  const second = await settled(anotherClient().charge({ ...coffee }, { operationId: 'order-1' }))
  expect(second).toMatchObject({ status: 'succeeded', key: first.key, markedReplay: true })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('derives the same key on another device with its own journal', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: once },
    fakeApi: { faults: [loseResponse({ attempt: 1 })] },
  })

  const first = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  const second = await settled(anotherClient({ journal: memoryJournal() }).charge(coffee, { operationId: 'order-1' }))
  expect(second).toMatchObject({ status: 'succeeded', key: first.key })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('allows volatile fields to differ, and sends the first values', async () => {
  const { billing, fakeApi } = setUp({ client: { retry: once }, fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const volatile = { operationId: 'order-1', volatileFields: ['paymentMethod', 'metadata'] } as const
  const first = { ...coffee, paymentMethod: 'tok_1', metadata: { at: 1, nonce: 'a' } }
  const second = { ...coffee, paymentMethod: 'tok_2', metadata: { at: 2, nonce: 'b' } }

  const { key } = await settled(billing.charge(first, volatile))
  expect(await settled(billing.charge(second, volatile))).toMatchObject({ status: 'succeeded', key })
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: first }])
})

test('treats a field as volatile if either call declares it', async () => {
  const volatile = { operationId: 'order-1', volatileFields: ['paymentMethod'] } as const
  const plain = { operationId: 'order-1' }

  for (const [one, other] of [
    [volatile, plain],
    [plain, volatile],
  ] as const) {
    const { billing, fakeApi } = setUp()
    await settled(billing.charge({ ...coffee, paymentMethod: 'tok_1' }, one))
    const again = await settled(billing.charge({ ...coffee, paymentMethod: 'tok_2' }, other))
    expect(again).toMatchObject({ status: 'succeeded', source: 'journal' })
    expect(fakeApi.ledger.requests).toHaveLength(1)
  }
})

test('throws a conflict that names a changed field, instead of using a second key', async () => {
  const { billing, fakeApi, journal } = setUp({
    client: { retry: once },
    fakeApi: { faults: [status(503, { attempt: 1 })] },
  })
  const first = { ...coffee, paymentMethod: 'tok_secret_1', metadata: { at: 1 } }

  await settled(billing.charge(first, { operationId: 'order-1' }))
  const stored = await journal.list({}, 10)
  const second = { ...coffee, paymentMethod: 'tok_secret_2', metadata: { at: 2 } }
  const error = await settled(
    billing
      .charge(second, { operationId: 'order-1', volatileFields: ['description'] })
      .catch((thrown: unknown) => thrown),
  )
  expect(error).toBeInstanceOf(OperationConflictError)
  expect(error).toMatchObject({
    code: 'ERR_OPERATION_CONFLICT',
    fields: ['metadata', 'paymentMethod'],
    sentByThisCall: false,
    entry: { state: 'sending' },
  })
  expect(String(error)).not.toMatch(/tok_secret/)
  expect(await journal.list({}, 10)).toEqual(stored)
  expect(await settled(billing.charge(first, { operationId: 'order-1' }))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
})

test('rejects volatileFields that the write does not allow', async () => {
  const { billing, fakeApi } = setUp()
  const options = { operationId: 'order-1', volatileFields: ['amount'] } as unknown as WriteOptions<'metadata'>
  await expect(settled(billing.charge(coffee, options))).rejects.toMatchObject({ field: 'volatileFields' })
  expect(fakeApi.ledger.requests).toHaveLength(0)
})

test.each([false, true])('can share one options object between a charge and usage (frozen: %s)', async (isFrozen) => {
  const { billing, fakeApi } = setUp()
  const options: WriteOptions<never> = { operationId: 'job-7' }
  if (isFrozen) Object.freeze(options)
  const before = JSON.stringify(options)

  const charge = await settled(billing.charge(coffee, options))
  const usage = await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, options))
  const credits = await settled(billing.consumeCredits({ amount: 3 }, options))
  expect([charge.status, usage.status, credits.status]).toEqual(['succeeded', 'succeeded', 'succeeded'])
  expect(new Set([charge.key, usage.key, credits.key]).size).toBe(3)
  expect(fakeApi.ledger.requests.map((request) => request.kind)).toEqual(['charge', 'usage', 'credits'])
  expect(fakeApi.ledger.effects).toHaveLength(3)
  expect(JSON.stringify(options)).toBe(before)
})

test('does not carry a custom idempotency key over to the next call', async () => {
  const { billing, fakeApi } = setUp()
  await settled(billing.charge(coffee, { operationId: 'order-1', idempotencyKey: 'legacy-1' }))
  const next = await settled(billing.charge(coffee, { operationId: 'order-2' }))
  expect(next.key).not.toBe('legacy-1')
  expect(fakeApi.ledger.requests.map((request) => request.key)).toEqual(['legacy-1', next.key])
})

test('treats one operationId with two meters as two operations', async () => {
  const { billing, fakeApi } = setUp()
  const one = await settled(billing.recordUsage({ meter: 'exports', quantity: 1 }, { operationId: 'job-7' }))
  const two = await settled(billing.recordUsage({ meter: 'imports', quantity: 1 }, { operationId: 'job-7' }))
  expect(one.key).not.toBe(two.key)
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('bills a job once when it reruns in new processes, and returns the stored result', async () => {
  const { anotherClient, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const runs = []

  for (let run = 1; run <= 4; run += 1) {
    const billing = anotherClient({ retry: once })
    runs.push(await settled(billing.charge(coffee, { operationId: 'job-42:charge' })))
    await billing.close()
  }
  expect(runs.map((outcome) => outcome.status)).toEqual(['unknown', 'succeeded', 'succeeded', 'succeeded'])
  expect(runs.map((outcome) => outcome.source)).toEqual(['journal', 'receiver', 'journal', 'journal'])
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('throws a conflict if a retry adds metadata, and still delivers the original', async () => {
  const { billing, fakeApi, journal } = setUp({
    client: { retry: once },
    fakeApi: { faults: [loseResponse({ attempt: 1 })] },
  })

  const first = await settled(billing.charge(coffee, { operationId: 'order-1' }))
  expect(first.status).toBe('unknown')

  const stored = await journal.list({}, 10)
  const withMore = { ...coffee, metadata: { note: 'very private' } }
  const error: unknown = await settled(billing.charge(withMore, { operationId: 'order-1' })).catch(
    (thrown: unknown) => thrown,
  )
  expect(error).toMatchObject({ code: 'ERR_OPERATION_CONFLICT', fields: ['metadata'], sentByThisCall: false })
  expect(String(error)).not.toMatch(/very private/)
  expect(fakeApi.ledger.requests).toHaveLength(1)
  expect(await journal.list({}, 10)).toEqual(stored)
  expect(await settled(billing.resume())).toMatchObject({ total: 1, succeeded: 1 })
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
})

test('sends the original body even if the parameters are mutated during a backoff', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: { maxAttempts: 2 } },
    fakeApi: { faults: [status(503, { attempt: [1, 2] })] },
  })
  const params = { ...coffee, amount: 450 as number, metadata: { items: ['cup'] } }
  const asked = billing.charge(params, { operationId: 'order-1' })
  params.amount = 999_999
  params.metadata.items.push('before the first byte')

  await advanceTime(0)
  expect(fakeApi.ledger.requests).toHaveLength(1)

  params.metadata.items.push('while the backoff runs')
  expect(await settled(asked)).toMatchObject({ status: 'unknown' })

  params.metadata.items.push('before the resume')
  expect(await settled(anotherClient().resume())).toMatchObject({ succeeded: 1 })
  expect(fakeApi.ledger.requests).toHaveLength(3)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { amount: 450, metadata: { items: ['cup'] } } }])
})

test('ignores the order of properties in a repeated call', async () => {
  const { billing, fakeApi } = setUp({ client: { retry: once }, fakeApi: { faults: [loseResponse({ attempt: 1 })] } })
  const one = { amount: 450, currency: 'eur', customer: 'cus_1', metadata: { a: 1, b: { c: 2, d: [1, 2] } } }
  const other = { metadata: { b: { d: [1, 2], c: 2 }, a: 1 }, customer: 'cus_1', currency: 'eur', amount: 450 }
  await settled(billing.charge(one, { operationId: 'order-1' }))
  expect(await settled(billing.charge(other, { operationId: 'order-1' }))).toMatchObject({ status: 'succeeded' })
  expectIdenticalRequests(fakeApi)
})

test('throws a conflict if a repeated call reorders an array', async () => {
  const { billing, fakeApi } = setUp()
  const withItems = (...items: string[]): ChargeParams => ({ ...coffee, metadata: { items } })

  await settled(billing.charge(withItems('cup', 'cake'), { operationId: 'order-1' }))
  await expect(settled(billing.charge(withItems('cake', 'cup'), { operationId: 'order-1' }))).rejects.toMatchObject({
    code: 'ERR_OPERATION_CONFLICT',
    fields: ['metadata'],
  })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('sends an identical body on every attempt', async () => {
  const { billing, anotherClient, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: [1, 2] })] } })

  await settled(billing.recordUsage({ meter: 'exports', quantity: 3 }, { operationId: 'job-7' }))
  await advanceTime(5000)
  await settled(
    anotherClient({ journal: memoryJournal() }).recordUsage(
      { meter: 'exports', quantity: 3 },
      { operationId: 'job-7' },
    ),
  )
  expect(fakeApi.ledger.requests).toHaveLength(4)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.requests[0]?.body).toBe('{"meter":"exports","quantity":3}')
})

test('resends the stored body after an upgrade adds a default to the definition', async () => {
  const { journal, fakeApi, anotherClient } = setUp({
    fakeApi: {
      routes: { 'v1/refunds': { kind: 'refund', idPrefix: 're_' } },
      faults: [loseResponse({ attempt: 1 })],
    },
  })
  const refund = (defaults: object) =>
    defineWrite({
      kind: 'refund',
      path: 'v1/refunds',
      method: 'POST',
      readParams: (params: { charge: string }) => ({ ...defaults, ...params }),
      readReceipt: (reply) => (typeof reply['id'] === 'string' ? { id: reply['id'], reply } : undefined),
    })
  const older = refund({})
  const newer = refund({ reason: 'requested_by_customer' })
  const call = { operationId: 'refund-1' }

  await settled(anotherClient({ retry: once }).write(older, { charge: 'ch_1' }, call))
  const upgraded = anotherClient({ writes: [newer] })
  expect(await settled(upgraded.resume())).toMatchObject({ succeeded: 1 })

  const again = await settled(upgraded.write(newer, { charge: 'ch_1' }, call))
  expect(again).toMatchObject({ status: 'succeeded', source: 'journal' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.requests[0]?.body).toBe('{"charge":"ch_1"}')
  expect((await journal.list({}, 10)).entries).toHaveLength(1)
})

test('sends a custom idempotency key unchanged and remembers it', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [status(503, { attempt: 1 })] } })
  const options = { operationId: 'order-1', idempotencyKey: 'legacy:order-1' }

  expect(await settled(billing.charge(coffee, options))).toMatchObject({ status: 'succeeded', key: 'legacy:order-1' })
  expect(fakeApi.ledger.requests.map((request) => request.key)).toEqual(['legacy:order-1', 'legacy:order-1'])
  expect(await settled(billing.charge(coffee, { operationId: 'order-1' }))).toMatchObject({
    key: 'legacy:order-1',
    source: 'journal',
  })
})

test('throws a conflict for a second key on one operation, or one key on two', async () => {
  const { billing, fakeApi } = setUp()

  await settled(billing.charge(coffee, { operationId: 'order-1', idempotencyKey: 'legacy-1' }))
  const otherKey = billing.charge(coffee, { operationId: 'order-1', idempotencyKey: 'legacy-2' })
  await expect(settled(otherKey)).rejects.toMatchObject({ fields: ['idempotencyKey'] })

  const otherName = billing.charge(coffee, { operationId: 'order-2', idempotencyKey: 'legacy-1' })
  await expect(settled(otherName)).rejects.toMatchObject({ fields: ['operationId'] })

  const otherKind = billing.consumeCredits({ amount: 1 }, { operationId: 'order-1', idempotencyKey: 'legacy-1' })
  await expect(settled(otherKind)).rejects.toMatchObject({ fields: ['kind'] })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test.each(['', 'has space', 'ümlaut', 'q"uote', 'back\\slash', 'x'.repeat(256), 'line\nbreak'])(
  'rejects the idempotency key %j before storing anything',
  async (idempotencyKey) => {
    const { billing, fakeApi, journal } = setUp()
    const asked = settled(billing.charge(coffee, { operationId: 'order-1', idempotencyKey }))
    await expect(asked).rejects.toBeInstanceOf(InvalidInputError)
    expect(fakeApi.ledger.requests).toHaveLength(0)
    expect((await journal.list({}, 10)).entries).toHaveLength(0)
  },
)

const typed = 'Müller.pdf'.normalize('NFC')
const listed = 'Müller.pdf'.normalize('NFD')
const refusal = status(402, { request: 1, body: { error: { code: 'card_declined' } } })

test.each([
  ['NFC, then NFD', typed, listed],
  ['NFD, then NFC', listed, typed],
  ['trimmed, then padded', 'order-1', ' order-1\u00a0'],
  ['NFC, then padded NFD', typed, `${listed} `],
])('bills two spellings of one ID once, under the first spelling: %s', async (_, first, second) => {
  const { billing, anotherClient, journal, fakeApi } = setUp({ fakeApi: { faults: [loseResponse({ attempt: 1 })] } })

  const once = await settled(billing.charge(coffee, { operationId: first }))
  const again = await settled(anotherClient().charge(coffee, { operationId: second }))
  const queued = await settled(anotherClient().charge(coffee, { operationId: second, background: true }))
  expect([again.key, queued.key]).toEqual([once.key, once.key])
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expectIdenticalRequests(fakeApi)
  expect((await journal.list({}, 9)).entries).toMatchObject([{ operationId: first }])
})

test('sends the stored body when a call uses another Unicode form', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: once },
    fakeApi: { faults: [loseResponse({ attempt: 1 })] },
  })
  const metadata = { file: typed }

  await settled(billing.charge({ ...coffee, metadata }, { operationId: typed }))
  const again = anotherClient().charge({ ...coffee, metadata: { file: listed } }, { operationId: listed })
  expect(await settled(again)).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.requests).toHaveLength(2)
  expectIdenticalRequests(fakeApi)
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { metadata } }])
})

test('keeps the stored spelling of an ID in the next revision', async () => {
  const { billing, fakeApi, journal } = setUp({ client: { operationIds: 'local' }, fakeApi: { faults: [refusal] } })
  const usage = { quantity: 1, customer: 'cus_1' }

  await settled(billing.recordUsage({ ...usage, meter: typed }, { operationId: typed }))
  const again = billing.recordUsage({ ...usage, meter: listed }, { operationId: listed, revision: 2 })
  expect(await settled(again)).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { meter: typed } }])

  const stored = { operationId: typed, subject: typed }
  expect((await journal.list({}, 9)).entries).toMatchObject([stored, { ...stored, revision: 2 }])
})

test('bills once if one client gets two Unicode spellings of an ID concurrently', async () => {
  const { billing, fakeApi } = setUp()
  const calls = [typed, listed, `${typed} `].map((operationId) => billing.charge(coffee, { operationId }))
  const keys = (await settled(Promise.all(calls))).map(({ key }) => key)
  expect(new Set(keys).size).toBe(1)
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('treats two Unicode spellings of an ID as separate operations once both are stored', async () => {
  const { billing, anotherClient, fakeApi } = setUp()
  // Two processes check at the same moment, so neither sees the other's entry.
  const both = [billing.charge(coffee, { operationId: typed }), anotherClient().charge(coffee, { operationId: listed })]

  const [one, other] = await settled(Promise.all(both))
  expect(one?.key).not.toBe(other?.key)
  expect(fakeApi.ledger.effects).toHaveLength(2)

  for (const [operationId, outcome] of [
    [typed, one],
    [listed, other],
  ] as const) {
    expect(await settled(billing.charge(coffee, { operationId }))).toMatchObject({ key: outcome?.key })
    expect(await settled(billing.find({ kind: 'charge', operationId }))).toMatchObject({ key: outcome?.key })
  }
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('finds, cancels and retries an operation by another spelling of its ID', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { faults: [refusal] } })

  const { key } = await settled(billing.charge(coffee, { operationId: typed }))
  const ref = { kind: 'charge', operationId: `${listed} ` }
  expect(await settled(billing.find(ref))).toMatchObject({ key, status: 'rejected' })
  expect(await listAllEntries(billing, { operationId: listed })).toMatchObject([{ key }])

  const decision = { source: 'decision', by: 'Ada', why: 'not at the receiver', found: 'not-applied' } as const
  await settled(recordEvidence(billing, ref, decision))
  expect(await settled(retryRejected(billing, ref))).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toHaveLength(1)

  const offline = setUp({ client: { credentials: () => ({ scope: 'nobody', headers: {} }) } })
  await settled(offline.billing.charge(coffee, { operationId: typed }))
  expect(await settled(offline.billing.cancel(ref))).toMatchObject({ status: 'canceled' })
})

test.each([
  ['①', '1'],
  ['ﬁle', 'file'],
  ['order-1', 'Order-1'],
  ['a b', 'a  b'],
  // Here the joiner changes the rendering: one emoji or two, and Persian with or without a break.
  ['👩💻', '👩\u200d💻'],
  ['میخواهم', 'می\u200cخواهم'],
])('treats %s and %s as two operations', async (one, other) => {
  const { billing, fakeApi } = setUp()
  for (const operationId of [one, other]) await settled(billing.charge(coffee, { operationId }))
  expect(fakeApi.ledger.effects).toHaveLength(2)
})

test('emits an event that lists the invisible characters in a new ID', async () => {
  const { billing, events } = setUp()
  const names = ['order-1\u200b', 'order\u00a02', 'order 3', 'order-4 ', typed, 'order-1\u200b']
  for (const operationId of names) await settled(billing.charge(coffee, { operationId }))
  const told = events.filter((event) => event.type === 'hidden-characters')
  expect(told.map(({ characters }) => characters)).toEqual([['U+200B'], ['U+00A0'], ['U+0020']])
})

/** Stores an entry as a released version did, which accepted such IDs. */
async function storedBefore({ journal }: World, operationId: string): Promise<string> {
  const earlier = setUp({ client: { credentials: () => ({ scope: 'nobody', headers: {} }) } })
  await settled(earlier.billing.charge(coffee, { operationId: 'order-1' }))
  const [entry] = (await earlier.journal.list({}, 1)).entries
  if (!entry) return expect.fail('There is no entry.')
  await journal.insert({ ...entry, operationId: operationId as typeof entry.operationId }, [])
  return entry.key
}

test('rejects a new ID like "order-undefined", which two orders could share', async () => {
  const { billing, fakeApi, journal } = setUp()
  const order: { number?: number } = {}

  for (const operationId of [`order-${order.number}`, 'None', 'invoice:null:3', '#N/A']) {
    const refused = { code: 'ERR_INVALID_INPUT', field: 'operationId', sentByThisCall: false }
    for (const background of [false, true])
      await expect(settled(billing.charge(coffee, { operationId, background }))).rejects.toMatchObject(refused)
    expect(await settled(billing.find({ kind: 'charge', operationId }))).toBeUndefined()
  }
  const usage = billing.recordUsage({ meter: 'undefined', quantity: 1 }, { operationId: 'job-1' })
  await expect(settled(usage)).rejects.toMatchObject({ field: 'meter' })
  expect(fakeApi.ledger.requests).toEqual([])
  expect((await journal.list({}, 1)).entries).toEqual([])

  // The error message suggests quoting the word if it is real data.
  const quoted = await settled(billing.charge(coffee, { operationId: "customer:'null'" }))
  expect(quoted.status).toBe('succeeded')
})

test('still finds, continues, cancels and settles a stored operation with an ID like "order-undefined"', async () => {
  const operationId = 'order-undefined'
  const ref = { kind: 'charge', operationId }
  const continued = setUp()

  const key = await storedBefore(continued, operationId)
  expect(await settled(continued.billing.find(ref))).toMatchObject({ key })
  expect(await settled(continued.billing.charge(coffee, { operationId }))).toMatchObject({ key, status: 'succeeded' })
  expect(continued.fakeApi.ledger.effects).toHaveLength(1)

  const canceled = setUp()
  await storedBefore(canceled, operationId)
  expect(await settled(canceled.billing.cancel(ref))).toMatchObject({ status: 'canceled' })

  const unknown = setUp({ client: { retry: once }, fakeApi: { faults: [status(503)] } })
  await storedBefore(unknown, operationId)
  await settled(unknown.billing.charge(coffee, { operationId }))
  const evidence = { source: 'webhook', found: 'applied', receipt: { id: 'ch_1' } } as const
  expect(await settled(recordEvidence(unknown.billing, ref, evidence))).toMatchObject({ status: 'succeeded' })
})

test('treats eur and EUR, or 1 and "1", as equal and sends the stored body', async () => {
  const { billing, anotherClient, fakeApi } = setUp({
    client: { retry: once },
    fakeApi: { faults: [loseResponse({ attempt: 1 })] },
  })

  await settled(billing.charge(coffee, { operationId: 'order-1' }))
  const charge = anotherClient().charge({ ...coffee, currency: 'EUR' }, { operationId: 'order-1' })
  expect(await settled(charge)).toMatchObject({ status: 'succeeded' })
  expectIdenticalRequests(fakeApi)

  const quantities = [1, '1', '1.0', '1.000', 1]
  for (const quantity of quantities)
    await settled(billing.recordUsage({ meter: 'pages', quantity }, { operationId: 'job-1' }))
  expect(fakeApi.ledger.effects).toHaveLength(2)

  const other = billing.recordUsage({ meter: 'pages', quantity: '1.001' }, { operationId: 'job-1' })
  await expect(settled(other)).rejects.toMatchObject({ fields: ['quantity'] })
})
