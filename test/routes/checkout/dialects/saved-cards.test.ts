/** Calls `billing.charge` with a saved card, as a job does, without the checkout's routes. */
import { createBillingClient, memoryJournal } from 'billonce'
import type { BillingClientOptions } from 'billonce'
import { mollie, paystack, razorpay, square } from 'billonce/checkout'
import { expect, test } from 'vitest'
import { settled, virtualTime } from '../../../support/world.ts'

const returnUrl = (): string => 'https://shop.test'
const RENEWAL = { amount: 3500, currency: 'usd', customer: 'member-7', paymentMethod: 'ccof:7' }

virtualTime()

function setUp(dialect: BillingClientOptions['dialect']) {
  const bodies: unknown[] = []
  const billing = createBillingClient({
    baseUrl: 'https://provider.test',
    scope: 'gym/test',
    journal: memoryJournal(),
    dialect,
    async fetch(input, init) {
      bodies.push(await new Request(input, init).json())
      const money = { amount: 3500, currency: 'USD' }
      return Response.json({ payment: { id: 'p1', status: 'COMPLETED', amount_money: money } })
    },
  })
  return { bodies, charge: () => settled(billing.charge(RENEWAL, { operationId: 'member-7:2026-12' })) }
}

test('square sends a card on file with its customer', async () => {
  const { bodies, charge } = setUp(square())

  expect((await charge()).status).toBe('succeeded')
  expect(bodies).toMatchObject([{ source_id: 'ccof:7', customer_id: 'member-7' }])
})

test.for([mollie({ returnUrl }), paystack({ returnUrl }), razorpay()])(
  '$name rejects a saved card, and points to square and apiDialect',
  async (dialect) => {
    const { bodies, charge } = setUp(dialect)

    await expect(charge()).rejects.toThrow(/square.*apiDialect/)
    expect(bodies).toEqual([])
  },
)
