/** `find` and `entries` read this scope and endpoint only, and never return a request body. */
import { AmbiguousReferenceError, InvalidInputError } from 'billonce'
import type { EntryState } from 'billonce/admin'
import { loseResponse, status } from 'billonce/testing'
import { expect, test } from 'vitest'
import { createJournalError, interceptJournal } from '../delivery/fault-injection.ts'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }

test('find returns the outcome by operation ID or key, and undefined if there is none', async () => {
  const { billing, anotherClient } = setUp()

  const outcome = await settled(billing.charge(coffee, order))
  const expected = { status: 'succeeded', key: outcome.key, source: 'journal', receipt: { id: 'ch_000001' } }
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject(expected)
  expect(await anotherClient().find({ key: outcome.key })).toMatchObject(expected)
  expect(await billing.find({ kind: 'charge', operationId: 'order-2' })).toBeUndefined()
  expect(await billing.find({ kind: 'usage', ...order })).toBeUndefined()
  expect(await billing.find({ kind: 'charge', ...order, revision: 2 })).toBeUndefined()
  expect(await billing.find({ key: 'other' })).toBeUndefined()
})

test('find takes null as a missing revision, but cancel does not', async () => {
  const { billing } = setUp()
  const ref = { kind: 'charge', ...order, revision: null as never }

  await settled(billing.charge(coffee, order))

  expect(await billing.find(ref)).toMatchObject({ status: 'succeeded' })
  await expect(billing.cancel(ref)).rejects.toThrow('no such')
})

test('find throws and lists the meters if an operation ID is ambiguous', async () => {
  const { billing } = setUp()

  for (const meter of ['exports', 'imports']) {
    await settled(billing.recordUsage({ meter, quantity: 1 }, { operationId: 'job-7' }))
  }
  const ref = { kind: 'usage', operationId: 'job-7' }
  const error: unknown = await billing.find(ref).catch((thrown: unknown) => thrown)
  expect(error).toBeInstanceOf(AmbiguousReferenceError)
  expect(error).toMatchObject({ code: 'ERR_AMBIGUOUS_REFERENCE', subjects: ['exports', 'imports'] })
  await expect(billing.cancel(ref)).rejects.toBeInstanceOf(AmbiguousReferenceError)
  expect(await billing.find({ ...ref, subject: 'imports' })).toMatchObject({ status: 'succeeded' })
  expect(await billing.find({ ...ref, subject: 'nothing' })).toBeUndefined()
})

test('find returns the matching outcome for each entry state', async () => {
  const { billing, fakeApi } = setUp({ client: { retry: { maxAttempts: 1 } } })
  const name = (operationId: string): { kind: string; operationId: string } => ({ kind: 'charge', operationId })

  await settled(billing.charge(coffee, { operationId: 'succeeded' }))
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'rejected' }))
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_processing' }, { operationId: 'accepted' }))
  fakeApi.faults.add(status(429, { times: 2 }))
  await settled(billing.charge(coffee, { operationId: 'deferred' }))
  await settled(billing.charge(coffee, { operationId: 'canceled' }))
  await settled(billing.cancel(name('canceled')))
  fakeApi.faults.add(loseResponse({ times: 1 }))
  await settled(billing.charge(coffee, { operationId: 'unknown' }))
  for (const expected of ['succeeded', 'rejected', 'accepted', 'deferred', 'canceled', 'unknown']) {
    expect(await billing.find(name(expected))).toMatchObject({ status: expected, source: 'journal', revision: 1 })
  }
  expect(await billing.find(name('accepted'))).toMatchObject({ progress: 'processing' })
  expect(await billing.find(name('unknown'))).toMatchObject({ delivery: 'continues', reason: 'no-clear-reply' })
})

test('entries lists all entries of the scope, oldest first, across pages', { tags: 'full' }, async () => {
  const { billing, anotherClient } = setUp()
  const other = anotherClient({ scope: 'other/test' })

  await settled(other.charge(coffee, { operationId: 'not-mine' }))
  for (let number = 1; number <= 230; number += 1) {
    await settled(billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: `job-${number}` }))
  }
  const views = await listAllEntries(billing)
  expect(views.map((view) => view.operationId)).toEqual(Array.from({ length: 230 }, (_, index) => `job-${index + 1}`))
  expect(await listAllEntries(other)).toMatchObject([{ operationId: 'not-mine' }])
})

