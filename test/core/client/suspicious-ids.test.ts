/** IDs from real systems, which may contain words such as `None` or pasted invisible characters. */
import { meter } from 'billonce/meter'
import { loseResponse } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, coffee, listAllEntries, settled, setUp, virtualTime } from '../../support/world.ts'
import type { World } from '../../support/world.ts'

virtualTime()

const findWarnings = ({ events }: World) => events.filter((event) => event.type === 'suspicious-id')

describe('an ID that contains a word like "null" or "undefined"', () => {
  test.each([
    ['export:/dev/null', 'null'],
    ['seat:None:2026-12', 'None'],
    ['V1StGXR8_nil-dHi6B', 'nil'],
    ['cus_NULL_2031', 'NULL'],
  ])('charges %s once and emits one event', async (operationId, part) => {
    const world = setUp()
    const { key } = await settled(world.billing.charge(coffee, { operationId }))
    await settled(world.billing.charge(coffee, { operationId }))
    expect(world.fakeApi.ledger.effects).toHaveLength(1)
    expect(findWarnings(world)).toMatchObject([{ key, part }])
  })

  test('accepts the meter null-checks, in recordUsage() and in meter()', async () => {
    const world = setUp()
    await settled(world.billing.recordUsage({ meter: 'null-checks', quantity: 1 }, { operationId: 'job-1' }))
    await settled(meter(world.billing, 'null-checks').add(2))
    await advanceTime(11_000)
    expect(world.fakeApi.ledger.effects.map(({ params }) => params['quantity'])).toEqual([1, 2])
    expect(findWarnings(world)).toMatchObject([{ part: 'null' }, { part: 'null' }])
  })

  test('also warns about a custom idempotency key, but not about ordinary IDs', async () => {
    const world = setUp()
    await settled(world.billing.charge(coffee, { operationId: 'order-nullam' }))
    await settled(world.billing.charge(coffee, { operationId: 'order-2', idempotencyKey: 'seat:None:2026-12' }))
    expect(findWarnings(world)).toMatchObject([{ key: 'seat:None:2026-12', part: 'None' }])
  })
})

describe('an ID with an invisible character', () => {
  test.each([
    ['a zero-width space', 'order-991', 'order-991\u200b'],
    ['a soft hyphen', 'order-991', 'or\u00adder-991'],
    ['direction marks and a space', 'order-991', '\u202a order-991\u202c'],
    ['a joiner', 'order-991', 'order\u200d-991'],
    ['a no-break space', 'order 991', 'order\u00a0991'],
    ['a word joiner and another Unicode form', 'M\u00fcller', 'Mu\u0308ller\u2060'],
  ])('matches the stored clean ID despite %s', async (_, clean, pasted) => {
    const { billing, anotherClient, fakeApi } = setUp({
      client: { retry: { maxAttempts: 1 } },
      fakeApi: { faults: [loseResponse({ attempt: 1 })] },
    })

    const { key } = await settled(billing.charge(coffee, { operationId: clean }))
    expect(await settled(anotherClient().charge(coffee, { operationId: pasted }))).toMatchObject({
      key,
      status: 'succeeded',
    })
    expect(await settled(billing.find({ kind: 'charge', operationId: pasted }))).toMatchObject({ key })
    expect(await listAllEntries(billing, { operationId: pasted })).toMatchObject([{ key }])
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('charges once if both forms are called concurrently', async () => {
    const { billing, fakeApi } = setUp({ client: { credentials: () => ({ scope: 'org_42/test', headers: {} }) } })
    const calls = ['order-991', 'order-991\u200b'].map((operationId) => billing.charge(coffee, { operationId }))
    await settled(Promise.all(calls))
    expect(fakeApi.ledger.effects).toHaveLength(1)
  })

  test('matches the stored clean meter name', async () => {
    const { billing, fakeApi } = setUp()
    for (const name of ['exports', 'exports\u200b'])
      await settled(billing.recordUsage({ meter: name, quantity: 1 }, { operationId: 'job-1' }))
    expect(fakeApi.ledger.effects).toMatchObject([{ params: { meter: 'exports' } }])
  })

  test('keeps its own entry and key if it was stored before the clean form', async () => {
    const { billing } = setUp()
    const charge = async (operationId: string) => (await settled(billing.charge(coffee, { operationId }))).key
    const keys = [await charge('order-991\u200b'), await charge('order-991')]
    expect(new Set(keys).size).toBe(2)
    expect([await charge('order-991\u200b'), await charge('order-991')]).toEqual(keys)
  })
})
