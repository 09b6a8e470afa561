/** Which writes form a group. Each test leaves one write open, and checks whether the next one sends it first. */
import { apiDialect, jsonWrite, standard } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { meter } from 'billonce/meter'
import { status } from 'billonce/testing'
import { describe, expect, test } from 'vitest'
import { advanceTime, coffee, settled, virtualTime } from '../../../support/world.ts'
import { call, forValues, patchSeats, postSeats, putSeats, queue, setUpOrder } from './set-up.ts'
import type { Report } from './set-up.ts'

virtualTime()

describe('usage', () => {
  async function sendAfterFailure(options: Partial<BillingClientOptions>, first: Report = {}, second = first) {
    const { billing, leaveOpen, listSent } = setUpOrder(options)
    await leaveOpen([1], (value) => call(billing, value, first))

    await settled(call(billing, 2, second))

    return listSent()
  }

  test('of one meter and customer is a group', async () => {
    expect(await sendAfterFailure({})).toEqual([1, 2])
  })

  test.each<[string, Report, Report]>([
    ['of two customers', {}, { customer: 'cus_2' }],
    ['of two meters', {}, { meter: 'storage' }],
    ['without a customer', { customer: undefined }, { customer: undefined }],
  ])('%s is no group', async (_name, first, second) => {
    expect(await sendAfterFailure({}, first, second)).toEqual([2])
  })

  test("is no group if the dialect's repeats omits the customer", async () => {
    expect(await sendAfterFailure({ dialect: standard({ repeats: { usage: ['quantity'] } }) })).toEqual([2])
  })

  test('without a key is no group', async () => {
    const dialect = apiDialect({ name: 'own', key: 'none', writes: { usage: { path: 'v1/usage' } } })
    const { billing, listRequests, warmUp } = setUpOrder({ dialect })
    await warmUp()

    await queue(billing, 1)
    await queue(billing, 2)
    await advanceTime(1000)

    expect(listRequests()).toEqual([
      [1, 0],
      [2, 0],
    ])
  })

  test('of another client is not in the group', async () => {
    const { anotherClient, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])

    await settled(call(anotherClient(), 2))

    expect(listSent()).toEqual([2])
  })

  test("does not wait for a counter's sum, and the sum does not wait for it", async () => {
    const { billing, faults, leaveOpen, listSent } = setUpOrder()
    await leaveOpen([1])
    faults.add(status(502, forValues(7)))

    await meter(billing, 'seats', { customer: 'cus_1' }).add(7)
    while (listSent().length === 0) await advanceTime(1000)
    expect(new Set(listSent())).toEqual(new Set([7]))

    const before = listSent().length
    await settled(call(billing, 2))
    expect(listSent().slice(before)).toEqual([1, 2])
  })

  describe('summedMeters', () => {
    test.each<[BillingClientOptions['summedMeters']]>([[['pages', 'seats']], ['all']])(
      '%j takes the meter out of its groups',
      async (summedMeters) => {
        expect(await sendAfterFailure({ summedMeters })).toEqual([2])
      },
    )

    test.each([[['pages']], [['seat']], [[]]])('%j leaves the meter in its groups', async (summedMeters) => {
      expect(await sendAfterFailure({ summedMeters })).toEqual([1, 2])
    })

    test.each([['seats'], [null], [true], [new Set(['seats'])], [['']], [[7]], [['seats', undefined]]])(
      'throws for %o',
      (summedMeters) => {
        expect(() => setUpOrder({ summedMeters } as Partial<BillingClientOptions>)).toThrow(
          expect.objectContaining({ name: 'InvalidInputError', field: 'summedMeters' }),
        )
      },
    )
  })
})

describe('other writes', () => {
  type Write = readonly [definition: typeof putSeats, team: string]

  async function sendAfterFailure(first: Write, second: Write, options: Partial<BillingClientOptions> = {}) {
    const { billing, leaveOpen, listSent } = setUpOrder(options)
    const write = ([definition, team]: Write, quantity: number) =>
      billing.write(definition, { team, quantity }, { operationId: `value-${quantity}` })
    await leaveOpen([1], (value) => write(first, value))

    await settled(write(second, 2))

    return listSent()
  }

  test.each([
    ['PUT', putSeats],
    ['PATCH', patchSeats],
  ])('%s writes to one path are a group', async (_method, definition) => {
    expect(await sendAfterFailure([definition, 'a'], [definition, 'a'])).toEqual([1, 2])
  })

  test("PUT writes are a group also with summedMeters: 'all'", async () => {
    expect(await sendAfterFailure([putSeats, 'a'], [putSeats, 'a'], { summedMeters: 'all' })).toEqual([1, 2])
  })

  test('PUT writes to two paths are no group', async () => {
    expect(await sendAfterFailure([putSeats, 'a'], [putSeats, 'b'])).toEqual([2])
  })

  test('PUT writes of two kinds are no group', async () => {
    const putSpots = jsonWrite({ kind: 'spots', method: 'PUT', path: 'teams/{team}/seats' })

    expect(await sendAfterFailure([putSeats, 'a'], [putSpots, 'a'], { writes: [putSeats, putSpots] })).toEqual([2])
  })

  test('POST writes to one path are no group', async () => {
    expect(await sendAfterFailure([postSeats, 'a'], [postSeats, 'a'])).toEqual([2])
  })

  test.each(['POST', 'PUT'] as const)("a customer's charges by %s are no group", async (method) => {
    const writes = { charge: { method, path: 'teams/a/seats' } }
    const { billing, leaveOpen, listSent } = setUpOrder({
      dialect: apiDialect({ name: 'own', key: { header: 'Idempotency-Key' }, writes }),
      writes: [],
    })
    const charge = (amount: number) => billing.charge({ ...coffee, amount }, { operationId: `order-${amount}` })
    await leaveOpen([1], charge)

    await settled(charge(2))

    expect(listSent()).toEqual([2])
  })
})
