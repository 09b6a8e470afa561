/** Event details: entry age, time until key expiry, reasons, and matching start and end events. */
import type { BillingEvent, StateReason } from 'billonce'
import { loseResponse } from 'billonce/testing'
import { describe, expect, expectTypeOf, test, vi } from 'vitest'
import { retryRejected } from '../../src/admin/retry.ts'
import { interceptJournal } from '../core/delivery/fault-injection.ts'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../support/world.ts'
import { runEventScenario } from './event-scenario.ts'

virtualTime()

const order = { operationId: 'order-1' }

type Of<T extends BillingEvent['type']> = Extract<BillingEvent, { type: T }>

const ofType = <T extends BillingEvent['type']>(events: readonly BillingEvent[], type: T): Of<T>[] =>
  events.filter((event): event is Of<T> => event.type === type)

describe('ageMs and headroomMs (time until the key expires)', () => {
  test("reports the entry's age and the time until its key expires", async () => {
    const { billing, events } = setUp({ fakeApi: { faults: [loseResponse()] }, client: { retry: { maxAttempts: 1 } } })

    await settled(billing.charge(coffee, order))
    const [{ windowEndsAtMs, namedAtMs } = { windowEndsAtMs: 0, namedAtMs: 0 }] = await listAllEntries(billing)
    await advanceTime(3_600_000)
    await settled(billing.resume())
    for (const event of events) {
      if (event.type === 'left-alone' || event.type === 'storage-fault') continue
      expect(event.ageMs).toBe(event.atMs - namedAtMs)
      expect(event.headroomMs).toBe(windowEndsAtMs! - event.atMs)
    }
    expect(ofType(events, 'attempt-began').map(({ ageMs }) => ageMs >= 3_600_000)).toEqual([false, true])
  })

  test('clamps headroomMs to 0 after the key has expired', async () => {
    const { billing, events } = setUp({ fakeApi: { faults: [loseResponse()] } })
    await settled(billing.charge(coffee, order))
    await advanceTime(100 * 3_600_000)
    await settled(billing.resume())
    expect(ofType(events, 'state').at(-1)).toMatchObject({ to: 'unknown', reason: 'window-over', headroomMs: 0 })
  })

  test('clamps ageMs to 0 when the clock goes backwards', async () => {
    const { billing, events } = setUp({ fakeApi: { faults: [loseResponse()] } })
    await settled(billing.charge(coffee, order))
    vi.setSystemTime(Date.now() - 3 * 86_400_000)
    await settled(billing.resume())
    expect(Math.min(...events.map((event) => ('ageMs' in event ? (event.ageMs ?? 0) : 0)))).toBe(0)
  })
})

describe('calls that send no request', () => {
  test('emits conflict with field names but no values', async () => {
    const { billing, events } = setUp()

    const { key } = await settled(billing.charge(coffee, order))
    await expect(settled(billing.charge({ ...coffee, amount: 9999, customer: 'cus_2' }, order))).rejects.toMatchObject({
      code: 'ERR_OPERATION_CONFLICT',
    })
    expect(ofType(events, 'conflict')).toEqual([
      {
        type: 'conflict',
        key,
        kind: 'charge',
        revision: 1,
        fields: ['amount', 'customer'],
        atMs: expect.any(Number),
        ageMs: expect.any(Number),
        headroomMs: expect.any(Number),
      },
    ])
  })

  test('emits revision-refused with the reason', async () => {
    const { billing, events } = setUp({ fakeApi: { faults: [loseResponse()] } })
    const { key } = await settled(billing.charge(coffee, order))
    await settled(billing.charge(coffee, { ...order, revision: 2 }).catch(() => {}))
    await settled(retryRejected(billing, { key }).catch(() => {}))
    expect(ofType(events, 'revision-refused')).toMatchObject([{ key, revision: 1, reason: 'earlier-revision-open' }])
  })

  test('emits "answered" when a repeated call returns the stored result', async () => {
    const { billing, events, fakeApi } = setUp()
    await settled(billing.charge(coffee, order))
    expect(ofType(events, 'answered')).toEqual([])
    await settled(billing.charge(coffee, order))
    expect(ofType(events, 'answered')).toMatchObject([{ state: 'succeeded', revision: 1 }])
    expect(fakeApi.ledger.requests).toHaveLength(1)
  })
})

