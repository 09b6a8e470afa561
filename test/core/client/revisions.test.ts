/** The next revision has a new key, so it opens only if the previous one was definitely rejected. */
import { RevisionRefusedError, standard } from 'billonce'
import type { BillingClient, BillingEvent, Outcome } from 'billonce'
import { loseResponse, status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { interceptJournal } from '../delivery/fault-injection.ts'
import {
  coffee,
  advanceTime,
  settled,
  setUp,
  listAllEntries,
  virtualTime,
  recordNotApplied,
} from '../../support/world.ts'

virtualTime()

const order = { operationId: 'order-1' }
const ref = { kind: 'charge', ...order }
const declined = { ...coffee, paymentMethod: 'pm_declined' }
const otherCard = { ...coffee, paymentMethod: 'pm_card_2' }
const second = { ...order, revision: 2 }

async function afterDecline(options: Parameters<typeof setUp>[0] = {}): Promise<ReturnType<typeof setUp>> {
  const world = setUp(options)
  expect(await settled(world.billing.charge(declined, order))).toMatchObject({
    status: 'rejected',
    revision: 1,
    rejection: { kind: 'declined', code: 'card_declined', behindKey: true },
  })
  return world
}

const refusalOf = async (asked: Promise<unknown>): Promise<unknown> => {
  const error: unknown = await settled(asked.catch((thrown: unknown) => thrown))
  expect(error).toBeInstanceOf(RevisionRefusedError)
  expect(error).toMatchObject({ code: 'ERR_REVISION_REFUSED', sentByThisCall: false })
  return error
}

test('charges another card as revision 2, with a new key, after a decline', async () => {
  const { billing, fakeApi } = await afterDecline()

  const outcome = await settled(billing.charge(otherCard, second))
  expect(outcome).toMatchObject({ status: 'succeeded', revision: 2 })
  expect(fakeApi.ledger.effects).toMatchObject([{ params: { paymentMethod: 'pm_card_2' } }])
  expect(new Set(fakeApi.ledger.requests.map((request) => request.key)).size).toBe(2)
  expect(await listAllEntries(billing)).toMatchObject([
    { revision: 1, state: 'rejected' },
    { revision: 2, state: 'succeeded' },
  ])
  expect(await billing.find(ref)).toMatchObject({ revision: 2, status: 'succeeded' })
  expect(await billing.find({ ...ref, revision: 1 })).toMatchObject({ revision: 1, status: 'rejected' })
})

test('returns the latest stored revision if the call gives none', async () => {
  const { billing, fakeApi } = await afterDecline()

  expect(await settled(billing.charge(declined, order))).toMatchObject({ status: 'rejected', source: 'journal' })
  await expect(settled(billing.charge(otherCard, order))).rejects.toMatchObject({ code: 'ERR_OPERATION_CONFLICT' })

  await settled(billing.charge(otherCard, second))
  expect(await settled(billing.charge(otherCard, order))).toMatchObject({
    status: 'succeeded',
    revision: 2,
    source: 'journal',
  })
  expect(fakeApi.ledger.requests).toHaveLength(2)
})

test('charges once for concurrent calls of revision 2, from one client or two', async () => {
  const { billing, anotherClient, fakeApi } = await afterDecline({ fakeApi: { latencyMs: 10 } })

  const outcomes = await settled(
    Promise.all([billing, billing, anotherClient(), anotherClient()].map((client) => client.charge(otherCard, second))),
  )
  expect(outcomes.every((outcome) => outcome.status === 'succeeded' && outcome.revision === 2)).toBe(true)
  expect(new Set(outcomes.map((outcome) => outcome.key)).size).toBe(1)
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(await listAllEntries(billing)).toHaveLength(2)
})

test('opens only one of two concurrently requested revisions', async () => {
  const { billing, anotherClient, fakeApi } = await afterDecline({ fakeApi: { latencyMs: 10 } })

  const results = await settled(
    Promise.allSettled([
      billing.charge(otherCard, second),
      anotherClient().charge(otherCard, { ...order, revision: 3 }),
    ]),
  )
  expect(fakeApi.ledger.effects).toHaveLength(1)
  expect(results.filter((result) => result.status === 'fulfilled').length).toBeGreaterThan(0)
  expect(await listAllEntries(billing)).toHaveLength(2)
})

test.each<[string, Parameters<typeof setUp>[0]]>([
  ['sending', { client: { retry: { maxAttempts: 1 } }, fakeApi: { faults: [loseResponse({ attempt: 1 })] } }],
  ['pending', { fakeApi: { faults: [status(429, { attempt: 1 })] } }],
  [
    'unknown',
    { fakeApi: { faults: [status(422, { attempt: 1, body: { error: { code: 'idempotency_key_reused' } } })] } },
  ],
])('throws for revision 2 while revision 1 is %s, and stores and sends nothing', async (state, options) => {
  const { billing, fakeApi, journal } = setUp(options)
  await settled(billing.charge(coffee, order))
  const before = await journal.list({}, 10)
  const error = await refusalOf(billing.charge(otherCard, second))
  expect(error).toMatchObject({ reason: 'earlier-revision-open', entry: { state } })
  expect(await journal.list({}, 10)).toEqual(before)
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('throws for revision 2 while revision 1 waits for 3-D Secure', async () => {
  const { billing } = setUp()
  await settled(billing.charge({ ...coffee, paymentMethod: 'pm_requires_action' }, order))
  expect(await refusalOf(billing.charge(otherCard, second))).toMatchObject({
    reason: 'earlier-revision-open',
    entry: { state: 'accepted' },
  })
})

test('throws for revision 2 while revision 1 is in flight', async () => {
  const { billing, fakeApi } = setUp({ fakeApi: { latencyMs: 1000 } })
  const first = billing.charge(coffee, order)
  await advanceTime(100)
  await refusalOf(billing.charge(otherCard, second))
  expect(await settled(first)).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

test('returns the stored success instead of opening revision 2', async () => {
  const { billing, fakeApi } = setUp()

  await settled(billing.charge(coffee, order))
  expect(await settled(billing.charge(otherCard, second))).toMatchObject({
    status: 'succeeded',
    revision: 1,
    source: 'journal',
  })
  expect(await settled(billing.charge(otherCard, { ...order, revision: 7 }))).toMatchObject({ revision: 1 })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})

test('throws for revision 2 after revision 1 was canceled', async () => {
  const { billing } = setUp({ fakeApi: { faults: [status(429, { attempt: 1 })] } })
  await settled(billing.charge(coffee, order))
  await settled(billing.cancel(ref))
  expect(await refusalOf(billing.charge(otherCard, second))).toMatchObject({ reason: 'earlier-revision-canceled' })
})

test('throws for a revision below a stored one', async () => {
  const { billing } = setUp()
  await settled(billing.charge(declined, { ...order, revision: 3 }))
  expect(await refusalOf(billing.charge(otherCard, second))).toMatchObject({ reason: 'not-the-next' })
})

test('accepts any revision number for an operation that is not in the journal', async () => {
  const { billing, fakeApi } = setUp()
  expect(await settled(billing.charge(coffee, { ...order, revision: 5 }))).toMatchObject({
    status: 'succeeded',
    revision: 5,
  })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

describe('a rejection that the server did not cache under the key', () => {
  const invalid = {
    faults: [status(400, { request: 1, body: { error: { code: 'no_such_customer', message: 'No.' } } })],
  }

  test('blocks the next revision until recordEvidence() confirms the rejection', async () => {
    const { billing, fakeApi } = setUp({ fakeApi: invalid })

    expect(await settled(billing.charge(coffee, order))).toMatchObject({
      status: 'rejected',
      rejection: { kind: 'invalid', code: 'no_such_customer', behindKey: false },
    })
    expect(await refusalOf(billing.charge(otherCard, second))).toMatchObject({ reason: 'unrecorded-refusal' })

    await recordNotApplied(billing, { kind: 'charge', ...order })
    const outcome = await settled(billing.charge(otherCard, second))
    expect(outcome).toMatchObject({ status: 'succeeded', revision: 2 })
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('allows the next revision with names: "own"', async () => {
    const { billing } = setUp({ client: { operationIds: 'local' }, fakeApi: invalid })
    await settled(billing.charge(coffee, order))
    expect(await settled(billing.charge(otherCard, second))).toMatchObject({ status: 'succeeded', revision: 2 })
  })
})

test('delays the next revision while a lost attempt may still run, if the server forgets rejected keys', async () => {
  const { billing, fakeApi } = setUp({
    client: { dialect: standard({ keepsRejections: false }) },
    fakeApi: { keepsRejections: false, faults: [loseResponse({ attempt: 1 })] },
  })

  expect(await settled(billing.charge(declined, order))).toMatchObject({
    status: 'unknown',
    reason: 'refused-unproven',
    attempts: 2,
  })
  expect(await refusalOf(billing.charge(otherCard, second))).toMatchObject({ reason: 'earlier-revision-open' })

  await advanceTime(121_000)
  expect(await settled(billing.resume())).toMatchObject({ rejected: 1 })
  expect(await settled(billing.charge(otherCard, second))).toMatchObject({ status: 'succeeded' })
  expect(fakeApi.ledger.effects).toHaveLength(1)
})

describe('a late success that contradicts a rejection', () => {
  /** Revision 1 is definitely rejected, and then the delayed response to its first attempt reports a success. */
  async function contradicted(): Promise<{
    world: ReturnType<typeof setUp>
    late: Promise<Outcome>
    release: () => void
    events: BillingEvent[]
  }> {
    const events: BillingEvent[] = []
    let release = (): void => {}
    const held = new Promise<void>((resolve) => (release = resolve))
    let fetches = 0
    const world = setUp({
      fakeApi: { faults: [status(402, { request: 2, body: { error: { code: 'card_declined' } } })] },
    })
    const slow = world.anotherClient({
      retry: { attemptTimeoutMs: 250_000, deadlineMs: 600_000 },
      fetch: async (input, init) => {
        fetches += 1
        const response = await world.fakeApi.fetch(input, init)
        if (fetches === 1) await held
        return response
      },
    })
    slow.subscribe((event) => events.push(event))
    const late = slow.charge(coffee, order)
    await advanceTime(1000)
    const lockless = interceptJournal(world.journal, async (call, run) =>
      call.method === 'isGone' ? true : await run(),
    )
    const other = world.anotherClient({ journal: lockless })
    expect(await settled(other.charge(coffee, order))).toMatchObject({ status: 'rejected' })
    return { world, late, release, events }
  }

  test('emits a contradiction event and reports unknown with both results', async () => {
    const { world, late, release, events } = await contradicted()
    release()

    const outcome = await settled(late)
    expect(events).toContainEqual(expect.objectContaining({ type: 'contradiction', key: outcome.key, attempt: 1 }))
    expect(outcome).toMatchObject({
      status: 'unknown',
      delivery: 'ended',
      reason: 'contradicted',
      settled: { state: 'rejected', rejection: { code: 'card_declined' } },
      contradiction: { word: 'succeeded', attempt: 1, receipt: { id: 'ch_000001' } },
    })
    for (const client of [world.billing, world.anotherClient()] satisfies BillingClient[]) {
      expect(await client.find(ref)).toMatchObject({ reason: 'contradicted' })
      expect(await settled(client.charge(coffee, order))).toMatchObject({ reason: 'contradicted' })
      expect(await settled(client.charge(otherCard, second))).toMatchObject({ reason: 'contradicted', revision: 1 })
    }
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expect(await listAllEntries(world.billing)).toMatchObject([
      { state: 'rejected', outcome: { reason: 'contradicted' } },
    ])
  })

  test('stops a later revision that is already open', async () => {
    const { world, late, release } = await contradicted()
    world.fakeApi.faults.add(status(429, { when: (request) => request.body.includes('pm_card_2') }))

    expect(await settled(world.billing.charge(otherCard, second))).toMatchObject({ status: 'deferred', revision: 2 })

    release()
    await settled(late)
    world.fakeApi.faults.clear()
    const sent = world.fakeApi.ledger.requests.length
    expect(await settled(world.billing.charge(otherCard, second))).toMatchObject({ reason: 'contradicted' })
    expect(await settled(world.anotherClient().resume())).toMatchObject({ total: 1, succeeded: 0 })

    const stop = world.anotherClient().start()
    await advanceTime(600_000)
    stop()
    expect(world.fakeApi.ledger.requests).toHaveLength(sent)
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expect(await world.billing.find(ref)).toMatchObject({ reason: 'contradicted' })
  })
})

test.each([0, -1, 1.5, Number.NaN, '2' as unknown as number, 2 ** 53])(
  'rejects the invalid revision %s',
  async (revision) => {
    const { billing, fakeApi } = setUp()
    await expect(billing.charge(coffee, { ...order, revision })).rejects.toMatchObject({ field: 'revision' })
    expect(fakeApi.ledger.requests).toHaveLength(0)
  },
)

test('never resends a charge that waits for customer action', async () => {
  const { billing, anotherClient, fakeApi } = setUp()
  const params = { ...coffee, paymentMethod: 'pm_requires_action' }

  const first = await settled(billing.charge(params, order))
  expect(first).toMatchObject({
    status: 'accepted',
    progress: 'requires_action',
    nextAction: { type: 'redirect', url: 'https://bank.example/authenticate' },
  })

  const again = await settled(anotherClient().charge(params, order))
  expect(again).toMatchObject({
    status: 'accepted',
    nextAction: (first as { nextAction?: unknown }).nextAction,
    source: 'journal',
  })
  expect(await settled(anotherClient().resume())).toMatchObject({ total: 0, needEvidence: { accepted: 1 } })
  expect(fakeApi.ledger.requests).toHaveLength(1)
})