test('entries combines filters for kind, operation ID and state', async () => {
  const { billing, fakeApi } = setUp({ client: { retry: { maxAttempts: 1 } } })

  await settled(billing.charge(coffee, order))
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, { operationId: 'order-2' }))
  await settled(billing.consumeCredits({ amount: 1 }, order))
  fakeApi.faults.add(status(503))
  await settled(billing.recordUsage({ meter: 'm', quantity: 1 }, { operationId: 'job-1' }))
  const idsOf = async (filter: Parameters<typeof listAllEntries>[1]): Promise<string[]> =>
    (await listAllEntries(billing, filter)).map((view) => `${view.kind}:${view.operationId}`)
  expect(await idsOf({ kind: 'charge' })).toEqual(['charge:order-1', 'charge:order-2'])
  expect(await idsOf({ operationId: 'order-1' })).toEqual(['charge:order-1', 'credits:order-1'])
  expect(await idsOf({ states: ['rejected', 'sending'] })).toEqual(['charge:order-2', 'usage:job-1'])
  expect(await idsOf({ kind: 'charge', operationId: 'order-1', states: ['succeeded'] })).toEqual(['charge:order-1'])
  expect(await idsOf({ kind: 'charge', states: ['sending'] })).toEqual([])
  expect(await idsOf({ states: [] })).toEqual([])
})

test('an entry view has the details for support, but no body or credentials', async () => {
  const { billing } = setUp({
    client: { credentials: { authorization: 'Bearer secret-token' } },
    fakeApi: { faults: [status(503, { attempt: 1, headers: { 'X-Request-Id': 'req_1' } })] },
  })

  const outcome = await settled(billing.charge({ ...coffee, description: 'very private' }, order))
  const [view] = await listAllEntries(billing)
  expect(view).toMatchObject({
    key: outcome.key,
    kind: 'charge',
    subject: null,
    operationId: 'order-1',
    revision: 1,
    state: 'succeeded',
    eventAtMs: null,
    attemptsBegun: 2,
    nextAttemptAtMs: null,
    attempts: [
      { number: 1, status: 503, result: 'unclear', why: 'server-error', requestId: 'req_1' },
      { number: 2, status: 200, result: 'succeeded' },
    ],
  })

  const { outcome: inside, ...rest } = view!
  expect(JSON.stringify(rest)).not.toMatch(/very private|secret-token|cus_1/)
  expect(inside).toEqual({ ...outcome, source: 'journal' })
})

test('mutating a returned outcome does not change the journal', async () => {
  const { billing } = setUp()

  const outcome = await settled(billing.charge(coffee, order))
  if (outcome.status !== 'succeeded') throw new Error('not succeeded')
  ;(outcome.receipt as { id: string }).id = 'changed'
  ;(outcome.receipt.reply as Record<string, unknown>)['amount'] = 1
  expect(await billing.find({ key: outcome.key })).toMatchObject({
    receipt: { id: 'ch_000001', reply: { amount: 450 } },
  })
})

test('find works during another call and sends nothing', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 1000 } })
  const asked = billing.charge(coffee, order)
  await advanceTime(100)
  expect(await billing.find({ kind: 'charge', ...order })).toMatchObject({ status: 'unknown', reason: 'in-flight' })
  await settled(asked)
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('find rejects an invalid reference', async () => {
  const { billing } = setUp()

  for (const ref of [
    {},
    { kind: 'charge' },
    { operationId: 'x' },
    { kind: '', operationId: 'x' },
    { key: '' },
    null,
    'key',
  ]) {
    await expect(billing.find(ref as never), JSON.stringify(ref)).rejects.toBeInstanceOf(InvalidInputError)
  }
})

test('entries rejects a misspelled state or filter', async () => {
  const { billing } = setUp()
  await settled(billing.charge(coffee, order))
  await expect(listAllEntries(billing, { states: ['success' as EntryState] })).rejects.toBeInstanceOf(InvalidInputError)
  await expect(listAllEntries(billing, { state: 'succeeded' } as object)).rejects.toBeInstanceOf(InvalidInputError)
})

test('throws a typed error and emits an event if the journal cannot be read', async () => {
  const world = setUp()

  await settled(world.billing.charge(coffee, order))
  const billing = world.anotherClient({
    journal: interceptJournal(world.journal, () => Promise.reject(createJournalError())),
  })
  const events: unknown[] = []
  billing.subscribe((event) => events.push(event))
  for (const read of [
    () => billing.find({ kind: 'charge', ...order }),
    () => billing.find({ key: 'k' }),
    () => listAllEntries(billing),
    () => billing.cancel({ key: 'k' }),
  ]) {
    await expect(read()).rejects.toMatchObject({ code: 'ERR_JOURNAL_UNAVAILABLE', sentByThisCall: false })
  }
  expect(events).toContainEqual(expect.objectContaining({ type: 'storage-fault', step: 'read' }))
})