describe('state events', () => {
  test('includes the reason for a rejected or accepted entry', async () => {
    const { billing, events } = setUp()

    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_declined' }, order))
    await settled(billing.charge({ ...coffee, paymentMethod: 'pm_processing' }, { operationId: 'order-2' }))
    expect(
      ofType(events, 'state')
        .filter(({ to }) => to !== 'sending')
        .map(({ to, reason }) => [to, reason]),
    ).toEqual([
      ['rejected', 'declined'],
      ['accepted', 'processing'],
    ])
    expectTypeOf<NonNullable<Of<'state'>['reason']>>().toEqualTypeOf<StateReason>()
  })

  test('includes the reason for a canceled entry', async () => {
    const { billing, events } = setUp({
      client: { credentials: () => Promise.reject(new Error('none')) },
    })
    await settled(billing.charge(coffee, order))
    await settled(billing.cancel({ kind: 'charge', ...order }))
    expect(ofType(events, 'state').at(-1)).toMatchObject({ to: 'canceled', reason: 'caller' })
  })
})

describe('start and end events', () => {
  test('ends every attempt and every delivery exactly once, in order', async () => {
    const events: (BillingEvent & { process: string })[] = []

    await runEventScenario((billing, process) => billing.subscribe((event) => events.push({ ...event, process })))
    const open = new Map<string, number>()
    const under = new Map<string, Set<number>>()
    for (const event of events) {
      if (!('key' in event) || event.key === undefined) continue
      const id = `${event.process} ${event.key}`
      if (event.type === 'attempt-began') {
        open.set(id, (open.get(id) ?? 0) + 1)
        under.set(id, (under.get(id) ?? new Set()).add(event.attempt))
      } else if (event.type === 'attempt-ended') {
        expect(under.get(id)?.delete(event.attempt)).toBe(true)
      } else if (event.type === 'delivery-ended') {
        expect(under.get(id)?.size).toBe(0)
        expect(event.attempts).toBe(open.get(id))
        open.delete(id)
      }
    }
    expect([...open]).toEqual([])
  })

  test('ends an attempt as unrecorded if its response cannot be stored', async () => {
    const world = setUp({ fakeApi: { faults: [loseResponse({ request: 2 })] } })
    let isFailing = false
    const journal = interceptJournal(world.journal, ({ method }, run) =>
      isFailing && method === 'replace' ? Promise.reject(new Error('full')) : run(),
    )
    const billing = world.anotherClient({ journal })
    const events: BillingEvent[] = []
    billing.subscribe((event) => events.push(event))
    isFailing = true

    await settled(billing.charge(coffee, order))
    await settled(billing.charge(coffee, { operationId: 'order-2' }).catch(() => {}))
    expect(ofType(events, 'attempt-ended')).toMatchObject([
      { result: 'unrecorded', status: 200 },
      { result: 'unrecorded' },
    ])
    expect(ofType(events, 'storage-fault')[0]).toMatchObject({
      step: 'record',
      kind: 'charge',
      revision: 1,
      ageMs: expect.any(Number),
      headroomMs: expect.any(Number),
    })
    expect(ofType(events, 'delivery-ended')).toHaveLength(2)
  })

  test('ends an attempt as not-sent if it is stopped before sending', async () => {
    const world = setUp()
    // The commit takes so long that another process may have taken over the entry.
    const journal = interceptJournal(world.journal, async ({ method }, run) => {
      const result = await run()
      if (method === 'insert') await new Promise((resolve) => setTimeout(resolve, 45_000))
      return result
    })
    const billing = world.anotherClient({ journal, retry: { attemptTimeoutMs: 1000 } })
    const events: BillingEvent[] = []
    billing.subscribe((event) => events.push(event))

    await settled(billing.charge(coffee, { ...order, deadlineMs: 600_000 }))
    expect(ofType(events, 'attempt-ended')[0]).toMatchObject({ attempt: 1, result: 'not-sent' })
    expect(ofType(events, 'delivery-ended')).toHaveLength(1)
    expect(world.fakeApi.ledger.requests).toHaveLength(0)
  })

  test('does not emit delivery-ended if no attempt was made', async () => {
    const { billing, events } = setUp({
      client: { credentials: () => Promise.reject(new Error('none')) },
    })
    await settled(billing.charge(coffee, order))
    await settled(billing.resume())
    expect(ofType(events, 'held').length).toBeGreaterThanOrEqual(1)
    expect(ofType(events, 'delivery-ended')).toEqual([])
  })
})
